//! The server: it owns one port, accepts connections, and runs one task for each.
//!
//! The *preamble* and the *hello* are the caller's handshake messages. A *slot* is a permit of a semaphore that limits
//! connections or handshakes. A *goodbye* is a frame that tells the caller to send no new requests.
//!
//! ```text
//!            accept, at most `handshakes` at once
//! port ─────────────────────▶ preamble ─▶ a free slot? ─▶ Handler::welcome ─▶ reply
//!                                                                  │
//!                        Rpc ◀─────────────────────────────────────┴─────▶ Raft, Snapshot
//!                         │                                                  hello ─▶ Handler::hello
//!                         ▼                                                  ▼
//!                     serve_rpc                                          serve_peer
//!
//! Serving ──shutdown──▶ Draining (port closed, goodbye sent) ──grace period over──▶ Stopping
//! ```
//!
//! Invariants
//! - [`Server`] owns the accepting task, which owns the tasks of the connections, and each of these owns its handlers.
//!   Dropping the server ends all of them, and [`Server::shutdown`] returns only when they have ended.
//! - The accepting task keeps running if a connection or `accept` fails.
//! - Clients cannot use up the file descriptors of the process ([`shortage`]).
//! - A caller has to finish the handshake within [`ServerLimits::handshake`]. The caller counts against the limits of
//!   connections only after the server has read its preamble.

use super::Service;
use super::connection::{Connection, ConnectionError, ConnectionTimeouts};
use super::frame::FrameLimits;
use super::handler::{Handler, ShutdownPhase, ShutdownSignal, Welcome};
use super::limits::{RPC_REQUEST_BYTES_MAX, ServerLimits};
use super::memory::ClientMemory;
use super::overload::NewClients;
use super::peer::{receive_hello, serve_peer};
use super::preamble::{
    ConnectionKind, Endpoint, PREAMBLE_BYTES, PeerKind, Preamble, PreambleReply, PreambleStatus,
};
use super::rpc::serve_rpc;
use super::security::Security;
use super::shortage::{self, Spares};
use super::shown::Shown;
use super::socket::{self, Socket, Stream};
use super::socket_owners::SocketOwners;
use super::tcp::{self, BoundPort};
use super::turns::Turns;
use crate::api::level::{Level, Levels};
use crate::api::{Call, Response};
use crate::codec::layout::Layout;
use crate::error::{Error, Reason};
use crate::logging::LoggedCondition;
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

/// The pause after a failed `accept`. It prevents a busy loop while the process has no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A busy server polls about this many tasks of connected clients for each accepted connection. So
/// a crowd cannot stop their renewals, and their requests cannot stop the accepts.
const TURNS_PER_ACCEPT: usize = 128;

/// An open port. Callers can already connect, but get no answer until the listener is passed to [`serve`].
#[derive(Debug)]
pub(crate) struct Listener {
    port: BoundPort,
    security: Security,
    owners: Option<SocketOwners>,
    local_address: SocketAddr,
}

/// Listens on `address`. If its port is 0, the operating system chooses a free port.
pub(crate) fn bind(address: &str, security: Security) -> BoxFuture<'_, Result<Listener, Error>> {
    Box::pin(async move {
        let port = tcp::bind(address, &security).await?;
        let local_address = port.local_address().map_err(|error| Reason::BadAddress {
            detail: format!("cannot listen on {address}: {error}"),
        })?;
        let owners = match security {
            Security::Loopback => SocketOwners::of_listener(local_address),
            _ => Ok(None),
        };
        let owners = owners.map_err(|cause| Reason::BadAddress {
            detail: format!(
                "cannot keep other users of this machine from {address}, because {cause}: set \
                 QUORATE_SECRET, or admit all users with QUORATE_PLAINTEXT=true. A builder \
                 has the setters `tls` and `plaintext`"
            ),
        })?;
        Ok(Listener { port, security, owners, local_address })
    })
}

#[cfg(test)]
impl Listener {
    pub(crate) fn local_address(&self) -> SocketAddr {
        self.local_address
    }
}

/// Starts a server on the current runtime. It runs until it is shut down or dropped.
pub(crate) fn serve(listener: Listener, handler: Arc<dyn Handler>) -> Server {
    serve_with(listener, handler, ServerLimits::default())
}

/// Like [`serve`], but uses `limits` instead of the default limits.
pub(crate) fn serve_with(
    listener: Listener,
    handler: Arc<dyn Handler>,
    limits: ServerLimits,
) -> Server {
    let (phase, shutdown) = watch::channel(ShutdownPhase::Serving);
    let slots = |count: usize| Arc::new(Semaphore::new(count));
    let clients = ClientSlots::new(limits.rpc_connections);
    let context = ServerContext {
        handler,
        security: listener.security,
        owners: listener.owners,
        refusing_users: Mutex::new(LoggedCondition::new(Duration::ZERO)),
        handshakes: slots(limits.handshakes),
        scarce_handshakes: slots(limits.scarce_handshakes),
        spares: Spares::default(),
        refusing: Mutex::new(LoggedCondition::new(Duration::ZERO)),
        clients: clients.clone(),
        client_memory: ClientMemory::new(limits.client_bytes),
        client_turns: Turns::new(limits.client_turns),
        new_clients: Arc::new(NewClients::new()),
        members: slots(limits.member_connections),
        raft: slots(limits.raft_connections),
        snapshot: slots(limits.snapshot_connections),
        limits,
        shutdown: ShutdownSignal::new(shutdown),
    };
    context.spares.refill();
    let signal = context.shutdown.clone();
    let mut tasks = Tasks::default();
    tasks.spawn(accept_connections(listener.port, Arc::new(context)));
    Server { phase, signal, tasks, local_address: listener.local_address, clients }
}

/// The slots for the connections of clients. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ClientSlots {
    free: Arc<Semaphore>,
    all: usize,
    /// How many slots can be used: fewer than `all` if the latest client was refused for lack of descriptors.
    usable: Arc<AtomicUsize>,
}

impl ClientSlots {
    pub(crate) fn new(all: usize) -> Self {
        let all = all.min(Semaphore::MAX_PERMITS);
        Self { free: Arc::new(Semaphore::new(all)), all, usable: Arc::new(all.into()) }
    }

    pub(crate) fn used(&self) -> usize {
        self.all - self.free.available_permits()
    }

    pub(crate) fn has_room(&self) -> bool {
        self.used() < self.usable.load(Ordering::Relaxed)
    }
}

/// A running server. Dropping it ends all its tasks and closes its sockets, without notice to its callers.
#[derive(Debug)]
pub(crate) struct Server {
    phase: watch::Sender<ShutdownPhase>,
    signal: ShutdownSignal,
    /// The accepting task, which owns all other tasks.
    tasks: Tasks,
    local_address: SocketAddr,
    pub(crate) clients: ClientSlots,
}

impl Server {
    /// The IP address and port on which the server listens.
    pub(crate) fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Makes the goodbye of the shutdown tell each client to continue at these addresses.
    pub(crate) fn refer_clients_to(&self, addresses: &Vec<String>) {
        self.signal.goodbye.get_or_init(|| addresses.to_bytes());
    }

    /// Closes the port, and sends a goodbye on every connection. Waits up to `grace` for the calls in flight, and then
    /// cancels the rest. When this function returns, all tasks have ended and all sockets are closed.
    ///
    /// # Cancel safety
    /// Dropping the future drops the server, which aborts all its tasks at once.
    pub(crate) fn shutdown(mut self, grace: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.phase.send_replace(ShutdownPhase::Draining);
            if timeout(grace, self.tasks.join_next()).await.is_err() {
                self.phase.send_replace(ShutdownPhase::Stopping);
                self.tasks.join_next().await;
            }
        })
    }
}

/// The state that all connection tasks of one server share.
struct ServerContext {
    client_memory: ClientMemory,
    client_turns: Turns,
    new_clients: Arc<NewClients>,
    handler: Arc<dyn Handler>,
    security: Security,
    /// Set if the server admits only its own user and root.
    owners: Option<SocketOwners>,
    /// Rate-limits the log warning about other users.
    refusing_users: Mutex<LoggedCondition>,
    handshakes: Arc<Semaphore>,
    scarce_handshakes: Arc<Semaphore>,
    spares: Spares,
    /// Rate-limits the log warning that the server is refusing clients.
    refusing: Mutex<LoggedCondition>,
    clients: ClientSlots,
    members: Arc<Semaphore>,
    raft: Arc<Semaphore>,
    snapshot: Arc<Semaphore>,
    limits: ServerLimits,
    shutdown: ShutdownSignal,
}

/// The accepting task: starts a task for each connection until the shutdown begins, and then waits for these tasks.
async fn accept_connections(port: BoundPort, context: Arc<ServerContext>) {
    let mut connections = Tasks::default();
    let mut draining = pin!(context.shutdown.clone().draining());
    let mut failing = LoggedCondition::new(Duration::ZERO);
    loop {
        let mut next = pin!(accept_next(&port, &context, &mut failing));
        let next = poll_fn(|cx| {
            while let Poll::Ready(Some(_)) = connections.poll_join_next(cx) {}
            match draining.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(None),
                Poll::Pending => next.as_mut().poll(cx).map(Some),
            }
        });
        let Some((socket, slots)) = next.await else { break };
        let context = context.clone();
        connections.spawn(async move {
            serve_connection(socket, slots, &context).await;
            // The server may have closed a spare socket to free a descriptor for this connection. Reopen the spare.
            context.spares.refill();
        });
    }
    drop(port);
    while connections.join_next().await.is_some() {}
}

/// The slots that a connection holds during its handshake.
struct HandshakeSlots {
    _any: OwnedSemaphorePermit,
    /// Held if the process has few file descriptors left. The server then admits members, but refuses clients.
    scarce: Option<OwnedSemaphorePermit>,
}

/// Waits for a free handshake slot and then for a connection.
async fn accept_next(
    port: &BoundPort,
    context: &ServerContext,
    failing: &mut LoggedCondition,
) -> (Stream, HandshakeSlots) {
    loop {
        let _any = wait_for_slot(&context.handshakes).await;
        context.client_turns.clone().wait(TURNS_PER_ACCEPT).await;
        match port.accept_with(&context.spares).await {
            Ok(socket) => {
                if let Some(lasted) = failing.ends() {
                    tracing::warn!(?lasted, "connections are accepted again");
                }
                let scarce = match context.is_scarce(&socket) {
                    true => Some(wait_for_slot(&context.scarce_handshakes).await),
                    false => None,
                };
                return (socket, HandshakeSlots { _any, scarce });
            }
            Err(error) => {
                if failing.holds().is_some() {
                    tracing::warn!(%error, "cannot accept connections");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn wait_for_slot(slots: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    slots.clone().acquire_owned().await.expect("the semaphore is never closed")
}

/// A connection that has passed the handshake. It counts against the limit of connections until `_slot` is dropped.
struct Admitted {
    connection: Connection<Socket>,
    kind: ConnectionKind,
    caller: u64,
    level: Level,
    shown: Shown,
    _slot: OwnedSemaphorePermit,
}

/// Serves one connection: performs the handshake, and then handles calls until the connection ends.
fn serve_connection(
    socket: Stream,
    slots: HandshakeSlots,
    context: &ServerContext,
) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let is_scarce = slots.scarce.is_some();
        let handshake = handshake(socket, is_scarce, context);
        let answered = select_biased! {
            answered = timeout(context.limits.handshake, handshake).fuse() => answered,
            () = context.shutdown.clone().stopping().fuse() => return,
        };
        let admitted = match answered {
            Ok(Ok(Some(admitted))) => admitted,
            Ok(Ok(None)) | Err(_) => return,
            Ok(Err(error)) => return log_end(&error),
        };
        drop(slots);
        let Admitted { mut connection, kind, caller, level, shown, _slot } = admitted;
        let shutdown = context.shutdown.clone();
        let _member = (caller != 0).then(|| MemberConnection::new(caller, context.handler.clone()));
        match kind {
            ConnectionKind::Rpc => {
                let mut service = context.handler.service(caller, shown);
                if level < Level::NEWEST {
                    let adapt = move |response: Response| response.for_level(level);
                    let adapt_pushes = move |mut call: Call| {
                        call.request.adapt_pushes(level);
                        call
                    };
                    service = Service::new(service.map_request(adapt_pushes).map_response(adapt));
                }
                let handler = (service, context.handler.traffic());
                connection.memory = (caller == 0).then(|| context.client_memory.part());
                // Only clients wait for turns. One call of a member can renew thousands of
                // sessions.
                let turns =
                    if caller == 0 { context.client_turns.clone() } else { Turns::new(usize::MAX) };
                let queue = (caller == 0).then(|| Arc::clone(&context.new_clients));
                let served =
                    pin!(serve_rpc(connection, handler, &context.limits, &turns, queue, shutdown));
                turns.clone().run(served).await;
            }
            ConnectionKind::Peer(kind) => {
                let stopping = shutdown.clone().stopping();
                let served =
                    serve_peer(connection, kind, caller, context.handler.clone(), shutdown);
                select_biased! {
                    served = served.fuse() => served.unwrap_or_else(|error| log_end(&error)),
                    () = stopping.fuse() => {}
                }
            }
        }
    })
}

/// A guard for the connection of a member. It calls `Handler::connected` when created, and `disconnected` when dropped.
struct MemberConnection(u64, Arc<dyn Handler>);

impl MemberConnection {
    fn new(member: u64, handler: Arc<dyn Handler>) -> Self {
        handler.connected(member);
        Self(member, handler)
    }
}

impl Drop for MemberConnection {
    fn drop(&mut self) {
        self.1.disconnected(self.0);
    }
}

fn log_end(error: &ConnectionError) {
    match error {
        ConnectionError::Closed | ConnectionError::Idle => {}
        _ => tracing::debug!(%error, "connection lost"),
    }
}

/// Carries out the server's side of the handshake. Returns `None` if the server has sent the caller a refusal.
fn handshake(
    stream: Stream,
    is_scarce: bool,
    context: &ServerContext,
) -> BoxFuture<'_, Result<Option<Admitted>, ConnectionError>> {
    Box::pin(async move {
        let is_own_user = context.owners.as_ref().map(|owners| owners.admits(&stream));
        let (mut socket, shown) =
            context.security.accept(stream).await.map_err(ConnectionError::Io)?;
        let mut bytes = [0; PREAMBLE_BYTES];
        socket.read_exact(&mut bytes).await.map_err(ConnectionError::Io)?;
        let Ok(preamble) = Preamble::decode(&bytes) else {
            return Err(ConnectionError::Io(std::io::ErrorKind::InvalidData.into()));
        };
        // The lookup runs only here, so that a probe of the port costs none.
        if let Some(is_own_user) = is_own_user
            && !is_own_user.await.map_err(ConnectionError::Io)?
        {
            return context.refuse_user(socket).await.map(|()| None).map_err(ConnectionError::Io);
        }
        let Preamble { kind, caller, .. } = preamble;
        let slot = context.slot(kind, caller.node != 0, is_scarce);
        let welcome = context.handler.welcome(&preamble);
        let status = context.status(&preamble, shown.may_be_member(), slot.is_some(), &welcome);
        let accepted = welcome.callee.levels;
        let level = accepted.common(caller.levels).unwrap_or(accepted.nearest_to(caller.levels));
        let callee = Endpoint { levels: Levels::only(level), ..welcome.callee };
        let reply = PreambleReply { status, callee };
        socket.write_all(&reply.encode()).await.map_err(ConnectionError::Io)?;
        socket.flush().await.map_err(ConnectionError::Io)?;
        let (PreambleStatus::Ok, Some(_slot)) = (status, slot) else { return Ok(None) };
        let connection = match kind {
            ConnectionKind::Rpc => {
                let frames =
                    FrameLimits { payload_max: RPC_REQUEST_BYTES_MAX, crc_required: false };
                let ServerLimits { stall, rpc_idle: idle, .. } = context.limits;
                Some(Connection::new(socket, frames, ConnectionTimeouts { stall, idle }))
            }
            ConnectionKind::Peer(kind) => {
                receive_hello(socket, kind, caller.node, &*context.handler, &context.limits).await?
            }
        };
        let caller = caller.node;
        Ok(connection.map(|connection| Admitted { connection, kind, caller, level, shown, _slot }))
    })
}

impl ServerContext {
    /// Answers another user of the machine, who gets no slot and learns no id.
    async fn refuse_user(&self, mut socket: Socket) -> std::io::Result<()> {
        // A closed socket has no owner, so a caller that has given up may be the process's own user.
        if matches!(socket.read_u8().now_or_never(), Some(Err(_))) {
            return Ok(());
        }
        if self.refusing_users.lock().ignore_poison().holds().is_some() {
            tracing::warn!(
                "a caller is refused, because it is not known to be this process's user or root: \
                 to admit other users, set QUORATE_SECRET on both sides"
            );
        }
        let reply = PreambleReply { status: PreambleStatus::OtherUser, callee: Endpoint::client() };
        socket.write_all(&reply.encode()).await?;
        socket.flush().await
    }

    /// Whether the process is so short of file descriptors that the server must refuse `accepted` if it is a client.
    fn is_scarce(&self, accepted: &Stream) -> bool {
        let numbers = socket::descriptor(accepted).zip(self.handler.open_files_limit());
        !self.spares.refill()
            || numbers.is_some_and(|(own, limit)| shortage::is_kept_from_clients(own, limit))
    }

    fn client_slot(&self, is_scarce: bool) -> Option<OwnedSemaphorePermit> {
        let slot =
            if is_scarce { None } else { self.clients.free.clone().try_acquire_owned().ok() };
        let usable = if is_scarce { self.clients.used() } else { self.clients.all };
        self.clients.usable.store(usable, Ordering::Relaxed);
        let mut refusing = self.refusing.lock().ignore_poison();
        if slot.is_some() {
            if let Some(lasted) = refusing.ends() {
                tracing::warn!(?lasted, "clients are admitted again");
            }
        } else if refusing.holds().is_some() {
            let connections = self.clients.used();
            let cause = match is_scarce {
                true => "the process is close to its limit of open files: raise ulimit -n",
                false => {
                    "the member has reached its limit of connections: raise max_client_connections"
                }
            };
            tracing::warn!(connections, cause, "clients are turned away");
        }
        slot
    }

    fn slot(
        &self,
        kind: ConnectionKind,
        claims_membership: bool,
        is_scarce: bool,
    ) -> Option<OwnedSemaphorePermit> {
        let slots = match kind {
            ConnectionKind::Rpc if claims_membership => &self.members,
            ConnectionKind::Rpc => return self.client_slot(is_scarce),
            ConnectionKind::Peer(PeerKind::Raft) => &self.raft,
            ConnectionKind::Peer(PeerKind::Snapshot) => &self.snapshot,
        };
        slots.clone().try_acquire_owned().ok()
    }

    fn status(
        &self,
        preamble: &Preamble,
        is_member: bool,
        has_slot: bool,
        welcome: &Welcome,
    ) -> PreambleStatus {
        let claims_membership = preamble.kind != ConnectionKind::Rpc || preamble.caller.node != 0;
        if welcome.callee.levels.common(preamble.caller.levels).is_none() {
            PreambleStatus::NoCommonLevel
        } else if claims_membership && !is_member {
            PreambleStatus::NotAMember
        } else if self.shutdown.is_draining() {
            PreambleStatus::ShuttingDown
        } else if has_slot {
            welcome.status
        } else {
            PreambleStatus::TooManyConnections
        }
    }
}
