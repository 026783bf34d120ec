//! What the state machine tells its caller about the entries that it has applied.

use super::auth::PolicyRecord;
use super::dedup::Outcome;
use super::head::{Head, LeaseTime};
use super::memtable::{Memtable, MemtableChange};
use super::policy::PolicyState;
use super::records::{LeaseRow, LogPosition};
use crate::codec::layout::layout;
use crate::types::{LeaseId, Revision};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The result of one call of [`Core::apply`](super::Core::apply).
#[derive(Debug)]
pub(crate) struct Batch {
    /// One outcome for each entry. `None` if the entry has no command.
    pub(crate) outcomes: Vec<Option<Outcome>>,
    /// The newest revision.
    pub(crate) revision: Revision,
    /// The memtable that holds this batch's key changes, and their indexes there.
    pub(super) changes: (Arc<Memtable>, Range<u32>),
    /// The leases that were granted or ended, in log order. The leader tracks their deadlines.
    pub(crate) leases: Vec<LeaseChange>,
    /// The logged clock of the leases after the last entry.
    pub(crate) lease_time: LeaseTime,
    /// The new compact revision, if the entries changed it.
    pub(crate) compacted: Option<Revision>,
    /// The hash of the state after each entry that is a checkpoint.
    pub(crate) checkpoints: Vec<HashCheckpoint>,
    /// The changes of the policy, in log order.
    pub(crate) policy_changes: Vec<PolicyRecord>,
    /// The policy before and after the entries, if they have changed it.
    pub(super) policy: Option<[Arc<PolicyState>; 2]>,
    /// The rows of leases that were written or deleted, in log order.
    pub(super) lease_rows: Vec<(LeaseId, Option<LeaseRow>)>,
    /// Whether a tick has replaced the logged deadline of a lease.
    pub(crate) postpones_deadline: bool,
    pub(super) head: Head,
    /// Whether the level or the clock of the leases has changed.
    pub(super) is_head_needed: bool,
    /// The revisions of expiries, and of writes that do not wait for an anchor. In ascending order.
    pub(super) unsaved_revisions: Vec<Range<u64>>,
}

impl Batch {
    pub(crate) fn applied(&self) -> Option<LogPosition> {
        self.head.applied
    }

    pub(super) fn key_changes(&self) -> impl Iterator<Item = (&Bytes, &MemtableChange)> {
        let (memtable, numbers) = &self.changes;
        let entries = numbers.clone().filter_map(|number| memtable.changes.entry(number));
        entries.map(|entry| (&entry.key, &entry.value))
    }

    /// Every changed key, in order. The watches of these keys are woken.
    pub(crate) fn touched(&self) -> impl Iterator<Item = (Revision, &Bytes)> {
        self.key_changes().map(|(key, change)| (change.at.revision, key))
    }
}

/// The hash of the state after the log entry at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HashCheckpoint {
    pub(crate) index: u64,
    pub(crate) hash: u128,
}
layout!(struct HashCheckpoint { index, hash });

/// The grant or the end (revocation or expiry) of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseChange {
    Granted { id: LeaseId, ttl: Duration },
    Ended { id: LeaseId },
}
