//! The leases that puts with a time to live share while [the group stores no deadlines](super::lease_fallback).
//!
//! A put for `time` that finds no lease makes one for a tenth more. Any put can use a lease that ends between its `time`
//! and a tenth later. So puts with the same or a similar time share a lease during the first tenth of that time.

use crate::api::auth::Caller;
use crate::error::Result;
use crate::types::{LeaseId, limits};
use crate::util::poison::IgnorePoison;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// The most leases that are remembered. All times from 3 s to 100 years need fewer than half as many for one caller.
const REMEMBERED_MAX: usize = 1024;

type GrantFuture = BoxFuture<'static, Result<LeaseId>>;

#[derive(Default)]
pub(super) struct SharedLeases {
    /// Oldest first.
    leases: Mutex<Vec<SharedLease>>,
    /// The shortest time to live that the group grants, once the group has refused a shorter one.
    floor: Mutex<Duration>,
}

struct SharedLease {
    /// Callers do not share a lease, because its owner could revoke the keys of the others.
    caller: Option<Caller>,
    ttl: Duration,
    /// A moment before the grant was sent. The lease lives at least `ttl` from then on.
    asked: Instant,
    id: Arc<OnceLock<LeaseId>>,
    /// The grant lasts only while a put waits for it. It holds a client, which would otherwise never be dropped.
    grant: Option<WeakShared<GrantFuture>>,
}

/// The lease for a put.
pub(super) enum FoundLease {
    Granted(LeaseId),
    /// Each waiting put drives the grant, so a put that is dropped or no longer polled does not hold up the others.
    Pending(Shared<GrantFuture>),
}

impl SharedLease {
    fn fits(&self, time: Duration, now: Instant) -> bool {
        let left = self.ttl.saturating_sub(now.saturating_duration_since(self.asked));
        // An old lease with a much longer `ttl` does not fit, because a new Raft leader may restart that time.
        (time..=time + time / 10).contains(&left) && self.ttl <= time + time / 4
    }

    fn find(&self) -> Option<FoundLease> {
        match self.id.get() {
            Some(id) => Some(FoundLease::Granted(*id)),
            None => self.grant.as_ref()?.upgrade().map(FoundLease::Pending),
        }
    }
}

impl SharedLeases {
    /// Returns a lease that lives at least `time` from now on. If no lease fits, calls `grant` with a time to live.
    pub(super) fn find<F: Future<Output = Result<LeaseId>> + Send + 'static>(
        &self,
        caller: Option<Caller>,
        time: Duration,
        grant: impl FnOnce(Duration) -> F,
    ) -> FoundLease {
        let time = time.max(*self.floor.lock().ignore_poison());
        let mut leases = self.leases.lock().ignore_poison();
        let now = Instant::now() + crate::util::world::skipped_time();
        let fitting = leases.iter().rev().filter(|it| it.caller == caller && it.fits(time, now));
        if let Some(found) = fitting.filter_map(SharedLease::find).next() {
            return found;
        }
        // After a fifth of its time to live, a lease fits no time any more.
        let is_young = |it: &SharedLease| now.saturating_duration_since(it.asked) <= it.ttl / 5;
        leases.retain(|it| is_young(it) && it.find().is_some());
        if leases.len() >= REMEMBERED_MAX {
            leases.remove(0);
        }
        // The group keeps whole milliseconds. One more than `time` makes up for the part that is cut off.
        let whole = |it: Duration| Duration::new(it.as_secs(), it.subsec_millis() * 1_000_000);
        let ttl = whole(time + (time / 10).max(Duration::from_millis(1))).min(limits::TTL_MAX);
        let id = Arc::new(OnceLock::new());
        let (granting, granted) = (grant(ttl), Arc::clone(&id));
        let grant = async move { granting.await.map(|id| *granted.get_or_init(|| id)) };
        let grant = grant.boxed().shared();
        leases.push(SharedLease { caller, ttl, asked: now, id, grant: grant.downgrade() });
        FoundLease::Pending(grant)
    }

    /// Gives no further put this lease.
    pub(super) fn forget(&self, id: LeaseId) {
        self.leases.lock().ignore_poison().retain(|it| it.id.get() != Some(&id));
    }

    /// Forgets a grant that has failed, although other puts may still hold it.
    pub(super) fn forget_grant(&self, failed: &Shared<GrantFuture>) {
        let is_failed = |it: &SharedLease| {
            it.grant.as_ref().and_then(WeakShared::upgrade).is_some_and(|it| it.ptr_eq(failed))
        };
        self.leases.lock().ignore_poison().retain(|it| !is_failed(it));
    }

    /// Raises shorter times to `floor` from now on.
    pub(super) fn set_floor(&self, floor: Duration) {
        *self.floor.lock().ignore_poison() = floor.min(limits::TTL_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::auth::Proof;
    use std::future::ready;

    async fn lease(leases: &SharedLeases, caller: Option<Caller>, seconds: u64, new: u64) -> u64 {
        match leases.find(caller, Duration::from_secs(seconds), |_| ready(Ok(new.into()))) {
            FoundLease::Granted(id) => id.get(),
            FoundLease::Pending(grant) => grant.await.unwrap().get(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_shared_only_by_one_caller_and_only_while_it_outlasts_the_time() {
        let leases = SharedLeases::default();
        assert_eq!(lease(&leases, None, 100, 1).await, 1);
        assert_eq!(lease(&leases, Some(Caller::Member), 100, 2).await, 2);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(lease(&leases, None, 100, 3).await, 1);
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(lease(&leases, None, 100, 4).await, 4);
        assert_eq!(lease(&leases, None, 95, 5).await, 1);
        tokio::time::advance(Duration::from_secs(80)).await;
        assert_eq!(lease(&leases, None, 19, 6).await, 6, "lease 1 ends then, but is too long");
    }

    #[tokio::test(start_paused = true)]
    async fn many_different_times_and_callers_take_bounded_memory() {
        let leases = SharedLeases::default();
        for number in 0..20_000 {
            lease(&leases, None, 3 + number * number, number).await;
        }
        assert!(leases.leases.lock().unwrap().len() < REMEMBERED_MAX / 2);
        for id in 0..2000 {
            let caller = Caller::User { id, proof: Proof::Name(1), is_local: true };
            lease(&leases, Some(caller), 60, id).await;
        }
        assert_eq!(leases.leases.lock().unwrap().len(), REMEMBERED_MAX);
    }
}
