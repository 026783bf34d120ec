//! Tests of mirrors.

use super::Mirror;
use crate::client::fake::{Fake, Fault, Kind};
use crate::error::{ErrorKind, Reason};
use crate::types::Op;
use crate::util::backoff::SeededRandom;
use std::collections::BTreeMap;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;
use tokio::time::{sleep, timeout};

fn shown(mirror: &Mirror<u64>) -> Vec<(String, u64)> {
    mirror.snapshot().iter().map(|(key, value)| (key.clone(), **value)).collect()
}

fn entries(entries: &[(&str, u64)]) -> Vec<(String, u64)> {
    entries.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect()
}

/// A service that catches panics of its handlers reads mirrors within `catch_unwind`, which needs these traits.
#[test]
fn a_mirror_is_unwind_safe() {
    fn check<T: UnwindSafe + RefUnwindSafe>() {}
    check::<Mirror<u64>>();
}

#[tokio::test(start_paused = true)]
async fn a_mirror_applies_puts_and_deletes_and_leaves_earlier_snapshots_unchanged() {
    let fake = Fake::new();
    fake.put("n/a", "1");
    fake.put("other", "x");
    let mut mirror = fake.client().mirror::<u64>("n/").await.unwrap();
    assert_eq!(shown(&mirror), entries(&[("a", 1)]));
    let held = mirror.snapshot();
    fake.commit(vec![Op::put("n/a", "2"), Op::put("n/b", "3")]);
    mirror.changed().await.unwrap();
    assert_eq!(shown(&mirror), entries(&[("a", 2), ("b", 3)]));
    assert_eq!(mirror.get("b").unwrap().as_deref(), Some(&3));
    assert_eq!(*held["a"], 1, "a snapshot stays as it is");
    assert!(held.revision() < mirror.revision());
    let last = fake.delete("n/a");
    mirror.changed().await.unwrap();
    assert_eq!((shown(&mirror), mirror.revision()), (entries(&[("b", 3)]), last));
}

#[tokio::test(start_paused = true)]
async fn an_invalid_entry_fails_its_reads_and_is_listed_until_it_is_repaired_or_deleted() {
    let fake = Fake::new();
    fake.put("n/a", "1");
    fake.put("n/bad", "one");
    let mut mirror = fake.client().mirror::<u64>("n/").await.unwrap();
    assert_eq!(shown(&mirror), entries(&[("a", 1)]));
    assert_eq!(mirror.last_error().unwrap().kind(), ErrorKind::Codec);
    fake.put("n/a", "two");
    fake.put("n/b", "2");
    mirror.changed().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(shown(&mirror), entries(&[("b", 2)]));
    assert!(mirror.snapshot().unreadable().map(|(key, _)| key).eq(["a", "bad"]));
    assert!(mirror.last_error().unwrap().to_string().contains("n/a"));
    assert!(mirror.get("bad").unwrap_err().to_string().contains("n/bad"));
    assert_eq!(mirror.snapshot(), fake.client().mirror("n/").await.unwrap().snapshot());
    fake.put("n/a", "3");
    mirror.wait_for(fake.delete("n/bad")).await.unwrap();
    assert_eq!(shown(&mirror), entries(&[("a", 3), ("b", 2)]));
    assert!(mirror.last_error().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_mirror_keeps_its_entries_in_an_outage_and_reads_again_after_a_compaction() {
    let fake = Fake::new();
    for (key, value) in [("n/a", "1"), ("n/b", "2"), ("n/c", "3")] {
        fake.put(key, value);
    }
    let mut mirror = fake.client().mirror::<u64>("n/").await.unwrap();
    fake.down();
    assert!(timeout(Duration::from_secs(600), mirror.changed()).await.is_err());
    assert_eq!(shown(&mirror).len(), 3);
    fake.delete("n/a");
    fake.put("n/b", "twenty");
    fake.put("n/d", "4");
    let now = fake.put("n/e", "5");
    fake.compact(now);
    fake.next(Kind::Query, Fault::Refuse(Reason::NoLeader));
    fake.next(Kind::Query, Fault::Hang);
    fake.outage(None);
    mirror.changed().await.unwrap();
    let expected = [("c", 3), ("d", 4), ("e", 5)];
    assert_eq!((shown(&mirror), mirror.revision()), (entries(&expected), now));
    fake.put("n/b", "6");
    mirror.changed().await.unwrap();
    assert_eq!(mirror.get("b").unwrap().as_deref(), Some(&6));
}

#[tokio::test(start_paused = true)]
async fn a_new_clone_does_not_report_old_changes() {
    let fake = Fake::new();
    let shared = fake.client().mirror::<u64>("n/").await.unwrap();
    let mut first = shared.clone();
    fake.put("n/a", "1");
    first.changed().await.unwrap();
    let mut clone = shared.clone();
    assert!(timeout(Duration::from_secs(60), clone.changed()).await.is_err());
    fake.put("n/a", "2");
    clone.changed().await.unwrap();
    assert_eq!(shown(&clone), entries(&[("a", 2)]));
}

/// The group refuses the client for an hour, as if a certificate had expired and was renewed afterwards.
#[tokio::test(start_paused = true)]
async fn a_mirror_resumes_after_a_temporary_refusal_but_ends_on_a_group_mismatch() {
    let fake = Fake::new();
    let mut mirror = fake.remote_client().mirror::<u64>("n/").await.unwrap();
    fake.outage(Some(Reason::Untrusted { detail: "the certificate has expired".to_owned() }));
    assert!(timeout(Duration::from_secs(3600), mirror.changed()).await.is_err());
    assert!(fake.count(Kind::Watch) < 5000, "it asks now and then");
    fake.put("n/a", "1");
    fake.outage(None);
    mirror.changed().await.unwrap();
    assert_eq!(shown(&mirror), entries(&[("a", 1)]));
    // Unlike an expired certificate, `GroupMismatch` ends the mirror.
    fake.outage(Some(Reason::GroupMismatch));
    assert_eq!(mirror.changed().await.unwrap_err().kind(), ErrorKind::WrongGroup);
}

/// A failed member in this process does not recover, so the mirror must end instead of retrying.
#[tokio::test(start_paused = true)]
async fn a_mirror_ends_when_the_member_in_its_process_fails() {
    let fake = Fake::new();
    let mut mirror = fake.client().mirror::<u64>("n/").await.unwrap();
    fake.outage(Some(Reason::MemberRemoved { node: 1.into() }));
    let error = mirror.changed().await.unwrap_err();
    assert_eq!(*error.reason(), Reason::MemberRemoved { node: 1.into() });
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_a_mirror_and_no_task_remains_after_its_last_clone_is_dropped() {
    let fake = Fake::new();
    fake.put("n/a", "1");
    let mirror = fake.client().mirror::<u64>("n/").await.unwrap();
    let mut clone = mirror.clone();
    drop(mirror);
    fake.put("n/a", "2");
    clone.changed().await.unwrap();
    fake.outage(Some(Reason::Closed));
    for _ in 0..2 {
        assert_eq!(clone.changed().await.unwrap_err().kind(), ErrorKind::Closed);
    }
    assert_eq!(shown(&clone), entries(&[("a", 2)]), "what it knew stays");
    drop(clone);
    fake.settle().await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_mirror_opens_beside_a_writer_although_the_history_is_shorter_than_its_read() {
    for seed in 0..20 {
        let (fake, mut random) = (Fake::new(), SeededRandom::new(seed));
        let mut model = BTreeMap::from_iter((10..70).map(|number| (number.to_string(), 0)));
        let written = model.keys().map(|key| fake.put(&format!("n/{key}"), "0"));
        let mut states = BTreeMap::from([(written.max().unwrap(), model.clone())]);
        // A read takes twenty pages of 100 ms each, and the history lasts for 50 ms.
        fake.world().page = 3;
        (0..200).for_each(|_| fake.next(Kind::Query, Fault::Delay(Duration::from_millis(100))));
        let write = async {
            for value in 1..u64::MAX {
                sleep(Duration::from_millis(10)).await;
                let key = (10 + random.next() % 60).to_string();
                let revision = if model.remove(&key).is_some() && random.next() % 3 == 0 {
                    fake.delete(&format!("n/{key}"))
                } else {
                    model.insert(key.clone(), value);
                    fake.put(&format!("n/{key}"), &value.to_string())
                };
                states.insert(revision, model.clone());
                states.keys().nth_back(5).into_iter().for_each(|old| fake.compact(*old));
            }
        };
        let client = fake.client();
        let mirror = tokio::select! {
            mirror = client.mirror::<u64>("n/") => mirror.unwrap(),
            () = write => unreachable!(),
        };
        assert_eq!(BTreeMap::from_iter(shown(&mirror)), states[&mirror.revision()], "seed {seed}");
    }
}
