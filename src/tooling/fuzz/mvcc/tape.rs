//! Generates random commands from random bytes.
//!
//! proptest and the fuzzer generate the bytes and shrink them. Any byte string yields commands, and fewer or smaller
//! bytes give fewer or simpler commands. A `Tape` consumes the bytes one by one. The `Tape` also knows the revisions
//! and leases of the state under test, so that the state accepts most of the commands.

use crate::api::{Command, Cursor, Position, Proposal, RequestOrigin};
use crate::types::{
    Compare, DeleteOp, GetOp, KeyRange, LeaseId, Moment, Op, OpKind, Operand, PutDeadline, PutOp,
    RangeOp, Relation, Revision, Shows, SortBy, TxnOp,
};
use bytes::Bytes;
use std::time::Duration;

/// The Raft term of all log entries that carry the generated commands.
pub(in crate::mvcc) const TERM: u64 = 3;

pub(in crate::mvcc) struct Tape<'bytes> {
    bytes: std::slice::Iter<'bytes, u8>,
    /// The oldest and the newest readable revision.
    pub(in crate::mvcc) revisions: (u64, u64),
    pub(in crate::mvcc) leases: Vec<LeaseId>,
    /// The number of registered clients.
    pub(in crate::mvcc) clients: u64,
    /// Whether the state has the level of deadlines.
    pub(in crate::mvcc) has_deadlines: bool,
}

/// The generator uses only these few keys, so that commands often touch the same key. The keys contain zero bytes and
/// are prefixes of each other, to test how the history index escapes keys.
const KEYS: [&[u8]; 8] =
    [b"a", b"b", b"a\0", b"ab", b"a\0b", b"b\xff", b"\xff\xff", b"a\0\x01\xff"];

impl<'bytes> Tape<'bytes> {
    pub(in crate::mvcc) fn new(bytes: &'bytes [u8]) -> Self {
        Self {
            bytes: bytes.iter(),
            revisions: (0, 1),
            leases: Vec::new(),
            clients: 0,
            has_deadlines: false,
        }
    }

    pub(in crate::mvcc) fn is_empty(&self) -> bool {
        self.bytes.len() == 0
    }

    fn byte(&mut self) -> u8 {
        self.bytes.next().copied().unwrap_or(0)
    }

    pub(in crate::mvcc) fn below(&mut self, end: usize) -> usize {
        usize::from(self.byte()) % end
    }

    /// Consumes a byte and returns true in about one of `times` cases, but never for the byte 0.
    pub(in crate::mvcc) fn once_in(&mut self, times: u8) -> bool {
        self.byte() % times == times - 1
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())]
    }

    fn list<T>(&mut self, end: usize, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.below(end)).map(|_| item(self)).collect()
    }

    pub(in crate::mvcc) fn key(&mut self) -> Bytes {
        Bytes::from_static(self.pick(&KEYS))
    }

    fn value(&mut self) -> Bytes {
        let fill = self.pick(b"xyz");
        let length = self.pick(&[1, 0, 2, 64, 65, 300, 4000]);
        Bytes::from(vec![fill; length])
    }

    pub(in crate::mvcc) fn range(&mut self) -> KeyRange {
        match self.below(8) {
            0..=2 => KeyRange::key(self.key()),
            3 => KeyRange::prefix(self.key()),
            4 => KeyRange::from(self.key()..),
            5 | 6 => {
                let (a, b) = (self.key(), self.key());
                let is_wrong = self.once_in(12);
                if (a < b) != is_wrong { KeyRange::from(a..b) } else { KeyRange::from(b..a) }
            }
            _ => KeyRange::all(),
        }
    }

    pub(in crate::mvcc) fn revision(&mut self) -> Revision {
        let (oldest, newest) = self.revisions;
        let odd = self.once_in(12);
        let first = if odd { oldest.saturating_sub(2) } else { oldest };
        let last = if odd { newest + 2 } else { newest };
        Revision::from(first + self.below((last - first + 1) as usize) as u64)
    }

    fn maybe_revision(&mut self) -> Option<Revision> {
        self.once_in(4).then(|| self.revision())
    }

    /// Generates the `deciding_term` of a command that only the leader proposes. The state machine rejects such a
    /// command unless this term equals the term of its log entry, `TERM`. So this usually returns `TERM`, and sometimes
    /// the previous term, to test the rejection.
    fn deciding_term(&mut self) -> u64 {
        if self.once_in(4) { TERM - 1 } else { TERM }
    }

    pub(in crate::mvcc) fn lease(&mut self) -> LeaseId {
        let any = LeaseId::from(self.below(9) as u64);
        if self.leases.is_empty() || self.once_in(12) {
            return any;
        }
        let index = self.below(self.leases.len());
        self.leases[index]
    }

    fn compare(&mut self) -> Compare {
        let number = match self.once_in(2) {
            true => self.revision().get(),
            false => self.below(6) as u64,
        };
        Compare {
            range: self.range(),
            relation: self.pick(&[
                Relation::Equal,
                Relation::NotEqual,
                Relation::Less,
                Relation::Greater,
            ]),
            operand: match self.below(6) {
                0 => Operand::Version(number),
                1 => Operand::CreateRevision(number),
                2 => Operand::ModRevision(number),
                3 => Operand::Lease(number),
                4 => Operand::Count(number),
                _ => Operand::Value(self.value()),
            },
        }
    }

    fn put(&mut self) -> PutOp {
        let (ignore_value, ignore_lease) = (self.once_in(6), self.once_in(6));
        let mut put = PutOp {
            key: self.key(),
            // A put with `ignore_value` must have an empty value. Break this rule now and then, to test the rejection.
            value: if ignore_value && !self.once_in(20) { Bytes::new() } else { self.value() },
            lease: (!self.leases.is_empty() && self.once_in(3) && !ignore_lease)
                .then(|| self.lease()),
            deadline: None,
            ignore_value,
            ignore_lease,
            prev: self.once_in(2),
        };
        if self.has_deadlines && put.lease.is_none() && !ignore_lease {
            put.deadline = match self.below(4) {
                0 => None,
                1 => Some(PutDeadline::Keep),
                _ => Some(PutDeadline::At(self.moment())),
            };
        }
        put
    }

    /// One of a few moments, so that keys often have the same deadline.
    pub(in crate::mvcc) fn moment(&mut self) -> Moment {
        Moment::since_1970(Duration::from_millis(self.pick(&[0, 1, 255, 256, 1 << 40])))
    }

    pub(in crate::mvcc) fn range_op(&mut self) -> RangeOp {
        let mut op = RangeOp::new(self.range());
        op.at = self.maybe_revision();
        op.limit = self.pick(&[0, 0, 1, 2, 3]);
        op.keys_only = self.once_in(5);
        op.shows =
            self.pick(&[Shows::Both, Shows::Both, Shows::Both, Shows::Entries, Shows::Count]);
        op.sort = self.pick(&[
            SortBy::Key,
            SortBy::Value,
            SortBy::CreateRevision,
            SortBy::ModRevision,
            SortBy::Version,
        ]);
        op.descending = self.once_in(2);
        op.mod_revision_min = self.maybe_revision();
        op.mod_revision_max = self.maybe_revision();
        op.create_revision_min = self.maybe_revision();
        op.create_revision_max = self.maybe_revision();
        op
    }

    pub(in crate::mvcc) fn read(&mut self) -> Op {
        Op(match self.below(2) {
            0 => OpKind::Get(GetOp { key: self.key(), at: self.maybe_revision() }),
            _ => OpKind::Range(self.range_op()),
        })
    }

    fn op(&mut self, depth: usize) -> Op {
        match self.below(if depth == 0 { 9 } else { 11 }) {
            0..=4 => Op(OpKind::Put(self.put())),
            5 | 6 => Op(OpKind::Delete(DeleteOp { range: self.range(), prev: self.once_in(2) })),
            7 | 8 => self.read(),
            _ => Op(OpKind::Txn(self.nested(depth - 1))),
        }
    }

    fn nested(&mut self, depth: usize) -> TxnOp {
        let when = self.list(3, Self::compare);
        let then = self.list(4, |tape| tape.op(depth));
        let otherwise = self.list(4, |tape| tape.op(depth));
        TxnOp { when, then, otherwise }
    }

    pub(in crate::mvcc) fn query(&mut self) -> TxnOp {
        let when = self.list(3, Self::compare);
        let then = self.list(4, Self::read);
        TxnOp { when, then, otherwise: vec![self.read()] }
    }

    pub(in crate::mvcc) fn proposal(&mut self) -> Proposal {
        let origin = self.once_in(3).then(|| self.origin());
        Proposal { origin, command: self.command() }
    }

    /// Generates a request id from a small set of client ids and sequence numbers, so that many requests are retries.
    fn origin(&mut self) -> RequestOrigin {
        let client = self.below(self.clients.clamp(1, 3) as usize + 1) as u64;
        let sequence = 1 + self.below(6) as u64;
        let lowest_outstanding = match self.once_in(16) {
            true => sequence + 1,
            false => 1 + self.below(sequence as usize) as u64,
        };
        RequestOrigin { client, sequence, lowest_outstanding, again: self.once_in(2) }
    }

    fn command(&mut self) -> Command {
        let ttl = Duration::from_millis(self.below(9) as u64 * 1000);
        if self.has_deadlines && self.once_in(10) {
            return Command::ExpireKeys { time: self.moment(), keys_max: self.pick(&[9, 1, 2, 0]) };
        }
        match self.below(18) {
            0..=5 => Command::Txn(TxnOp::single(OpKind::Put(self.put()))),
            6 | 7 => Command::Txn(TxnOp::single(self.op(0).0)),
            8..=10 => Command::Txn(self.nested(2)),
            11 => Command::Grant { id: None, ttl },
            12 => Command::Grant { id: Some(LeaseId::from(self.below(9) as u64)), ttl },
            13 => Command::Revoke(self.lease()),
            14 => Command::Expire {
                deciding_term: self.deciding_term(),
                leases: self.list(5, Self::lease),
            },
            15 => Command::Register,
            16 if self.once_in(2) => Command::ClientTick { deciding_term: self.deciding_term() },
            17 if self.once_in(8) => Command::SpaceAlarm { is_raised: self.once_in(3) },
            _ if self.once_in(2) => Command::HistoryTick { deciding_term: self.deciding_term() },
            _ => Command::Compact(self.revision()),
        }
    }

    pub(in crate::mvcc) fn cursor(&mut self) -> Cursor {
        Cursor {
            range: self.range(),
            next: Position { revision: self.revision(), sub: 0 },
            puts: !self.once_in(5),
            deletes: !self.once_in(5),
            prev: self.once_in(2),
        }
    }
}
