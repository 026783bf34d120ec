//! Whether a session is alive, as far as its client can know. A session that is lost stays lost.
//!
//! ```text
//! renewal sent                 next renewal             deadline        the group may let the lease expire
//!  ├────────────────────────────┼────────────────────────┼───────────────┼──────────▶ time
//!  └ the client measures from here, and the group from     └──── margin ───┘
//!    when it receives the request, which is later
//! ```
//!
//! Invariants
//! - The deadline is the time at which the renewal was *sent*, plus the time to live, minus a margin. The margin is a
//!   tenth of the time to live, and at least 100 ms. So the client considers a session lost before the group can expire
//!   its lease, no matter when the answer comes.
//! - Whenever the state is read, the deadline is compared with the clock. So a session ends at its deadline even if the
//!   task that renews leases does not run.
//! - Work that finishes after the deadline fails with `SessionLost`, even if it blocked its thread so that no timer
//!   could fire.
//! - Reading the state and marking a loss call neither the log subscriber nor the metrics recorder,
//!   which can block. The task that renews leases reports the loss later, with a [`LossReport`].
//! - In a forked child every session is lost.
//! - A late answer from the group never revives a lost session.
//!
//! The clock is tokio's, which on most platforms stops while the machine is suspended. After a suspension a session can
//! seem alive until its next renewal fails. Fencing tokens protect against that.

use super::losses::{LOSSES, LossCause};
use crate::client::runtime::ProcessId;
use crate::client::sender::RequestSender;
use crate::error::{Error, Reason, Result};
use crate::types::{LeaseId, limits};
use crate::util::metrics::{CounterMetric, MetricStore};
use crate::util::poison::IgnorePoison;
use futures::future::{poll_fn, select};
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A session counts as lost one margin before its lease expires: a tenth of the time to live, at least [`MARGIN_MIN`].
const MARGIN_PART: u32 = 10;
pub(super) const MARGIN_MIN: Duration = Duration::from_millis(100);

/// What a client knows of one of its sessions.
#[derive(Debug)]
pub(crate) struct SessionState {
    process: ProcessId,
    lease: LeaseId,
    ttl: Duration,
    liveness: watch::Sender<Liveness>,
    /// Why the latest renewal failed, if it did.
    last_error: Mutex<Option<Error>>,
    /// Whether `Client::force_out` may have moved the session's keys to another lease, so that they outlive it.
    may_be_forced_out: AtomicBool,
    /// The number of this client's revocations of the lease that have no answer yet. `None` if their answers do not
    /// matter to [`Self::note_revocation`].
    open_revocations: Mutex<Option<u32>>,
    losses: CounterMetric,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Liveness {
    Alive {
        deadline: Instant,
    },
    Lost {
        /// The deadline that the session had when it was lost.
        deadline: Instant,
        /// `None` if the application has ended the session or its client.
        cause: Option<LossCause>,
    },
}

impl SessionState {
    /// Creates the state of a session whose lease was just granted. `sent` is when the grant request was sent.
    pub(super) fn new(store: &MetricStore, lease: LeaseId, ttl: Duration, sent: Instant) -> Self {
        let liveness = Liveness::Alive { deadline: deadline(sent, ttl) };
        let (process, liveness) = (ProcessId::current(), watch::Sender::new(liveness));
        let (last_error, may_be_forced_out) = Default::default();
        Self {
            process,
            lease,
            ttl,
            liveness,
            last_error,
            may_be_forced_out,
            open_revocations: Mutex::default(),
            losses: CounterMetric::new(store, LOSSES, &[]),
        }
    }

    /// Sets the time to live, and keeps the first deadline.
    pub(super) fn with_ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Half of the time from `sent` to the deadline.
    pub(super) fn half_left(&self, sent: Instant) -> Duration {
        self.deadline().map_or(Duration::ZERO, |it| it.saturating_duration_since(sent) / 2)
    }

    pub(super) fn lease(&self) -> LeaseId {
        self.lease
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    pub(super) fn is_alive(&self) -> bool {
        self.deadline().is_some()
    }

    /// Whether the deadline has passed, so that the lease has expired or is about to.
    pub(super) fn is_past_deadline(&self) -> bool {
        let (Liveness::Alive { deadline } | Liveness::Lost { deadline, .. }) =
            *self.liveness.borrow();
        deadline <= Instant::now()
    }

    /// The deadline, or `None` if the session is lost.
    pub(super) fn deadline(&self) -> Option<Instant> {
        if self.process.is_forked() {
            return None;
        }
        let liveness = *self.liveness.borrow();
        match liveness {
            Liveness::Alive { deadline } if Instant::now() < deadline => Some(deadline),
            Liveness::Alive { .. } => {
                // Record the loss, so that a renewal that is answered later cannot revive the session.
                self.lose(LossCause::Deadline);
                None
            }
            Liveness::Lost { .. } => None,
        }
    }

    /// Completes when the session is lost.
    pub(super) async fn lost(&self, sender: &RequestSender) {
        let mut changes = self.liveness.subscribe();
        loop {
            changes.mark_unchanged();
            let Some(deadline) = self.deadline() else { return };
            if sender.has_ended() {
                // Nothing renews the lease any more, so there is no reason to wait for the deadline.
                return self.lose_because(sender.closed());
            }
            let expiry = sender.runtime().timer().sleep_until(deadline);
            let _ = select(pin!(changes.changed()), expiry).await;
        }
    }

    /// Marks the session as lost.
    pub(super) fn lose(&self, cause: LossCause) {
        self.end(Some(cause));
    }

    /// Marks the session as lost, because this client is about to revoke its lease.
    pub(super) fn begin_revocation(&self) {
        let was_alive = self.end(None);
        let mut open = self.open_revocations.lock().ignore_poison();
        *open = if was_alive { Some(1) } else { open.map(|count| count + 1) };
    }

    /// Counts a loss if none of this client's revocations has found the lease: the group had then ended it before.
    ///
    /// A lock or a registration can notice that end before a renewal does. The session is then given up, and sends no
    /// renewal that would count the loss.
    pub(super) fn note_revocation<T>(&self, outcome: &Result<T>) {
        let is_missing =
            outcome.as_ref().is_err_and(|it| matches!(it.reason(), Reason::LeaseNotFound { .. }));
        // After the deadline, the lease may have expired only because this client has stopped renewing it.
        let was_ended = is_missing && !self.is_past_deadline();
        let mut open = self.open_revocations.lock().ignore_poison();
        *open = open.filter(|_| was_ended).map(|count| count - 1);
        if open.take_if(|count| *count == 0).is_some() {
            drop(open);
            self.losses.increment();
        }
    }

    /// Marks the session as lost. Records the cause if it was alive until now.
    pub(super) fn lose_because(&self, cause: Error) {
        if self.is_alive() {
            self.set_last_error(Some(cause));
        }
        self.end(None);
    }

    /// Marks the session as lost because the group has ended its lease, or an operator is about to.
    pub(super) fn lose_to_group(&self, cause: Error) {
        if self.is_alive() {
            self.set_last_error(Some(cause));
        }
        self.may_be_forced_out.store(true, Ordering::SeqCst);
        self.lose(LossCause::Group);
    }

    /// Whether the client must still delete this session's keys, which may block other clients. A lost session's keys
    /// expire with its lease, but after `Client::force_out` they stay until they are deleted or the deadline passes.
    pub(super) fn has_keys_to_delete(&self) -> bool {
        self.is_alive()
            || (self.may_be_forced_out.load(Ordering::SeqCst) && !self.is_past_deadline())
    }

    /// Marks the session as lost. Returns `false` if it was already marked.
    fn end(&self, cause: Option<LossCause>) -> bool {
        self.liveness.send_if_modified(|liveness| {
            let Liveness::Alive { deadline } = *liveness else { return false };
            *liveness = Liveness::Lost { deadline, cause };
            true
        })
    }

    /// Records why a renewal failed, or `None` after a successful one.
    pub(super) fn set_last_error(&self, error: Option<Error>) {
        *self.last_error.lock().ignore_poison() = error;
    }

    /// The error to return when the application uses the session after it is lost. Includes the cause, if known.
    pub(super) fn loss(&self, sender: &RequestSender) -> Error {
        let lost = Error::new(Reason::SessionLost);
        if self.process.is_forked() {
            return lost.because(sender.closed());
        }
        match self.last_error.lock().ignore_poison().clone() {
            Some(error) if *error.reason() == Reason::SessionLost => error,
            Some(error) => lost.because(error),
            None => lost,
        }
    }

    /// Extends the deadline after the group has renewed the lease. The renewal was sent at `sent`. Returns `false` if
    /// the session was lost before the answer came.
    pub(super) fn renew(&self, sent: Instant, ttl: Duration) -> bool {
        let now = Instant::now();
        self.liveness.send_if_modified(|liveness| match *liveness {
            Liveness::Alive { deadline: old } if now < old => {
                let deadline = old.max(deadline(sent, ttl));
                *liveness = Liveness::Alive { deadline };
                true
            }
            _ => false,
        });
        self.is_alive()
    }
}

/// Logs and counts the loss of a session when it is dropped. Each session has one report.
pub(super) struct LossReport(pub(super) Arc<SessionState>);

impl LossReport {
    /// The cause of the loss, if there is one to report.
    pub(super) fn cause(&self) -> Option<LossCause> {
        match *self.0.liveness.borrow() {
            Liveness::Lost { cause, .. } => cause,
            Liveness::Alive { .. } => None,
        }
    }
}

impl Drop for LossReport {
    fn drop(&mut self) {
        let Some(cause) = self.cause() else { return };
        let error = self.0.last_error.lock().ignore_poison().clone();
        if cause != LossCause::TooManyKeys {
            self.0.losses.increment();
        }
        cause.log(self.0.lease, error);
    }
}

/// The time at which the client considers a session lost, if the latest successful renewal was sent at `sent`.
fn deadline(sent: Instant, ttl: Duration) -> Instant {
    sent + ttl.min(limits::TTL_MAX).saturating_sub(margin(ttl))
}

/// The time between a session's deadline and the earliest expiry of its lease.
/// Work that needs the session has this long to stop.
fn margin(ttl: Duration) -> Duration {
    (ttl / MARGIN_PART).max(MARGIN_MIN)
}

/// Runs `work` until it ends or the session is lost.
pub(super) async fn unless_lost<F: Future>(
    state: &SessionState,
    sender: &RequestSender,
    work: F,
) -> Result<F::Output> {
    let (mut lost, mut work) = (pin!(state.lost(sender)), pin!(work));
    poll_fn(|context| {
        // Check the session first, so that the work is not polled after the deadline. `is_alive` reads the clock.
        // Polling `lost` is not enough: after a pause of the process, the work may be woken before `lost`'s timer
        // fires.
        if !state.is_alive() || lost.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(state.loss(sender)));
        }
        work.as_mut().poll(context).map(|output| match state.is_alive() {
            true => Ok(output),
            // The deadline has passed during this poll, and another client may hold the lock by now.
            false => Err(state.loss(sender)),
        })
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a pause of the process, the future in `unless_lost` may be woken before the deadline's timer fires.
    #[tokio::test(start_paused = true)]
    async fn a_future_is_not_polled_after_the_session_deadline_even_if_no_timer_has_fired() {
        let fake = crate::client::fake::Fake::new();
        let client = fake.client();
        let state = SessionState::new(
            &MetricStore::default(),
            LeaseId::from(1),
            Duration::from_secs(10),
            Instant::now(),
        );
        let mut polls = 0;
        let work = poll_fn(|_| {
            polls += 1;
            Poll::<()>::Pending
        });
        {
            let mut run = pin!(unless_lost(&state, client.sender(), work));
            assert!(futures::poll!(run.as_mut()).is_pending());
            // Simulate a pause of the process: the deadline has passed, and no timer has fired.
            state.liveness.send_replace(Liveness::Alive { deadline: Instant::now() });
            state.liveness.subscribe().mark_unchanged();
            let ended = futures::poll!(run.as_mut());
            assert!(matches!(ended, Poll::Ready(Err(_))), "{ended:?}");
        }
        assert_eq!(polls, 1);
    }

    /// The test does not call `is_alive` between the deadline and the late answer, so `renew` itself must notice the
    /// loss.
    #[tokio::test(start_paused = true)]
    async fn a_renewal_answered_after_the_deadline_does_not_revive_the_session() {
        let ttl = Duration::from_secs(10);
        let sent = Instant::now();
        let state = SessionState::new(&MetricStore::default(), LeaseId::from(1), ttl, sent);
        tokio::time::advance(Duration::from_millis(8_999)).await;
        assert!(state.renew(sent, ttl), "the margin is a tenth");
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!state.renew(Instant::now(), ttl));
        assert!(!state.is_alive());
        let short = SessionState::new(
            &MetricStore::default(),
            LeaseId::from(2),
            Duration::from_millis(500),
            Instant::now(),
        );
        tokio::time::advance(Duration::from_millis(399)).await;
        assert!(short.is_alive());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!short.is_alive(), "the margin is 100 ms at least");
    }
}
