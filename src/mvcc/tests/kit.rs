//! Test helpers. `Lab` is a state machine in a temporary directory, with shorthand methods for commands and reads.

use crate::api::{Applied, Command, Cursor, Position};
use crate::error::Reason;
use crate::lmdb;
use crate::mvcc::Batch;
use crate::mvcc::dedup::Outcome;
pub(super) use crate::mvcc::fuzz::tape::TERM;
use crate::mvcc::records::Table;
use crate::mvcc::{CommittedEntry, EntryBody, Events, LogPosition, Store, View};
use crate::types::{
    Changes, Compare, Event, KeyRange, KeyValue, LeaseId, Op, OpKind, OpResult, Page, Revision,
    TxnOp, TxnOutcome,
};
use bytes::Bytes;
use std::ops::Bound;
use std::time::Duration;
use tempfile::TempDir;

pub(super) const MAP_BYTES: usize = 64 << 20;

pub(in crate::mvcc) struct Lab {
    pub(super) dir: TempDir,
    store: Option<Store>,
    pub(super) index: u64,
}

impl Lab {
    /// A state with small and large values, a deleted key, a lease and members, but no registered client.
    pub(crate) fn with_all_kinds_of_rows(large_bytes: usize) -> Self {
        let mut lab = Self::new();
        let lease = lab.grant();
        lab.put("a", "1");
        lab.run(Op::put("a", vec![7; large_bytes]).lease(lease)).unwrap();
        lab.run(Op::put("b", vec![8; 300]).lease(lease)).unwrap();
        lab.run(Op::put("a\0", "3")).unwrap();
        lab.run(Op::put("b", "4")).unwrap();
        lab.run(Op::delete("a\0")).unwrap();
        let members = lab.entry(EntryBody::Membership(Bytes::from_static(b"one and two")));
        lab.store().apply(&[members]).unwrap();
        lab
    }

    pub(in crate::mvcc) fn new() -> Self {
        Self::with_map(MAP_BYTES)
    }

    pub(super) fn with_map(map_bytes: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path(), map_bytes);
        Self { dir, store: Some(store), index: 0 }
    }

    pub(in crate::mvcc) fn store(&self) -> &Store {
        self.store.as_ref().unwrap()
    }

    pub(in crate::mvcc) fn view(&self) -> View {
        self.store().view().unwrap()
    }

    /// Closes the state and opens it again.
    pub(super) fn reopen(&mut self) {
        let store = self.store.take().unwrap();
        assert!(store.close(Duration::from_secs(10)), "something keeps the state open");
        self.store = Some(open(self.dir.path(), MAP_BYTES));
    }

    pub(super) fn close(mut self) -> TempDir {
        assert!(self.store.take().unwrap().close(Duration::from_secs(10)));
        self.dir
    }

    pub(in crate::mvcc) fn entry(&mut self, body: EntryBody) -> CommittedEntry {
        self.index += 1;
        CommittedEntry { position: LogPosition { term: TERM, node: 1, index: self.index }, body }
    }

    pub(super) fn batch(&mut self, commands: impl IntoIterator<Item = Command>) -> Batch {
        let entries: Vec<_> =
            commands.into_iter().map(|command| self.entry(body(command))).collect();
        self.store().apply(&entries).unwrap()
    }

    pub(in crate::mvcc) fn apply(&mut self, command: Command) -> Outcome {
        self.batch([command]).outcomes.remove(0).unwrap().map(Applied::expanded)
    }

    pub(super) fn txn(
        &mut self,
        when: impl IntoIterator<Item = Compare>,
        then: impl IntoIterator<Item = Op>,
        otherwise: impl IntoIterator<Item = Op>,
    ) -> Result<TxnOutcome, Reason> {
        match self.apply(Command::Txn(txn(when, then, otherwise)))? {
            Applied::Txn(outcome) => Ok(outcome),
            other => panic!("{other:?}"),
        }
    }

    /// Applies one operation as a transaction. Returns its result and the revision of the state afterwards.
    pub(in crate::mvcc) fn run(&mut self, op: Op) -> Result<(OpResult, u64), Reason> {
        let mut outcome = self.txn([], [op], [])?;
        assert_eq!(outcome.results.len(), 1);
        Ok((outcome.results.remove(0), outcome.revision.get()))
    }

    /// Puts a key and returns the revision that the put has created.
    pub(in crate::mvcc) fn put(&mut self, key: &str, value: &str) -> u64 {
        self.run(Op::put(key, value.to_owned())).unwrap().1
    }

    pub(in crate::mvcc) fn grant(&mut self) -> LeaseId {
        match self.apply(Command::Grant { id: None, ttl: Duration::from_secs(60) }) {
            Ok(Applied::Granted { id, .. }) => id,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn query(&self, op: Op) -> Result<OpResult, Reason> {
        let mut outcome = self.view().query(&txn([], [op], [])).unwrap()?;
        Ok(outcome.results.remove(0))
    }

    pub(super) fn get(&self, key: &str) -> Option<KeyValue> {
        match self.query(Op::get(key)).unwrap() {
            OpResult::Get(found) => found,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn page(&self, op: Op) -> Page {
        page(&self.view(), op).unwrap()
    }

    /// Returns the watch events for the keys in `range`, starting at revision `from`.
    pub(super) fn watch(&self, range: impl Into<KeyRange>, from: u64) -> Result<Events, Reason> {
        let view = self.view();
        view.events(&cursor(range, from), view.revision(), usize::MAX).unwrap()
    }

    pub(super) fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        self.view().lease(id).unwrap().expect("the lease exists").keys
    }
}

/// Whether `make stress ONLY=thorough` runs the tests, in which expensive tests try more cases.
pub(super) fn is_thorough() -> bool {
    std::env::var_os("THOROUGH").is_some()
}

pub(super) fn open(dir: &std::path::Path, map_bytes: usize) -> Store {
    Store::open_with(dir, map_bytes, lmdb::Sync::Never).unwrap()
}

pub(super) fn rows(store: &Store) -> Vec<(Table, Vec<u8>, Vec<u8>)> {
    let txn = store.env.read_txn().unwrap();
    let mut all = Vec::new();
    for table in Table::ALL {
        let rows = store.tables.range(&txn, table, Bound::Unbounded, Bound::Unbounded).unwrap();
        all.extend(rows.map(|row| {
            let (key, row) = row.unwrap();
            (table, key.to_vec(), row.to_vec())
        }));
    }
    all
}

/// Runs a range read on `view`.
pub(super) fn page(view: &View, op: Op) -> Result<Page, Reason> {
    match &view.query(&txn([], [op], [])).unwrap()?.results[..] {
        [OpResult::Range(page)] => Ok(page.clone()),
        other => panic!("{other:?}"),
    }
}

/// Calls `View::events` until a watch reaches the newest revision. Returns the events by revision, and the number of
/// calls (*steps*). If a revision was split over several steps, its parts are joined.
pub(super) fn follow(
    view: &View,
    mut cursor: Cursor,
    bytes_max: usize,
) -> Result<(Vec<Changes>, u64), Reason> {
    let end = Position::start_of(view.revision().next()).max(cursor.next);
    let (mut all, mut steps) = (Vec::<Changes>::new(), 0);
    loop {
        let begin = cursor.next;
        let events = view.events(&cursor, view.revision(), bytes_max).unwrap()?;
        for changes in events.changes {
            match all.last_mut() {
                Some(last) if last.revision == changes.revision => {
                    assert!(begin.sub > 0, "a revision comes in pieces only if it was cut");
                    last.events.extend(changes.events);
                }
                _ => all.push(changes),
            }
        }
        assert_eq!(events.fragment, events.next.sub > 0);
        if events.fragment {
            assert_eq!(all.last().unwrap().revision, events.next.revision);
        }
        cursor.next = events.next;
        steps += 1;
        if !events.more {
            assert_eq!(events.next, end);
            return Ok((all, steps));
        }
        assert!(begin < events.next && events.next < end, "each step moves on");
    }
}

/// The command for a transaction that consists of `op`.
pub(super) fn single(op: Op) -> Command {
    Command::Txn(TxnOp::single(op.0))
}

pub(super) fn body(command: Command) -> EntryBody {
    EntryBody::Command(command.into())
}

pub(super) fn txn(
    when: impl IntoIterator<Item = Compare>,
    then: impl IntoIterator<Item = Op>,
    otherwise: impl IntoIterator<Item = Op>,
) -> TxnOp {
    match Op::txn(when, then, otherwise).0 {
        OpKind::Txn(txn) => txn,
        other => panic!("{other:?}"),
    }
}

pub(super) fn cursor(range: impl Into<KeyRange>, from: u64) -> Cursor {
    let next = Position::start_of(Revision::from(from));
    Cursor { range: range.into(), next, puts: true, deletes: true, prev: true }
}

/// Formats an entry as `key{created,modified,version}=value`, with `@lease` before the `=` if it has a lease.
pub(super) fn show(kv: &KeyValue) -> String {
    let KeyValue { key, value, create_revision, mod_revision, version, lease, .. } = kv;
    let lease = lease.map(|lease| format!("@{lease}")).unwrap_or_default();
    let (key, value) = (key.escape_ascii(), value.escape_ascii());
    format!("{key}{{{create_revision},{mod_revision},{version}}}{lease}={value}")
}

/// Formats the changes with one line per revision.
pub(super) fn show_changes(changes: &[Changes]) -> Vec<String> {
    let event = |event: &Event| {
        let before = |prev: &Option<KeyValue>| {
            prev.as_ref().map(|prev| format!(" was {}", show(prev))).unwrap_or_default()
        };
        match event {
            Event::Put { kv, prev } => format!("put {}{}", show(kv), before(prev)),
            Event::Delete { key, prev, .. } => {
                format!("delete {}{}", key.escape_ascii(), before(prev))
            }
        }
    };
    let line = |changes: &Changes| {
        let events: Vec<_> = changes.events.iter().map(event).collect();
        format!("{}: {}", changes.revision, events.join(", "))
    };
    changes.iter().map(line).collect()
}
