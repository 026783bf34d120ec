//! The one seam between the core and the machinery for disposable pods.
//!
//! A *fixed* member, started with `solo`, `form` or `join`, is a member as in etcd: it has a
//! lasting disk, and an operator changes the membership. It has no [`Deployment`], so a reader of
//! the core can skip each branch that has one.
//!
//! The member of a *replica* has one, which `src/replica/deployment.rs` implements. Through it the
//! replica manages the membership, and ties the group to its *anchor*, an external store. The rest
//! of `member` and `raft` imports nothing from `replica` or `anchor`.
//!
//! The methods get parts of the member back as arguments, so this file alone may name parts in
//! higher rows of the picture in `ARCHITECTURE.md`.

use super::context::MemberContext;
use super::requests::forwarding::Attempt;
use super::requests::gateway::Gateway;
use super::requests::measurements::WriteProgress;
use crate::api::locate::Presence;
use crate::api::{Request, Response};
use crate::error::{Error, Reason};
use crate::raft::Payload;
use crate::types::{Alarm, LeaseId, Problem};
use futures::future::BoxFuture;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::time::Instant;

/// What the process around a member adds to it.
pub(crate) trait Deployment: Debug + Send + Sync {
    // ------------------------------------------------------------------------------- requests

    /// Whether the leader of `group` may answer writes, confirm reads and expire leases now.
    ///
    /// A majority is not enough where a new group can replace this one, for example while all its
    /// members are cut off together.
    fn may_serve(&self, group: u128) -> bool;

    /// On the leader, takes the place of [`Gateway::append`], which it calls. It can refuse writes
    /// before that, and hold their answers back afterwards. Returns one attempt for each write.
    fn append<'a>(
        &'a self,
        gateway: &'a Gateway,
        batch: &'a [&'a Payload],
        forwarded: bool,
        deadline: Instant,
        progress: &'a mut WriteProgress,
    ) -> BoxFuture<'a, Vec<Attempt>>;

    /// On the leader, after it has renewed `leases`: shortens the `times` for which their clients
    /// may trust them, or fails if the clients must not rely on this renewal.
    fn limit_leases<'a>(
        &'a self,
        gateway: &'a Gateway,
        leases: &'a [LeaseId],
        times: &'a mut [Result<Duration, Reason>],
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Answers a request about the deployment: `Locate`, `Autopilot`, `Anchor` or `Refound`.
    fn answer<'a>(
        &'a self,
        gateway: &'a Gateway,
        request: Request,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Response, Error>>;

    // ------------------------------------------------------------------- the life of the member

    /// A task that runs for as long as the member does. The member calls this before it serves.
    fn run(self: Arc<Self>, context: Arc<MemberContext>) -> BoxFuture<'static, ()>;

    /// What the process tells other nodes about itself, without the part that only a member has.
    fn presence(&self) -> Presence;

    /// Whether the process has given up on the group's leader, and may be about to replace the group.
    fn is_leaderless(&self) -> bool;

    // ------------------------------------------------------- what outlasts a member or a group

    /// Whether the service has authentication switched on. A group that replaces a lost one reads
    /// this, so that it does not come back open.
    fn protection(&self) -> &AtomicBool;

    /// The sessions of a crashed process that has run the member with this `incarnation`.
    fn earlier_sessions(&self, incarnation: u64) -> Vec<LeaseId>;

    /// Whether a member of the group `own` serves a client that asks for the group `named`.
    fn shares_clients(&self, own: u128, named: u128) -> bool;

    // ------------------------------------------------------------------- what an operator sees

    /// Adds to the `problems` that the member has found itself.
    fn add_problems(&self, group: u128, has_leader: bool, problems: &mut Vec<Problem>);

    /// The alarms whose conditions hold now.
    fn alarms(&self, leads: bool) -> Vec<Alarm>;

    /// Sets the gauges in `Gauged::OF_DEPLOYMENT`.
    fn set_gauges(&self, context: &MemberContext);
}
