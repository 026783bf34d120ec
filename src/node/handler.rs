//! Answers connections to the node's port, according to the phase of the node's life.
//!
//! ```text
//! Joining ──▶ Bootstrapping ──▶ Serving ──▶ Closed
//! ```
//!
//! The port is open before the node is a member of a group, because the other founders, or the Raft leader of the group
//! that the node joins, must be able to connect. The node answers clients only in the phase `Serving`.

use crate::api::{Call, Request, Response};
use crate::error::{Error, Reason};
use crate::member::bootstrap::BootstrapState;
use crate::member::context::MemberContext;
use crate::member::peer_server::PeerServer;
use crate::member::requests::gateway::{Gateway, ResponseFuture};
use crate::raft::replication::process_exits::ProcessExits;
use crate::util::poison::IgnorePoison;
use crate::wire::{
    ConnectionKind, Endpoint, Handler, Hello, PeerKind, Preamble, PreambleStatus, Service, Shown,
    Traffic, Welcome,
};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use std::sync::{Arc, OnceLock, RwLock};

/// Handles the connections to a node's port. All clones share the same `Phase`.
#[derive(Clone, Debug)]
pub(super) struct NodeHandler {
    phase: Arc<RwLock<Phase>>,
    /// Counts the open connections from other members, in every phase. When the last connection of a member closes, its
    /// process may have exited.
    pub(super) exits: ProcessExits,
    pub(super) traffic: Traffic,
}

#[derive(Clone, Debug)]
enum Phase {
    /// The node has no member id yet, and refuses all calls. It reports its incarnation, the random number that
    /// identifies its data directory. The leader compares this number with the one in the request to join, and so
    /// checks that the advertised address leads to this node.
    Joining {
        incarnation: u64,
    },
    /// The group does not exist yet. The node answers the other founders only.
    Bootstrapping(BootstrapState),
    Serving {
        shared: Arc<MemberContext>,
        peers: Arc<PeerServer>,
    },
    Closed,
}

impl NodeHandler {
    pub(super) fn new(incarnation: u64) -> Self {
        let phase = Arc::new(RwLock::new(Phase::Joining { incarnation }));
        Self { phase, exits: ProcessExits::default(), traffic: Traffic::default() }
    }

    pub(super) fn begin_bootstrap(&self, bootstrap: BootstrapState) {
        self.set(Phase::Bootstrapping(bootstrap));
    }

    pub(super) fn begin_serving(&self, shared: Arc<MemberContext>) {
        let peers = Arc::new(PeerServer::new(Arc::clone(&shared)));
        self.set(Phase::Serving { shared, peers });
    }

    pub(super) fn close(&self) {
        self.set(Phase::Closed);
    }

    fn set(&self, phase: Phase) {
        *self.phase.write().ignore_poison() = phase;
    }

    fn phase(&self) -> Phase {
        self.phase.read().ignore_poison().clone()
    }
}

impl Handler for NodeHandler {
    fn welcome(&self, preamble: &Preamble) -> Welcome {
        let welcome = |status, group, node| Welcome { status, callee: Endpoint::new(group, node) };
        match self.phase() {
            // Accept only callers that send group id 0. Founders send 0, because they do not know the group's id yet.
            Phase::Bootstrapping(_)
                if preamble.kind == ConnectionKind::Rpc && preamble.caller.group == 0 =>
            {
                welcome(PreambleStatus::Ok, 0, 0)
            }
            Phase::Bootstrapping(_) => welcome(PreambleStatus::Starting, 0, 0),
            Phase::Joining { incarnation } => welcome(PreambleStatus::Starting, 0, incarnation),
            Phase::Serving { shared, .. } => {
                let (own, caller) = (shared.identity, preamble.caller.node);
                let named = preamble.caller.group;
                if preamble.kind == ConnectionKind::Rpc
                    && caller == 0
                    && shared
                        .deployment
                        .as_ref()
                        .is_some_and(|deployment| deployment.shares_clients(own.group, named))
                {
                    // A client accepts only the id that it has named.
                    return welcome(PreambleStatus::Ok, named, own.node);
                }
                let status = match preamble.check_group(own.group) {
                    PreambleStatus::Ok if caller != 0 && shared.is_removed(caller) => {
                        PreambleStatus::CallerRemoved
                    }
                    status => status,
                };
                // Require support for the group's current data formats only from other members, which have to read all
                // log entries and messages. A client may run an older version.
                let callee = match preamble.kind {
                    ConnectionKind::Rpc => Endpoint::new(own.group, own.node),
                    ConnectionKind::Peer(_) => shared.level.endpoint(own),
                };
                Welcome { status, callee }
            }
            Phase::Closed => welcome(PreambleStatus::ShuttingDown, 0, 0),
        }
    }

    fn service(&self, from: u64, shown: Shown) -> Service {
        let (handler, gateway) = (self.clone(), OnceLock::new());
        let service = Arc::new(ConnectionService { handler, from, shown, gateway });
        Service::new(tower::service_fn(move |call| service.call(call)))
    }

    fn hello(&self, _: PeerKind, hello: &Hello) -> PreambleStatus {
        match self.phase() {
            Phase::Bootstrapping(_) | Phase::Joining { .. } => PreambleStatus::Starting,
            Phase::Serving { peers, .. } => peers.hello(hello),
            Phase::Closed => PreambleStatus::ShuttingDown,
        }
    }

    fn peer_call(
        &self,
        kind: PeerKind,
        from: u64,
        method: u16,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Error>> {
        match self.phase() {
            Phase::Serving { peers, .. } => peers.call(kind, from, method, body).boxed(),
            Phase::Bootstrapping(_) | Phase::Joining { .. } => {
                ready(Err(Reason::Starting.into())).boxed()
            }
            Phase::Closed => ready(Err(Reason::Closed.into())).boxed(),
        }
    }

    fn traffic(&self) -> Traffic {
        self.traffic.clone()
    }

    fn open_files_limit(&self) -> Option<u64> {
        crate::lmdb::open_files_limit()
    }

    fn connected(&self, from: u64) {
        self.exits.connected(from);
    }

    fn disconnected(&self, from: u64) {
        self.exits.disconnected(from);
    }
}

/// Handles the calls of one connection. The connection may have been opened before the node reached the phase
/// `Serving`, so each call looks up the current phase.
struct ConnectionService {
    handler: NodeHandler,
    /// The member id of the caller, or 0 for a client.
    from: u64,
    shown: Shown,
    /// Runs this connection's requests and holds its watches. It is created by the first call in the phase `Serving`.
    gateway: OnceLock<Gateway>,
}

impl ConnectionService {
    fn call(&self, call: Call) -> ResponseFuture {
        if !self.shown.may_be_member() && call.request.is_members_only() {
            let detail =
                "a group is founded and joined with the certificate of a member".to_owned();
            return ready(Err(Reason::Untrusted { detail }.into())).boxed();
        }
        match (self.handler.phase(), &call.request) {
            (Phase::Bootstrapping(bootstrap), Request::Bootstrap(question)) => {
                ready(bootstrap.answer(question).map(Response::Bootstrap)).boxed()
            }
            (Phase::Bootstrapping(_) | Phase::Joining { .. }, _) => {
                ready(Err(Reason::Starting.into())).boxed()
            }
            (Phase::Serving { shared, .. }, _) => {
                let gateway = || Gateway::remote(shared, self.from, &self.shown);
                self.gateway.get_or_init(gateway).handle(call)
            }
            (Phase::Closed, _) => ready(Err(Reason::Closed.into())).boxed(),
        }
    }
}
