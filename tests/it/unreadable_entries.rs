//! No typed read takes an entry that its type cannot read for an absent one.
//!
//! The model is a `BTreeMap` of stored numbers and typos. Release 1 reads the numbers below 10,
//! release 2 those below 20, and release 3 those below 30.

use crate::bad_input::builder;
use crate::kit::{Dice, PATIENCE, is_thorough};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use quorate::recipes::{Index, Mirror, Snapshot};
use quorate::{Client, Codec, ErrorKind, MapChange, MapCursor, Node, Op, Result, Revision};
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use tempfile::TempDir;

const KEYS: [&str; 6] = ["", "a1", "a2", "b1", "b2", "c"];

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "u32")]
struct Plan<const RELEASE: u32>(u32);

impl<const RELEASE: u32> TryFrom<u32> for Plan<RELEASE> {
    type Error = &'static str;

    fn try_from(number: u32) -> Result<Self, Self::Error> {
        if number < 10 * RELEASE { Ok(Self(number)) } else { Err("a later release has this plan") }
    }
}

/// The existing keys. `None` stands for a value that cannot be read.
type Entries = BTreeMap<String, Option<u32>>;

fn as_read_by(release: u32, stored: &Entries) -> Entries {
    let read = |value: Option<u32>| value.filter(|number| *number < 10 * release);
    stored.iter().map(|(key, value)| (key.clone(), read(*value))).collect()
}

struct Store {
    client: Client,
    /// The entries after each write.
    history: BTreeMap<Revision, Entries>,
    compacted: Revision,
    node: Node,
    _directory: TempDir,
}

impl Store {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let node = builder(directory.path()).solo().await.unwrap();
        let history = BTreeMap::from([(0.into(), Entries::new())]);
        Self { client: node.client(), history, compacted: 0.into(), node, _directory: directory }
    }

    fn at(&self, revision: Revision) -> &Entries {
        self.history.range(..=revision).next_back().unwrap().1
    }

    /// Writes one key, and may delete another in the same revision.
    async fn write(&mut self, dice: &mut Dice) -> Revision {
        let mut entries = self.at(u64::MAX.into()).clone();
        let (written, deleted) = (KEYS[dice.roll(KEYS.len())], KEYS[dice.roll(KEYS.len())]);
        let value = match dice.roll(8) {
            0 => None,
            1..=3 => Some(dice.roll(30) as u32),
            _ => Some(dice.roll(10) as u32),
        };
        let text = value.map_or(r#""3""#.to_owned(), |number| number.to_string());
        let mut txn = self.client.txn().then(Op::put(format!("m/{written}"), text));
        entries.insert(written.to_owned(), value);
        if deleted != written && dice.roll(3) == 0 {
            txn = txn.then(Op::delete(format!("m/{deleted}")));
            entries.remove(deleted);
        }
        let revision = txn.await.unwrap().revision;
        self.history.insert(revision, entries);
        revision
    }

    async fn compact(&mut self) {
        self.compacted = self.client.put("other", "").await.unwrap();
        self.client.compact(self.compacted).await.unwrap();
    }
}

/// A read of one value, in the terms of the model.
fn value(read: Result<impl Borrow<Plan<1>>>) -> Option<u32> {
    read.inspect_err(|error| assert_eq!(error.kind(), ErrorKind::Codec))
        .ok()
        .map(|plan| plan.borrow().0)
}

/// A read of one key: `None` if the key looks absent.
fn found(read: Result<Option<impl Borrow<Plan<1>>>>) -> Option<Option<u32>> {
    read.transpose().map(value)
}

/// What a list of the readable entries and one of the unreadable keys say together.
fn listed(readable: impl Iterator<Item = (String, u32)>, unreadable: Vec<String>) -> Entries {
    let readable = readable.map(|(key, number)| (key, Some(number)));
    readable.chain(unreadable.into_iter().map(|key| (key, None))).collect()
}

fn unreadable_keys(entries: &Entries) -> impl Iterator<Item = &String> {
    entries.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key)
}

fn check_mirror(mirror: &Mirror<Plan<1>>, expected: &Entries) {
    let snapshot = mirror.snapshot();
    for key in KEYS {
        let stored = expected.get(key).copied();
        assert_eq!(found(mirror.get(key)), stored, "{key}");
        assert_eq!(found(mirror.entry(key).map(|entry| Some(entry?.value))), stored);
        assert_eq!(found(snapshot.get(key).map(Option::<&_>::cloned)), stored);
        assert_eq!(snapshot.contains_key(key), stored.is_some());
    }
    let unreadable = Vec::from_iter(snapshot.unreadable().map(|(key, _)| key.clone()));
    assert_eq!(snapshot.len() + unreadable.len(), expected.len());
    let readable = snapshot.iter().map(|(key, plan)| (key.clone(), plan.0));
    assert_eq!(listed(readable, unreadable), *expected);
}

/// The index is by parity. An entry that has become unreadable must not keep its earlier place.
fn check_index(index: &Index<u32, Plan<1>>, expected: &Entries) {
    let odd = expected.iter().filter(|(_, value)| value.is_some_and(|number| number % 2 == 1));
    let odd = Vec::from_iter(odd.map(|(key, _)| key));
    assert_eq!(Vec::from_iter(index.get(&1).iter().map(|entry| &entry.key)), odd);
    assert_eq!(index.count(&1), odd.len());
}

async fn check_map(client: &Client, expected: &Entries) {
    let map = client.map::<Plan<1>>("m/");
    for key in KEYS {
        let stored = expected.get(key).copied();
        assert_eq!(found(map.get(key).await), stored);
        assert_eq!(found(map.entry(key).await.map(|entry| Some(entry?.value))), stored);
        assert_eq!(found(client.transact(async |tx| map.get_in(tx, key).await).await), stored);
    }
    let all = (unreadable_keys(expected).count() == 0).then_some(expected.len());
    assert_eq!(map.entries().await.ok().map(|entries| entries.len()), all);
    let in_transaction = client.transact(async |tx| map.entries_in(tx).await).await;
    assert_eq!(in_transaction.ok().map(|entries| entries.len()), all);
    let streamed = map.range().stream().map(|entry| value(entry.map(|entry| entry.value)));
    assert!(streamed.collect::<Vec<_>>().await.iter().eq(expected.values()));

    let (mut paged, mut next) = (Entries::new(), None::<String>);
    loop {
        let page = map.range().after(next.as_deref()).limit(2).await.unwrap();
        let readable = page.entries.into_iter().map(|entry| (entry.key, entry.value.0));
        paged.extend(listed(readable, page.unreadable.into_iter().map(|(key, _)| key).collect()));
        next = page.next;
        if next.is_none() {
            break;
        }
    }
    assert_eq!(paged, *expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_typed_read_tells_an_unreadable_entry_from_an_absent_one_and_returns_the_others() {
    let mut dice = Dice::new("unreadable entries");
    let mut store = Store::start().await;
    let map = store.client.map::<Plan<1>>("m/");
    let mirror = map.mirror().await.unwrap();
    let parity = |plan: &Plan<1>| plan.0 % 2;
    let index = mirror.index(parity);
    let (mut seen, mut copy) = (Snapshot::default(), Entries::new());
    for _ in 0..if is_thorough() { 500 } else { 100 } {
        let mut revision = store.write(&mut dice).await;
        while dice.roll(3) == 0 {
            revision = store.write(&mut dice).await;
        }
        let expected = as_read_by(1, store.at(revision));
        mirror.wait_for(revision).await.unwrap();
        let opened_later = map.mirror().await.unwrap();
        check_mirror(&mirror, &expected);
        check_mirror(&opened_later, &expected);
        assert_eq!(mirror.snapshot(), opened_later.snapshot());
        check_index(&index, &expected);
        check_index(&opened_later.index(parity), &expected);
        check_map(&store.client, &expected).await;

        assert_eq!(seen == mirror.snapshot(), copy == expected);
        for difference in mirror.changes_since(&mut seen) {
            let replaced = match found(difference.new) {
                Some(value) => copy.insert(difference.key, value),
                None => copy.remove(&difference.key),
            };
            assert_eq!(replaced, found(difference.old));
        }
        assert_eq!(copy, expected);
        assert!(mirror.changes_since(&mut seen).is_empty());
    }
}

enum Change {
    Reset,
    Synced,
    Write(String, Option<u32>),
    Delete(String),
}

/// A batch without the type of its release.
struct Batch {
    changes: Vec<Change>,
    revision: Revision,
    cursor: MapCursor,
}

type Batches = BoxStream<'static, Result<Batch>>;

async fn watch<const RELEASE: u32>(client: &Client, cursor: Option<MapCursor>) -> Batches {
    let plans = client.map::<Plan<RELEASE>>("m/").watch().resume(cursor).await.unwrap();
    let batches = plans.map_ok(|batch| {
        let changes = batch.changes.into_iter().map(|change| match change {
            MapChange::Reset => Change::Reset,
            MapChange::Synced => Change::Synced,
            MapChange::Put(entry) => Change::Write(entry.key, Some(entry.value.0)),
            MapChange::Unreadable(key, _) => Change::Write(key, None),
            MapChange::Delete(key) => Change::Delete(key),
        });
        Batch { changes: changes.collect(), revision: batch.revision, cursor: batch.cursor }
    });
    batches.boxed()
}

/// What a consumer stores.
#[derive(Debug, Default)]
struct Saved {
    cursor: Option<String>,
    entries: Entries,
}

impl Saved {
    async fn resume(&self, client: &Client, release: u32) -> Batches {
        let cursor = self.cursor.as_ref().map(|text| text.parse().unwrap());
        match release {
            1 => watch::<1>(client, cursor).await,
            2 => watch::<2>(client, cursor).await,
            _ => watch::<3>(client, cursor).await,
        }
    }

    /// Returns the revision of the batch, and whether it began afresh.
    async fn apply_next(&mut self, batches: &mut Batches) -> (Revision, bool) {
        let batch = tokio::time::timeout(PATIENCE, batches.try_next()).await;
        let Batch { changes, revision, cursor } = batch.unwrap().unwrap().unwrap();
        let is_fresh = matches!(changes.first(), Some(Change::Reset));
        for change in changes {
            match change {
                Change::Reset => self.entries.clear(),
                Change::Synced => {}
                Change::Write(key, value) => _ = self.entries.insert(key, value),
                Change::Delete(key) => _ = self.entries.remove(&key),
            }
        }
        self.cursor = Some(cursor.to_string());
        (revision, is_fresh)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_gets_what_its_new_release_can_read_and_otherwise_resumes_where_it_stopped() {
    let mut dice = Dice::new("upgraded consumers");
    let mut store = Store::start().await;
    let (mut saved, mut release, mut running) = (Saved::default(), 1, None);
    let (mut reached, mut written) = (Revision::from(0), store.write(&mut dice).await);
    for _ in 0..if is_thorough() { 4000 } else { 600 } {
        match dice.roll(20) {
            0..=3 => written = store.write(&mut dice).await,
            4..=7 => running = None,
            8 | 9 => {
                running = None;
                release = 1 + dice.roll(3) as u32;
            }
            10 => store.compact().await,
            _ => {
                if reached >= written {
                    written = store.write(&mut dice).await;
                }
                let is_resuming = running.is_none();
                // After a rollback, the consumer may have values that its release cannot read.
                let is_as_before = saved.entries == as_read_by(release, store.at(reached));
                let may_begin_afresh = saved.cursor.is_none()
                    || store.compacted > reached
                    || (is_resuming && !is_as_before);
                if is_resuming {
                    running = Some(saved.resume(&store.client, release).await);
                }
                let (revision, is_fresh) = saved.apply_next(running.as_mut().unwrap()).await;
                assert!(may_begin_afresh || !is_fresh, "a needless fresh start after {reached}");
                assert!(revision >= reached);
                reached = revision;
                let expected = as_read_by(release, store.at(reached));
                assert_eq!(as_read_by(release, &saved.entries), expected, "release {release}");
            }
        }
    }
}

/// A fresh start has several batches here, so a consumer that began afresh after each restart would
/// never reach the changes.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_restarts_after_each_batch_advances_past_many_unreadable_entries() {
    let store = Store::start().await;
    let client = &store.client;
    for hundred in 0..12 {
        let puts = (0..100).map(|number| Op::put(format!("m/{hundred}-{number}"), "15"));
        _ = puts.fold(client.txn(), |txn, put| txn.then(put)).await.unwrap();
    }
    let mut saved = Saved::default();
    let mut batches = saved.resume(client, 1).await;
    while saved.entries.len() < 1200 {
        saved.apply_next(&mut batches).await;
    }
    for text in ["1", "16", "2"] {
        let written = client.put("m/new", text).await.unwrap();
        let mut batches = saved.resume(client, 1).await;
        assert_eq!(saved.apply_next(&mut batches).await, (written, false));
        assert_eq!(saved.cursor.as_ref().unwrap().len(), 58);
        client.compact(written).await.unwrap();
    }
    // The cursor also fits the same map in a namespace, whose keys are shorter.
    client.put("m/new", "3").await.unwrap();
    let cursor: MapCursor = saved.cursor.as_ref().unwrap().parse().unwrap();
    let inside = client.namespace("m/").map::<Plan<1>>("");
    assert_eq!(inside.watch().resume(cursor).await.unwrap().recv().await.unwrap().changes.len(), 1);

    let mut batches = saved.resume(client, 2).await;
    assert!(saved.apply_next(&mut batches).await.1);
    saved.apply_next(&mut batches).await;
    assert_eq!(saved.entries.values().flatten().count(), 1201);
}

/// 0.2.0 writes a cursor as `GROUP-MAP-NEXT` with 32, 8 and 16 hex digits, and parses nothing else.
/// It begins afresh unless the first part is the id of its group.
#[tokio::test(flavor = "multi_thread")]
async fn cursors_pass_to_and_from_the_release_that_records_no_unreadable_entries() {
    let store = Store::start().await;
    let (client, group) = (&store.client, store.node.status().group);
    let text = |digest: u64, written: Revision| {
        format!("{:032x}-cf6fda3d-{:016x}", group ^ u128::from(digest), written.get() + 1)
    };
    let mut saved = Saved::default();
    let mut batches = saved.resume(client, 1).await;
    saved.apply_next(&mut batches).await;
    let mut written = 0.into();
    for (value, digest) in [("1", 0x9e37_79b9_7f4a_7c15), ("15", 0xa4b8_7c57_e7b4_faa5)] {
        written = client.put("m/acme", value).await.unwrap();
        saved.apply_next(&mut batches).await;
        assert_eq!(saved.cursor, Some(text(digest, written)));
    }

    // 0.2.0 has passed the same entry, and has stored its cursor.
    let old = text(0, written);
    let json = format!("{old:?}").into_bytes();
    for (codec, stored) in [(Codec::Json, json), (Codec::Bincode, [&[58], old.as_bytes()].concat())]
    {
        let cursor: MapCursor = codec.decode(b"", &stored).unwrap();
        let mut saved = Saved { cursor: Some(cursor.to_string()), entries: Entries::new() };
        let mut batches = saved.resume(client, 2).await;
        saved.apply_next(&mut batches).await;
        assert_eq!(saved.entries, Entries::from([("acme".to_owned(), Some(15))]));
    }
}
