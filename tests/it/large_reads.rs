//! The first read of a watch, on ranges of many pages, beside writes and compactions.

use crate::bad_input::builder;
use quorate::{Client, Event, KeyRange, MapChange, Node, Op, Revision, Watch};
use std::collections::BTreeMap;
use tempfile::TempDir;

const KEYS: u32 = 6_000;

/// The revision of each key's last write, and its number.
type Model = BTreeMap<String, (Revision, u32)>;

fn name(number: u32) -> String {
    format!("{:05}", number * 7919 % KEYS)
}

/// A JSON number of a kilobyte, so that the range is too large to be held whole.
fn padded(number: u32) -> String {
    format!("{number:1000}")
}

async fn filled() -> (TempDir, Node, Client, Model) {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let (client, mut model) = (node.client(), Model::new());
    for first in (0..KEYS).step_by(100) {
        let numbers = first..first + 100;
        let puts =
            numbers.clone().map(|number| Op::put(format!("m/{}", name(number)), padded(number)));
        let revision = puts.fold(client.txn(), |txn, put| txn.then(put)).await.unwrap().revision;
        model.extend(numbers.map(|number| (name(number), (revision, number))));
    }
    (dir, node, client, model)
}

async fn compact_all(client: &Client) {
    client.compact(client.put("other", "").await.unwrap()).await.unwrap();
}

/// Receives the revisions up to `last`. Returns their keys, and checks that each comes whole.
async fn receive_up_to(watch: &mut Watch, last: Revision) -> Vec<(Revision, String)> {
    let mut received: Vec<(Revision, String)> = Vec::new();
    while watch.position() <= last {
        let (position, changes) = (watch.position(), watch.recv().await.unwrap());
        assert!(changes.revision >= position);
        assert!(received.last().is_none_or(|(before, _)| *before < changes.revision));
        for event in &changes.events {
            let key = String::from_utf8(event.key()[2..].to_vec()).unwrap();
            received.push((changes.revision, key));
        }
    }
    received
}

fn by_revision(model: &Model) -> Vec<(Revision, String)> {
    let mut all = Vec::from_iter(model.iter().map(|(key, (revision, _))| (*revision, key.clone())));
    all.sort();
    all
}

#[tokio::test]
async fn a_large_range_comes_as_it_was_at_the_opening_in_the_order_of_its_revisions() {
    let (_dir, _node, client, model) = filled().await;
    let mut expected = by_revision(&model);
    let mut watch = client.watch(KeyRange::prefix("m/")).with_existing().await.unwrap();
    assert_eq!(watch.position(), expected[0].0);
    assert!(watch.progress().await.unwrap() < expected[0].0);

    let changed = name(KEYS - 1);
    let last = client.put(format!("m/{changed}"), "0").await.unwrap();
    expected.push((last, changed));
    assert_eq!(receive_up_to(&mut watch, last).await, expected);
}

#[tokio::test]
async fn after_a_compaction_an_existing_entry_that_has_changed_comes_only_as_its_change() {
    let (_dir, _node, client, mut model) = filled().await;
    let mut watch = client.watch(KeyRange::prefix("m/")).with_existing().await.unwrap();
    let changed = name(KEYS - 1);
    let last = client.put(format!("m/{changed}"), "0").await.unwrap();
    model.insert(changed, (last, 0));
    client.compact(last).await.unwrap();
    assert_eq!(receive_up_to(&mut watch, last).await, by_revision(&model));
}

#[tokio::test]
async fn large_existing_values_after_small_ones_come_a_few_at_a_time() {
    let (_dir, node, client, _) = filled().await;
    for number in 0..20 {
        client.put(format!("m/large/{number}"), vec![number; 1_000_000]).await.unwrap();
    }
    let mut watch = client.namespace("m/").watch(..).with_existing().await.unwrap();
    let mut large = 0;
    while large < 20 {
        let changes = watch.recv().await.unwrap();
        if let [Event::Put { kv, .. }] = &changes.events[..] {
            assert!(kv.key == format!("large/{large}") && kv.value == vec![large; 1_000_000]);
            if large == 0 {
                let fetched = watch.progress().await.unwrap().get() - changes.revision.get();
                assert!(fetched < 13, "{fetched} MB are in memory");
            }
            large += 1;
        }
    }

    let mut watch = client.watch(..).with_existing().await.unwrap();
    node.shutdown().await.unwrap();
    assert_eq!(watch.recv().await.unwrap_err().kind(), quorate::ErrorKind::Closed);
    assert!(watch.is_stale() && watch.recv().await.is_err());
}

#[tokio::test]
async fn a_consumer_that_each_compaction_overtakes_gets_all_entries_of_a_map() {
    let (_dir, _node, client, model) = filled().await;
    let mut watch = client.map::<u32>("m/").watch().await.unwrap();
    let (mut entries, mut resets, mut is_synced) = (Model::new(), 0, false);
    while !is_synced {
        for change in watch.recv().await.unwrap().changes {
            match change {
                MapChange::Reset => (entries, resets) = (Model::new(), resets + 1),
                MapChange::Put(entry) => {
                    _ = entries.insert(entry.key, (entry.revision, entry.value))
                }
                MapChange::Synced => is_synced = true,
                other => panic!("{other:?}"),
            }
        }
        compact_all(&client).await;
    }
    assert_eq!((entries, resets), (model, 2));
}
