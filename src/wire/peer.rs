//! Ordered calls between members: Raft messages, and the chunks of a snapshot.
//!
//! ```text
//! caller                                      callee
//!   request 1 ──────────────────────────────▶  Handler::peer_call runs
//!   request 2 ──────────────────────────────▶  is read, and waits for request 1
//!   ◀────────────────────────────── response 1
//!   ◀────────────────────────────── response 2
//! ```
//!
//! These calls do not use tarpc, because it handles requests concurrently. Here the order matters: no heartbeat may
//! overtake an append, and the chunks of a snapshot must stay in order. The two handshake messages (preamble and hello)
//! name the group, both members and the ids of their data directories, so no message can reach a wrong member. The
//! handshake also agrees on a *format level*: the version number of the log, storage and message formats.
//!
//! Invariants
//! - A response belongs to the request with the same id. If the caller has dropped the future of that call, it skips
//!   the response and keeps the connection open. Closing it would force a new handshake for each call to a member that
//!   always answers too late, which would slow that member down further.
//! - The caller closes the connection after an error, and if a request was sent only in part. It also closes it if too
//!   many calls are [unanswered](Unanswered), or if nothing arrived for the whole timeout of a call.
//!   A connection that was slow to open gets as much further time as a new one would need.
//! - If a request could not be sent, the call fails with [`Reason::Unreachable`], or with the reason for which the
//!   callee refused the handshake. If the request was sent and not answered, the call fails with
//!   [`Reason::ConnectionLost`] or [`Reason::DeadlinePassed`].
//! - The callee handles one call of a connection at a time, and drops its handler when it notices a disconnect.
//!
//! The order holds within one connection only. After a reconnect, the callee may receive the first call on the new
//! connection before it has stopped handling the last call of the old connection.

use super::connection::{Connection, ConnectionError, ConnectionTimeouts};
use super::dial::Dialer;
use super::frame::{Frame, FrameLimits, FrameType};
use super::handler::{Handler, ShutdownSignal, panicked};
use super::limits::{
    HELLO_BYTES_MAX, RAFT_BYTES_MAX, SNAPSHOT_BYTES_MAX, STALL, STEP_TIMEOUT, ServerLimits,
};
use super::preamble::{ConnectionKind, Endpoint, HOLDS_LEVEL, Hello, PeerKind, PreambleStatus};
use super::security::Security;
use super::socket::Socket;
use crate::api::level::Level;
use crate::codec::layout::{Input, Layout, Malformed};
use crate::error::{Error, Reason};
use crate::types::limits::CALL_TIMEOUT_MAX;
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::fmt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout, timeout_at};

/// Returns the caller's handshake data, with the ids of both members. `PeerClient` calls it for each new connection,
/// because the ids change when a group is founded or joined.
pub(crate) type Introduce = Arc<dyn Fn() -> (Endpoint, Hello) + Send + Sync>;

/// The caller reconnects once it has cancelled this many calls that the callee has still not answered.
const UNANSWERED_MAX: u64 = 4;

/// A connection counts as slow if it takes longer than this to open. Members on different
/// continents need less, unless they use TLS.
const SLOW_OPENING: Duration = Duration::from_millis(500);

/// The first byte of a response: `FAILED` if an encoded error follows, `DONE` if the body follows.
const FAILED: u8 = 0;
const DONE: u8 = 1;

impl PeerKind {
    /// The largest payload in either direction.
    pub(crate) fn payload_max(self) -> usize {
        match self {
            Self::Raft => RAFT_BYTES_MAX,
            Self::Snapshot => SNAPSHOT_BYTES_MAX,
        }
    }

    fn frame_limits(self) -> FrameLimits {
        // The extra byte is for the `FAILED` or `DONE` that precedes the body of a response.
        FrameLimits { payload_max: self.payload_max() + 1, crc_required: true }
    }
}

/// The timeouts of the caller's connections. Each call has a shorter deadline of its own, so these only close
/// connections that are not used any more.
const TIMEOUTS: ConnectionTimeouts =
    ConnectionTimeouts { stall: STALL, idle: Duration::from_secs(120) };

const HELLO_LIMITS: FrameLimits = FrameLimits { payload_max: HELLO_BYTES_MAX, crc_required: true };

/// The client for Raft or snapshot calls to one other member. It makes one call at a time.
pub(crate) struct PeerClient {
    kind: PeerKind,
    dialer: Dialer,
    introduce: Introduce,
    connection: Option<Connection<Socket>>,
    /// The highest format level that the callee allows the group to use, as of the latest handshake. Normally this
    /// equals `supported`. It is `Level::FIRST` if the callee has set the feature bit `HOLDS_LEVEL` to prevent an
    /// upgrade of the formats.
    level: Level,
    /// The highest format level that both members support, as of the latest handshake.
    supported: Level,
    /// The pending attempt to connect, and when it began. If a call times out or is dropped, the next call continues
    /// the attempt. If each call started over, a handshake with a distant member might never finish, because it can
    /// take longer than the timeout of a heartbeat.
    connecting: Mutex<Option<(Instant, Connecting)>>,
    /// How long the latest connection has taken to open, if it was slow.
    slow_opening: Option<Duration>,
    next_id: u64,
    unanswered: Unanswered,
}

/// An attempt to connect. This future is not `Sync`, so [`PeerClient`] wraps it in a mutex to stay `Sync` itself. The
/// mutex is never locked, only accessed with `get_mut`.
type Connecting = BoxFuture<'static, Result<(Connection<Socket>, Endpoint), Error>>;

/// Tracks the calls on a connection that the caller has dropped and the callee has not answered yet.
#[derive(Debug, Default)]
struct Unanswered {
    /// The id of the last answered call. A new connection starts with the id of the latest call so far, so that calls
    /// on earlier connections do not count as unanswered.
    last_answered: u64,
    /// The deadline of the first request that was sent after the last answer arrived. If no further answer arrives by
    /// this time, the connection counts as broken.
    silent_until: Option<Instant>,
}

impl Unanswered {
    fn answered(&mut self, id: u64) {
        *self = Self { last_answered: id, silent_until: None };
    }

    /// Whether to replace the connection by a new one: too many calls are unanswered, or nothing has arrived for too
    /// long. `calls` is the id of the last call.
    fn is_broken(&self, calls: u64) -> bool {
        let is_silent = self.silent_until.is_some_and(|until| until <= Instant::now());
        is_silent || calls.saturating_sub(self.last_answered) >= UNANSWERED_MAX
    }
}

impl fmt::Debug for PeerClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerClient")
            .field("kind", &self.kind)
            .field("dialer", &self.dialer)
            .field("connected", &self.connection.is_some())
            .finish_non_exhaustive()
    }
}

impl PeerClient {
    /// Creates a client of the member at `address`. It connects with the first call.
    pub(crate) fn new(
        kind: PeerKind,
        address: String,
        security: Security,
        introduce: Introduce,
    ) -> Self {
        let dialer = Dialer { address, security };
        let (connection, connecting, unanswered) = (None, Mutex::default(), Unanswered::default());
        let (next_id, level, supported) = (1, Level::FIRST, Level::FIRST);
        Self {
            kind,
            dialer,
            introduce,
            connection,
            level,
            supported,
            connecting,
            slow_opening: None,
            next_id,
            unanswered,
        }
    }

    /// Creates another client of the same member, with a connection of its own.
    pub(crate) fn another(&self) -> Self {
        let Dialer { address, security } = self.dialer.clone();
        Self::new(self.kind, address, security, self.introduce.clone())
    }

    /// Dials `address` from now on. If that is another address, closes the connection.
    pub(crate) fn move_to(&mut self, address: String) {
        if self.dialer.address != address {
            self.dialer.address = address;
            (self.connection, self.connecting) = (None, Mutex::default());
        }
    }

    /// Connects if necessary, so that the timeout of the next call need not cover that.
    ///
    /// # Cancel safety
    /// If the future is dropped, the next call continues the attempt.
    pub(crate) fn open(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.connection = match self.take_open() {
                None => Some(self.connect().await?),
                open => open,
            };
            Ok(())
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.is_some()
    }

    pub(crate) fn was_slow_to_open(&self) -> bool {
        self.slow_opening.is_some()
    }

    /// Closes the connection if the callee does not support this format level. The next call then makes a new
    /// handshake, which fails unless the callee was upgraded.
    pub(crate) fn require_level(&mut self, level: Level) {
        if self.supported < level {
            self.connection = None;
        }
    }

    /// The highest format level that the callee allows the group to use, as of the latest handshake.
    pub(crate) fn level(&self) -> Level {
        self.level
    }

    /// Sends a request and waits for the answer. `time` includes the time to connect, if that is necessary.
    ///
    /// An error from the peer's handler is returned unchanged, and the connection stays open.
    ///
    /// # Cancel safety
    /// The future can be dropped at any time. The peer may have handled the request, or may still do so.
    pub(crate) fn call(
        &mut self,
        method: u16,
        body: Bytes,
        time: Duration,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(async move {
            let started = Instant::now();
            let deadline = started + time.min(CALL_TIMEOUT_MAX);
            if body.len() > self.kind.payload_max() {
                let (actual, limit) = (body.len() as u64, self.kind.payload_max() as u64);
                return Err(Reason::RequestTooLarge { actual, limit }.into());
            }
            let mut connection = match self.take_open() {
                Some(connection) => connection,
                None => match timeout_at(deadline, self.connect()).await {
                    Ok(connection) => connection?,
                    Err(_) => return Err(self.dialer.timed_out()),
                },
            };
            let id = self.next_id;
            self.next_id += 1;
            let request = Frame { frame_type: FrameType::Request, method, id, payload: body };
            let late = || Error::from(Reason::DeadlinePassed { waited: started.elapsed() });
            let lost = |error: ConnectionError| {
                tracing::debug!(address = self.dialer.address, %error, "peer connection lost");
                Error::from(Reason::ConnectionLost)
            };
            // Keep the connection only if the whole request was sent. After a partial frame, the
            // peer could not decode any later frame.
            timeout_at(deadline, connection.send(&request))
                .await
                .map_err(|_| late())?
                .map_err(lost)?;
            let silent_until = deadline + self.slow_opening.unwrap_or_default();
            self.unanswered.silent_until.get_or_insert(silent_until);
            let connection = self.connection.insert(connection);
            let answer =
                timeout_at(deadline, receive_response(connection, &request, &mut self.unanswered))
                    .await;
            let may_still_answer = answer.is_err() && self.slow_opening.is_some();
            if !may_still_answer && !matches!(answer, Ok(Ok(_))) {
                self.connection = None;
            }
            answer.map_err(|_| late())?.map_err(lost)?
        })
    }

    /// Takes the open connection. Closes it and returns `None` if the peer has closed it, has announced a shutdown, has
    /// been silent for too long, or has left too many calls unanswered.
    fn take_open(&mut self) -> Option<Connection<Socket>> {
        let mut connection = self.connection.take()?;
        while let Some(received) = connection.next().now_or_never() {
            let frame = received.ok().filter(|frame| frame.frame_type == FrameType::Response)?;
            // No call is waiting now, so this frame answers a call that the caller has dropped.
            self.unanswered.answered(frame.id);
        }
        (!self.unanswered.is_broken(self.next_id - 1)).then_some(connection)
    }

    /// Resumes the pending attempt to connect. Starts a new attempt if none is pending.
    async fn connect(&mut self) -> Result<Connection<Socket>, Error> {
        let connecting = self.connecting.get_mut().ignore_poison();
        let begin = || {
            let attempt = connect_and_greet(self.kind, self.dialer.clone(), (self.introduce)());
            (Instant::now(), attempt.boxed())
        };
        let (began, attempt) = connecting.get_or_insert_with(begin);
        let connected = attempt.await;
        let took = began.elapsed().min(STEP_TIMEOUT);
        *connecting = None;
        let (connection, callee) = connected?;
        self.slow_opening = (took > SLOW_OPENING).then_some(took);
        self.unanswered.answered(self.next_id - 1);
        let holds = callee.features & HOLDS_LEVEL != 0;
        self.supported = callee.levels.highest;
        self.level = if holds { Level::FIRST } else { self.supported };
        Ok(connection)
    }
}

/// Connects to a member, and exchanges preambles and hellos with it.
fn connect_and_greet(
    kind: PeerKind,
    dialer: Dialer,
    (caller, hello): (Endpoint, Hello),
) -> BoxFuture<'static, Result<(Connection<Socket>, Endpoint), Error>> {
    Box::pin(async move {
        let (socket, callee) = dialer.open(ConnectionKind::Peer(kind), caller, hello.to).await?;
        let check =
            |status: PreambleStatus| status.check(&dialer.address, caller, hello.to, callee);
        if callee.node != hello.to {
            check(PreambleStatus::WrongTarget)?;
        }
        let mut connection = Connection::new(socket, HELLO_LIMITS, TIMEOUTS);
        let payload = hello.to_payload();
        let hello_answered = async {
            connection.send(&Frame { payload, ..Frame::bare(FrameType::Hello) }).await?;
            expect(FrameType::Hello, connection.next().await?)
        };
        let answer = timeout(STEP_TIMEOUT, hello_answered).await.map_err(|_| dialer.timed_out())?;
        let answer = answer.map_err(|error| dialer.unreachable(&error))?;
        check(PreambleStatus::from_payload(answer.payload)?)?;
        connection.set_limits(kind.frame_limits(), TIMEOUTS);
        Ok((connection, callee))
    })
}

/// Waits for the answer to `request`. The outer error means that the connection is broken; the inner error comes from
/// the peer's handler.
async fn receive_response<S: AsyncRead + AsyncWrite + Unpin>(
    connection: &mut Connection<S>,
    request: &Frame,
    unanswered: &mut Unanswered,
) -> Result<Result<Bytes, Error>, ConnectionError> {
    let response = loop {
        let response = expect(FrameType::Response, connection.next().await?)?;
        unanswered.answered(response.id);
        // Skip a response with a smaller id: it answers an earlier call that the caller has dropped.
        if response.id >= request.id {
            break response;
        }
    };
    if response.id != request.id || response.method != request.method {
        return Err(ConnectionError::Unexpected(FrameType::Response));
    }
    decode_response(response.payload)
        .map_err(|Malformed| ConnectionError::Unexpected(FrameType::Response))
}

fn expect(frame_type: FrameType, frame: Frame) -> Result<Frame, ConnectionError> {
    if frame.frame_type == frame_type {
        Ok(frame)
    } else {
        Err(ConnectionError::Unexpected(frame.frame_type))
    }
}

fn encode_response(answer: Result<Bytes, Error>, payload_max: usize) -> Bytes {
    let mut payload = Vec::new();
    match answer {
        Ok(body) => {
            payload.reserve_exact(1 + body.len());
            payload.push(DONE);
            payload.extend_from_slice(&body);
        }
        Err(error) => {
            payload.push(FAILED);
            error.write(&mut payload);
        }
    }
    if payload.len() <= 1 + payload_max {
        return payload.into();
    }
    let limit = payload_max as u64;
    encode_response(Err(Reason::ResultTooLarge { limit }.into()), payload_max)
}

pub(super) fn decode_response(payload: Bytes) -> Result<Result<Bytes, Error>, Malformed> {
    let mut input = Input::new(payload);
    match u8::read(&mut input)? {
        DONE => Ok(Ok(input.rest())),
        FAILED => Error::from_bytes(input.rest()).map(Err),
        _ => Err(Malformed),
    }
}

/// Receives the hello of a caller whose preamble was accepted, and answers it. Returns `None` if the handler refuses
/// the caller.
pub(super) async fn receive_hello<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    kind: PeerKind,
    caller: u64,
    handler: &dyn Handler,
    limits: &ServerLimits,
) -> Result<Option<Connection<S>>, ConnectionError> {
    let timeouts = ConnectionTimeouts { stall: limits.stall, idle: limits.peer_idle };
    let mut connection = Connection::new(stream, HELLO_LIMITS, timeouts);
    let frame = expect(FrameType::Hello, connection.next().await?)?;
    let hello = Hello::from_payload(frame.payload);
    let hello = hello.map_err(|Malformed| ConnectionError::Unexpected(FrameType::Hello))?;
    if hello.from != caller {
        return Err(ConnectionError::Unexpected(FrameType::Hello));
    }
    let status = handler.hello(kind, &hello);
    let payload = status.to_payload();
    connection.send(&Frame { payload, ..Frame::bare(FrameType::Hello) }).await?;
    connection.set_limits(kind.frame_limits(), timeouts);
    Ok((status == PreambleStatus::Ok).then_some(connection))
}

/// Handles the calls of one member in order, until either side closes the connection.
///
/// # Cancel safety
/// Dropping the future cancels the call that is being handled.
pub(super) async fn serve_peer<S: AsyncRead + AsyncWrite + Unpin>(
    mut connection: Connection<S>,
    kind: PeerKind,
    from: u64,
    handler: Arc<dyn Handler>,
    shutdown: ShutdownSignal,
) -> Result<(), ConnectionError> {
    let mut draining = pin!(shutdown.clone().draining());
    let mut ahead = None;
    while !shutdown.is_draining() {
        let request = match ahead.take() {
            Some(request) => request,
            None => select_biased! {
                () = draining.as_mut().fuse() => break,
                request = connection.next().fuse() => request?,
            },
        };
        let Frame { method, id, payload, .. } = expect(FrameType::Request, request)?;
        let handled = async { handler.peer_call(kind, from, method, payload).await };
        let handled = pin!(AssertUnwindSafe(handled).catch_unwind());
        let answer = match while_connected(handled, &mut connection, &mut ahead).await? {
            Ok(answer) => answer,
            Err(panic) => Err(panicked(&*panic).into()),
        };
        let payload = encode_response(answer, kind.payload_max());
        connection.send(&Frame { frame_type: FrameType::Response, method, id, payload }).await?;
    }
    connection.send(&Frame::bare(FrameType::Goodbye)).await
}

/// Waits for `handled`, or fails if the caller disconnects first. To notice a disconnect, this function reads from the
/// connection. If the next request arrives, the function stores it in `ahead` and stops reading.
async fn while_connected<S: AsyncRead + AsyncWrite + Unpin, T>(
    mut handled: Pin<&mut impl Future<Output = T>>,
    connection: &mut Connection<S>,
    ahead: &mut Option<Frame>,
) -> Result<T, ConnectionError> {
    if ahead.is_none() {
        select_biased! {
            output = handled.as_mut().fuse() => return Ok(output),
            request = connection.next().fuse() => *ahead = Some(request?),
        }
    }
    Ok(handled.await)
}
