//! A cleanup: the revocation of a lease, or the deletion of a key, after a session or a lock guard was dropped.
//!
//! A destructor cannot wait for the group. So it hands a cleanup to the task in [`keep_alive`](super::keep_alive),
//! which repeats the cleanup until it is done or not needed any more.

use super::state::SessionState;
use crate::api::{Applied, Command, EncodedProposal};
use crate::backoff::Backoff;
use crate::client::answers::is_result_of_apply;
use crate::error::Result;
use crate::types::{Compare, KeyRange, Op, Revision, TxnOp, limits};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The maximum number of cleanups in one call.
pub(super) const CLEANUPS_PER_CALL: usize = 256;
/// If the write of a key got no answer, the keep-alive task repeats the key's deletion for this long. That is longer
/// than any call can take, so the write cannot create the key afterwards.
pub(super) const SEARCH_TIME: Duration =
    Duration::from_secs(limits::CALL_TIMEOUT_MAX.as_secs() + 30);

/// A revocation or deletion that a destructor has asked for.
#[derive(Debug)]
pub(super) struct Cleanup {
    pub(super) action: Action,
    pub(super) session: Arc<SessionState>,
    /// If set, the task repeats the deletion until this time, because a write in flight may still create the key.
    search_until: Option<Instant>,
    pub(super) backoff: Backoff,
    _counted: CountedCleanup,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Revoke the lease. The task gives up at `until`: the lease is not renewed any more, so it has expired by then.
    Revoke { until: Instant },
    /// Delete a key. If `created` is set, delete it only if it was created at that revision.
    ///
    /// The task retries as long as the session is alive, because the key of a live session never expires, and may be a
    /// lock that other clients wait for.
    Delete { key: Bytes, created: Option<Revision> },
}

/// How many cleanups are not done yet.
#[derive(Clone, Debug)]
pub(super) struct CleanupCounters {
    /// The cleanups of this client. Their number is limited.
    pub(super) own: Arc<AtomicUsize>,
    /// The cleanups of all clients of a node. The node waits for them when it shuts down.
    pub(super) all: Arc<watch::Sender<usize>>,
}

/// Keeps one cleanup counted in the `CleanupCounters` until this guard is dropped.
#[derive(Debug)]
pub(super) struct CountedCleanup(CleanupCounters);

impl CountedCleanup {
    /// Increments both counters. Returns the guard, and how many cleanups of this client were pending before.
    pub(super) fn new(counters: &CleanupCounters) -> (Self, usize) {
        let before = counters.own.fetch_add(1, Ordering::Relaxed);
        counters.all.send_modify(|count| *count += 1);
        (Self(counters.clone()), before)
    }
}

impl Drop for CountedCleanup {
    fn drop(&mut self) {
        self.0.own.fetch_sub(1, Ordering::Relaxed);
        self.0.all.send_modify(|count| *count -= 1);
    }
}

impl Cleanup {
    pub(super) fn new(
        action: Action,
        session: Arc<SessionState>,
        search_until: Option<Instant>,
        counted: CountedCleanup,
    ) -> Self {
        Self { action, session, search_until, backoff: Backoff::outage(), _counted: counted }
    }

    /// Marks a session as lost, and returns the revocation of its lease. The session must count as lost first, because
    /// another client can take its locks as soon as the lease is revoked.
    pub(super) fn revocation(
        session: Arc<SessionState>,
        from: Instant,
        counters: &CleanupCounters,
    ) -> Self {
        session.begin_revocation();
        // Retry until the lease would have expired anyway, but for at least `SEARCH_TIME`. A short lease can outlive
        // its time to live, because leases do not expire while the group is unavailable.
        let until = from + session.ttl().min(limits::TTL_MAX).max(SEARCH_TIME);
        Self::new(Action::Revoke { until }, session, None, CountedCleanup::new(counters).0)
    }

    pub(super) fn is_needed(&self, now: Instant) -> bool {
        match self.action {
            Action::Revoke { until } => now < until,
            Action::Delete { .. } => self.session.has_keys_to_delete(),
        }
    }

    pub(super) fn proposal(&self) -> EncodedProposal {
        EncodedProposal::from(match &self.action {
            Action::Revoke { .. } => Command::Revoke(self.session.lease()),
            Action::Delete { key, created } => Command::Txn(TxnOp {
                when: created
                    .map(|it| Compare::create_revision(key).equals(it))
                    .into_iter()
                    .collect(),
                then: vec![Op::delete(KeyRange::key(key))],
                otherwise: Vec::new(),
            }),
        })
    }

    fn may_find_key(&self, now: Instant) -> bool {
        matches!(self.action, Action::Delete { created: Some(_), .. })
            || self.search_until.is_some_and(|until| now < until)
    }

    /// Whether nothing is left to do after this outcome.
    pub(super) fn is_done(&self, outcome: &Result<Applied>, now: Instant) -> bool {
        match outcome {
            // Until `search_until` the deletion is repeated even if it has found the key. An earlier attempt to write
            // the key, which was not answered, may still be applied and create it again.
            Ok(Applied::Txn(_)) => self.search_until.is_none_or(|until| now >= until),
            Ok(_) => true,
            // The right may return. A key that stayed would then block the others as long as
            // its session lives.
            Err(error) if error.reason().is_denial() && self.may_find_key(now) => false,
            // An error from applying the cleanup means that the lease is already revoked or expired, so nothing is left
            // to do.
            //
            // All other errors are retried, even `Closed`. As the outcome of one proposal, `Closed` means that another
            // member has shut down. A shutdown of this client's own node would fail the whole call instead.
            Err(error) => is_result_of_apply(error),
        }
    }
}
