//! The deadlines of leases, on the leader.
//!
//! The log replicates which leases exist, but not their deadlines. Only the leader measures time, with a clock that
//! runs while a majority answers it ([`LeaseClock`]). When a lease is due (its deadline has passed), the leader
//! proposes its expiry. The proposal is valid only in the term in which the leader made it.
//!
//! A *session* is a client's handle that holds a lease and renews it in the background. With `detect_exits(true)`,
//! the leader ends that lease early when the client's process seems to have ended. To notice this for a remote client,
//! the leader *binds* the lease to the client's connection: the lease ends after that connection has closed.
//!
//! ```text
//! granted, ended (applied) ─▶ ┌ leadership term 7 ─────────────┐
//! renewed (quorum round)   ─▶ │ lease 12  ttl 5 s  due at 41.2 │ ─ due ─▶ Expire { deciding term 7, leases } ─▶ log
//!                             └────────────────────────────────┘
//! ```
//!
//! Invariants
//! - A lease lasts for at least its time to live after the last renewal that any leader has acknowledged. The only
//!   exception is the early end with `detect_exits(true)`.
//! - A new leader does not know the earlier renewals, so it treats every lease as renewed when its leadership began.
//!   Soon after, it shortens the sessions that it has not renewed itself: their time to live then counts from the last
//!   moment at which an earlier leader could have acknowledged a renewal.
//! - A renewal is acknowledged only after a quorum has confirmed this leader, in a round that began after the renewal
//!   arrived.
//! - Once a lease is due, it cannot be renewed, even if the proposal of its expiry fails.

use super::clock::LeaseClock;
use crate::error::Reason;
use crate::fault::{Bug, bug};
use crate::mvcc::LeaseChange;
use crate::poison::IgnorePoison;
use crate::types::{LeaseId, limits};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The deadlines of all leases while this member is the leader.
#[derive(Debug, Default)]
pub(crate) struct Lessor {
    term_leases: Mutex<Option<TermLeases>>,
    /// The leases that were granted in the last [`SILENCE_MAX`], each with the time at which this member applied the
    /// grant.
    granted: Mutex<VecDeque<(Instant, LeaseId)>>,
    changed: Notify,
}

/// The time to live of a lease, and how much of it is left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remaining {
    pub(crate) ttl: Duration,
    pub(crate) left: Duration,
}

/// A remote client's request to end its sessions when a connection closes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Binding {
    pub(crate) connection: u64,
    /// The sequence number of the renewal that carries this request. The client numbers its renewals in ascending
    /// order.
    pub(crate) number: u64,
    /// The latest term that the client knew when it sent the renewal.
    pub(crate) term: u64,
}

/// A new leader shortens sessions by the time since an earlier leader could have renewed them, but by at most this.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The maximum number of lease ids in one log message.
const LOGGED_AT_ONCE: usize = 100;

#[derive(Debug)]
struct TermLeases {
    term: u64,
    clock: LeaseClock,
    leases: HashMap<LeaseId, Deadline>,
    /// The leases ordered by their `Deadline::due`, except those whose expiry is being proposed right now.
    due: BTreeSet<(Duration, LeaseId)>,
}

#[derive(Clone, Copy, Debug)]
struct Deadline {
    ttl: Duration,
    /// When the lease expires, as a time on `TermLeases::clock`.
    due: Duration,
    /// Whether this leader has granted or renewed the lease.
    is_renewed: bool,
    /// The id of the remote client's connection that the lease is bound to. The lease ends when that connection closes.
    connection: Option<u64>,
    /// The highest [`Binding::number`] among the renewals of this lease in this term.
    renewal: u64,
    expiring: bool,
}

impl Lessor {
    fn term_leases(&self) -> MutexGuard<'_, Option<TermLeases>> {
        self.term_leases.lock().ignore_poison()
    }

    /// Calls `change` with the leases of `term`, and wakes the task that waits for due leases. Returns `None` if this
    /// member is not the leader of `term`, or does not know the leases yet.
    fn change<T>(&self, term: u64, change: impl FnOnce(&mut TermLeases) -> T) -> Option<T> {
        let changed = self.term_leases().as_mut().filter(|it| it.term == term).map(change);
        self.changed.notify_one();
        changed
    }

    /// Starts tracking `leases` as the leader of `term`, and gives each its full time to live. No time passes for the
    /// leases until [`Self::run_clock`] is called. Called by the thread that applies log entries.
    pub(crate) fn begin(&self, term: u64, leases: Vec<(LeaseId, Duration)>) {
        let clock = LeaseClock::new();
        let mut begun = TermLeases { term, clock, leases: HashMap::new(), due: BTreeSet::new() };
        for (id, ttl) in leases {
            // Only the bug that tests inject shortens the time to live.
            let left = if bug(Bug::NewLeaderShortensLeases) { ttl / 8 } else { ttl };
            begun.put(id, Deadline::new(ttl, later(Duration::ZERO, left)));
        }
        *self.term_leases() = Some(begun);
        self.changed.notify_one();
    }

    /// Lets the clock of the leases run for `span` from now. Call this whenever a majority has answered the leader.
    pub(crate) fn run_clock(&self, term: u64, span: Duration) {
        self.change(term, |term_leases| term_leases.clock.run_for(span));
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
    pub(crate) fn note(&self, changes: &[LeaseChange]) {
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
                    let due = later(term_leases.clock.now(), *ttl);
                    term_leases.put(*id, Deadline { is_renewed: true, ..Deadline::new(*ttl, due) });
                }
                LeaseChange::Ended { id } => term_leases.take(*id),
            }
        }
        self.changed.notify_one();
    }

    /// Renews leases. The caller must have confirmed that this member is the leader, in a round that began after the
    /// request arrived. Returns `None` if this member is not the leader of `term`, or does not know the leases yet.
    pub(crate) fn renew(
        &self,
        term: u64,
        ids: &[LeaseId],
        binding: Option<Binding>,
    ) -> Option<Vec<Result<Duration, Reason>>> {
        let mut term_leases = self.term_leases();
        let term_leases = term_leases.as_mut().filter(|term_leases| term_leases.term == term)?;
        let now = term_leases.clock.now();
        Some(ids.iter().map(|id| term_leases.renew(*id, binding, now)).collect())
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

    /// Makes each lease due now if it is bound to one of `connections`, and returns these leases. Returns `None` if
    /// this member is not the leader, or does not know the leases yet.
    pub(crate) fn end_bound_to(&self, connections: &BTreeSet<u64>) -> Option<Vec<LeaseId>> {
        let term = self.term_leases().as_ref()?.term;
        let is_bound =
            |lease: &Deadline| lease.connection.is_some_and(|it| connections.contains(&it));
        self.change(term, |it| it.shorten(|_, lease| is_bound(lease).then_some(Duration::ZERO)))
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

/// Logs the sessions that the leader `node` has ended before their time to live has passed.
pub(crate) fn log_early_end(node: u64, leases: &[LeaseId], why: &str) {
    for leases in leases.chunks(LOGGED_AT_ONCE) {
        let leases = leases.iter().map(LeaseId::to_string).collect::<Vec<_>>().join(" ");
        tracing::warn!(node, leases, "the leader ends sessions early: {why}");
    }
}

impl Deadline {
    fn new(ttl: Duration, due: Duration) -> Self {
        Self { ttl, due, is_renewed: false, connection: None, renewal: 0, expiring: false }
    }

    fn is_alive(&self, now: Duration) -> bool {
        !self.expiring && now < self.due
    }

    /// Binds the lease to the connection of a renewal, so that the lease ends when that connection closes. `term` is
    /// this leader's term.
    fn bind(&mut self, binding: Option<Binding>, term: u64) {
        match binding {
            _ if self.connection.is_some() && bug(Bug::OldConnectionCounts) => {}
            // This renewal has arrived after a newer one. Ignore its connection, which the client may have closed
            // since.
            Some(late) if late.number < self.renewal && !bug(Bug::LateRenewalBinds) => {}
            Some(binding) => {
                self.renewal = binding.number;
                // If the renewal names an earlier term, leave the lease unbound. An earlier leader may have
                // acknowledged a newer renewal, and the client may have closed this connection since. Binding the lease
                // to it would then end a session that is still alive.
                self.connection = (binding.term == term).then_some(binding.connection);
            }
            None => self.connection = None,
        }
    }
}

impl TermLeases {
    fn put(&mut self, id: LeaseId, lease: Deadline) {
        self.take(id);
        self.leases.insert(id, lease);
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
            self.due.remove(&(lease.due, id));
        }
    }

    fn renew(
        &mut self,
        id: LeaseId,
        binding: Option<Binding>,
        now: Duration,
    ) -> Result<Duration, Reason> {
        match self.leases.get_mut(&id) {
            Some(lease) if lease.is_alive(now) => {
                self.due.remove(&(lease.due, id));
                (lease.due, lease.is_renewed) = (later(now, lease.ttl), true);
                lease.bind(binding, self.term);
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
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(5);

    fn id(number: u64) -> LeaseId {
        LeaseId::from(number)
    }

    /// Begins a term in which a majority always answers.
    fn begin(lessor: &Lessor, term: u64, leases: Vec<(LeaseId, Duration)>) {
        lessor.begin(term, leases);
        lessor.run_clock(term, Duration::from_secs(3600));
    }

    #[tokio::test(start_paused = true)]
    async fn time_without_a_majority_does_not_count_towards_a_lease_ttl() {
        let (lessor, second) = (Lessor::default(), Duration::from_secs(1));
        lessor.begin(7, vec![(id(1), TTL), (id(2), TTL)]);
        lessor.run_clock(7, second);
        assert!(tokio::time::timeout(TTL * 3, lessor.due()).await.is_err());
        lessor.run_clock(7, TTL);
        assert_eq!(lessor.renew(7, &[id(2)], None).unwrap(), [Ok(TTL)]);
        let back = Instant::now();
        assert_eq!(lessor.due().await, (7, vec![id(1)]));
        assert_eq!(back.elapsed(), TTL - second);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_shortens_unrenewed_sessions_by_the_time_since_the_last_renewal() {
        let lessor = Lessor::default();
        let seconds = Duration::from_secs;
        lessor.note(&[LeaseChange::Granted { id: id(1), ttl: TTL }]);
        tokio::time::advance(seconds(3)).await;
        lessor.note(&[LeaseChange::Granted { id: id(2), ttl: TTL }]);
        tokio::time::advance(seconds(1)).await;
        begin(&lessor, 8, (1..=4).map(|number| (id(number), TTL)).collect());
        lessor.renew(8, &[id(4)], None);
        lessor.shorten_sessions(8, seconds(2), |lease| lease != id(3));
        let left = lessor.remaining(None).unwrap();
        let left: Vec<_> = left.into_iter().map(|(_, left)| left.unwrap().left).collect();
        assert_eq!(left, [seconds(3), seconds(4), TTL, TTL]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_connection_ends_a_session_only_if_it_carried_the_latest_renewal() {
        let lessor = Lessor::default();
        assert_eq!(lessor.end_bound_to(&BTreeSet::from([7])), None);
        begin(&lessor, 7, (1..=6).map(|number| (id(number), TTL)).collect());
        let over = |connection, number, term| Some(Binding { connection, number, term });
        lessor.renew(7, &[id(1), id(2), id(3), id(6)], over(70, 1, 7));
        lessor.renew(7, &[id(2), id(4)], over(71, 3, 7));
        lessor.renew(7, &[id(3)], None);
        // Neither renewal binds connection 70: the first is older than the last renewal of lease 4, and the second
        // names an earlier term.
        lessor.renew(7, &[id(4)], over(70, 2, 7));
        lessor.renew(7, &[id(5), id(6)], over(70, 4, 6));
        assert_eq!(lessor.end_bound_to(&BTreeSet::from([70, 72])), Some(vec![id(1)]));
        assert_eq!(lessor.due().await, (7, vec![id(1)]));
        lessor.end_bound_to(&BTreeSet::from([71]));
        assert_eq!(lessor.due().await, (7, vec![id(2), id(4)]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_due_one_ttl_after_its_last_renewal() {
        let lessor = Lessor::default();
        begin(&lessor, 7, vec![]);
        lessor.note(&[LeaseChange::Granted { id: id(1), ttl: TTL }]);
        let start = Instant::now();
        tokio::time::advance(Duration::from_secs(4)).await;
        assert_eq!(lessor.renew(7, &[id(1)], None).unwrap(), [Ok(TTL)]);
        assert_eq!(lessor.due().await, (7, vec![id(1)]));
        assert_eq!(start.elapsed().as_secs(), 9);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_gives_each_lease_its_full_ttl() {
        let lessor = Lessor::default();
        let start = Instant::now();
        begin(&lessor, 8, vec![(id(1), TTL)]);
        assert_eq!(lessor.due().await, (8, vec![id(1)]));
        assert_eq!(start.elapsed().as_secs(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn an_overdue_lease_cannot_be_renewed_even_if_proposing_its_expiry_fails() {
        let lessor = Lessor::default();
        begin(&lessor, 7, vec![(id(1), TTL)]);
        let (term, due) = lessor.due().await;
        let gone = Reason::LeaseNotFound { lease: id(1) };
        assert_eq!(lessor.renew(7, &[id(1)], None).unwrap(), [Err(gone.clone())]);
        lessor.retry(term, &due, Duration::from_millis(200));
        assert_eq!(lessor.renew(7, &[id(1)], None).unwrap(), [Err(gone)]);
        assert_eq!(lessor.due().await, (7, vec![id(1)]));
        lessor.note(&[LeaseChange::Ended { id: id(1) }]);
        assert!(!lessor.any_due(&[id(1)]));
    }

    /// In this test a proposal to expire a lease seems to fail but is committed. A client is then granted a new lease
    /// with the same id, which the retry of the proposal must not expire.
    #[tokio::test(start_paused = true)]
    async fn a_retried_expiry_does_not_shorten_a_new_lease_with_the_same_id() {
        let lessor = Lessor::default();
        begin(&lessor, 7, vec![(id(1), TTL)]);
        let (term, due) = lessor.due().await;
        lessor.retry(term, &due, Duration::from_millis(200));
        lessor.note(&[LeaseChange::Ended { id: id(1) }]);
        lessor.note(&[LeaseChange::Granted { id: id(1), ttl: TTL }]);
        let start = Instant::now();
        assert_eq!(lessor.due().await, (7, vec![id(1)]));
        assert_eq!(start.elapsed(), TTL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_the_leader_ends_early_expires_at_once_and_cannot_be_renewed() {
        let lessor = Lessor::default();
        assert_eq!(lessor.end_early(7, |_| true), None);
        begin(&lessor, 7, (1..4).map(|n| (id(n), TTL)).collect());
        assert_eq!(lessor.end_early(6, |_| true), None);
        assert_eq!(lessor.end_early(7, |lease| lease != id(2)), Some(vec![id(1), id(3)]));
        let gone = Err(Reason::LeaseNotFound { lease: id(1) });
        assert_eq!(lessor.renew(7, &[id(1), id(2)], None).unwrap(), [gone, Ok(TTL)]);
        let start = Instant::now();
        assert_eq!(lessor.due().await, (7, vec![id(1), id(3)]));
        assert_eq!(start.elapsed(), Duration::ZERO);
        assert_eq!(lessor.due().await, (7, vec![id(2)]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_is_rejected_unless_this_member_is_the_leader_of_the_given_term() {
        let lessor = Lessor::default();
        assert!(lessor.renew(7, &[id(1)], None).is_none());
        begin(&lessor, 7, vec![(id(1), TTL)]);
        assert!(lessor.renew(6, &[id(1)], None).is_none());
        lessor.end();
        assert!(lessor.renew(7, &[id(1)], None).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn many_due_leases_are_returned_in_bounded_batches() {
        let lessor = Lessor::default();
        begin(&lessor, 7, (0..2500).map(|n| (id(n), TTL)).collect());
        let sizes = [lessor.due().await.1, lessor.due().await.1, lessor.due().await.1];
        assert_eq!(sizes.map(|due| due.len()), [1000, 1000, 500]);
    }
}
