//! Tests of the network protocol over real loopback sockets. This file has the test server and the shared helpers.

#[cfg(feature = "tls")]
mod algorithms;
#[cfg(feature = "tls")]
pub(crate) mod authority;
mod batching;
mod calls;
#[cfg(feature = "tls")]
mod certificates;
mod hostile;
mod peers;
mod shutdown;
#[cfg(feature = "tls")]
mod tls;

use super::frame::{Frame, FrameLimits, FrameType};
use super::limits::ServerLimits;
use super::listener::serve_with;
use super::preamble::{PREAMBLE_REPLY_BYTES, PreambleReply};
use super::socket::Socket;
use super::*;
use crate::api::{Call, CursorId, Request, Response, WatchRequest};
use crate::error::{Error, Reason};
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_test_kit::eventually;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::unconstrained;

const GROUP: u128 = 77;
const SERVER: u64 = 2;
const CALLER: u64 = 1;
/// No passing test takes this long, so a wait that reaches this timeout is a failure.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A short timeout, for waits that a test expects to time out.
const BRIEF: Duration = Duration::from_millis(40);

const MEMBER: Endpoint = Endpoint::of_test(GROUP, CALLER);

/// Counts events in other tasks, so that a test can wait for them.
struct Signal(Semaphore);

impl Signal {
    fn new() -> Self {
        Self(Semaphore::new(0))
    }

    fn raise(&self) {
        self.0.add_permits(1);
    }

    async fn wait(&self) {
        let raised = tokio::time::timeout(TIMEOUT, self.0.acquire()).await;
        raised.expect("the signal is raised").unwrap().forget();
    }
}

/// The state of the test handler. The text in a request selects the handler's behaviour, as listed in `act`. For
/// example, "gate" blocks the call until the test raises the signal `gate`.
struct HandlerState {
    status: Mutex<PreambleStatus>,
    hello_status: Mutex<PreambleStatus>,
    /// The bodies of all Raft and snapshot calls that the handler has received.
    seen: Mutex<Vec<Bytes>>,
    services: AtomicU64,
    entered: Signal,
    gate: Signal,
    dropped: Signal,
}

/// Raises the signal `dropped` if the server drops a call that is blocked in `pass_gate`.
struct DropSignal<'a>(Option<&'a HandlerState>);

impl Drop for DropSignal<'_> {
    fn drop(&mut self) {
        if let Some(handler) = self.0 {
            handler.dropped.raise();
        }
    }
}

impl HandlerState {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            status: Mutex::new(PreambleStatus::Ok),
            hello_status: Mutex::new(PreambleStatus::Ok),
            seen: Mutex::default(),
            services: AtomicU64::new(0),
            entered: Signal::new(),
            gate: Signal::new(),
            dropped: Signal::new(),
        })
    }

    async fn pass_gate(&self) {
        let mut inside = DropSignal(Some(self));
        self.entered.raise();
        self.gate.0.acquire().await.unwrap().forget();
        inside.0 = None;
    }

    async fn act(&self, body: Bytes) -> Result<Bytes, Error> {
        match &body[..] {
            b"panic" => panic!("as asked"),
            b"large" => Ok(Bytes::from(vec![0; limits::RPC_RESPONSE_BYTES_MAX + 1])),
            b"mebibyte" => {
                self.pass_gate().await;
                Ok(Bytes::from(vec![0; 1 << 20]))
            }
            b"gate" => {
                self.pass_gate().await;
                Ok(body)
            }
            b"refuse" => Err(Reason::LeaderChanged.into()),
            b"wordy" => {
                let detail = "x".repeat(limits::SNAPSHOT_BYTES_MAX);
                Err(Reason::BadOption { detail }.into())
            }
            b"closed" => Err(Reason::Closed.into()),
            _ => Ok(body),
        }
    }

    async fn handle(self: Arc<Self>, call: Call) -> Result<Response, Error> {
        match call.request {
            Request::Bootstrap(body) => self.act(body).await.map(Response::Bootstrap),
            // Tests set `forwarded: true` to ask for an answer that is too large.
            Request::Propose { forwarded: true, .. } => {
                let detail = "x".repeat(limits::RPC_RESPONSE_BYTES_MAX);
                Err(Reason::BadOption { detail }.into())
            }
            Request::Propose { forwarded: false, .. } | Request::Watch(_) => {
                self.pass_gate().await;
                Ok(Response::Propose(Vec::new()))
            }
            Request::Status => panic!("as asked"),
            _ => Ok(Response::ReadIndex(7)),
        }
    }
}

/// Implements `Handler` over a `HandlerState` that the test can inspect and change.
struct TestHandler {
    state: Arc<HandlerState>,
    /// Answers the calls of all Rpc connections.
    service: Service,
}

impl Handler for TestHandler {
    fn welcome(&self, preamble: &Preamble) -> Welcome {
        let status = match *self.state.status.lock().unwrap() {
            PreambleStatus::Ok => preamble.check_group(GROUP),
            refusal => refusal,
        };
        Welcome { status, callee: Endpoint::new(GROUP, SERVER) }
    }

    fn service(&self, _: u64, _: crate::wire::Shown) -> Service {
        self.state.services.fetch_add(1, Ordering::SeqCst);
        self.service.clone()
    }

    fn hello(&self, _: PeerKind, _: &Hello) -> PreambleStatus {
        *self.state.hello_status.lock().unwrap()
    }

    fn peer_call(
        &self,
        _: PeerKind,
        from: u64,
        _: u16,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Error>> {
        assert_eq!(from, CALLER);
        self.state.seen.lock().unwrap().push(body.clone());
        let handler = self.state.clone();
        async move { handler.act(body).await }.boxed()
    }
}

/// A test server, the state of its handler, and its address.
struct Kit {
    handler: Arc<HandlerState>,
    server: Server,
    address: String,
}

impl Kit {
    async fn new() -> Self {
        Self::within(ServerLimits::default()).await
    }

    async fn within(bounds: ServerLimits) -> Self {
        Self::at(&quorate_test_kit::free_address(), bounds).await
    }

    async fn at(address: &str, bounds: ServerLimits) -> Self {
        Self::with(address, Security::Loopback, bounds).await
    }

    async fn with(address: &str, security: Security, bounds: ServerLimits) -> Self {
        let listener = bind(address, security).await.unwrap();
        let handler = HandlerState::new();
        let state = handler.clone();
        let service = Service::new(tower::service_fn(move |call| state.clone().handle(call)));
        let test_handler = TestHandler { state: handler.clone(), service };
        let server = serve_with(listener, Arc::new(test_handler), bounds);
        let address = server.local_address().to_string();
        Self { handler, server, address }
    }

    fn client(&self) -> RpcClient {
        client_of(&self.address)
    }

    fn peer(&self, kind: PeerKind) -> PeerClient {
        peer_of(kind, &self.address)
    }

    /// Opens a TCP connection to the server, without a handshake.
    async fn raw(&self) -> Socket {
        tcp::connect(&self.address, &Security::Loopback).await.unwrap()
    }

    /// Opens a connection, sends the first handshake message, and asserts that the server accepts it.
    async fn greeted(&self, kind: ConnectionKind) -> Socket {
        let mut socket = self.raw().await;
        socket.write_all(&Preamble::new(kind, MEMBER).encode()).await.unwrap();
        assert_eq!(read_reply(&mut socket).await.status, PreambleStatus::Ok);
        socket
    }

    /// Asserts that the server closes a new connection if `bytes` follow the first handshake message.
    async fn assert_closes_after(&self, kind: ConnectionKind, bytes: &[u8]) {
        let mut socket = self.greeted(kind).await;
        socket.write_all(bytes).await.unwrap();
        assert_closed(&mut socket).await;
    }

    /// Asserts that the server still answers. Retries failed calls: some tests give the server very short timeouts,
    /// which can expire on a slow machine.
    async fn assert_serves(&self) {
        retry_until_answered(&self.client()).await;
    }
}

async fn retry_until_answered(client: &RpcClient) {
    eventually("the server answers", async || send_text(client, "well").await.is_ok()).await;
}

fn client_of(address: &str) -> RpcClient {
    RpcClient::new(address.to_owned(), Endpoint::client(), Security::Loopback, Handle::current())
}

fn peer_of(kind: PeerKind, address: &str) -> PeerClient {
    PeerClient::new(kind, address.to_owned(), Security::Loopback, Arc::new(|| (MEMBER, hello())))
}

pub(super) fn hello() -> Hello {
    Hello {
        from: CALLER,
        to: SERVER,
        from_incarnation: 1,
        to_incarnation: 0,
        heartbeat_ms: 100,
        election_min_ms: 500,
        election_max_ms: 1000,
        lease_reads: false,
    }
}

fn founding(text: &str) -> Request {
    Request::Bootstrap(Bytes::copy_from_slice(text.as_bytes()))
}

fn write() -> Request {
    Request::Propose { proposals: Vec::new(), forwarded: false }
}

fn follow() -> Request {
    Request::Watch(WatchRequest {
        call: 1,
        stream: 1,
        after: 0,
        added: Vec::new(),
        removed: vec![CursorId(1)],
        wait: TIMEOUT,
        bytes_max: 0,
        pushes: None,
    })
}

async fn send(client: &RpcClient, request: Request, timeout: Duration) -> Result<Response, Error> {
    client.call(Call { request, timeout }).await
}

/// Sends `text` to the test handler, which echoes it unless `HandlerState::act` gives the text a special meaning.
async fn send_text(client: &RpcClient, text: &str) -> Result<Bytes, Error> {
    match send(client, founding(text), TIMEOUT).await? {
        Response::Bootstrap(body) => Ok(body),
        other => panic!("not an answer to this: {other:?}"),
    }
}

async fn read_reply(socket: &mut Socket) -> PreambleReply {
    let mut bytes = [0; PREAMBLE_REPLY_BYTES];
    socket.read_exact(&mut bytes).await.unwrap();
    PreambleReply::decode(&bytes).unwrap()
}

/// Reads the next frame. Returns `None` if the connection has closed.
async fn read_frame(socket: &mut Socket) -> Option<Frame> {
    let accept = FrameLimits { payload_max: 1 << 24, crc_required: true };
    let mut buffer = BytesMut::new();
    loop {
        if let Some(frame) = Frame::decode(&mut buffer, accept).unwrap() {
            assert!(buffer.is_empty(), "nothing follows the frame");
            return Some(frame);
        }
        // Read byte by byte, so that nothing of the next frame is consumed.
        let read = tokio::time::timeout(TIMEOUT, socket.read_u8()).await;
        match read.expect("the server sends a frame or closes") {
            Ok(byte) => buffer.extend([byte]),
            Err(_) => return None,
        }
    }
}

pub(super) fn encoded(frame: &Frame) -> BytesMut {
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    out
}

/// Builds a request frame as an `RpcClient` would send it: the timeout, followed by `body`.
fn rpc_frame(id: u64, method: u16, timeout_ms: u32, body: &[u8]) -> Frame {
    let payload = [&timeout_ms.to_be_bytes(), body].concat().into();
    Frame { frame_type: FrameType::Request, method, id, payload }
}

/// Asserts that the server closes the connection without sending anything.
async fn assert_closed(socket: &mut Socket) {
    let mut rest = Vec::new();
    let end = tokio::time::timeout(TIMEOUT, socket.read_to_end(&mut rest)).await;
    // Accept a read error too: the server's kernel resets a connection that is closed with unread bytes.
    if end.expect("the server closes the connection").is_ok() {
        assert!(rest.is_empty(), "the server sent {rest:?} before it closed");
    }
}

/// Waits until this runtime has only `count` tasks left.
async fn wait_for_tasks(count: usize) {
    let metrics = Handle::current().metrics();
    eventually("all other tasks end", async || metrics.num_alive_tasks() <= count).await;
}

fn reason_of<T>(result: Result<T, Error>) -> Reason {
    match result {
        Ok(_) => panic!("an error was expected"),
        Err(error) => error.reason().clone(),
    }
}
