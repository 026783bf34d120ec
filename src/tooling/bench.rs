//! Exposes the individual stages of a write and of a read to the micro-benchmarks in `bench/`.
//!
//! This module needs the feature `bench`, is hidden, and is no part of the API. It may change in any version. The
//! benchmarks measure internal types, which are private, so this module wraps them. The wrapped values are created
//! before the measured time begins.
//!
//! ```text
//! a write    Request ──▶ bytes ──▶ framed ══▶ unframed ──▶ Request ──▶ Entry ──▶ bytes ──▶ State::apply(&Batch) ··▶ flush
//! a read     State::ask(&Question) ──▶ Answer               opens a view, reads from it, and drops it
//! a watch    State::events(range, from)                     opens a view, reads events up to the newest revision
//! ```
//!
//! The wrappers add no work of their own, except for checking that the measured call succeeded.
//!
//! A benchmark must apply batches in the order in which it has created them, because `State::batch` assigns the log
//! indexes.

use crate::api::{self, Command, Cursor, Position, Proposal};
use crate::codec::layout::Layout;
use crate::error::{Error, Reason, Result};
use crate::lmdb::Sync;
use crate::mvcc::{self, Core, EntryBody, LogPosition, StateVersion, Store, View};
use crate::raft::state::FLUSH_BYTES;
use crate::raft::{self, format};
use crate::types::{KeyRange, Op, OpResult, Revision, TxnOp, TxnOutcome};
use crate::util::poison::IgnorePoison;
use crate::wire;
use arc_swap::ArcSwap;
use bytes::{Bytes, BytesMut};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The size of LMDB's memory map for a state. No benchmark needs more.
const MAP_BYTES: usize = 16 << 30;
/// The maximum size of the events that a watch reads in one step (one call of `View::events`).
const STEP_BYTES: usize = 1024 * 1024;

/// The key-value state machine of a member, with its LMDB file in a directory.
#[derive(Debug)]
pub struct State {
    core: Mutex<Core>,
    version: ArcSwap<StateVersion>,
    /// The log index of the last entry that `batch` has created.
    index: AtomicU64,
}

impl State {
    /// Creates an empty state. If `is_durable` is true, flushes are synced to disk as in a member. Otherwise nothing is
    /// synced.
    pub fn create(dir: &Path, is_durable: bool) -> Result<Self> {
        let sync = if is_durable { Sync::LastCommitMayBeLost } else { Sync::Never };
        let core = Core::new(Store::open_with(dir, MAP_BYTES, sync)?, 0)?;
        let version = ArcSwap::from_pointee(core.state_version());
        Ok(Self { core: Mutex::new(core), version, index: AtomicU64::new(0) })
    }

    /// Creates a batch of log entries, one entry for each put.
    pub fn batch(&self, puts: impl IntoIterator<Item = (Bytes, Bytes)>) -> Batch {
        let entry = |(key, value)| {
            let index = self.index.fetch_add(1, Ordering::Relaxed) + 1;
            let position = LogPosition { term: 1, node: 1, index };
            mvcc::CommittedEntry { position, body: EntryBody::Command(put(key, value).into()) }
        };
        Batch(puts.into_iter().map(entry).collect())
    }

    /// Applies a batch in memory, makes the result visible to reads, and returns the newest revision. Like a member,
    /// writes the changes to LMDB once they take too much memory.
    pub fn apply(&self, batch: &Batch) -> Result<u64> {
        let mut core = self.core.lock().ignore_poison();
        let applied = core.apply(&batch.0)?;
        self.version.store(Arc::new(core.state_version()));
        let is_full = core.bytes() >= FLUSH_BYTES;
        drop(core);
        if is_full {
            self.flush()?;
        }
        let refused = applied.outcomes.iter().flatten().find_map(|it| it.clone().err());
        refused.map_or(Ok(applied.revision.get()), |reason| Err(reason.into()))
    }

    /// Writes the applied changes from memory to LMDB.
    pub fn flush(&self) -> Result<()> {
        let mut core = self.core.lock().ignore_poison();
        if let Some(mut flush) = core.freeze() {
            flush.write()?;
            drop(core.flushed(flush.take_recent()));
            self.version.store(Arc::new(core.state_version()));
        }
        Ok(())
    }

    fn view(&self) -> Result<View> {
        Ok(View::open(|| Ok(self.version.load_full()))?)
    }

    /// Opens a read view of the state, and runs the read-only transaction on it.
    pub fn ask(&self, question: &Question) -> Result<Answer> {
        Ok(Answer(mvcc::read(|| Ok(self.version.load_full()), &question.0)??))
    }

    /// Reads the events of `range` from revision `from` on, as a watch does: in steps of at most `STEP_BYTES`. Returns
    /// the number of events.
    pub fn events(&self, range: &KeyRange, from: u64) -> Result<usize> {
        let next = Position::start_of(Revision::from(from));
        let mut cursor =
            Cursor { range: range.clone(), next, puts: true, deletes: true, prev: false };
        let view = self.view()?;
        let mut count = 0;
        loop {
            let step = view.events(&cursor, view.revision(), STEP_BYTES)??;
            count += step.changes.iter().map(|changes| changes.events.len()).sum::<usize>();
            cursor.next = step.next;
            if !step.more {
                return Ok(count);
            }
        }
    }
}

/// Log entries that are applied together.
#[derive(Debug)]
pub struct Batch(Vec<mvcc::CommittedEntry>);

/// A transaction that only reads.
#[derive(Debug)]
pub struct Question(TxnOp);

impl Question {
    /// Reads one key.
    #[must_use]
    pub fn get(key: &[u8]) -> Self {
        Self::of(Op::get(key))
    }

    /// Reads the first keys of a range with their values. A `limit` of 0 means no limit.
    #[must_use]
    pub fn range(range: KeyRange, limit: u32) -> Self {
        Self::of(Op::range(range).limit(limit))
    }

    /// Counts the keys of a range.
    #[must_use]
    pub fn count(range: KeyRange) -> Self {
        Self::of(Op::range(range).count_only())
    }

    fn of(op: Op) -> Self {
        Self(TxnOp::single(op.0))
    }
}

/// The answer to a [`Question`].
#[derive(Debug)]
pub struct Answer(TxnOutcome);

impl Answer {
    /// Returns the number of keys in the answer, and the number of keys in the range.
    #[must_use]
    pub fn keys(&self) -> (usize, u64) {
        match self.0.results.first() {
            Some(OpResult::Get(found)) => (usize::from(found.is_some()), found.iter().len() as u64),
            Some(OpResult::Range(page)) => (page.entries.len(), page.count),
            _ => (0, 0),
        }
    }
}

/// A request to write keys, as a client sends it.
#[derive(Debug)]
pub struct Request(api::Request);

impl Request {
    /// Creates a request with one put.
    #[must_use]
    pub fn put(key: Bytes, value: Bytes) -> Self {
        Self(api::Request::Propose { proposals: vec![put(key, value).into()], forwarded: false })
    }

    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.0.write_body(&mut out);
        out
    }

    /// Decodes a request.
    pub fn decode(bytes: Bytes) -> Result<Self> {
        api::Request::read_body(1, bytes).map(Self).map_err(|_| malformed("request"))
    }
}

/// A log entry, as it is written to the disk and sent to other members.
#[derive(Debug)]
pub struct Entry(raft::Entry);

impl Entry {
    /// Creates an entry with one put.
    #[must_use]
    pub fn put(key: Bytes, value: Bytes) -> Self {
        let log_id = format::log_id(LogPosition { term: 1, node: 1, index: 1 });
        let payload = raft::EntryPayload::Normal(put(key, value).into());
        Self(raft::Entry::new(log_id, payload))
    }

    /// Encodes the entry. This does not include encoding the proposal, which the entry already holds as bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.0.to_bytes()
    }

    /// Decodes an entry and its proposal.
    pub fn decode(bytes: Bytes) -> Result<Self> {
        raft::Entry::from_bytes(bytes).map(Self).map_err(|_| malformed("entry"))
    }
}

/// Appends a frame with this payload to `out`.
pub fn framed(payload: Bytes, out: &mut BytesMut) {
    wire::framed(payload, out);
}

/// Removes the first frame from `buffer`, verifies its checksum, and returns its payload.
pub fn unframed(buffer: &mut BytesMut) -> Result<Bytes> {
    wire::unframed(buffer).ok_or_else(|| malformed("frame"))
}

fn put(key: Bytes, value: Bytes) -> Proposal {
    Command::Txn(TxnOp::single(Op::put(key, value).0)).into()
}

fn malformed(what: &str) -> Error {
    Reason::Malformed { what: what.to_owned() }.into()
}
