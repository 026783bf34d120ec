//! One background task of a client renews the leases of all its sessions, and cleans up after them.
//!
//! The group lets a lease expire unless it is renewed in time. What the client knows of a session is in its
//! [`SessionState`]; this task updates it after each renewal.
//!
//! ```text
//! a session is opened ───── Keep ────▶ leases by due time ───▶ one `KeepAlive` call for all that are due
//! a lock guard is dropped ─ CleanUp ─▶ cleanups by due time ─▶ one `Propose` call for up to 256 of them
//! a session is dropped ──── CleanUp ─┘
//! ```
//!
//! Invariants
//! - Each lease is renewed after about a third of its time to live, in one call with all leases that are due at about
//!   that time.
//! - A failed renewal is retried quickly, and does not delay other leases.
//! - A renewal times out just before the session's deadline. After half of that timeout the task sends a second renewal
//!   (to another member, if the client is remote), and uses the first answer to arrive. So neither a slow network nor a
//!   member that hangs makes the client lose the session.
//! - A cleanup is a revocation or deletion that a destructor has asked for. It is repeated until it has succeeded, or
//!   until it is not needed any more because the lease has expired and its keys are gone. The number of cleanups is
//!   limited.
//! - When its node ends, the task marks all sessions as lost and then revokes them. When the runtime of a remote client
//!   ends, the task leaves its cleanups to [`LastCleanups`].

use super::cleanup::{
    Action, CLEANUPS_PER_CALL, Cleanup, CleanupCounters, CleanupOutcome, CountedCleanup,
    attempt_all,
};
use super::last_cleanups::LastCleanups;
use super::losses::LossCause;
use super::open_deletions::OpenDeletions;
use super::state::{LossReport, MARGIN_MIN, SessionState};
use crate::api::{Request, Response};
use crate::client::answers::malformed;
use crate::client::router::Router;
use crate::client::runtime::{CountedSession, RuntimeHandle};
use crate::client::sender::RequestSender;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{LeaseId, Revision, limits};
use crate::util::backoff::Backoff;
use crate::util::erased::Tasks;
use bytes::Bytes;
use futures::future::{BoxFuture, poll_fn};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// A lease is renewed after a third of its time to live.
const RENEW_PART: u32 = 3;
/// The shortest timeout of a renewal.
const ATTEMPT_MIN: Duration = Duration::from_millis(100);
/// When one lease is due, others that are due soon are renewed early in the same call. A renewal is moved forward by at
/// most [`EARLY_MAX`], and by at most a twelfth of the shorter time to live of the two leases.
const EARLY_PART: u32 = 12;
const EARLY_MAX: Duration = Duration::from_secs(1);
/// The maximum number of pending cleanups of a client. A session that asks for a deletion beyond this limit is marked
/// as lost instead: its lease expires, which deletes all its keys.
const CLEANUPS_MAX: usize = 65_536;

/// A message to the task.
#[derive(Debug)]
enum Message {
    /// Renew the lease of a session. The request that granted the lease was sent at `sent`.
    Keep {
        session: Arc<SessionState>,
        sent: Instant,
        counted: CountedSession,
    },
    Forget(LeaseId),
    RenewNow(LeaseId),
    GiveUp,
    /// Revoke a lease or delete a key, but not before the given time.
    CleanUp(Instant, Cleanup),
}

/// The handle of the task that renews leases.
#[derive(Debug)]
pub(crate) struct KeepAliveTask {
    // Unbounded, because destructors must be able to send without waiting. The number of messages is still limited:
    // each session sends two messages, each lock or registration sends one message if it loses its key, and
    // `CLEANUPS_MAX` limits the number of deletions.
    messages: mpsc::UnboundedSender<Message>,
    counters: CleanupCounters,
    pub(super) deletions: OpenDeletions,
    runtime: RuntimeHandle,
    /// Sends the remaining cleanups after the runtime has ended. Set only for a remote client.
    last: Option<Arc<LastCleanups>>,
    task: Tasks,
}

impl KeepAliveTask {
    /// Spawns the task on the runtime of `sender`. `router` is `Some` only for a remote client.
    pub(crate) fn start(sender: RequestSender, router: Option<Router>) -> Self {
        let (messages, received) = mpsc::unbounded_channel();
        let mut task = Tasks::default();
        let tokio = sender.tokio().clone();
        let runtime = sender.runtime().clone();
        let counters = CleanupCounters { own: Arc::default(), all: runtime.cleanups().clone() };
        let last = router.map(|router| Arc::new(LastCleanups::new(router)));
        let state = KeepAliveLoop::new(sender, received, counters.clone(), last.clone());
        task.spawn_on(state.run(), &tokio);
        Self { messages, counters, deletions: OpenDeletions::default(), runtime, last, task }
    }

    /// Renews the lease of a session until the session is lost, or until [`forget`](Self::forget). The request that
    /// granted the lease was sent at `sent`.
    pub(super) fn keep(&self, session: Arc<SessionState>, sent: Instant) -> Result<()> {
        self.last.iter().for_each(|last| last.note_opened());
        let counted = self.runtime.count_session(session.lease());
        self.messages
            .send(Message::Keep { session, sent, counted })
            .map_err(|_| self.runtime.closed())
    }

    /// Call this once for each call of [`keep`](Self::keep), when the last clone of that session is dropped.
    pub(super) fn note_dropped(&self) {
        self.last.iter().for_each(|last| last.note_dropped());
    }

    pub(super) fn forget(&self, lease: LeaseId) {
        let _ = self.messages.send(Message::Forget(lease));
    }

    pub(crate) fn give_up(&self) {
        let _ = self.messages.send(Message::GiveUp);
    }

    pub(super) fn renew_now(&self, lease: LeaseId) {
        let _ = self.messages.send(Message::RenewNow(lease));
    }

    /// Marks a session as lost, and revokes its lease in the background after `pause`.
    pub(super) fn revoke(&self, session: Arc<SessionState>, pause: Duration) {
        // Not subject to `CLEANUPS_MAX`: there is at most one revocation for each session.
        let from = Instant::now() + pause;
        self.clean_up(from, Cleanup::revocation(session, from, &self.counters));
    }

    /// Deletes a key of a session in the background. If `created` is not known, the write of the key may still be in
    /// flight, so the task keeps looking for the key.
    pub(super) fn delete(
        &self,
        session: &Arc<SessionState>,
        key: Bytes,
        created: Option<Revision>,
    ) {
        let (counted, before) = CountedCleanup::new(&self.counters);
        if before >= CLEANUPS_MAX {
            session.lose(LossCause::TooManyKeys);
            return;
        }
        let open = self.deletions.open(key.clone());
        let action = Action::Delete { key, created };
        let cleanup = Cleanup::deletion(action, session.clone(), counted, open);
        self.clean_up(Instant::now(), cleanup);
    }

    fn clean_up(&self, from: Instant, cleanup: Cleanup) {
        // Sending fails after the runtime has ended.
        if let Err(unsent) = self.messages.send(Message::CleanUp(from, cleanup))
            && let (Message::CleanUp(_, cleanup), Some(last)) = (unsent.0, &self.last)
        {
            last.send([cleanup]);
        }
    }
}

impl Drop for KeepAliveTask {
    fn drop(&mut self) {
        // The task must outlive this handle: the last session may just have asked for its revocation. The task ends by
        // itself when all cleanups are done or not needed any more, and at once if a call fails with `Closed`.
        self.task.detach_all();
    }
}

/// The state of the task behind a [`KeepAliveTask`].
struct KeepAliveLoop {
    sender: RequestSender,
    messages: mpsc::UnboundedReceiver<Message>,
    /// Becomes true when the node is being shut down.
    are_over: watch::Receiver<bool>,
    counters: CleanupCounters,
    last: Option<Arc<LastCleanups>>,
    /// Whether the message channel is closed, because all clients and sessions were dropped.
    is_closed: bool,
    leases: BTreeMap<LeaseId, KeptLease>,
    /// The leases, ordered by the time at which their next renewal is due.
    due: BTreeSet<(Instant, LeaseId)>,
    /// The pending cleanups by due time. The `u64` is a counter that orders cleanups with the same due time.
    cleanups: BTreeMap<(Instant, u64), Cleanup>,
    cleanup_ids: u64,
    cleanups_in_flight: Vec<Cleanup>,
    calls: FuturesUnordered<BoxFuture<'static, CallResult>>,
}

/// The renewal state of one session's lease.
struct KeptLease {
    session: Arc<SessionState>,
    /// When the next renewal is due.
    due: Instant,
    /// When the latest renewal was sent. `None` if a renewal has succeeded since then.
    unanswered: Option<Instant>,
    /// When the latest successful renewal was sent.
    renewed: Instant,
    backoff: Backoff,
    report: LossReport,
    _counted: CountedSession,
}

enum CallResult {
    Renewal { sent: Instant, leases: Vec<LeaseId>, answer: Result<Response> },
    Cleanups(Option<Vec<CleanupOutcome>>),
    LossReported,
}

enum Event {
    /// `None` when no client and no session is left.
    Message(Option<Message>),
    CallEnded(CallResult),
    /// The node is being shut down.
    Over,
    SomethingIsDue,
}

impl KeepAliveLoop {
    fn new(
        sender: RequestSender,
        messages: mpsc::UnboundedReceiver<Message>,
        counters: CleanupCounters,
        last: Option<Arc<LastCleanups>>,
    ) -> Self {
        let are_over = sender.runtime().are_sessions_over();
        Self {
            sender,
            messages,
            are_over,
            counters,
            last,
            is_closed: false,
            leases: BTreeMap::new(),
            due: BTreeSet::new(),
            cleanups: BTreeMap::new(),
            cleanup_ids: 0,
            cleanups_in_flight: Vec::new(),
            calls: FuturesUnordered::new(),
        }
    }

    async fn run(mut self) {
        while !(self.is_closed && self.cleanups.is_empty() && self.cleanups_in_flight.is_empty()) {
            match self.next_event().await {
                Event::Message(Some(message)) => self.handle(message),
                Event::Message(None) => self.is_closed = true,
                Event::CallEnded(CallResult::Renewal { sent, leases, answer }) => {
                    self.handle_renewals(sent, &leases, answer);
                }
                Event::CallEnded(CallResult::Cleanups(None)) => return,
                Event::CallEnded(CallResult::Cleanups(Some(all))) => self.handle_cleanups(&all),
                Event::Over => self.revoke_all(),
                Event::SomethingIsDue | Event::CallEnded(CallResult::LossReported) => {}
            }
            // Handle all queued messages first, so that their renewals and cleanups can share a call.
            while let Ok(message) = self.messages.try_recv() {
                self.handle(message);
            }
            let now = Instant::now();
            self.send_renewals(now);
            self.send_cleanups(now);
        }
    }

    async fn next_event(&mut self) -> Event {
        let renewal = self.due.first().map(|(at, _)| *at);
        let cleanup = self.cleanups.first_key_value().map(|((at, _), _)| *at);
        let cleanup = cleanup.filter(|_| self.cleanups_in_flight.is_empty());
        let at = renewal.into_iter().chain(cleanup).min();
        let mut timer = pin!(at.map(tokio::time::sleep_until));
        let mut over = pin!(self.are_over.changed());
        poll_fn(|context| {
            if over.as_mut().poll(context).is_ready() {
                return Poll::Ready(Event::Over);
            }
            if !self.is_closed
                && let Poll::Ready(message) = self.messages.poll_recv(context)
            {
                return Poll::Ready(Event::Message(message));
            }
            if let Poll::Ready(Some(result)) = self.calls.poll_next_unpin(context) {
                return Poll::Ready(Event::CallEnded(result));
            }
            match timer.as_mut().as_pin_mut() {
                Some(timer) => timer.poll(context).map(|()| Event::SomethingIsDue),
                None => Poll::Pending,
            }
        })
        .await
    }

    fn handle(&mut self, message: Message) {
        match message {
            // The shutdown has overtaken this message. It waits for the session until `_counted` is dropped.
            Message::Keep { session, counted: _counted, .. } if *self.are_over.borrow() => {
                self.revoke_for_shutdown(session, Instant::now() + MARGIN_MIN);
            }
            Message::Keep { session, sent, counted: _counted } => {
                let at = sent + renewal_pause(session.ttl()).min(session.half_left(sent));
                let ceiling = (session.ttl() / 20).min(Duration::from_millis(500));
                let backoff = Backoff::new(ceiling / 8, ceiling);
                self.due.insert((at, session.lease()));
                let kept = KeptLease {
                    report: LossReport(Arc::clone(&session)),
                    session,
                    due: at,
                    unanswered: None,
                    renewed: sent,
                    backoff,
                    _counted,
                };
                self.leases.insert(kept.session.lease(), kept);
            }
            Message::Forget(lease) => self.forget(lease),
            Message::GiveUp => {
                let from = Instant::now() + MARGIN_MIN;
                self.due.clear();
                for kept in std::mem::take(&mut self.leases).into_values() {
                    self.schedule(from, Cleanup::revocation(kept.session, from, &self.counters));
                }
            }
            Message::RenewNow(lease) => self.renew_at(lease, Instant::now()),
            Message::CleanUp(at, cleanup) => {
                if matches!(cleanup.action, Action::Revoke { .. }) {
                    self.forget(cleanup.session.lease());
                }
                self.schedule(at, cleanup);
            }
        }
    }

    /// Ends all sessions when the node shuts down. The application still uses them, so the leases are revoked after a
    /// short delay, which lets the application notice the loss and stop its work.
    fn revoke_all(&mut self) {
        let from = Instant::now() + MARGIN_MIN;
        for ((at, _), cleanup) in std::mem::take(&mut self.cleanups) {
            self.schedule(at, cleanup);
        }
        self.due.clear();
        for kept in std::mem::take(&mut self.leases).into_values() {
            self.revoke_for_shutdown(kept.session, from);
        }
    }

    fn revoke_for_shutdown(&mut self, session: Arc<SessionState>, from: Instant) {
        session.lose_because(self.sender.closed());
        self.schedule(from, Cleanup::revocation(session, from, &self.counters));
    }

    /// Marks all sessions as lost, because nothing renews their leases any more.
    fn lose_all(&mut self) {
        self.due.clear();
        let closed = self.sender.closed();
        let leases = std::mem::take(&mut self.leases);
        leases.values().for_each(|kept| kept.session.lose_because(closed.clone()));
    }

    fn forget(&mut self, lease: LeaseId) {
        let Some(KeptLease { due, report, .. }) = self.leases.remove(&lease) else { return };
        self.due.remove(&(due, lease));
        // Dropping `report` calls the log subscriber, which may block this thread. A remote client
        // shares the thread with the session's work, so that work gets time to stop first.
        if self.last.is_some() && report.cause().is_some() {
            self.calls.push(Box::pin(async move {
                tokio::time::sleep(MARGIN_MIN).await;
                drop(report);
                CallResult::LossReported
            }));
        }
    }

    fn renew_at(&mut self, lease: LeaseId, at: Instant) {
        let Some(kept) = self.leases.get_mut(&lease) else { return };
        self.due.remove(&(std::mem::replace(&mut kept.due, at), lease));
        self.due.insert((at, lease));
    }

    /// Renews all leases that are due, and those that will be due soon, in as few calls as possible.
    fn send_renewals(&mut self, now: Instant) {
        let Some((_, first)) = self.due.first().filter(|(at, _)| *at <= now) else { return };
        let early = |lease| {
            self.leases.get(lease).map_or(Duration::ZERO, |kept| kept.session.ttl() / EARLY_PART)
        };
        // Look only at leases that are due by `until`. Otherwise each call would scan many leases that are not due yet,
        // only to skip them.
        let until = now + early(first).min(EARLY_MAX);
        let soon = self.due.iter().take_while(|(at, _)| *at <= until);
        let due: Vec<_> = soon.filter(|(at, lease)| *at <= now + early(lease)).copied().collect();
        let is_alive = |it: &LeaseId| self.leases.get(it).is_some_and(|it| it.session.is_alive());
        let (leases, lost): (Vec<_>, Vec<_>) = due.into_iter().map(|it| it.1).partition(is_alive);
        lost.into_iter().for_each(|lease| self.forget(lease));
        for leases in leases.chunks(limits::BATCH_MAX) {
            self.renew(leases.to_vec());
        }
    }

    fn renew(&mut self, leases: Vec<LeaseId>) {
        // Read the clock before sending. The client counts the time to live from `sent`, and the group from the later
        // arrival of the request, so the client treats the session as lost before the group can let the lease expire.
        let sent = Instant::now();
        let deadlines = leases.iter().filter_map(|it| self.leases.get(it)?.session.deadline());
        let left = deadlines.min().map_or(Duration::ZERO, |it| it.saturating_duration_since(sent));
        // Time out before the session's deadline, so that a lost session can report this renewal's error as the cause.
        let timeout = (left - left / 16).min(self.sender.timeout()).max(ATTEMPT_MIN);
        for lease in &leases {
            self.leases.entry(*lease).and_modify(|kept| kept.unanswered = Some(sent));
            self.renew_at(*lease, sent + timeout / 2);
        }
        let request = Request::KeepAlive { leases: leases.clone(), forwarded: false };
        let sender = self.sender.clone();
        self.calls.push(Box::pin(async move {
            let answer = sender.call(request, Some(timeout)).await;
            CallResult::Renewal { sent, leases, answer }
        }));
    }

    fn handle_renewals(&mut self, sent: Instant, leases: &[LeaseId], answer: Result<Response>) {
        match answer {
            Ok(Response::KeepAlive(answers)) if answers.len() == leases.len() => {
                for (lease, answer) in leases.iter().zip(answers) {
                    self.handle_renewal(*lease, sent, &answer);
                }
            }
            Err(error) if error.kind() == ErrorKind::Closed => {
                // No renewal can succeed any more. Mark the sessions as lost now, so that the application does not have
                // to wait for their deadlines.
                leases.iter().for_each(|lease| self.lose(*lease, &error));
            }
            Err(error) => leases.iter().for_each(|lease| self.retry(*lease, sent, error.clone())),
            Ok(_) => leases.iter().for_each(|lease| self.retry(*lease, sent, malformed("renewal"))),
        }
    }

    fn handle_renewal(&mut self, lease: LeaseId, sent: Instant, answer: &Result<Duration, Reason>) {
        match answer {
            &Ok(ttl) => {
                let Some(kept) = self.leases.get_mut(&lease) else { return };
                if !kept.session.renew(sent, ttl) {
                    return self.forget(lease);
                }
                if sent < kept.renewed {
                    return;
                }
                kept.session.set_last_error(None);
                kept.backoff.reset();
                (kept.renewed, kept.unanswered) = (sent, None);
                self.renew_at(lease, sent + renewal_pause(ttl));
            }
            Err(reason @ Reason::LeaseNotFound { .. }) => {
                let Some(kept) = self.leases.get(&lease) else { return };
                kept.session.lose_to_group(reason.clone().into());
                self.forget(lease);
            }
            Err(reason) => self.retry(lease, sent, Error::new(reason.clone())),
        }
    }

    /// Schedules a retry after the renewal that was sent at `sent` has failed.
    fn retry(&mut self, lease: LeaseId, sent: Instant, error: Error) {
        let is_open = |kept: &&mut KeptLease| kept.unanswered.is_some();
        let Some(kept) = self.leases.get_mut(&lease).filter(is_open) else { return };
        kept.session.set_last_error(Some(error));
        // If a later renewal is in flight, leave the scheduling to the handler of its result.
        if kept.unanswered == Some(sent) {
            let at = Instant::now() + kept.backoff.next();
            self.renew_at(lease, at);
        }
    }

    fn lose(&mut self, lease: LeaseId, cause: &Error) {
        self.leases.get(&lease).iter().for_each(|kept| kept.session.lose_because(cause.clone()));
        self.forget(lease);
    }

    fn schedule(&mut self, at: Instant, cleanup: Cleanup) {
        // A node's shutdown waits for all cleanups, so limit their delay once the shutdown has begun.
        let at = if *self.are_over.borrow() { at.min(Instant::now() + MARGIN_MIN) } else { at };
        self.cleanup_ids += 1;
        self.cleanups.insert((at, self.cleanup_ids), cleanup);
    }

    /// Sends the due cleanups in one call, unless an earlier call with cleanups is still in flight.
    fn send_cleanups(&mut self, now: Instant) {
        if !self.cleanups_in_flight.is_empty() {
            return;
        }
        let mut cleanups = Vec::new();
        while cleanups.len() < CLEANUPS_PER_CALL
            && let Some(first) = self.cleanups.first_entry().filter(|first| first.key().0 <= now)
        {
            cleanups.extend(Some(first.remove()).filter(|cleanup| cleanup.is_needed(now)));
        }
        if cleanups.is_empty() {
            return;
        }
        let outcomes = attempt_all(self.sender.clone(), &cleanups, now);
        self.cleanups_in_flight = cleanups;
        self.calls.push(Box::pin(async { CallResult::Cleanups(outcomes.await) }));
    }

    fn handle_cleanups(&mut self, outcomes: &[CleanupOutcome]) {
        let cleanups = std::mem::take(&mut self.cleanups_in_flight);
        let now = Instant::now();
        for (mut cleanup, outcome) in cleanups.into_iter().zip(outcomes) {
            if let Some(at) = cleanup.after(outcome, now) {
                self.schedule(at, cleanup);
            }
        }
    }
}

/// The time between two renewals of a lease.
fn renewal_pause(ttl: Duration) -> Duration {
    ttl.min(limits::TTL_MAX) / RENEW_PART
}

impl Drop for KeepAliveLoop {
    fn drop(&mut self) {
        self.messages.close();
        while let Ok(message) = self.messages.try_recv() {
            self.handle(message);
        }
        self.lose_all();
        if let Some(last) = &self.last {
            let waiting = std::mem::take(&mut self.cleanups).into_values();
            last.send(self.cleanups_in_flight.drain(..).chain(waiting));
        }
    }
}
