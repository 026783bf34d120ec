//! A member with many clients gathers the renewals of their sessions, and renews them in one call.
//!
//! Each renewal needs a round trip to a quorum. The renewals of idle clients arrive one by one, so they would rarely
//! share one, and the group would confirm its leader thousands of times a second.
//!
//! Invariant: the delay cannot make a lease end early. The client counts the time to live from before it has sent the
//! renewal, and the leader from after the delay.

use crate::api::Response;
use crate::error::{Error, Reason};
use crate::types::LeaseId;
use crate::types::limits::BATCH_MAX;
use crate::wire::{BatchLimits, BatchOutcome, BatchSender, Batcher};
use futures::future::BoxFuture;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

/// The pause before each call. A renewal can also wait for the call before it, for twice that time at most.
const PAUSE: Duration = Duration::from_millis(50);
/// A renewal with less time left than this does not wait for others.
pub(crate) const TIME_LEFT_MIN: Duration = Duration::from_secs(2);

/// Renews leases without a delay, until a deadline.
type RenewNow =
    dyn Fn(Vec<LeaseId>, Instant) -> BoxFuture<'static, Result<Response, Error>> + Send + Sync;

/// Sends the batches of renewals.
pub(crate) struct RenewalSender(pub(crate) Box<RenewNow>);

impl RenewalSender {
    pub(crate) fn into_batcher(self) -> Batcher<Self> {
        let limits = BatchLimits { calls: 1, slow: 2 * PAUSE, slow_calls: 128, parts: BATCH_MAX };
        Batcher::new(self, limits, Handle::current())
    }
}

impl BatchSender for RenewalSender {
    type Request = Vec<LeaseId>;
    type Answer = Response;

    fn size(leases: &Vec<LeaseId>) -> (usize, usize) {
        (leases.len(), size_of_val(&leases[..]))
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(sleep(PAUSE))
    }

    fn send(
        &self,
        requests: Vec<Vec<LeaseId>>,
        deadlines: RangeInclusive<Instant>,
    ) -> BoxFuture<'_, Vec<BatchOutcome<Response>>> {
        Box::pin(async move {
            // The earliest deadline decides how soon the member tries to reach the leader through other members.
            // If the call fails, each renewal goes on alone.
            let Ok(Response::KeepAlive(renewed)) =
                self.0(requests.concat(), *deadlines.start()).await
            else {
                return requests.iter().map(|_| None).collect();
            };
            let mut renewed = renewed.into_iter();
            let mut own = |count| Response::KeepAlive(renewed.by_ref().take(count).collect());
            requests.iter().map(|leases| Some(Ok(own(leases.len())))).collect()
        })
    }

    fn closed(&self) -> Error {
        Reason::Closed.into()
    }
}
