//! Decides which of two connections to a server carries a call, so that a client with few calls needs only one.
//!
//! Watches and lease renewals always use the same connection. *Ordinary* calls, which are all others, could delay a
//! renewal until the lease expires, and large answers to a watch could delay them. So an ordinary call shares that
//! connection only if the call is [light](is_light), the watches have had no large answer for [`LOUD_FOR`], and the
//! client is *quiet*: no other ordinary call is in flight, and none had a large answer or was abandoned in that time.
//!
//! Invariants
//! - A client without watches and renewals uses only the first connection.
//! - Once the client has a lease, no new call with a large request or answer shares the connection of the renewals.
//! - The router's regular `Load` request opens no second connection. One large event would otherwise make all watching
//!   clients do so at once.

use crate::api::{CommandKind, EncodedProposal, Request};
use crate::types::TxnOp;
use crate::util::poison::IgnorePoison;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// A message above this size is large. It would occupy a link of 1 Mbit/s for an eighth of a second.
const LARGE_BYTES: usize = 16 * 1024;
/// For how long a large or abandoned message keeps ordinary calls off the connection of the watches and renewals.
const LOUD_FOR: Duration = Duration::from_secs(60);

/// Chooses between the connections 0 and 1 of a client.
#[derive(Debug)]
pub(super) struct Sharing {
    /// False for a member, which forwards the calls of many clients, and so always keeps the two kinds apart.
    may_share: bool,
    usage: Mutex<ConnectionUsage>,
}

#[derive(Debug, Default)]
struct ConnectionUsage {
    /// The connection of the watches and renewals. The first of them chooses it.
    follows: Option<usize>,
    has_lease: bool,
    /// Whether a call has used the other connection since the last `Load` request, which then checks that connection.
    has_calls_apart: bool,
    /// The ordinary calls in flight, without the router's requests for status and load, which a member answers at once.
    ordinary_calls: usize,
    /// Whether all calls were light since the last moment without any in flight.
    are_calls_light: bool,
    calls_loud_until: Option<Instant>,
    watches_loud_until: Option<Instant>,
}

fn is_over(until: Option<Instant>) -> bool {
    until.is_none_or(|until| until <= Instant::now())
}

impl ConnectionUsage {
    fn is_quiet(&self) -> bool {
        self.ordinary_calls == 0 && is_over(self.calls_loud_until)
    }

    fn shares(&mut self, request: &Request) -> bool {
        if matches!(request, Request::Load) {
            return !std::mem::take(&mut self.has_calls_apart);
        }
        let shares = self.is_quiet()
            && is_over(self.watches_loud_until)
            && is_light(request, self.has_lease);
        self.has_calls_apart |= !shares;
        shares
    }

    fn follows(&mut self) -> usize {
        let has_one_light_call =
            self.ordinary_calls == 1 && self.are_calls_light && is_over(self.calls_loud_until);
        let unused = usize::from(!self.is_quiet() && !has_one_light_call);
        *self.follows.get_or_insert(unused)
    }

    fn ordinary(&self) -> usize {
        usize::from(self.follows == Some(0))
    }
}

impl Sharing {
    pub(super) fn new(may_share: bool) -> Self {
        let usage = ConnectionUsage { follows: (!may_share).then_some(1), ..Default::default() };
        Self { may_share, usage: Mutex::new(usage) }
    }

    fn usage(&self) -> MutexGuard<'_, ConnectionUsage> {
        self.usage.lock().ignore_poison()
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.usage().is_quiet()
    }

    /// The connection of the watches and renewals, if there were any.
    pub(super) fn follows(&self) -> Option<usize> {
        self.usage().follows
    }

    /// The connection for a batch of renewals if `renews` is set, and otherwise for a batch of ordinary calls.
    pub(super) fn for_batch(&self, renews: bool) -> usize {
        if renews { self.usage().follows() } else { self.usage().ordinary() }
    }

    /// Chooses the connection for a request. The call is in flight until the result is dropped.
    pub(super) fn begin(&self, request: &Request) -> PlacedCall<'_> {
        use Request::{KeepAlive, Watch};
        let is_ordinary = !matches!(request, Watch(_) | KeepAlive { .. });
        let mut usage = self.usage();
        let follows = usage.follows;
        let connection = match follows {
            _ if !is_ordinary => usage.follows(),
            Some(follows) if self.may_share && usage.shares(request) => follows,
            _ => usage.ordinary(),
        };
        usage.has_lease |= match request {
            Request::Propose { proposals, .. } => {
                proposals.iter().any(|it| it.summary.kind == CommandKind::Grant)
            }
            _ => matches!(request, KeepAlive { .. }),
        };
        if is_ordinary {
            usage.are_calls_light = is_light(request, usage.has_lease)
                && (usage.are_calls_light || usage.ordinary_calls == 0);
        }
        let counted =
            usize::from(is_ordinary && !matches!(request, Request::Status | Request::Load));
        usage.ordinary_calls += counted;
        PlacedCall { sharing: self, connection, is_ordinary, counted, is_loud: false }
    }
}

/// A call in flight, with the connection that was chosen for it.
pub(super) struct PlacedCall<'a> {
    sharing: &'a Sharing,
    pub(super) connection: usize,
    is_ordinary: bool,
    counted: usize,
    is_loud: bool,
}

impl PlacedCall<'_> {
    /// Records that the request is sent. If the caller abandons an ordinary call, a large answer may still arrive.
    pub(super) fn sent(&mut self) {
        self.is_loud = self.is_ordinary;
    }

    pub(super) fn answered(&mut self, bytes: usize) {
        self.is_loud = bytes > LARGE_BYTES;
    }

    /// Records that the member could not serve the call. Behind a load balancer the two connections may lead to
    /// different members, so the router's check that follows must use the connection of this call.
    pub(super) fn refused(&mut self) {
        self.is_loud = self.sharing.follows().is_some_and(|follows| follows != self.connection);
    }
}

impl Drop for PlacedCall<'_> {
    fn drop(&mut self) {
        let mut usage = self.sharing.usage();
        usage.ordinary_calls -= self.counted;
        if self.is_loud {
            let until = Some(Instant::now() + LOUD_FOR);
            match self.is_ordinary {
                true => usage.calls_loud_until = until,
                false => usage.watches_loud_until = until,
            }
        }
    }
}

/// Whether the request and its answer are small. The answer to a get is usually small, which is enough only for a
/// client that has no lease to lose.
fn is_light(request: &Request, has_lease: bool) -> bool {
    match request {
        Request::Status | Request::Load => true,
        Request::Query(query) => {
            (request.is_small() && !has_lease) || query.txn == TxnOp::default()
        }
        Request::Propose { proposals, .. } => {
            request.small_bytes() <= LARGE_BYTES
                && proposals.iter().all(EncodedProposal::has_small_answer)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Command, Query};
    use crate::types::{Consistency, Op};

    const RENEWAL: &Request = &Request::KeepAlive { leases: Vec::new(), forwarded: false };

    fn put(bytes: usize) -> Request {
        let put = Command::Txn(TxnOp::single(Op::put("key", vec![0; bytes]).0));
        Request::Propose { proposals: vec![put.into()], forwarded: false }
    }

    #[test]
    fn only_one_light_call_at_a_time_shares_the_connection_of_the_renewals() {
        let sharing = Sharing::new(true);
        let renewal = sharing.begin(RENEWAL);
        assert_eq!(sharing.begin(&put(LARGE_BYTES)).connection, 1);
        let calls = [renewal, sharing.begin(&put(1)), sharing.begin(&put(1))];
        assert_eq!(calls.map(|call| call.connection), [0, 0, 1]);
        assert_eq!(sharing.begin(&put(1)).connection, 0);
    }

    #[test]
    fn the_first_renewal_avoids_a_connection_with_calls_in_flight() {
        let sharing = Sharing::new(true);
        let large = put(LARGE_BYTES);
        let calls = [&large, &large, RENEWAL, &large].map(|request| sharing.begin(request));
        assert_eq!(calls.map(|call| call.connection), [0, 0, 1, 0]);
        assert_eq!(sharing.begin(RENEWAL).connection, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_answer_or_an_abandoned_call_ends_the_sharing_for_a_minute() {
        let sharing = Sharing::new(true);
        sharing.begin(RENEWAL).answered(LARGE_BYTES + 1);
        assert_eq!(sharing.begin(&Request::Load).connection, 0);
        assert_eq!(sharing.begin(&Request::Status).connection, 1);
        assert_eq!([(); 2].map(|()| sharing.begin(&Request::Load).connection), [1, 0]);
        tokio::time::advance(LOUD_FOR).await;
        assert_eq!(sharing.begin(&Request::Status).connection, 0);
        sharing.begin(&Request::Status).sent();
        assert_eq!(sharing.begin(&Request::Status).connection, 1);
    }

    #[test]
    fn a_get_never_delays_a_renewal_and_a_check_follows_a_refused_call() {
        let sharing = Sharing::new(true);
        sharing.begin(RENEWAL);
        let (txn, consistency) = (TxnOp::single(Op::get("key").0), Consistency::Serializable);
        let mut get =
            sharing.begin(&Request::Query(Query { txn, consistency, revision_min: None }));
        assert_eq!(get.connection, 1);
        get.refused();
        drop(get);
        assert_eq!(sharing.begin(&Request::Status).connection, 1);
    }

    #[test]
    fn the_first_renewal_joins_one_light_call_in_flight() {
        for (bytes, connection) in [(1, 0), (LARGE_BYTES, 1)] {
            let sharing = Sharing::new(true);
            let _put = sharing.begin(&put(bytes));
            assert_eq!(sharing.begin(RENEWAL).connection, connection);
        }
    }

    #[test]
    fn a_member_never_shares() {
        let sharing = Sharing::new(false);
        assert_eq!([RENEWAL, &put(1)].map(|request| sharing.begin(request).connection), [1, 0]);
    }
}
