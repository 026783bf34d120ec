//! A cleanup: the revocation of a lease, or the deletion of a key, after a session or a lock guard was dropped.
//!
//! A destructor cannot wait for the group. So it hands a cleanup to the task in [`keep_alive`](super::keep_alive),
//! which repeats the cleanup until it is done or not needed any more.

use super::open_deletions::OpenDeletion;
use super::state::SessionState;
use crate::api::{Applied, Command, EncodedProposal};
use crate::client::answers::is_result_of_apply;
use crate::client::sender::{Freshness, RequestSender};
use crate::error::{ErrorKind, Result};
use crate::types::{Compare, KeyRange, Op, OpResult, Revision, TxnOp, limits};
use crate::util::backoff::Backoff;
use bytes::Bytes;
use futures::future::{BoxFuture, join};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The maximum number of cleanups in one call.
pub(super) const CLEANUPS_PER_CALL: usize = 256;
/// The timeout of a call with cleanups. It can be short, because sending a cleanup twice is safe.
const CLEANUPS_TIMEOUT: Duration = Duration::from_secs(3);
/// If the write of a key got no answer, the keep-alive task looks for the key for this long. That is longer
/// than any call can take, so the write cannot create the key afterwards.
const SEARCH_TIME: Duration = Duration::from_secs(limits::CALL_TIMEOUT_MAX.as_secs() + 30);

/// A revocation or deletion that a destructor has asked for.
#[derive(Debug)]
pub(super) struct Cleanup {
    pub(super) action: Action,
    pub(super) session: Arc<SessionState>,
    /// If set, the task looks for the key until this time, because a write in flight may still create the key.
    search_until: Option<Instant>,
    backoff: Backoff,
    /// Whether the key was absent at the last answer. The task then reads the key, because each
    /// deletion would be an entry of the log.
    is_key_absent: bool,
    open: Option<OpenDeletion>,
    _counted: CountedCleanup,
}

/// The result of one attempt of a cleanup.
pub(super) enum CleanupOutcome {
    Written(Result<Applied>),
    Read { needs_deletion: bool },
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
    fn new(action: Action, session: Arc<SessionState>, counted: CountedCleanup) -> Self {
        Self {
            action,
            session,
            search_until: None,
            backoff: Backoff::outage(),
            is_key_absent: false,
            open: None,
            _counted: counted,
        }
    }

    pub(super) fn deletion(
        action: Action,
        session: Arc<SessionState>,
        counted: CountedCleanup,
        open: OpenDeletion,
    ) -> Self {
        let is_in_doubt = matches!(action, Action::Delete { created: None, .. });
        let search_until = is_in_doubt.then(|| Instant::now() + SEARCH_TIME);
        Self { search_until, open: Some(open), ..Self::new(action, session, counted) }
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
        Self::new(Action::Revoke { until }, session, CountedCleanup::new(counters).0)
    }

    pub(super) fn is_needed(&self, now: Instant) -> bool {
        match self.action {
            Action::Revoke { until } => now < until,
            Action::Delete { .. } => self.session.has_keys_to_delete(),
        }
    }

    pub(super) fn proposal(&self) -> EncodedProposal {
        let proposal = EncodedProposal::from(match &self.action {
            Action::Revoke { .. } => Command::Revoke(self.session.lease()),
            Action::Delete { key, created } => Command::Txn(TxnOp {
                when: created
                    .map(|it| Compare::create_revision(key).equals(it))
                    .into_iter()
                    .collect(),
                then: vec![Op::delete(KeyRange::key(key))],
                otherwise: Vec::new(),
            }),
        });
        proposal.with_flags(crate::api::WriteFlags::OF_SESSION)
    }

    fn may_find_key(&self, now: Instant) -> bool {
        matches!(self.action, Action::Delete { created: Some(_), .. })
            || self.search_until.is_some_and(|until| now < until)
    }

    /// The key, if the next attempt only reads it. The last attempt of a search deletes it.
    fn key_to_read(&self, now: Instant) -> Option<&Bytes> {
        let Action::Delete { key, .. } = &self.action else { return None };
        (self.is_key_absent && self.may_find_key(now)).then_some(key)
    }

    /// Returns the time of the next attempt, or `None` if nothing is left to do.
    pub(super) fn after(&mut self, outcome: &CleanupOutcome, now: Instant) -> Option<Instant> {
        let written = match outcome {
            CleanupOutcome::Read { needs_deletion: false } => {
                return Some(now + self.backoff.next());
            }
            CleanupOutcome::Read { needs_deletion: true } => {
                self.is_key_absent = false;
                return Some(now);
            }
            CleanupOutcome::Written(written) => written,
        };
        if matches!(self.action, Action::Revoke { .. }) {
            self.session.note_revocation(written);
        }
        self.is_key_absent = written.is_ok();
        if !written.as_ref().is_err_and(|error| error.is_retryable()) {
            self.open = None;
        }
        (!self.is_done(written, now)).then(|| now + self.backoff.next())
    }

    fn is_done(&self, outcome: &Result<Applied>, now: Instant) -> bool {
        match outcome {
            // Until `search_until` the search goes on even if it has found the key. An earlier attempt to write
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

/// Makes one attempt of each cleanup. The future yields `None` if the client has ended.
pub(super) fn attempt_all(
    sender: RequestSender,
    cleanups: &[Cleanup],
    now: Instant,
) -> BoxFuture<'static, Option<Vec<CleanupOutcome>>> {
    let keys = Vec::from_iter(cleanups.iter().map(|it| it.key_to_read(now).cloned()));
    let to_write = cleanups.iter().filter(|it| it.key_to_read(now).is_none());
    let proposals = Vec::from_iter(to_write.map(Cleanup::proposal));
    Box::pin(async move {
        let to_read = Vec::from_iter(keys.iter().flatten().cloned());
        let (written, read) =
            join(write_all(&sender, proposals), read_all(&sender, &to_read)).await;
        let mut written = written?.into_iter().map(CleanupOutcome::Written);
        let mut read =
            read.into_iter().map(|needs_deletion| CleanupOutcome::Read { needs_deletion });
        keys.iter().map(|key| if key.is_some() { read.next() } else { written.next() }).collect()
    })
}

async fn write_all(
    sender: &RequestSender,
    proposals: Vec<EncodedProposal>,
) -> Option<Vec<Result<Applied>>> {
    let count = proposals.len();
    if count == 0 {
        return Some(Vec::new());
    }
    match sender.propose_all(proposals, Some(CLEANUPS_TIMEOUT)).await {
        Ok(outcomes) => Some(outcomes),
        Err(error) if error.kind() == ErrorKind::Closed => None,
        Err(error) => Some((0..count).map(|_| Err(error.clone())).collect()),
    }
}

/// Returns for each key whether it needs a deletion: it exists, or the group refuses the read.
async fn read_all(sender: &RequestSender, keys: &[Bytes]) -> Vec<bool> {
    let mut needs_deletion = Vec::new();
    for keys in keys.chunks(limits::TXN_OPERATIONS_MAX) {
        let then = keys.iter().map(Op::get).collect();
        let txn = TxnOp { when: Vec::new(), then, otherwise: Vec::new() };
        let read = sender.txn(txn, Freshness::default(), Some(CLEANUPS_TIMEOUT)).await;
        needs_deletion.extend((0..keys.len()).map(|index| match &read {
            Ok(read) => !matches!(read.results.get(index), Some(OpResult::Get(None))),
            Err(error) => !error.is_retryable(),
        }));
    }
    needs_deletion
}
