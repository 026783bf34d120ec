//! The deadlines of leases, on the leader.
//!
//! The log replicates which leases exist, and the deadlines of some [long ones](long_leases). Only the leader
//! measures time, with a clock that runs while a majority answers it ([`LeaseClock`]). When a lease is due (its deadline
//! has passed), the leader proposes its expiry. The proposal is valid only in the term in which the leader made it.
//!
//! A *session* is a client's handle that holds a lease and renews it in the background.
//!
//! ```text
//! granted, ended (applied) ─▶ ┌ leadership term 7 ─────────────┐
//! renewed (ReadIndex)      ─▶ │ lease 12  ttl 5 s  due at 41.2 │ ─ due ─▶ Expire { deciding term 7, leases } ─▶ log
//!                             └────────────────────────────────┘
//! ```
//!
//! Invariants
//! - A lease lasts for at least its time to live after the last renewal that any leader has acknowledged.
//! - A new leader does not know the earlier renewals, so it treats every lease without a logged deadline as renewed
//!   when its leadership began. Soon after, it shortens the sessions that it has not renewed itself: their time to live
//!   then counts from the last moment at which an earlier leader could have acknowledged a renewal.
//! - A new leader's clock begins at the last logged reading, plus at most the time since this member applied that
//!   reading. So the clock never gains on real time, and no logged deadline passes early.
//! - A renewal is acknowledged only after a quorum has confirmed this leader, in a ReadIndex round that began after the
//!   renewal arrived.
//! - Once a lease is due, it cannot be renewed, even if the proposal of its expiry fails.

mod clock;
pub(crate) mod long_leases;

use crate::api::LeaseTick;
use crate::api::member_leases::may_be_session;
use crate::error::Reason;
use crate::fault::{Mutant, mutant};
use crate::mvcc::{LeaseChange, LeaseTime, StoredLease};
use crate::types::{LeaseId, limits};
use crate::util::poison::IgnorePoison;
use clock::LeaseClock;
use long_leases::{LongLeases, tick_interval};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// The deadlines of all leases while this member is the leader.
#[derive(Debug, Default)]
pub(crate) struct Lessor {
    term_leases: Mutex<Option<TermLeases>>,
    /// The leases that were granted in the last [`SILENCE_MAX`], each with the time at which this member applied the
    /// grant.
    granted: Mutex<VecDeque<(Instant, LeaseId)>>,
    /// The number of the last tick that this member has applied, and an instant after the leader made that tick.
    last_tick: Mutex<Option<(u64, Instant)>>,
    /// Wakes the task that waits for due leases.
    changed: Notify,
    /// Wakes the task that waits for the next tick.
    tick_changed: Notify,
}

/// How much of the time before its leadership a new leader counts for the logged deadlines.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Interregnum {
    /// The time without a leader that counts. Without it, each change of the leader would prolong the leases.
    pub(crate) election: Duration,
    /// The time without a leader beyond `election`. It does not count, because no client could renew a lease.
    pub(crate) outage: Duration,
}

/// The outcome of a renewal.
#[derive(Debug)]
pub(crate) struct Renewed {
    /// For each lease, its time to live or why it was not renewed.
    pub(crate) results: Vec<Result<Duration, Reason>>,
    /// If this is set, the log still has an earlier deadline, and the answer has to wait until this receives a value.
    pub(crate) logged: Option<oneshot::Receiver<()>>,
}

/// The time to live of a lease, and how much of it is left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remaining {
    pub(crate) ttl: Duration,
    pub(crate) left: Duration,
}

/// A new leader shortens sessions by the time since an earlier leader could have renewed them, but by at most this.
const SILENCE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct TermLeases {
    term: u64,
    clock: LeaseClock,
    leases: HashMap<LeaseId, Deadline>,
    /// The leases ordered by their `Deadline::due`, except those whose expiry is being proposed right now.
    due: BTreeSet<(Duration, LeaseId)>,
    /// The leases that may be sessions, ordered by their time to live.
    by_ttl: BTreeSet<(Duration, LeaseId)>,
    long: LongLeases,
}

#[derive(Clone, Copy, Debug)]
struct Deadline {
    ttl: Duration,
    /// When the lease expires, as a time on `TermLeases::clock`.
    due: Duration,
    /// Whether this leader has granted or renewed the lease.
    is_renewed: bool,
    expiring: bool,
    /// A revocation of the lease may be in the log.
    may_be_revoked: bool,
}

impl Lessor {
    fn term_leases(&self) -> MutexGuard<'_, Option<TermLeases>> {
        self.term_leases.lock().ignore_poison()
    }

    /// Calls `change` with the leases of `term`, and wakes the tasks that wait for them. Returns `None` if this member
    /// is not the leader of `term`, or does not know the leases yet.
    fn change<T>(&self, term: u64, change: impl FnOnce(&mut TermLeases) -> T) -> Option<T> {
        let changed = self.term_leases().as_mut().filter(|it| it.term == term).map(change);
        self.changed.notify_one();
        self.tick_changed.notify_one();
        changed
    }

    /// Starts tracking `leases` as the leader of `term`, and gives each its full time to live unless its logged deadline
    /// is earlier. No time passes for the leases until [`Self::run_clock`] is called. Called by the thread that applies
    /// log entries.
    pub(crate) fn begin(
        &self,
        term: u64,
        leases: &[StoredLease],
        logged: LeaseTime,
        before: Interregnum,
    ) {
        // If the last tick came in a snapshot, this member does not know how old the tick is.
        let last_tick = self.last_tick.lock().ignore_poison().filter(|it| it.0 == logged.ticks);
        let since_tick = last_tick.map_or(Duration::ZERO, |(_, at)| at.elapsed());
        // A leader with a majority logs a tick in each interval. So the group had no majority for any time beyond one
        // interval and one election, and that time must not count against the leases.
        let shortest = leases.iter().filter(|it| it.deadline.is_some()).map(|it| it.ttl).min();
        let most = shortest.map_or(Duration::ZERO, |ttl| tick_interval(ttl) + before.election);
        let now = logged.time + since_tick.saturating_sub(before.outage).min(most);
        let (clock, long) = (LeaseClock::new(now), LongLeases::default());
        let mut begun = TermLeases {
            term,
            clock,
            leases: HashMap::new(),
            due: BTreeSet::new(),
            by_ttl: BTreeSet::new(),
            long,
        };
        begun.long.grants = logged.grants;
        for StoredLease { id, ttl, deadline } in leases.iter().copied() {
            let mut left = ttl;
            if mutant(Mutant::NewLeaderShortensLeases) {
                left /= 8;
            }
            let due = later(now, left).min(deadline.unwrap_or(Duration::MAX));
            begun.put(id, Deadline::new(ttl, due));
            begun.long.inherit(id, ttl, due, deadline);
        }
        *self.term_leases() = Some(begun);
        self.changed.notify_one();
    }

    /// Lets the clock of the leases run for `span` from now. Call this whenever a majority has answered the leader.
    pub(crate) fn run_clock(&self, term: u64, span: Duration) {
        self.change(term, |term_leases| term_leases.clock.run_for(span));
    }

    /// Lets `time` pass at once for each lease that is no session, as a test group asks.
    pub(crate) fn skip(&self, term: u64, time: Duration, is_session: impl Fn(LeaseId) -> bool) {
        self.change(term, |term_leases| {
            let now = term_leases.clock.now();
            let leases = term_leases.leases.iter().map(|(id, lease)| (*id, *lease));
            let sessions = leases.filter(|(id, lease)| is_session(*id) && lease.is_alive(now));
            for (id, lease) in Vec::from_iter(sessions) {
                term_leases.put(id, Deadline { due: later(lease.due, time), ..lease });
            }
            term_leases.clock.skip(time);
        });
    }

    /// Shortens each session that this leader has not renewed, so that at most its time to live minus `none_for` is
    /// left. The caller must know that no earlier leader has acknowledged a renewal in the last `none_for`. This is
    /// then safe, because a session relies on its lease only for one time to live after the last acknowledged renewal.
    pub(crate) fn shorten_sessions(
        &self,
        term: u64,
        none_for: Duration,
        is_session: impl Fn(LeaseId) -> bool,
    ) {
        let none_for = none_for.min(SILENCE_MAX);
        let ages: HashMap<LeaseId, Duration> =
            self.granted().iter().map(|(at, id)| (*id, at.elapsed())).collect();
        self.change(term, |term_leases| {
            term_leases.shorten(|id, lease| {
                // The lease may have been granted less than `none_for` ago, so subtract at most its age.
                let used = ages.get(&id).map_or(none_for, |age| none_for.min(*age));
                (!lease.is_renewed && is_session(id)).then(|| lease.ttl.saturating_sub(used))
            })
        });
    }

    /// Drops all deadlines: this member is no longer the leader.
    pub(crate) fn end(&self) {
        *self.term_leases() = None;
    }

    fn granted(&self) -> MutexGuard<'_, VecDeque<(Instant, LeaseId)>> {
        self.granted.lock().ignore_poison()
    }

    /// Starts tracking granted leases, and stops tracking ended leases. Called after each batch of entries is applied.
    pub(crate) fn note(&self, changes: &[LeaseChange], logged: LeaseTime) {
        {
            let mut last_tick = self.last_tick.lock().ignore_poison();
            if last_tick.is_none_or(|(ticks, _)| ticks != logged.ticks) {
                *last_tick = Some((logged.ticks, Instant::now()));
            }
        }
        if changes.is_empty() {
            return;
        }
        let now = Instant::now();
        {
            let mut granted = self.granted();
            let old = granted.iter().take_while(|(at, _)| now - *at > SILENCE_MAX).count();
            granted.drain(..old);
            granted.extend(changes.iter().filter_map(|change| match change {
                LeaseChange::Granted { id, .. } => Some((now, *id)),
                LeaseChange::Ended { .. } => None,
            }));
        }
        let mut term_leases = self.term_leases();
        let Some(term_leases) = term_leases.as_mut() else { return };
        for change in changes {
            match change {
                LeaseChange::Granted { id, ttl } => {
                    let now = term_leases.clock.now();
                    let due = later(now, *ttl);
                    term_leases.put(*id, Deadline { is_renewed: true, ..Deadline::new(*ttl, due) });
                    term_leases.long.grant(*id, *ttl, now);
                }
                LeaseChange::Ended { id } => {
                    term_leases.take(*id);
                    term_leases.long.end(*id);
                }
            }
        }
        term_leases.long.grants = logged.grants;
        self.changed.notify_one();
        self.tick_changed.notify_one();
    }

    /// Call this before a revocation of the lease is appended to the log.
    pub(crate) fn note_revocation(&self, id: LeaseId) {
        if let Some(lease) = self.term_leases().as_mut().and_then(|term| term.leases.get_mut(&id)) {
            lease.may_be_revoked = true;
        }
    }

    /// Whether entries of `term` that are not applied yet can make no difference to a renewal of
    /// these leases. An expiry can make none, because a lease that is due is not renewed.
    pub(crate) fn are_settled(&self, term: u64, ids: &[LeaseId]) -> bool {
        let term_leases = self.term_leases();
        let Some(own) = term_leases.as_ref().filter(|own| own.term == term) else { return false };
        ids.iter().all(|id| own.leases.get(id).is_some_and(|lease| !lease.may_be_revoked))
    }

    /// Renews leases. The caller must have confirmed that this member is the leader, in a ReadIndex round that began
    /// after the request arrived. Returns `None` if this member is not the leader of `term`, or does not know the
    /// leases yet.
    pub(crate) fn renew(&self, term: u64, ids: &[LeaseId]) -> Option<Renewed> {
        let mut term_leases = self.term_leases();
        let term_leases = term_leases.as_mut().filter(|term_leases| term_leases.term == term)?;
        let now = term_leases.clock.now();
        let results: Vec<_> = ids.iter().map(|id| term_leases.renew(*id, now)).collect();
        let renewed = ids.iter().zip(&results).filter(|(_, it)| it.is_ok()).map(|(id, _)| *id);
        let logged = term_leases.long.renew(renewed, now);
        if logged.is_some() {
            self.tick_changed.notify_one();
        }
        Some(Renewed { results, logged })
    }

    /// Waits until [`Self::tick`] has something to do. Returns `false` if this member does not track the leases of `term`.
    pub(crate) async fn tick_is_due(&self, term: u64) -> bool {
        loop {
            let changed = self.tick_changed.notified();
            let next = match self.term_leases().as_ref().filter(|it| it.term == term) {
                None => return false,
                Some(TermLeases { clock, long, .. }) => match long.next_tick() {
                    Some(at) if at <= clock.now() => return true,
                    next => next.and_then(|at| clock.instant_of(at)),
                },
            };
            match next {
                None => changed.await,
                Some(at) => drop(tokio::time::timeout_at(at, changed).await),
            }
        }
    }

    /// The tick that the leader of `term` has to propose now, if any. Report its outcome with [`Self::settle`].
    pub(crate) fn tick(
        &self,
        term: u64,
        is_session: impl Fn(LeaseId) -> bool,
    ) -> Option<LeaseTick> {
        self.change(term, |it| it.long.tick(term, it.clock.now(), is_session))?
    }

    /// Notes that a tick has taken effect, or else that its outcome is unknown.
    pub(crate) fn settle(&self, tick: &LeaseTick, is_applied: bool) {
        self.change(tick.deciding_term, |it| it.long.settle(tick, is_applied));
    }

    /// The remaining time of the leases in `only`, or of all leases. Returns `None` if this member is not the leader,
    /// or does not know the leases yet.
    pub(crate) fn remaining(
        &self,
        only: Option<&[LeaseId]>,
    ) -> Option<Vec<(LeaseId, Option<Remaining>)>> {
        let term_leases = self.term_leases();
        let term_leases = term_leases.as_ref()?;
        let now = term_leases.clock.now();
        let remaining = |id: &LeaseId| {
            let lease = term_leases.leases.get(id).filter(|lease| lease.is_alive(now))?;
            Some(Remaining { ttl: lease.ttl, left: lease.due - now })
        };
        let mut all: Vec<LeaseId> =
            only.map_or_else(|| term_leases.leases.keys().copied().collect(), <[_]>::to_vec);
        if only.is_none() {
            all.sort_unstable();
        }
        Some(all.iter().map(|id| (*id, remaining(id))).collect())
    }

    /// The longest time to live among the sessions. Returns `None` if this member is not the
    /// leader, or does not know the leases yet.
    pub(crate) fn longest_session(&self, is_session: impl Fn(LeaseId) -> bool) -> Option<Duration> {
        let term_leases = self.term_leases();
        let longest = term_leases.as_ref()?.by_ttl.iter().rfind(|(_, id)| is_session(*id));
        Some(longest.map_or(Duration::ZERO, |(ttl, _)| *ttl))
    }

    /// Whether any of the leases is due, which means that the leader has proposed its expiry or is about to.
    pub(crate) fn any_due(&self, ids: &[LeaseId]) -> bool {
        let term_leases = self.term_leases();
        let Some(term_leases) = term_leases.as_ref() else { return false };
        let now = term_leases.clock.now();
        ids.iter().any(|id| term_leases.leases.get(id).is_some_and(|lease| !lease.is_alive(now)))
    }

    /// Expires early every lease for which `has_ended` is true, by making it due now. Returns those leases, or `None`
    /// if this member is not the leader of `term` or does not know the leases yet.
    pub(crate) fn end_early(
        &self,
        term: u64,
        has_ended: impl Fn(LeaseId) -> bool,
    ) -> Option<Vec<LeaseId>> {
        self.change(term, |it| it.shorten(|id, _| has_ended(id).then_some(Duration::ZERO)))
    }

    /// Waits until leases are due, and returns them with the term in which this leader found them due.
    ///
    /// # Cancel safety
    /// Dropping the future loses no lease. Once a lease has been returned, it is returned again only after a call of
    /// [`Self::retry`].
    pub(crate) async fn due(&self) -> (u64, Vec<LeaseId>) {
        loop {
            let changed = self.changed.notified();
            let next = {
                let mut term_leases = self.term_leases();
                match term_leases.as_mut() {
                    None => None,
                    Some(term_leases) => {
                        let due = term_leases.take_due();
                        if !due.is_empty() {
                            return (term_leases.term, due);
                        }
                        term_leases
                            .due
                            .first()
                            .and_then(|(at, _)| term_leases.clock.instant_of(*at))
                    }
                }
            };
            match next {
                None => changed.await,
                Some(at) => {
                    let _ = tokio::time::timeout_at(at, changed).await;
                }
            }
        }
    }

    /// Makes the leases `ids` due again after `pause`. Call this if the proposal to expire them has failed, or has not
    /// expired all of them. Ignores leases that have ended.
    pub(crate) fn retry(&self, term: u64, ids: &[LeaseId], pause: Duration) {
        self.change(term, |term_leases| {
            let at = term_leases.clock.now() + pause;
            for id in ids {
                if let Some(lease) = term_leases.leases.get_mut(id).filter(|lease| lease.expiring) {
                    // The lease stays marked as expiring, so that it cannot be renewed; only the proposal is repeated.
                    // Store the new time in the lease too, because `take` uses it to find the entry in `due`.
                    lease.due = lease.due.max(at);
                    term_leases.due.insert((lease.due, *id));
                }
            }
        });
    }
}

impl Deadline {
    fn new(ttl: Duration, due: Duration) -> Self {
        Self { ttl, due, is_renewed: false, expiring: false, may_be_revoked: false }
    }

    fn is_alive(&self, now: Duration) -> bool {
        !self.expiring && now < self.due
    }
}

impl TermLeases {
    fn put(&mut self, id: LeaseId, lease: Deadline) {
        self.take(id);
        self.leases.insert(id, lease);
        if may_be_session(id) {
            self.by_ttl.insert((lease.ttl, id));
        }
        self.due.insert((lease.due, id));
    }

    /// Shortens each lease to the remaining time that `left` returns for it. Returns the sorted ids of those shortened.
    fn shorten(&mut self, left: impl Fn(LeaseId, &Deadline) -> Option<Duration>) -> Vec<LeaseId> {
        let (now, mut shortened) = (self.clock.now(), Vec::new());
        for (id, lease) in self.leases.iter_mut().filter(|(_, lease)| lease.is_alive(now)) {
            if let Some(due) =
                left(*id, lease).map(|it| later(now, it)).filter(|it| *it < lease.due)
            {
                self.due.remove(&(lease.due, *id));
                lease.due = due;
                self.due.insert((due, *id));
                shortened.push(*id);
            }
        }
        shortened.sort_unstable();
        shortened
    }

    fn take(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.remove(&id) {
            self.by_ttl.remove(&(lease.ttl, id));
            self.due.remove(&(lease.due, id));
        }
    }

    fn renew(&mut self, id: LeaseId, now: Duration) -> Result<Duration, Reason> {
        match self.leases.get_mut(&id) {
            Some(lease) if lease.is_alive(now) => {
                self.due.remove(&(lease.due, id));
                (lease.due, lease.is_renewed) = (later(now, lease.ttl), true);
                self.due.insert((lease.due, id));
                Ok(lease.ttl)
            }
            Some(_) | None => Err(Reason::LeaseNotFound { lease: id }),
        }
    }

    fn take_due(&mut self) -> Vec<LeaseId> {
        let (now, mut due) = (self.clock.now(), Vec::new());
        while let Some((at, id)) = self.due.first().copied()
            && at <= now
            && due.len() < limits::EXPIRE_LEASES_MAX
        {
            self.due.pop_first();
            if let Some(lease) = self.leases.get_mut(&id) {
                lease.expiring = true;
                due.push(id);
            }
        }
        due.sort_unstable();
        due
    }
}

/// Returns `now + by`, with `by` capped so that the sum cannot overflow.
fn later(now: Duration, by: Duration) -> Duration {
    now + by.min(limits::TTL_MAX * 2)
}

#[cfg(test)]
mod tests;
