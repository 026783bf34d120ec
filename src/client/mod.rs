//! The client of a group (cluster): requests, watches and sessions (leases that it keeps alive). It works the same for
//! a node in this process and for a remote group.
//!
//! A [`Client`] is a handle that is cheap to clone. All clones share two background tasks, which start when they are
//! first needed. The first task waits for the changes of all watches in a single call. The second renews the leases of
//! all sessions in batches. So ten thousand watches, or a thousand sessions, need only a few calls to the group.
//!
//! ```text
//! get put delete range txn lease_* compact status ──────────────────────┐
//! watch ×10,000 ──▶ WatchMultiplexer: one waiting `Watch` call ─────────┼──▶ RequestSender ──▶ node, or stub of a remote member
//! session ×1,000 ─▶ KeepAliveTask: one `KeepAlive` call each ttl / 3 ───┘    (checks, deadline, retries)
//! ```
//!
//! A request is a value. Its methods set options, and awaiting it sends it:
//!
//! ```
//! # use quorate::{Client, Consistency};
//! # async fn f(client: Client) -> quorate::Result<()> {
//! let written = client.put("greeting", "hello").await?;
//! let read = client.get("greeting").consistency(Consistency::Serializable).await?;
//! assert_eq!(read.map(|kv| kv.mod_revision), Some(written));
//! # Ok(()) }
//! ```
//!
//! # Order
//!
//! Writes that are in flight at the same time can be applied in any order. If the order matters, await one write before
//! the next, or put both into a transaction. A write whose future was dropped may still be in flight, and can be
//! applied after a later one.
//!
//! # Cancel safety
//!
//! If the future of a request is dropped, the client no longer waits for the answer. The request itself may still be
//! carried out, so a write may still happen.
//!
//! Invariants
//! - The background tasks end when the last client, watch and session is dropped.
//! - The client does not need to know the Raft leader: every member forwards writes.
//! - If an answer is lost, the request is sent again until its timeout. That is safe, because reads change nothing, and
//!   the group recognizes a write by its request id. If a member fails, a remote client continues with another one.

pub(crate) mod answers;
pub(crate) mod auth;
mod commit;
#[cfg(test)]
#[path = "../tooling/fake_group/mod.rs"]
pub(crate) mod fake;
#[cfg(test)]
pub(crate) mod fixtures;
pub(crate) mod group_events;
mod group_time;
mod local_callers;
mod members;
mod namespace;
pub(crate) mod operator;
pub(crate) mod outage;
mod pages;
mod recipe_keys;
pub(crate) mod relay;
mod request_ids;
mod router;
pub(crate) mod runtime;
pub(crate) mod sender;
mod value;
mod warnings;

// The page of `Client` lists its methods in the order of these modules. rustfmt sorts only within a group of lines.
mod reads;
mod writes;

mod map;
mod map_range;
mod transact;
mod versions;
mod watch;

mod lease;
mod session;

mod remote;
mod saving;

mod background;

pub use background::Task;
pub use commit::Commit;
pub use lease::{
    LeaseGrant, LeaseGranted, LeaseKeepAlive, LeaseList, LeaseRevoke, LeaseTimeToLive,
};
pub(crate) use local_callers::KeyTurn;
pub use map::{Map, MapEntry};
pub use map_range::{MapPage, MapRange};
pub use members::{MemberList, PromoteMember, RemoveMember, ReplaceMember};
pub use operator::{MoveLeader, RecentEvents};
pub(crate) use pages::{Pages, first_after};
pub use reads::{Get, RangeRead, StatusRead};
pub use remote::ClientBuilder;
#[cfg(feature = "node")]
pub(crate) use remote::connect_router;
#[cfg(feature = "node")]
pub(crate) use router::Lookup;
pub use saving::Saved;
pub(crate) use sender::SharedWrites;
pub use session::Session;
pub use session::keys::KeySuffix;
pub use transact::Transaction;
pub use value::Codec;
pub(crate) use value::{Edit, check_json_syntax};
pub use versions::{KeyVersions, VersionsRead};
pub use watch::{Watch, WatchBuilder};
pub use writes::{Compact, Delete, DeleteIf, DeletePrev, Put, PutIf, PutPrev, Txn};

use crate::util::metrics::MetricStore;
use outage::Diagnosis;
use router::Router;
use runtime::{ForkSafe, RuntimeHandle};
use sender::{CallTarget, RequestSender, Service};
use session::keep_alive::KeepAliveTask;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use watch::handle::WatchMultiplexer;

/// A client of the key-value store of a *group*, which is quorate's word for a Raft cluster. It is
/// cheap to clone.
///
/// A service gets its client from [`App::client`](crate::App::client). `Node::client` returns one
/// that calls its node directly, without a socket, and [`Client::connect`] returns one for a group
/// that runs in other processes. All three behave the same.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// client.put("jobs/1", "sweep the floor").await?;
/// let jobs = client.range(quorate::KeyRange::prefix("jobs/")).await?;
/// assert_eq!(jobs.count, 1);
/// # Ok(()) }
/// ```
///
/// # Methods by task
///
/// Most services need only the first five rows. Methods such as `get` and `put` return a request,
/// whose own methods set options such as a timeout. It is sent when you await it.
///
/// | task | methods |
/// |---|---|
/// | read keys | [`get`](Self::get), [`range`](Self::range) |
/// | write keys | [`put`](Self::put), [`delete`](Self::delete), [`put_if_absent`](Self::put_if_absent), [`update_if`](Self::update_if), [`delete_if`](Self::delete_if), [`txn`](Self::txn) |
/// | store typed values | [`map`](Self::map) |
/// | read and write several keys atomically | [`transact`](Self::transact) |
/// | follow changes | [`watch`](Self::watch) |
/// | read or drop history | [`versions`](Self::versions), [`compact`](Self::compact) |
/// | manage leases by hand | [`lease_grant`](Self::lease_grant), [`lease_keep_alive`](Self::lease_keep_alive), [`lease_revoke`](Self::lease_revoke), [`lease_time_to_live`](Self::lease_time_to_live), [`lease_list`](Self::lease_list) |
/// | hold locks, stand in elections | [`session`](Self::session), [`clear_up`](Self::clear_up), [`force_out`](Self::force_out) |
/// | connect, or use a key prefix | [`connect`](Self::connect), [`builder`](Self::builder), [`namespace`](Self::namespace), [`status`](Self::status) |
/// | control saves to an anchor | [`unsaved`](Self::unsaved), [`saved`](Self::saved), [`saving`](Self::saving), [`with_reserve`](Self::with_reserve) |
/// | share settings, cache keys | [`config`](Self::config), [`config_with`](Self::config_with), [`mirror`](Self::mirror) |
/// | count, make ids, queue tasks | [`counter`](Self::counter), [`ids`](Self::ids), [`queue`](Self::queue) |
/// | find other processes | [`discover`](Self::discover), [`discover_or_all`](Self::discover_or_all), [`election_leader`](Self::election_leader), [`shard_owners`](Self::shard_owners) |
/// | control scheduled jobs | [`job_status`](Self::job_status), [`run_job_now`](Self::run_job_now), [`suspend_job`](Self::suspend_job), [`resume_job`](Self::resume_job) |
/// | write your own recipe | [`spawn`](Self::spawn), [`sleep`](Self::sleep), [`system_time`](Self::system_time), [`ended`](Self::ended), [`is_forked`](Self::is_forked), [`is_final`](Self::is_final), [`has_stale_watches`](Self::has_stale_watches) |
/// | operate the group | [`admin`](Self::admin), [`auth`](Self::auth), [`members`](Self::members), [`promote_member`](Self::promote_member), [`replace_member`](Self::replace_member), [`remove_member`](Self::remove_member), [`backup`](Self::backup), [`anchor_status`](Self::anchor_status), [`recent_events`](Self::recent_events), [`metrics`](#method.metrics) |
#[derive(Clone)]
pub struct Client {
    shared: Arc<ForkSafe<Shared>>,
}

/// The state that all clones of a client share. Each watch and session holds a clone, and so keeps this state alive.
struct Shared {
    sender: RequestSender,
    tasks: Arc<ClientTasks>,
}

/// The background tasks, which a client shares with the clients that `Client::namespace` derives from it. The tasks add
/// no namespace prefix, so the keys that are passed to them must already contain it.
struct ClientTasks {
    sender: RequestSender,
    /// Chooses the member that receives each request. `None` for the client of a node in this process.
    router: Option<Router>,
    multiplexer: OnceLock<Arc<WatchMultiplexer>>,
    keep_alive: OnceLock<KeepAliveTask>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("sender", &self.shared.sender).finish_non_exhaustive()
    }
}

fn remote_sender(service: Service, runtime: RuntimeHandle, timeout: Duration) -> RequestSender {
    let writes = SharedWrites::batching(service.clone(), &runtime, CallTarget::Remote);
    RequestSender::new(service, runtime, timeout, writes).remote()
}

impl Client {
    /// Creates a client that sends its requests to `service`. Its background tasks and timers run on `runtime`.
    pub(crate) fn with_service(
        service: Service,
        runtime: RuntimeHandle,
        timeout: Duration,
        writes: Arc<SharedWrites>,
        diagnosis: Option<Diagnosis>,
    ) -> Self {
        Self::on(RequestSender::new(service, runtime, timeout, writes).explaining(diagnosis), None)
    }

    /// Makes the writes of a new client of a node name this caller.
    #[cfg(feature = "node")]
    pub(crate) fn writing_as(&self, caller: crate::api::auth::Caller) -> Self {
        Self::on(self.sender().writing_as(caller), None)
    }

    /// Creates a client that sends its requests to remote members. It retries a request after a transient failure,
    /// because the next attempt may go to another member.
    fn remote(
        service: Service,
        router: Option<Router>,
        runtime: RuntimeHandle,
        timeout: Duration,
    ) -> Self {
        let sender = remote_sender(service, runtime, timeout);
        Self::on(sender.explaining(router.as_ref().map(Router::diagnosis)), router)
    }

    /// Creates the client of a replica. `service` may change between a member in this process and remote members.
    pub(crate) fn of_replica(
        service: Service,
        runtime: RuntimeHandle,
        timeout: Duration,
        diagnosis: Option<Diagnosis>,
    ) -> Self {
        Self::on(remote_sender(service, runtime, timeout).explaining(diagnosis), None)
    }

    fn on(sender: RequestSender, router: Option<Router>) -> Self {
        let (multiplexer, keep_alive) = (OnceLock::new(), OnceLock::new());
        let tasks =
            Arc::new(ClientTasks { sender: sender.clone(), router, multiplexer, keep_alive });
        Self::of(sender, tasks)
    }

    /// The whole prefix of this client's [namespace](Self::namespace). It is empty without one.
    pub(crate) fn namespace_prefix(&self) -> bytes::Bytes {
        self.sender().namespace().key(bytes::Bytes::new())
    }

    /// Returns a client whose requests wait for `first_group`, unless they have their own timeout.
    pub(crate) fn awaiting(&self, first_group: sender::FirstGroup) -> Self {
        Self::of(self.sender().awaiting(first_group), Arc::clone(&self.shared.tasks))
    }

    /// Returns a client of the same group without a namespace.
    fn root(&self) -> Self {
        let tasks = Arc::clone(&self.shared.tasks);
        Self::of(tasks.sender.clone(), tasks)
    }

    fn of(sender: RequestSender, tasks: Arc<ClientTasks>) -> Self {
        Self { shared: Arc::new(ForkSafe::new(Shared { sender, tasks })) }
    }

    pub(crate) fn sender(&self) -> &RequestSender {
        &self.shared.sender
    }

    pub(crate) fn metric_store(&self) -> MetricStore {
        // In a forked child, a thread of the parent may have held the lock of the store.
        match self.is_forked() {
            true => MetricStore::default(),
            false => self.sender().runtime().metric_store().clone(),
        }
    }

    fn multiplexer(&self) -> &Arc<WatchMultiplexer> {
        let tasks = &self.shared.tasks;
        tasks.multiplexer.get_or_init(|| Arc::new(WatchMultiplexer::start(tasks.sender.clone())))
    }

    /// Lets the task of `other` fetch the changes for this client, which has had no watch yet.
    ///
    /// A member keeps one stream of watches for each connection. Two clients on one connection
    /// would replace each other's stream again and again.
    pub(crate) fn share_watches_of(&self, other: &Self) {
        let shared = Arc::clone(other.multiplexer());
        self.shared.tasks.multiplexer.get_or_init(|| shared);
    }

    /// Marks all present sessions of this client as lost, and revokes them in the background.
    pub(crate) fn give_up_sessions(&self) {
        self.shared.tasks.keep_alive.get().into_iter().for_each(KeepAliveTask::give_up);
    }

    fn keep_alive(&self) -> &KeepAliveTask {
        let tasks = &self.shared.tasks;
        tasks
            .keep_alive
            .get_or_init(|| KeepAliveTask::start(tasks.sender.clone(), tasks.router.clone()))
    }
}

#[cfg(test)]
mod tests;
