//! Carries the messages of tarpc, the RPC library, in quorate's own frames. tarpc's types are never serialized.
//!
//! ```text
//! client   CallSender ── OutgoingCall ──▶ tarpc ──▶ ClientTransport ══▶ frames
//!                     ◀──── Bytes ──────       ◀──                  ◀══
//! server   frames ══▶ ServerTransport ──▶ tarpc ── IncomingCall ──▶ handler
//!                 ◀══                 ◀──       ◀─ OutgoingReply ──
//! ```
//!
//! The transport carries only bytes: the caller's task encodes a request, and the handler's task encodes the response.
//! So encoding a large message does not hold up the task that runs the connection.
//!
//! Invariants
//! - Client and server check the size of every payload before it reaches the transport. An oversized frame would make
//!   the receiver close the connection, with all its calls.
//! - Both sides cap a timeout before they pass it to tarpc, which would panic on a huge timeout.
//! - A request waits in an [`Unsent`], from which its caller can withdraw it, until the transport writes it to the
//!   connection. So the caller can tell a request that was never sent from one whose answer was lost.
//! - tarpc has one response for each request, so pushes bypass it. The pushes of a call arrive before its response.
//! - When the stream from a client ends, tarpc on the server cancels all calls of that client.

use super::connection::{Connection, ConnectionError};
use super::frame::{Frame, FrameType};
use super::unsent::Unsent;
use crate::api::PushSink;
use crate::logging::{Library, ScopedFuture, quietly};
use crate::types::limits::CALL_TIMEOUT_MAX;
use bytes::{Buf, BufMut, Bytes};
use futures::channel::mpsc::UnboundedReceiver;
use futures::future::BoxFuture;
use futures::{FutureExt, Sink, Stream, StreamExt};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tarpc::client::{Channel, RpcError};
use tarpc::{ChannelError, ClientMessage, Request, Response, context, trace};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// The size of the timeout field (milliseconds, `u32`) that precedes the body of each client request.
pub(super) const TIMEOUT_BYTES: usize = 4;

/// tarpc's deadline for a call is this much later than the real deadline, so that quorate's own timer ends the call
/// first, with a more precise error.
const TARPC_MARGIN: Duration = Duration::from_secs(1);

/// A call as the client passes it to tarpc.
#[derive(Debug)]
pub(super) struct OutgoingCall {
    pub(super) method: u16,
    /// The payload of the request frame: the timeout in milliseconds (`u32`), followed by the encoded request.
    pub(super) unsent: Unsent<Bytes>,
    pub(super) pushes: Option<PushSink>,
}

/// A call as the server gets it from tarpc.
#[derive(Debug)]
pub(super) struct IncomingCall {
    pub(super) method: u16,
    pub(super) timeout: Duration,
    pub(super) body: Bytes,
}

/// An answer as the server passes it to tarpc.
#[derive(Debug)]
pub(super) struct OutgoingReply {
    pub(super) payload: Bytes,
    /// The answer's share of the connection's memory budget. It is released once the answer is in the outgoing buffer.
    pub(super) _memory: Option<OwnedSemaphorePermit>,
}

impl tarpc::RequestName for OutgoingCall {
    fn name(&self) -> &str {
        "quorate"
    }
}

impl tarpc::RequestName for IncomingCall {
    fn name(&self) -> &str {
        "quorate"
    }
}

/// Makes a call on the connection of `channel`, and returns the bytes of the answer.
pub(super) fn call_over(
    channel: &Channel<OutgoingCall, Bytes>,
    timeout: Duration,
    call: OutgoingCall,
) -> ScopedFuture<'_, Result<Bytes, RpcError>> {
    quietly(Library::Tarpc, channel.call(context_for(timeout), call))
}

/// Creates a tarpc context whose deadline is `TARPC_MARGIN` later than `timeout` from now.
pub(super) fn context_for(timeout: Duration) -> context::Context {
    let mut context = context::Context::current();
    // Use the standard library's clock instead of tokio's, because tarpc compares the deadline with that clock.
    #[expect(clippy::disallowed_methods)]
    let now = std::time::Instant::now();
    context.deadline = now + timeout.min(CALL_TIMEOUT_MAX) + TARPC_MARGIN;
    context
}

/// Returns the connection error that a tarpc channel error wraps.
pub(super) fn cause(error: &ChannelError<ConnectionError>) -> &ConnectionError {
    match error {
        ChannelError::Read(cause)
        | ChannelError::Ready(cause)
        | ChannelError::Write(cause)
        | ChannelError::Flush(cause)
        | ChannelError::Close(cause) => cause,
    }
}

/// The client's end of tarpc's transport.
pub(super) struct ClientTransport<S> {
    connection: Connection<S>,
    /// Gets the payload of the `Goodbye` frame, which says that the server accepts no new requests.
    goodbye: Option<oneshot::Sender<Bytes>>,
    /// The sinks of the waiting watch calls, with the ids of their requests. A client has one such call.
    pushes: Vec<(u64, PushSink)>,
}

impl<S> ClientTransport<S> {
    pub(super) fn new(connection: Connection<S>, goodbye: oneshot::Sender<Bytes>) -> Self {
        Self { connection, goodbye: Some(goodbye), pushes: Vec::new() }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for ClientTransport<S> {
    type Item = Result<Response<Bytes>, ConnectionError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let frame = match ready!(self.connection.poll_next(cx)) {
                Ok(frame) => frame,
                // End the stream without an error: the idle timeout exceeds every call's timeout, so no call is
                // waiting.
                Err(ConnectionError::Idle) => return Poll::Ready(None),
                Err(broken) => return Poll::Ready(Some(Err(broken))),
            };
            match frame.frame_type {
                FrameType::Push => {
                    // There is no sink if the caller has cancelled the call meanwhile.
                    if let Some((_, sink)) = self.pushes.iter().find(|(id, _)| *id == frame.id) {
                        sink.push(frame.payload);
                    }
                }
                FrameType::Response => {
                    self.pushes.retain(|(id, _)| *id != frame.id);
                    let response = Response { request_id: frame.id, message: Ok(frame.payload) };
                    return Poll::Ready(Some(Ok(response)));
                }
                FrameType::Goodbye => {
                    if let Some(goodbye) = self.goodbye.take() {
                        let _ = goodbye.send(frame.payload);
                    }
                }
                other @ (FrameType::Request | FrameType::Cancel | FrameType::Hello) => {
                    return Poll::Ready(Some(Err(ConnectionError::Unexpected(other))));
                }
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Sink<ClientMessage<OutgoingCall>> for ClientTransport<S> {
    type Error = ConnectionError;

    fn poll_ready(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ConnectionError>> {
        self.connection.poll_ready(cx)
    }

    fn start_send(
        mut self: Pin<&mut Self>,
        message: ClientMessage<OutgoingCall>,
    ) -> Result<(), ConnectionError> {
        match message {
            ClientMessage::Request(Request {
                id,
                message: OutgoingCall { method, unsent, pushes },
                ..
            }) => {
                if let Some(payload) = unsent.take() {
                    self.pushes.extend(pushes.map(|sink| (id, sink)));
                    let frame = Frame { frame_type: FrameType::Request, method, id, payload };
                    self.connection.push(&frame);
                }
            }
            ClientMessage::Cancel { request_id, .. } => {
                self.pushes.retain(|(id, _)| *id != request_id);
                self.connection.push(&Frame { id: request_id, ..Frame::bare(FrameType::Cancel) });
            }
            _ => tracing::warn!("tarpc sent a message of an unknown kind, which is ignored"),
        }
        Ok(())
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ConnectionError>> {
        self.connection.poll_flush(cx)
    }

    fn poll_close(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ConnectionError>> {
        self.connection.poll_close(cx)
    }
}

/// The server's end of tarpc's transport.
pub(super) struct ServerTransport<S> {
    connection: Connection<S>,
    /// Returns the payload of the `Goodbye` frame when the server begins to shut down. `None` once
    /// the transport has queued that frame.
    draining: Option<BoxFuture<'static, Bytes>>,
    /// The encoded error that the server sends if tarpc rejects a request because too many calls are in flight.
    overloaded: Bytes,
    /// The pushes to send, with the ids of their requests.
    pushes: UnboundedReceiver<(u64, OutgoingReply)>,
}

impl<S> ServerTransport<S> {
    pub(super) fn new(
        connection: Connection<S>,
        draining: BoxFuture<'static, Bytes>,
        overloaded: Bytes,
        pushes: UnboundedReceiver<(u64, OutgoingReply)>,
    ) -> Self {
        Self { connection, draining: Some(draining), overloaded, pushes }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> ServerTransport<S> {
    fn write_push(&mut self, (id, push): (u64, OutgoingReply)) {
        self.connection.push(&Frame {
            frame_type: FrameType::Push,
            method: 0,
            id,
            payload: push.payload,
        });
    }

    fn poll_draining(&mut self, cx: &mut Context<'_>) {
        if let Some(draining) = &mut self.draining
            && let Poll::Ready(payload) = draining.poll_unpin(cx)
        {
            self.draining = None;
            self.connection.push(&Frame { payload, ..Frame::bare(FrameType::Goodbye) });
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for ServerTransport<S> {
    type Item = Result<ClientMessage<IncomingCall>, ConnectionError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_draining(cx);
        let frame = match ready!(self.connection.poll_next(cx)) {
            Ok(frame) => frame,
            Err(broken) => return Poll::Ready(Some(Err(broken))),
        };
        Poll::Ready(Some(match frame.frame_type {
            FrameType::Request => decode_request(frame),
            FrameType::Cancel => Ok(ClientMessage::Cancel {
                trace_context: trace::Context::default(),
                request_id: frame.id,
            }),
            other @ (FrameType::Response
            | FrameType::Hello
            | FrameType::Goodbye
            | FrameType::Push) => Err(ConnectionError::Unexpected(other)),
        }))
    }
}

pub(super) fn decode_request(frame: Frame) -> Result<ClientMessage<IncomingCall>, ConnectionError> {
    let Frame { method, id, payload: mut body, .. } = frame;
    if body.len() < TIMEOUT_BYTES {
        return Err(ConnectionError::Unexpected(FrameType::Request));
    }
    let timeout = Duration::from_millis(body.get_u32().into()).min(CALL_TIMEOUT_MAX);
    let message = IncomingCall { method, timeout, body };
    Ok(ClientMessage::Request(Request { context: context_for(timeout), id, message }))
}

impl<S: AsyncRead + AsyncWrite + Unpin> Sink<Response<OutgoingReply>> for ServerTransport<S> {
    type Error = ConnectionError;

    fn poll_ready(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ConnectionError>> {
        self.connection.poll_ready(cx)
    }

    fn start_send(
        mut self: Pin<&mut Self>,
        response: Response<OutgoingReply>,
    ) -> Result<(), ConnectionError> {
        while let Ok(push) = self.pushes.try_recv() {
            self.write_push(push);
        }
        // tarpc rejects a request for one reason only: too many calls are in flight.
        let payload = match response.message {
            Ok(reply) => reply.payload,
            Err(_) => self.overloaded.clone(),
        };
        let (frame_type, id) = (FrameType::Response, response.request_id);
        self.connection.push(&Frame { frame_type, method: 0, id, payload });
        Ok(())
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ConnectionError>> {
        // tarpc flushes whenever it has no response to write, so a new push always wakes the connection's task.
        while self.connection.poll_ready(cx)?.is_ready()
            && let Poll::Ready(Some(push)) = self.pushes.poll_next_unpin(cx)
        {
            self.write_push(push);
        }
        self.connection.poll_flush(cx)
    }

    fn poll_close(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ConnectionError>> {
        self.connection.poll_close(cx)
    }
}

/// Writes `timeout`, in milliseconds, into the first `TIMEOUT_BYTES` bytes of a request's payload.
pub(super) fn put_timeout(payload: &mut [u8], timeout: Duration) {
    let millis = timeout.min(CALL_TIMEOUT_MAX).as_nanos().div_ceil(1_000_000);
    let mut front = &mut payload[..TIMEOUT_BYTES];
    front.put_u32(u32::try_from(millis).expect("a minute of milliseconds fits"));
}
