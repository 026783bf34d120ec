//! Consumers of a map under random writes, expiries, compactions, restarts and restores.

use crate::bad_input::builder;
use crate::kit::{Dice, PATIENCE, is_thorough};
use futures::TryStreamExt;
use quorate::admin::Backup;
use quorate::recipes::{Index, MapWatch, Mirror, Snapshot};
use quorate::{Client, Map, MapChange, MapCursor, MapEntry, Node, Op, Revision};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

type Entries = BTreeMap<String, u32>;

/// Stores its cursor as text, together with its entries.
#[derive(Default)]
struct Consumer {
    cursor: Option<String>,
    entries: Entries,
    watch: Option<MapWatch<u32>>,
    /// The revision of the entries, unless a fresh start is under way.
    reached: Option<Revision>,
    is_synced: bool,
}

impl Consumer {
    async fn take_one_batch(&mut self, map: &Map<u32>) {
        if self.watch.is_none() {
            let cursor = self.cursor.as_deref().map(|text| text.parse::<MapCursor>().unwrap());
            self.watch = Some(map.watch().resume(cursor).await.unwrap());
        }
        let batch = tokio::time::timeout(PATIENCE, self.watch.as_mut().unwrap().recv());
        let batch = batch.await.unwrap().unwrap();
        for change in batch.changes {
            match change {
                MapChange::Reset => (self.entries, self.is_synced) = (Entries::new(), false),
                MapChange::Synced => self.is_synced = true,
                MapChange::Put(entry) => _ = self.entries.insert(entry.key, entry.value),
                MapChange::Delete(key) | MapChange::Unreadable(key, _) => {
                    self.entries.remove(&key);
                }
            }
        }
        self.reached = self.is_synced.then_some(batch.revision);
        self.cursor = Some(batch.cursor.to_string());
    }
}

/// A mirror, its indexes, and a copy that is built only from its differences.
struct View {
    mirror: Mirror<u32>,
    by_remainder: Index<u32, u32>,
    by_bit: Index<u32, u32>,
    seen: Snapshot<u32>,
    copy: Entries,
}

fn bits(value: &u32) -> Vec<u32> {
    (0..4).filter(|bit| value >> bit & 1 == 1).collect()
}

fn plain(entries: Vec<MapEntry<Arc<u32>>>) -> Vec<(String, u32)> {
    entries.into_iter().map(|entry| (entry.key, *entry.value)).collect()
}

impl View {
    async fn open(map: &Map<u32>) -> Self {
        let mirror = map.mirror().await.unwrap();
        let (by_remainder, by_bit) = (mirror.index(|value| value % 3), mirror.multi_index(bits));
        Self { mirror, by_remainder, by_bit, seen: Snapshot::default(), copy: Entries::new() }
    }

    fn assert_equals(&mut self, stored: &Entries) {
        for entry in self.mirror.changes_since(&mut self.seen) {
            let replaced = match entry.new.unwrap_or_default() {
                Some(value) => self.copy.insert(entry.key, *value),
                None => self.copy.remove(&entry.key),
            };
            assert_eq!(replaced, entry.old.unwrap_or_default().map(|old| *old));
        }
        assert_eq!(self.copy, *stored);
        let scan = |matches: &dyn Fn(&u32) -> bool| {
            Vec::from_iter(stored.clone().into_iter().filter(|(_, value)| matches(value)))
        };
        for number in 0..4 {
            assert_eq!(plain(self.by_remainder.get(&number)), scan(&|value| value % 3 == number));
            assert_eq!(
                plain(self.by_bit.get(&number)),
                scan(&|value| bits(value).contains(&number))
            );
        }
    }
}

/// Reads backwards in pages, and checks them against the forward stream.
async fn stored_at(map: &Map<u32>, revision: Revision) -> Entries {
    let (mut backwards, mut next) = (Vec::new(), None::<String>);
    loop {
        let page = map.range().descending().after(next.as_deref()).limit(170).at(revision);
        let page = page.await.unwrap();
        backwards.extend(page.entries);
        next = page.next;
        if next.is_none() {
            break;
        }
    }
    let mut stream = map.range().at(revision).stream();
    let mut forwards = Vec::new();
    while let Some(entry) = stream.try_next().await.transpose() {
        forwards.extend(entry);
    }
    assert!(backwards.iter().rev().eq(&forwards));
    forwards.into_iter().map(|entry| (entry.key, entry.value)).collect()
}

async fn write(client: &Client, map: &Map<u32>, dice: &mut Dice) {
    let (key, value) = (format!("k{}", dice.roll(40)), dice.roll(16) as u32);
    match dice.roll(6) {
        0 => drop(map.delete(&key).await.unwrap()),
        1 => drop(map.put_with_ttl(&key, &value, Duration::from_millis(1)).await.unwrap()),
        2 => drop(client.put(format!("m/{key}"), "no number").await.unwrap()),
        3 => {
            let first = dice.roll(1400);
            let doomed = format!("m/bulk{first:04}")..format!("m/bulk{:04}", first + 3);
            _ = client.txn().then(Op::delete(doomed)).then(Op::put("other", "")).await.unwrap();
        }
        _ => drop(map.put(&key, &value).await.unwrap()),
    }
}

async fn start(dir: &Path) -> (Node, Client, Map<u32>) {
    let node = builder(dir).solo().await.unwrap();
    let client = node.client().namespace("shop/");
    let map = client.map("m/");
    (node, client, map)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_resumes_anywhere_and_each_index_end_with_the_entries_of_the_store() {
    let mut dice = Dice::new("map consumers");
    let root = tempfile::tempdir().unwrap();
    let (mut dir, backup) = (root.path().join("first"), root.path().join("backup"));
    let (mut node, mut client, mut map) = start(&dir).await;
    // With more than a thousand entries, a fresh start has two parts.
    for hundred in 0..14 {
        let put = |number: u32| Op::put(format!("m/bulk{number:04}"), (number % 16).to_string());
        let puts = (hundred * 100..(hundred + 1) * 100).map(put);
        _ = puts.fold(client.txn(), |txn, put| txn.then(put)).await.unwrap();
    }
    node.backup(tokio::fs::File::create(&backup).await.unwrap()).await.unwrap();
    let (mut consumer, mut view) = (Consumer::default(), View::open(&map).await);
    for step in 0..if is_thorough() { 2000 } else { 120 } {
        match dice.roll(20) {
            0..=8 => write(&client, &map, &mut dice).await,
            9..=12 => {
                map.put("nudge", &0).await.unwrap();
                consumer.take_one_batch(&map).await;
            }
            13..=15 => consumer.watch = None,
            16 | 17 => client.compact(client.put("other", "").await.unwrap()).await.unwrap(),
            18 => drop(node.backup(tokio::fs::File::create(&backup).await.unwrap()).await.unwrap()),
            _ => {
                node.shutdown().await.unwrap();
                if dice.roll(2) == 0 {
                    dir = root.path().join(step.to_string());
                    Backup::restore(&backup, &dir).await.unwrap();
                }
                (node, client, map) = start(&dir).await;
                (consumer.watch, view) = (None, View::open(&map).await);
            }
        }
        if step % 30 != 29 {
            continue;
        }
        let last = map.put("last", &1).await.unwrap();
        while consumer.reached.is_none_or(|reached| reached < last) {
            consumer.take_one_batch(&map).await;
        }
        assert_eq!(consumer.entries, stored_at(&map, consumer.reached.unwrap()).await);
        // Keys must not expire between the reads of the mirror and those of its indexes.
        // `lease_list` would miss a lease whose deadline has passed, but whose keys still exist.
        for entry in client.range("m/k".."m/l").await.unwrap().entries {
            if entry.lease.is_some() {
                client.delete(entry.key).await.unwrap();
            }
        }
        let quiet = client.put("other", "").await.unwrap();
        view.mirror.wait_for(quiet).await.unwrap();
        view.assert_equals(&stored_at(&map, quiet).await);
    }
}

/// The first group has run on after the backup, so its revisions overlap those of the second one.
#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_of_another_group_or_map_leads_to_a_fresh_start() {
    let root = tempfile::tempdir().unwrap();
    let (_first, first_client, first_map) = start(&root.path().join("first")).await;
    let (_second, _, second_map) = start(&root.path().join("second")).await;
    let existing = second_map.watch().await.unwrap().recv().await.unwrap();
    let own = existing.cursor.to_string();
    let other = first_map.watch().await.unwrap().recv().await.unwrap().cursor;
    let other_map = first_client.map::<u32>("n/");
    second_map.put("a", &1).await.unwrap();

    let is_fresh = async |map: &Map<u32>, cursor: &str| {
        let mut watch = map.watch().resume(cursor.parse::<MapCursor>().unwrap()).await.unwrap();
        matches!(watch.recv().await.unwrap().changes[0], MapChange::Reset)
    };
    assert!(!is_fresh(&second_map, &own).await);
    assert!(is_fresh(&second_map, &format!("{:.32}{}", other.to_string(), &own[32..])).await);
    assert!(is_fresh(&other_map, &other.to_string()).await);
    assert!(is_fresh(&second_map, &format!("{own:.42}{:016x}", u64::MAX / 2)).await);
    own[..own.len() - 1].parse::<MapCursor>().unwrap_err();
}
