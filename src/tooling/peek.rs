//! Lets a simulation read the state of a member between two steps of the simulation.
//!
//! This module needs the feature `sim`, and is no part of the API. Its functions never wait, and never change the
//! member.

use super::context::MemberContext;
use crate::api::{Cursor, Position};
use crate::error::{Error, Result};
use crate::mvcc::StateVersion;
use crate::raft::LogId;
use crate::raft::log::LogStore;
use crate::types::{Changes, KeyRange, Policy, Revision};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// The id of a log entry: the term, the leader of that term, and the index.
pub(crate) type EntryId = (u64, u64, u64);

/// A copy of a member's Raft state and of its progress in applying the log, taken at one moment.
#[derive(Clone, Debug)]
pub struct Peek {
    /// The id of the member.
    pub node: u64,
    /// The latest vote: its term, the candidate, and whether a majority has elected that candidate.
    pub vote: (u64, u64, bool),
    /// Whether the member leads.
    pub is_leader: bool,
    /// The id of the current leader, as far as this member knows.
    pub leader: Option<u64>,
    /// The index of the last log entry.
    pub last: Option<u64>,
    /// The last entry that the member knows to be committed.
    pub committed: Option<EntryId>,
    /// The last entry in the latest snapshot.
    pub snapshot: Option<EntryId>,
    /// The last purged entry.
    pub purged: Option<EntryId>,
    /// The index of the last applied entry.
    pub applied: Option<u64>,
    /// The index of the last log entry that is on the disk.
    pub durable: Option<u64>,
    /// The index of the last applied entry whose changes were written to the state's file.
    pub durable_state: Option<u64>,
    /// The log index of the last snapshot that the member has installed since it started.
    pub installed: Option<u64>,
    /// The newest revision.
    pub revision: u64,
    /// The oldest revision in the history.
    pub compacted: u64,
    /// The hash of the state at the newest revision.
    pub hash: u128,
    /// Set if the members have compared the hashes of their states, and no majority had the same hash: the log index of
    /// that comparison.
    pub states_differ_at: Option<u64>,
    /// The group's format level: the version that determines which log entries, rows and messages its members may use.
    pub level: u16,
    /// The error that has stopped the member, if it has failed.
    pub failed: Option<Error>,
    /// The version of the state that readers see.
    pub version: WeakVersion,
}

/// Refers to a version of a member's state, without keeping its files open.
#[derive(Clone, Debug, Default)]
pub struct WeakVersion(Weak<StateVersion>);

/// A version of a member's state. All its methods describe the same log index.
#[derive(Debug)]
pub struct VersionPeek(Arc<StateVersion>);

/// A copy of the policy, with the parts that clients cannot read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyCopy {
    /// Whether authentication is on.
    pub is_enabled: bool,
    /// The users and roles.
    pub policy: Policy,
    /// The salted hash of each password, by the name of its user.
    pub password_hashes: BTreeMap<String, Bytes>,
}

impl WeakVersion {
    /// Returns `None` if the member has no state, or has run since the [`Peek`] was taken.
    #[must_use]
    pub fn upgrade(&self) -> Option<VersionPeek> {
        self.0.upgrade().map(VersionPeek)
    }
}

impl VersionPeek {
    /// The index of the last applied entry, or 0.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.0.applied().map_or(0, |at| at.index)
    }

    /// The newest revision of the keys.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.revision().get()
    }

    /// The number of changes of the policy.
    #[must_use]
    pub fn policy_revision(&self) -> u64 {
        self.0.policy().revision()
    }

    /// Copies the policy.
    #[must_use]
    pub fn policy(&self) -> PolicyCopy {
        let state = self.0.policy();
        let policy = state.export();
        let hash = |name: &String| Some((name.clone(), state.user(name)?.password.clone()?.0));
        let password_hashes = policy.users.iter().filter_map(|user| hash(&user.name)).collect();
        PolicyCopy { is_enabled: state.is_enabled(), policy, password_hashes }
    }
}

impl MemberContext {
    pub(crate) fn peek(&self, log: &LogStore) -> Peek {
        // A simulation calls this for every member after every step, so avoid copies.
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (head, hash) = self.state.summary();
        let leadership = self.leader.current();
        let entry = |id: LogId| (id.leader_id.term, id.leader_id.node_id, id.index);
        let (vote, version) = (metrics.vote, self.state.version().ok());
        Peek {
            node: self.identity.node,
            vote: (vote.leader_id.term, vote.leader_id.node_id, vote.committed),
            is_leader: leadership.is_me,
            leader: leadership.leader,
            last: metrics.last_log_index,
            committed: metrics.local_committed.map(entry),
            snapshot: metrics.snapshot.map(entry),
            purged: metrics.purged.map(entry),
            applied: head.applied,
            durable: log.durable(),
            durable_state: self.state.flushed(),
            installed: self.state.installed(),
            revision: head.revision.get(),
            compacted: version.as_ref().map_or(0, |version| version.compact_revision().get()),
            hash,
            states_differ_at: self.comparison.states_differ_at(),
            level: self.level.current().get(),
            failed: self.failed.borrow().clone(),
            version: WeakVersion(version.as_ref().map(Arc::downgrade).unwrap_or_default()),
        }
    }

    /// Returns all committed changes starting at revision `from`, and the `from` to pass in the next call.
    pub(crate) fn history(&self, from: u64) -> Result<(Vec<Changes>, u64)> {
        let next = Position { revision: Revision::from(from), sub: 0 };
        let cursor = Cursor { range: KeyRange::all(), next, puts: true, deletes: true, prev: true };
        let view = self.state.view()?;
        let events = view.events(&cursor, view.revision(), usize::MAX)??;
        Ok((events.changes, events.next.revision.get()))
    }
}
