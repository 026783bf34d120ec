//! The retained versions of one key.

use quorate::testing::Group;
use quorate::{Client, Event, Reason, Revision};
use std::time::Duration;
use tokio::time::Instant;

/// The revision of a change, and the value that it wrote.
type Change = (Revision, Option<String>);

fn changes(events: &[Event]) -> Vec<Change> {
    let change = |event: &Event| {
        assert_eq!(event.key(), "key");
        let Event::Put { kv, .. } = event else { return (event.revision(), None) };
        (kv.mod_revision, Some(String::from_utf8_lossy(&kv.value).into_owned()))
    };
    events.iter().map(change).collect()
}

/// Puts the key for each `p` of the script, deletes it for each `d`, and writes a neighbour for each `.`. Returns the
/// changes of the key, the newest first.
async fn play(client: &Client, script: &str) -> Vec<Change> {
    let mut made = Vec::new();
    for (index, step) in script.chars().enumerate() {
        let value = index.to_string();
        match step {
            'p' => made.push((client.put("key", value.clone()).await.unwrap(), Some(value))),
            'd' => {
                let delete = client.txn().then(quorate::Op::delete("key"));
                made.push((delete.await.unwrap().revision, None));
            }
            _ => drop(client.put("key\0", value).await.unwrap()),
        }
    }
    made.reverse();
    made
}

#[tokio::test]
async fn each_limit_gives_the_newest_versions_after_a_compaction_at_each_revision() {
    for script in ["pp.d.pdp.ppp.", "p.ppd..", ".."] {
        // Only a group that begins at revision 1 has a history without a compaction.
        let group = Group::builder(1).node(quorate::NodeBuilder::revisions_without_clock);
        let group = group.start().await.unwrap();
        let remote = group.add_client().await.unwrap();
        let test = async |root: Client| {
            let client = root.namespace("shop/");
            let made = play(&client, script).await;
            let newest = script.len() as u64 + 1;
            for start in (1..=newest).map(Revision::from) {
                let compacted = (start.get() > 1).then_some(start);
                if compacted.is_some() {
                    client.compact(start).await.unwrap();
                }
                let mut kept: Vec<_> = made.iter().filter(|it| it.0 >= start).cloned().collect();
                let current = made.iter().find(|it| it.0 <= start);
                kept.extend(current.filter(|it| it.0 < start && it.1.is_some()).cloned());
                for limit in 0..=made.len() + 1 {
                    let began = Instant::now();
                    let got = client.versions("key").limit(limit as u32).await.unwrap();
                    let more = limit > 0 && kept.len() > limit;
                    let wanted = if more { &kept[..limit] } else { &kept };
                    let case = format!("{script} from {start}, limit {limit}");
                    assert_eq!(changes(&got.events), wanted, "{case}");
                    assert_eq!(
                        (got.more, got.compacted),
                        (more, compacted.filter(|_| !more)),
                        "{case}"
                    );
                    assert_eq!(got.revision.get(), newest);
                    assert!(began.elapsed() < Duration::from_millis(500), "{case}");
                }
            }
        };
        group.on(remote, test).await;
    }
}

#[tokio::test]
async fn more_versions_than_a_watch_buffers_are_listed_without_a_gap() {
    let test = async |client: Client| {
        let value = vec![7; 8 * 1024];
        let before = client.put("other", "").await.unwrap().get();
        for _ in 0..50 {
            let puts = (0..100).map(|_| client.put("key", value.clone()).into_future());
            futures::future::try_join_all(puts).await.unwrap();
        }
        for (limit, count) in [(0, 5000), (3, 3), (4999, 4999), (u32::MAX, 5000)] {
            let got = client.versions("key").limit(limit).await.unwrap();
            let revisions: Vec<_> = got.events.iter().map(|it| it.revision().get()).collect();
            assert_eq!(revisions, Vec::from_iter((before + 1..=before + 5000).rev().take(count)));
            assert_eq!(got.more, count < 5000);
        }
    };
    Group::start(1).await.unwrap().on(0, test).await;
}

#[tokio::test]
async fn an_invalid_key_is_refused_and_a_member_without_a_quorum_gives_no_stale_list() {
    let group = Group::start(3).await.unwrap();
    let empty = group.on(0, async |client| client.versions("").await).await;
    assert_eq!(*empty.unwrap_err().reason(), Reason::EmptyKey);
    group.isolate(0).await;
    let wait = Duration::from_secs(1);
    let cut_off = group.on(0, async |client| client.versions("key").timeout(wait).await).await;
    assert!(cut_off.unwrap_err().is_retryable());
}
