//! A connection that opens when a call needs it, and reconnects after a failure.
//!
//! ```text
//!          channel()                 connected                goodbye, broken, idle for long, silent
//!  Idle ──────────▶ Connecting ──────────────▶ Up ─────────────────────────────────────────▶ Idle
//!                    ▲       │ failed
//!                    │       ▼
//!                    └────── Down, until the back-off has passed
//!                     channel()
//! ```
//!
//! Callers wait while an attempt to connect is under way. During the back-off they get the error of the last attempt at
//! once, so that they can try another server. Each failed attempt doubles the back-off, and a successful attempt resets
//! it. The back-off needs no jitter: a call starts each attempt, not a timer, so clients do not retry in step.
//!
//! A *goodbye* is the frame with which a server announces its shutdown. A *retired* connection gets no new calls.
//!
//! Invariants
//! - At most one attempt is under way.
//! - A client with credentials makes no call on a connection before its login there has succeeded.
//! - The task of an old connection never changes the state of a newer one.
//! - Dropping the [`LazyConnection`] ends its tasks and closes its sockets. The tasks hold no reference to it.

use crate::api::auth::{AuthRequest, LoginRequest};
use crate::api::level::Level;
use crate::api::{self, PushSink, Request, Response};
use crate::codec::layout::Layout;
use crate::error::{Error, Reason};
use crate::logging::{Library, quietly};
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use crate::wire::connection::{Connection, ConnectionTimeouts, ReceiveCounter};
use crate::wire::dial::Dialer;
use crate::wire::frame::FrameLimits;
use crate::wire::limits::{
    BACK_OFF_MAX, BACK_OFF_MIN, CLIENT_IDLE, RPC_RESPONSE_BYTES_MAX, STALL, STEP_TIMEOUT,
};
use crate::wire::login::ClientLogin;
use crate::wire::preamble::{ConnectionKind, Endpoint};
use crate::wire::socket::Socket;
use crate::wire::transport::{
    ClientTransport, OutgoingCall, TIMEOUT_BYTES, call_over, put_timeout,
};
use crate::wire::unsent::Unsent;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout};

/// The limit of calls in flight on one connection, equal to the server's default. Further calls wait in the client.
const CALLS_IN_FLIGHT_MAX: usize = 1024;

/// tarpc's handle for making calls on one connection.
type Channel = tarpc::client::Channel<OutgoingCall, Bytes>;

/// The server that a client calls. All connections of the client share it.
#[derive(Debug)]
pub(super) struct RemoteServer {
    pub(super) dialer: Dialer,
    pub(super) caller: Endpoint,
    pub(super) credentials: Option<Arc<ClientLogin>>,
    /// The id of the server's group, once it is known. Later connections fail if the server is in another group.
    pub(super) group: OnceLock<u128>,
    /// Takes the payload of each goodbye frame, and an empty one if a connection breaks.
    pub(super) goodbyes: OnceLock<PushSink>,
}

/// A connection to a [`RemoteServer`], open or not.
#[derive(Debug)]
pub(super) struct LazyConnection {
    server: Arc<RemoteServer>,
    state: Arc<watch::Sender<State>>,
    tasks: Mutex<Tasks>,
}

/// An open connection, on which calls can be made.
#[derive(Clone)]
pub(super) struct OpenChannel {
    pub(super) channel: Channel,
    /// The highest format level that both sides support.
    pub(super) level: Level,
    received: ReceiveCounter,
    generation: u64,
    state: Arc<watch::Sender<State>>,
}

impl OpenChannel {
    /// Returns a counter that grows whenever bytes arrive on the connection.
    pub(super) fn received(&self) -> u64 {
        self.received.count()
    }

    /// Stops using this connection for new calls, so the next call reconnects. Returns `false` if the connection had
    /// already been retired or had ended.
    pub(super) fn retire(&self) -> bool {
        retire(&self.state, |state| state.generation == self.generation)
    }

    /// Waits until this connection is retired or has ended.
    pub(super) async fn retired(&self) {
        let is_retired = |state: &State| {
            state.generation != self.generation || !matches!(state.phase, Phase::Up(..))
        };
        let _ = self.state.subscribe().wait_for(is_retired).await;
    }
}

#[derive(Debug)]
struct State {
    /// The number of attempts to connect so far, which identifies the newest attempt and its connection.
    generation: u64,
    /// The number of failed attempts since the last successful connect. It determines the back-off.
    failures: u32,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    Idle,
    Connecting,
    Up(Channel, Level, ReceiveCounter),
    Down { error: Error, until: Instant },
}

impl LazyConnection {
    pub(super) fn new(server: Arc<RemoteServer>) -> Self {
        let state = State { generation: 0, failures: 0, phase: Phase::Idle };
        let state = Arc::new(watch::Sender::new(state));
        Self { server, state, tasks: Mutex::default() }
    }

    /// Returns the open connection, and opens it first if necessary.
    ///
    /// # Cancel safety
    /// If this future is dropped, the attempt to connect continues in the background, and other calls can use it.
    pub(super) async fn channel(&self, runtime: &Handle) -> Result<OpenChannel, Error> {
        let mut state = self.state.subscribe();
        // Try twice: the connection can end between `connect_if_due` and the check below, which then finds `Idle`.
        for _ in 0..2 {
            self.connect_if_due(runtime);
            let settled = state.wait_for(|state| !matches!(state.phase, Phase::Connecting)).await;
            let settled = settled.map_err(|_| Error::from(Reason::Closed))?;
            match &settled.phase {
                Phase::Up(channel, level, received) => {
                    return Ok(OpenChannel {
                        channel: channel.clone(),
                        level: *level,
                        received: received.clone(),
                        generation: settled.generation,
                        state: Arc::clone(&self.state),
                    });
                }
                Phase::Down { error, .. } => return Err(error.clone()),
                Phase::Idle | Phase::Connecting => {}
            }
        }
        Err(self.server.dialer.unreachable("closed at once"))
    }

    /// [`OpenChannel::received`] of the open connection, if any.
    pub(super) fn received(&self) -> Option<u64> {
        let Phase::Up(_, _, received) = &self.state.borrow().phase else { return None };
        Some(received.count())
    }

    pub(super) fn is_opening(&self) -> bool {
        matches!(self.state.borrow().phase, Phase::Connecting)
    }

    /// Stops using the open connection, if any, for new calls. The next call then reconnects.
    pub(super) fn renew(&self) {
        retire(&self.state, |_| true);
    }

    /// Runs a task in the background. Dropping the [`LazyConnection`] ends it.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static, runtime: &Handle) {
        let mut tasks = self.tasks.lock().ignore_poison();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, runtime);
    }

    fn connect_if_due(&self, runtime: &Handle) {
        let mut generation = None;
        self.state.send_if_modified(|state| {
            let due = match &state.phase {
                Phase::Idle => true,
                Phase::Down { until, .. } => *until <= Instant::now(),
                Phase::Connecting | Phase::Up(..) => false,
            };
            if due {
                state.generation += 1;
                state.phase = Phase::Connecting;
                generation = Some(state.generation);
            }
            due
        });
        if let Some(generation) = generation {
            let attempt = Attempt { state: self.state.clone(), generation };
            self.spawn(run(self.server.clone(), attempt), runtime);
        }
    }
}

/// Retires the open connection if `is_meant` returns true for the current state. Returns whether it did so.
fn retire(state: &watch::Sender<State>, is_meant: impl FnOnce(&State) -> bool) -> bool {
    state.send_if_modified(|state| {
        let is_retired = matches!(state.phase, Phase::Up(..)) && is_meant(state);
        if is_retired {
            state.phase = Phase::Idle;
        }
        is_retired
    })
}

/// One attempt to connect, and the connection that results from it. Once a newer attempt has started, the older attempt
/// no longer changes the shared `State`.
struct Attempt {
    state: Arc<watch::Sender<State>>,
    generation: u64,
}

impl Attempt {
    fn set(&self, phase: Phase) {
        self.state.send_if_modified(|state| {
            let is_newest = state.generation == self.generation;
            if is_newest {
                match &phase {
                    Phase::Up(..) => state.failures = 0,
                    Phase::Down { .. } => state.failures = state.failures.saturating_add(1),
                    Phase::Idle | Phase::Connecting => {}
                }
                state.phase = phase;
            }
            is_newest
        });
    }

    fn failed(&self, error: Error) {
        let failures = self.state.borrow().failures;
        let until = Instant::now() + back_off(failures);
        self.set(Phase::Down { error, until });
    }
}

impl Drop for Attempt {
    /// If the runtime shuts down during the attempt, its task is dropped. Mark the attempt as failed, or callers would
    /// wait for it for ever.
    fn drop(&mut self) {
        let is_awaited = {
            let state = self.state.borrow();
            state.generation == self.generation && matches!(state.phase, Phase::Connecting)
        };
        if is_awaited {
            self.failed(Reason::Closed.into());
        }
    }
}

fn back_off(failures: u32) -> Duration {
    BACK_OFF_MIN.saturating_mul(1 << failures.min(16)).min(BACK_OFF_MAX)
}

/// The task of one connection: connects, and then sends requests and receives answers until the connection ends.
async fn run(server: Arc<RemoteServer>, attempt: Attempt) {
    let (connection, level) = match connect(&server).await {
        Ok(connected) => connected,
        Err(error) => return attempt.failed(error),
    };
    let (goodbye, mut drained) = oneshot::channel();
    let mut config = tarpc::client::Config::default();
    config.max_in_flight_requests = CALLS_IN_FLIGHT_MAX;
    // Make tarpc's request buffer unbounded. A bounded buffer reserves free capacity for the next waiting caller, so
    // callers that stop polling their futures could block all others.
    config.pending_request_buffer = Semaphore::MAX_PERMITS;
    let received = connection.receive_counter();
    let transport = ClientTransport::new(connection, goodbye);
    let tarpc::client::NewClient { client, dispatch } = tarpc::client::new(config, transport);
    let mut dispatch = pin!(quietly(Library::Tarpc, dispatch));
    if let Some(credentials) = &server.credentials {
        let send = |login| send_login(&server, &client, login);
        let login =
            timeout(STEP_TIMEOUT, Box::pin(credentials.log_in(&server.dialer.address, &send)));
        let login = select_biased! {
            login = login.fuse() => login.unwrap_or_else(|_| Err(server.dialer.timed_out())),
            _ = dispatch.as_mut().fuse() => Err(server.dialer.unreachable("the connection broke")),
        };
        if let Err(error) = login {
            return attempt.failed(error);
        }
    }
    attempt.set(Phase::Up(client, level, received));
    let mut goodbye = None;
    let ended = select_biased! {
        ended = dispatch.as_mut().fuse() => Some(ended),
        payload = (&mut drained).fuse() => {
            goodbye = payload.ok();
            None
        }
    };
    // New calls open a new connection from now on.
    let was_in_use = retire(&attempt.state, |state| state.generation == attempt.generation);
    // The goodbye and the end of the connection can arrive together.
    let goodbye = goodbye.or_else(|| drained.try_recv().ok());
    if let Some(payload) = goodbye.or_else(|| was_in_use.then(Bytes::new))
        && let Some(sink) = server.goodbyes.get()
    {
        sink.push(payload);
    }
    let ended = match ended {
        Some(ended) => ended,
        None => {
            // The server has announced its shutdown. Keep running the connection for the
            // outstanding answers. It ends when the last caller drops its clone of the `Channel`.
            dispatch.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(address = server.dialer.address, %error, "connection lost");
    }
}

fn send_login<'a>(
    server: &'a RemoteServer,
    channel: &'a Channel,
    login: LoginRequest,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let request = Request::Auth(Arc::new(AuthRequest::Login(login)));
        api::check_outgoing(&request)?;
        let mut payload = vec![0; TIMEOUT_BYTES];
        request.write_body(&mut payload);
        put_timeout(&mut payload, STEP_TIMEOUT);
        let (unsent, _guard) = Unsent::new(payload.into());
        let outgoing = OutgoingCall { method: request.method(), unsent, pushes: None };
        let answer = call_over(channel, STEP_TIMEOUT, outgoing).await;
        match answer.map(Result::<Response, Error>::from_bytes) {
            Ok(Ok(Ok(_))) => Ok(()),
            Ok(Ok(Err(error))) if *error.reason() != Reason::Closed => Err(error),
            _ => Err(server.dialer.unreachable("the login was not answered")),
        }
    })
}

/// Connects to the server and makes the handshake.
fn connect(server: &RemoteServer) -> BoxFuture<'_, Result<(Connection<Socket>, Level), Error>> {
    Box::pin(async move {
        let group = server.group.get().copied().unwrap_or(server.caller.group);
        let caller = Endpoint { group, ..server.caller };
        let (socket, callee) = server.dialer.open(ConnectionKind::Rpc, caller, 0).await?;
        if callee.group != 0 {
            let _ = server.group.set(callee.group);
        }
        let limits = FrameLimits { payload_max: RPC_RESPONSE_BYTES_MAX, crc_required: false };
        let timeouts = ConnectionTimeouts { stall: STALL, idle: CLIENT_IDLE };
        Ok((Connection::new(socket, limits, timeouts), callee.levels.highest))
    })
}
