//! Decides which deadlines of *long* leases the leader writes into the log, and when.
//!
//! A new leader gives a lease its full time to live again, unless the log has a deadline for the lease. Without logged
//! deadlines, a lease would never expire if the leader changed more often than its time to live. A logged deadline is a
//! time on the [clock of the leases](super::clock). The leader logs the reading of that one clock at intervals, so a
//! lease that no client renews is written only once.
//!
//! ```text
//!            soon after the grant; no renewal for a while; a new leader
//!   open ──────────────────────────────────────────────────────────────▶ has a logged deadline ─┐ a single renewal
//!     ▲ renewals are not logged                                             │          ▲        │ logs the new one
//!     └──────────────── a renewal that follows another one soon ────────────┘          └────────┘
//! ```
//!
//! The leases of sessions stay open, so that their renewals never wait for a disk.
//!
//! Invariants
//! - The leader acknowledges a renewal only when the log cannot have an earlier deadline for the lease. A deadline counts
//!   from the moment at which it is proposed, and a later deadline or its removal only after it is applied.
//! - One task proposes all ticks, one after the other. So a tick that has taken effect overrides all earlier ones.

use crate::api::LeaseTick;
use crate::tuning::tuning;
use crate::types::{LeaseId, limits};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::sync::oneshot;

/// The shortest time to live of a long lease.
pub(crate) fn long_ttl() -> Duration {
    tuning().long_lease_ttl
}

/// The leader logs its clock this many times during the shortest time to live that has a logged deadline. A restart of
/// the whole group loses the time since the last tick.
const TICKS_PER_TTL: u32 = 60;
fn tick_min() -> Duration {
    long_ttl() / 30
}

const TICK_MAX: Duration = Duration::from_secs(60);

/// The deadlines that no renewal waits for are collected for this long, so that they share a tick.
fn collect_time() -> Duration {
    long_ttl() / 300
}

/// The upper limit of [`LongLease::idle_after`].
const IDLE_MAX: Duration = Duration::from_secs(300);
/// The planned time of a write that has to happen at once.
const AT_ONCE: Duration = Duration::ZERO;

/// The long leases of one leadership. All times are readings of the clock of the leases.
#[derive(Debug, Default)]
pub(super) struct LongLeases {
    leases: HashMap<LeaseId, LongLease>,
    /// The leases that have a [`LongLease::planned`] write, by its time.
    planned: BTreeSet<(Duration, LeaseId)>,
    /// The leases that have a [`LongLease::logged`] deadline, by their time to live.
    logged: BTreeSet<(Duration, LeaseId)>,
    waiting: Vec<WaitingRenewal>,
    first_tick: Option<Duration>,
    last_tick: Option<Duration>,
    /// The group's count of grants, as of the last grant or end that was noted here.
    pub(super) grants: u64,
}

#[derive(Clone, Copy, Debug)]
struct LongLease {
    ttl: Duration,
    due: Duration,
    /// The earliest deadline that the log can have. `None` if the lease is certainly open.
    logged: Option<Duration>,
    /// When the lease is written next.
    planned: Option<Duration>,
    /// Whether that write opens the lease. Otherwise it logs `due`.
    opens: bool,
    /// Whether `due` stems from a renewal, as far as this leader knows.
    is_renewed: bool,
}

/// A renewal whose answer waits for the log.
#[derive(Debug)]
struct WaitingRenewal {
    deadlines: Vec<(LeaseId, Duration)>,
    answer: oneshot::Sender<()>,
}

impl LongLease {
    /// After this time without a renewal, the leader no longer expects one. Clients commonly renew a lease after a third
    /// or a half of its time to live.
    fn idle_after(&self) -> Duration {
        (self.ttl * 2 / 3).min(IDLE_MAX)
    }

    fn idle_at(&self) -> Duration {
        self.due.saturating_sub(self.ttl) + self.idle_after()
    }

    /// Whether every later leader keeps the lease at least until `due`.
    fn lasts_until(&self, due: Duration) -> bool {
        self.logged.is_none_or(|logged| logged >= due)
    }
}

impl LongLeases {
    /// Adds a lease that this leader has granted at `now`.
    pub(super) fn grant(&mut self, id: LeaseId, ttl: Duration, now: Duration) {
        if ttl >= long_ttl() {
            let (due, planned) = (now + ttl, Some(now));
            let lease =
                LongLease { ttl, due, logged: None, planned, opens: false, is_renewed: false };
            self.put(id, lease);
        }
    }

    /// Adds a lease of an earlier leader, with the deadline `due` that this leader has given it.
    pub(super) fn inherit(
        &mut self,
        id: LeaseId,
        ttl: Duration,
        due: Duration,
        logged: Option<Duration>,
    ) {
        if ttl >= long_ttl() || logged.is_some() {
            // The logged deadline is later than `due` after a restore, which sets the clock back.
            let planned = (logged != Some(due)).then_some(AT_ONCE);
            let is_renewed = logged.is_none();
            self.put(id, LongLease { ttl, due, logged, planned, opens: false, is_renewed });
        }
    }

    /// Forgets a lease that has ended.
    pub(super) fn end(&mut self, id: LeaseId) {
        if self.take(id).is_some_and(|lease| !lease.lasts_until(lease.due)) {
            self.answer_renewals();
        }
    }

    /// Notes that leases were renewed at `now`. If the log has to change first, returns a receiver: the renewal may be
    /// acknowledged only after it has received a value.
    pub(super) fn renew(
        &mut self,
        ids: impl Iterator<Item = LeaseId>,
        now: Duration,
    ) -> Option<oneshot::Receiver<()>> {
        let mut deadlines = Vec::new();
        for id in ids {
            let Some(mut lease) = self.take(id) else { continue };
            let is_steady = lease.is_renewed && now < lease.idle_at();
            (lease.due, lease.is_renewed) = (now + lease.ttl, true);
            if lease.lasts_until(lease.due) {
                if lease.logged.is_none() && is_steady {
                    (lease.planned, lease.opens) = (Some(lease.idle_at()), false);
                }
            } else {
                (lease.planned, lease.opens) = (Some(AT_ONCE), is_steady);
                deadlines.push((id, lease.due));
            }
            self.put(id, lease);
        }
        if deadlines.is_empty() {
            return None;
        }
        let (answer, answered) = oneshot::channel();
        self.waiting.push(WaitingRenewal { deadlines, answer });
        Some(answered)
    }

    /// When [`Self::tick`] has something to do next.
    pub(super) fn next_tick(&self) -> Option<Duration> {
        let write = self.planned.first().map(|(at, _)| match self.last_tick {
            Some(last) if *at > last => (*at).max(last + collect_time()),
            _ => *at,
        });
        write.into_iter().chain(self.next_reading()).min()
    }

    /// When the clock has to be logged next. `None` if no logged deadline depends on it.
    fn next_reading(&self) -> Option<Duration> {
        let interval = tick_interval(self.logged.first()?.0);
        let (Some(first), Some(last)) = (self.first_tick, self.last_tick) else {
            return Some(AT_ONCE);
        };
        // The first pauses are short, and double. Otherwise no time would pass for the leases of a
        // group that always restarts within one interval.
        Some(last + (last - first).clamp(tick_min(), interval))
    }

    /// Returns the tick to propose at `now`, if there is anything to log. Pass its outcome to [`Self::settle`].
    pub(super) fn tick(
        &mut self,
        deciding_term: u64,
        now: Duration,
        is_session: impl Fn(LeaseId) -> bool,
    ) -> Option<LeaseTick> {
        let is_reading_due = self.next_reading().is_some_and(|at| at <= now);
        let ready = self.planned.iter().take_while(|(at, _)| *at <= now);
        let ready: Vec<_> = ready.take(limits::EXPIRE_LEASES_MAX).map(|(_, id)| *id).collect();
        let mut deadlines = Vec::new();
        for id in ready {
            let lease = self.take(id).filter(|it| it.logged.is_some() || !is_session(id));
            let Some(mut lease) = lease else { continue };
            let deadline = (!lease.opens).then(|| round_up(lease.due));
            lease.logged = lease.logged.into_iter().chain(deadline).min();
            lease.planned = None;
            self.put(id, lease);
            deadlines.push((id, deadline));
        }
        (is_reading_due || !deadlines.is_empty()).then(|| {
            self.first_tick.get_or_insert(now);
            self.last_tick = Some(now);
            LeaseTick { deciding_term, time: now, grants: self.grants, deadlines }
        })
    }

    /// Notes that a tick has taken effect, or else that its outcome is unknown.
    pub(super) fn settle(&mut self, tick: &LeaseTick, is_applied: bool) {
        for (id, deadline) in &tick.deadlines {
            let Some(mut lease) = self.take(*id) else { continue };
            // A lease without `logged` was open before, or was granted again meanwhile, and the tick has not changed it.
            if is_applied && lease.logged.is_some() {
                lease.logged = *deadline;
            }
            if lease.planned.is_none() && !is_applied {
                lease.planned = Some(AT_ONCE);
            } else if lease.planned.is_none() && deadline.is_none() {
                (lease.planned, lease.opens) = (Some(lease.idle_at()), false);
            }
            self.put(*id, lease);
        }
        self.answer_renewals();
    }

    fn answer_renewals(&mut self) {
        let lasts = |(id, due): &(LeaseId, Duration)| {
            self.leases.get(id).is_none_or(|lease| lease.lasts_until(*due))
        };
        self.waiting.retain(|it| !it.answer.is_closed());
        for renewal in self.waiting.extract_if(.., |it| it.deadlines.iter().all(lasts)) {
            let _ = renewal.answer.send(());
        }
    }

    fn put(&mut self, id: LeaseId, lease: LongLease) {
        self.take(id);
        self.planned.extend(lease.planned.map(|at| (at, id)));
        self.logged.extend(lease.logged.map(|_| (lease.ttl, id)));
        self.leases.insert(id, lease);
    }

    fn take(&mut self, id: LeaseId) -> Option<LongLease> {
        let lease = self.leases.remove(&id)?;
        if let Some(at) = lease.planned {
            self.planned.remove(&(at, id));
        }
        self.logged.remove(&(lease.ttl, id));
        Some(lease)
    }
}

/// The time between two ticks if `ttl` is the shortest time to live with a logged deadline.
pub(super) fn tick_interval(ttl: Duration) -> Duration {
    (ttl / TICKS_PER_TTL).clamp(tick_min(), TICK_MAX)
}

/// Rounds up to milliseconds. The encoding of a log entry would round down, and so make a deadline earlier.
fn round_up(time: Duration) -> Duration {
    Duration::from_millis(time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(60);

    fn id(number: u64) -> LeaseId {
        LeaseId::from(number)
    }

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn tick(leases: &mut LongLeases, second: u64) -> Option<LeaseTick> {
        leases.tick(7, at(second), |_| false)
    }

    /// Applies the tick of this second, and returns its deadlines.
    fn log(leases: &mut LongLeases, second: u64) -> Vec<(LeaseId, Option<Duration>)> {
        let tick = tick(leases, second).expect("there is something to log");
        leases.settle(&tick, true);
        tick.deadlines
    }

    fn renew(leases: &mut LongLeases, second: u64) -> Option<oneshot::Receiver<()>> {
        leases.renew([id(1)].into_iter(), at(second))
    }

    fn granted() -> LongLeases {
        let mut leases = LongLeases::default();
        leases.grant(id(1), TTL, at(1));
        leases
    }

    #[test]
    fn steady_renewals_open_a_lease_and_its_deadline_is_logged_again_after_they_stop() {
        let mut leases = granted();
        assert_eq!(log(&mut leases, 1), [(id(1), Some(at(61)))]);
        for (second, deadline) in [(20, Some(at(80))), (40, None)] {
            let mut answer = renew(&mut leases, second).unwrap();
            assert!(answer.try_recv().is_err());
            assert_eq!(log(&mut leases, second), [(id(1), deadline)]);
            assert_eq!(answer.try_recv(), Ok(()));
        }
        for second in (60..=600).step_by(30) {
            assert!(tick(&mut leases, second).is_none() && renew(&mut leases, second).is_none());
        }
        assert_eq!(leases.next_tick(), Some(at(640)));
        assert_eq!(log(&mut leases, 640), [(id(1), Some(at(660)))]);
    }

    #[test]
    fn a_renewal_waits_if_a_tick_in_flight_or_with_an_unknown_outcome_has_the_old_deadline() {
        let mut leases = granted();
        let first = tick(&mut leases, 1).unwrap();
        let mut answer = renew(&mut leases, 2).unwrap();
        leases.settle(&first, false);
        let second = tick(&mut leases, 3).unwrap();
        leases.settle(&second, false);
        assert!(answer.try_recv().is_err());
        assert_eq!(log(&mut leases, 4), [(id(1), Some(at(62)))]);
        assert_eq!(answer.try_recv(), Ok(()));
    }

    #[test]
    fn a_lease_that_is_granted_again_during_a_tick_gets_its_own_deadline() {
        let mut leases = granted();
        let old = tick(&mut leases, 1).unwrap();
        let mut answer = renew(&mut leases, 2).unwrap();
        leases.end(id(1));
        assert_eq!(answer.try_recv(), Ok(()));
        leases.grant(id(1), TTL, at(3));
        leases.settle(&old, true);
        assert_eq!(log(&mut leases, 3), [(id(1), Some(at(63)))]);
    }

    #[test]
    fn sessions_and_short_leases_are_never_logged() {
        let mut leases = granted();
        leases.grant(id(2), long_ttl() - Duration::from_millis(1), at(1));
        assert!(leases.tick(7, at(1), |lease| lease == id(1)).is_none());
        assert!(renew(&mut leases, 2).is_none());
        assert_eq!(leases.next_tick(), None);
    }

    #[test]
    fn each_of_many_leases_is_written_once_and_later_ticks_have_only_the_clock() {
        let (mut leases, days) = (LongLeases::default(), at(2 * 86_400));
        (1..=100_000).for_each(|number| leases.inherit(id(number), days, days, None));
        assert!((0..100).all(|_| log(&mut leases, 0).len() == 1000));
        for second in [1, 2, 4, 8, 16, 32, 64, 124, 184] {
            assert_eq!(leases.next_tick(), Some(at(second)));
            assert_eq!(log(&mut leases, second), []);
        }
    }

    #[test]
    fn a_new_leader_writes_a_logged_deadline_again_only_if_a_restore_has_set_the_clock_back() {
        let mut leases = LongLeases::default();
        leases.inherit(id(1), TTL, at(30), Some(at(30)));
        leases.inherit(id(2), TTL, at(60), Some(at(9000)));
        assert_eq!(log(&mut leases, 0), [(id(2), Some(at(60)))]);
    }
}
