//! Sends and receives frames (length-prefixed messages) over a byte stream, with a timeout in each direction.
//!
//! ```text
//!            ┌───────────────── Connection ──────────────────┐
//! socket ──▶ │ incoming bytes ──▶ decoded frame ──▶ poll_next │ ──▶ tarpc, or a peer's loop
//!        ◀── │ outgoing bytes ◀── encoded frame ◀── push      │ ◀──
//!            └───────────────────────────────────────────────┘
//! ```
//!
//! A connection is closed after [`ConnectionTimeouts::stall`] if the peer stops in the middle of a frame, or does not
//! read what is written to it. Between two frames the peer may be silent for [`ConnectionTimeouts::idle`]. The timeouts
//! restart whenever bytes are received or sent.
//!
//! Invariants
//! - [`Connection::poll_next`] returns each frame once, and whole. It must not be called again after an error.
//! - [Pushed](Connection::push) frames are sent in order. A frame may stay in the buffer until
//!   [`Connection::poll_flush`] is ready.
//! - The buffers shrink again after a large frame.

use super::frame::{Frame, FrameLimits, FrameType, InvalidFrame};
use super::memory::{ClientMemory, SMALL_BYTES};
use bytes::{Buf, BytesMut};
use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep_until};

/// The free space that is reserved in the incoming buffer before each read. A new buffer begins with
/// `FIRST_READ_BYTES`, because thousands of connections may only ever carry small frames.
const READ_BYTES: usize = 16 * 1024;
const FIRST_READ_BYTES: usize = 512;
/// A connection that has not written for this long frees its buffers when it next writes. Otherwise one large event
/// would leave a large buffer in the connection of each watching client.
const UNUSED: Duration = Duration::from_secs(1);
/// [`Connection::poll_ready`] waits while the outgoing buffer holds at least this many bytes.
const HIGH_WATER_BYTES: usize = 256 * 1024;
/// The largest capacity that an empty buffer keeps. A larger buffer is freed.
const KEEP_BYTES: usize = 1024 * 1024;

/// How long the peer may be silent.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectionTimeouts {
    /// How long the peer may pause in the middle of a frame, or not read what this side writes.
    pub(super) stall: Duration,
    /// How long the peer may be silent between two frames.
    pub(super) idle: Duration,
}

/// Why a connection ended, or has to end.
#[derive(Debug)]
pub(super) enum ConnectionError {
    /// The peer closed the connection between two frames.
    Closed,
    /// The peer closed the connection in the middle of a frame.
    Truncated,
    /// The `stall` timeout expired: the peer paused in the middle of a frame, or did not read what this side wrote.
    Stalled,
    /// The `idle` timeout expired before the peer began another frame.
    Idle,
    /// The peer sent bytes that are not a valid frame.
    InvalidFrame(InvalidFrame),
    /// The peer sent a valid frame that the protocol does not allow at this point.
    Unexpected(FrameType),
    Io(io::Error),
}

impl fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("the peer closed the connection"),
            Self::Truncated => f.write_str("the peer closed the connection within a frame"),
            Self::Stalled => f.write_str("the peer stopped within a frame"),
            Self::Idle => f.write_str("the connection was idle for too long"),
            Self::InvalidFrame(what) => write!(f, "the peer sent {what}"),
            Self::Unexpected(frame_type) => {
                write!(f, "the peer sent a frame of type {frame_type:?}, which is not allowed here")
            }
            Self::Io(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ConnectionError {}

/// Counts the socket reads that returned data. A caller compares two counts to learn whether the peer was silent.
#[derive(Clone, Debug, Default)]
pub(super) struct ReceiveCounter(Arc<AtomicU64>);

impl ReceiveCounter {
    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A connection that sends and receives frames.
#[derive(Debug)]
pub(super) struct Connection<S> {
    stream: S,
    limits: FrameLimits,
    timeouts: ConnectionTimeouts,
    incoming: BytesMut,
    outgoing: BytesMut,
    received: ReceiveCounter,
    reading: Watchdog,
    writing: Watchdog,
    /// On a server, counts the buffers of a client's connection.
    pub(super) memory: Option<ClientMemory>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Wraps `stream`. Must be called inside a tokio runtime, because it creates timers.
    pub(super) fn new(stream: S, limits: FrameLimits, timeouts: ConnectionTimeouts) -> Self {
        Self {
            stream,
            limits,
            timeouts,
            incoming: BytesMut::new(),
            outgoing: BytesMut::new(),
            received: ReceiveCounter::default(),
            reading: Watchdog::new(),
            writing: Watchdog::new(),
            memory: None,
        }
    }

    /// Returns the counter of successful socket reads. It can be read while another task uses the connection.
    pub(super) fn receive_counter(&self) -> ReceiveCounter {
        self.received.clone()
    }

    /// Sets the limits for the following frames. A connection between members uses this to raise its size limit after
    /// the handshake.
    pub(super) fn set_limits(&mut self, limits: FrameLimits, timeouts: ConnectionTimeouts) {
        self.limits = limits;
        self.timeouts = timeouts;
        self.reading.reset();
    }

    /// Receives the next frame. After an error the connection yields no more frames.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Frame, ConnectionError>> {
        loop {
            if let Some(frame) = Frame::decode(&mut self.incoming, self.limits)
                .map_err(ConnectionError::InvalidFrame)?
            {
                self.count_buffers();
                return Poll::Ready(Ok(frame));
            }
            self.count_buffers();
            if self.incoming.len() > SMALL_BYTES
                && self.memory.as_ref().is_some_and(ClientMemory::is_exhausted)
            {
                return Poll::Ready(Err(ConnectionError::Io(io::ErrorKind::OutOfMemory.into())));
            }
            match self.poll_read(cx)? {
                Poll::Ready(0) if self.incoming.is_empty() => {
                    return Poll::Ready(Err(ConnectionError::Closed));
                }
                Poll::Ready(0) => return Poll::Ready(Err(ConnectionError::Truncated)),
                Poll::Ready(_) => {
                    self.received.0.fetch_add(1, Ordering::Relaxed);
                    self.reading.reset();
                }
                Poll::Pending => {
                    let idle = self.incoming.is_empty();
                    let limit = if idle { self.timeouts.idle } else { self.timeouts.stall };
                    ready!(self.reading.poll_expired(cx, limit));
                    return Poll::Ready(Err(if idle {
                        ConnectionError::Idle
                    } else {
                        ConnectionError::Stalled
                    }));
                }
            }
        }
    }

    /// Receives the next frame. After an error the connection yields no more frames. The timeout begins with this call,
    /// not with the last frame.
    ///
    /// # Cancel safety
    /// No received data is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Result<Frame, ConnectionError> {
        self.reading.reset();
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Adds a frame to the outgoing buffer. Call it only after [`Self::poll_ready`], or if the buffer is empty.
    pub(super) fn push(&mut self, frame: &Frame) {
        if self.outgoing.is_empty() {
            let written = self.writing.last_reset;
            self.writing.reset();
            if self.writing.last_reset - written >= UNUSED {
                self.free_grown_buffers();
            }
        }
        self.reading.reset();
        frame.encode(&mut self.outgoing);
        self.count_buffers();
    }

    fn count_buffers(&mut self) {
        let Some(memory) = &mut self.memory else { return };
        memory.resize(self.incoming.len() + self.outgoing.len());
        // The consumed part of a buffer is not counted, so it must not stay large.
        if self.outgoing.is_empty() && self.outgoing.try_reclaim(KEEP_BYTES) {
            self.outgoing = BytesMut::new();
        }
    }

    fn free_grown_buffers(&mut self) {
        for buffer in [&mut self.incoming, &mut self.outgoing] {
            // `capacity` would not count the part of the allocation that was already consumed.
            if buffer.is_empty() && buffer.try_reclaim(2 * FIRST_READ_BYTES) {
                *buffer = BytesMut::new();
            }
        }
    }

    /// Waits until the outgoing buffer has space for another frame.
    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        while self.outgoing.len() >= HIGH_WATER_BYTES {
            ready!(self.poll_write(cx))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the whole outgoing buffer.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        while !self.outgoing.is_empty() {
            ready!(self.poll_write(cx))?;
        }
        // With TLS the stream has a buffer of its own, so the flush can also block if the peer does not read. The flush
        // reports no partial progress, so it has to finish as a whole within the stall timeout.
        let Poll::Ready(flushed) = Pin::new(&mut self.stream).poll_flush(cx) else {
            ready!(self.writing.poll_expired(cx, self.timeouts.stall));
            return Poll::Ready(Err(ConnectionError::Stalled));
        };
        flushed.map_err(ConnectionError::Io)?;
        Poll::Ready(Ok(()))
    }

    /// Sends a frame.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, a part of the frame may have been sent.
    pub(super) async fn send(&mut self, frame: &Frame) -> Result<(), ConnectionError> {
        self.push(frame);
        poll_fn(|cx| self.poll_flush(cx)).await
    }

    /// Sends the outgoing buffer, and closes the sending direction.
    pub(super) fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        ready!(self.poll_flush(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx).map_err(ConnectionError::Io)
    }

    /// Reads from the stream into `incoming`. Returns the number of bytes read, which is 0 at the end of the stream.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, ConnectionError>> {
        if self.incoming.is_empty() && self.incoming.capacity() > KEEP_BYTES {
            self.incoming = BytesMut::new();
        }
        // Reserve a little at a time, and not the length in the frame's header. Otherwise a peer could make this side
        // allocate a large buffer by sending only a header.
        if !self.incoming.try_reclaim(READ_BYTES) {
            self.incoming.reserve(if self.incoming.is_empty() {
                FIRST_READ_BYTES
            } else {
                READ_BYTES
            });
        }
        let read = pin!(self.stream.read_buf(&mut self.incoming));
        match ready!(read.poll(cx)) {
            // Over TLS the stream ended without a `close_notify` alert. Treat this as a normal end: `poll_next` detects
            // a truncated frame by its length.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(0)),
            read => Poll::Ready(read.map_err(ConnectionError::Io)),
        }
    }

    /// Writes a part of the outgoing buffer.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write(cx, &self.outgoing) else {
            ready!(self.writing.poll_expired(cx, self.timeouts.stall));
            return Poll::Ready(Err(ConnectionError::Stalled));
        };
        match written.map_err(ConnectionError::Io)? {
            0 => return Poll::Ready(Err(ConnectionError::Io(io::ErrorKind::WriteZero.into()))),
            written => self.outgoing.advance(written),
        }
        self.writing.reset();
        self.count_buffers();
        if self.outgoing.is_empty() && self.outgoing.capacity() > KEEP_BYTES {
            self.outgoing = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

/// An inactivity timer. [`Watchdog::reset`] only stores the time and leaves the tokio timer alone, so it is cheap
/// enough for every read and write. The tokio timer may therefore fire too early, and `poll_expired` then sets it
/// again.
#[derive(Debug)]
struct Watchdog {
    last_reset: Instant,
    timer: Pin<Box<Sleep>>,
}

impl Watchdog {
    fn new() -> Self {
        let now = Instant::now();
        Self { last_reset: now, timer: Box::pin(sleep_until(now)) }
    }

    fn reset(&mut self) {
        self.last_reset = Instant::now();
    }

    /// Ready when [`Watchdog::reset`] was not called for `limit`.
    fn poll_expired(&mut self, cx: &mut Context<'_>, limit: Duration) -> Poll<()> {
        let due = self.last_reset + limit;
        loop {
            if self.timer.deadline() > due || self.timer.is_elapsed() {
                self.timer.as_mut().reset(due);
            }
            ready!(self.timer.as_mut().poll(cx));
            if due <= Instant::now() {
                return Poll::Ready(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::tests::encoded;
    use bytes::Bytes;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    const LIMITS: FrameLimits = FrameLimits { payload_max: 1 << 20, crc_required: true };
    const TIMEOUTS: ConnectionTimeouts =
        ConnectionTimeouts { stall: Duration::from_secs(10), idle: Duration::from_secs(60) };

    fn pair(capacity: usize) -> (Connection<DuplexStream>, DuplexStream) {
        let (near, far) = duplex(capacity);
        (Connection::new(near, LIMITS, TIMEOUTS), far)
    }

    fn frame(len: usize) -> Frame {
        let payload = Bytes::from(vec![7; len]);
        Frame { frame_type: FrameType::Request, method: 1, id: 2, payload }
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_stops_within_a_frame_is_disconnected() {
        let (mut connection, mut far) = pair(1024);
        far.write_all(&encoded(&frame(100))[..50]).await.unwrap();
        let start = Instant::now();
        assert!(matches!(connection.next().await, Err(ConnectionError::Stalled)));
        assert_eq!(start.elapsed().as_secs(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_peer_stays_connected_while_bytes_arrive() {
        let (mut connection, mut far) = pair(1024);
        let slow = async {
            for byte in &encoded(&frame(20))[..] {
                tokio::time::sleep(Duration::from_secs(9)).await;
                far.write_u8(*byte).await.unwrap();
            }
        };
        let (received, ()) = futures::join!(connection.next(), slow);
        assert_eq!(received.unwrap(), frame(20));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_is_disconnected_after_the_idle_timeout() {
        let (mut connection, _far) = pair(1024);
        let start = Instant::now();
        assert!(matches!(connection.next().await, Err(ConnectionError::Idle)));
        assert_eq!(start.elapsed().as_secs(), 60);
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_does_not_read_is_disconnected() {
        let (mut connection, _far) = pair(1024);
        let start = Instant::now();
        assert!(matches!(connection.send(&frame(4096)).await, Err(ConnectionError::Stalled)));
        assert_eq!(start.elapsed().as_secs(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_with_rare_small_frames_keeps_no_large_buffer() {
        let (mut connection, mut far) = pair(1 << 20);
        far.write_all(&encoded(&frame(100_000))).await.unwrap();
        let large = connection.next().await.unwrap();
        connection.send(&large).await.unwrap();
        tokio::time::advance(UNUSED).await;
        connection.send(&frame(10)).await.unwrap();
        far.write_all(&encoded(&frame(10))).await.unwrap();
        assert_eq!(connection.next().await.unwrap(), frame(10));
        assert!(!connection.incoming.try_reclaim(1024) && !connection.outgoing.try_reclaim(1024));
    }

    #[tokio::test(start_paused = true)]
    async fn unread_answers_and_partial_requests_share_the_memory_of_all_clients() {
        let memory = ClientMemory::new(100_000);
        let [(mut unread, _near), (mut other, mut far)] = [pair(1024), pair(1 << 20)];
        unread.memory = Some(memory.part());
        other.memory = Some(memory.part());
        unread.push(&frame(90_000));
        assert!(
            memory.hold(frame(5000).payload).is_none() && memory.hold(frame(50).payload).is_some()
        );
        far.write_all(&encoded(&frame(90_000))[..50_000]).await.unwrap();
        assert!(matches!(other.next().await, Err(ConnectionError::Io(_))));
        drop((unread, other));
        assert!(memory.take(75_000).is_some());
    }

    #[tokio::test]
    async fn frames_of_any_size_arrive_intact_and_a_close_mid_frame_is_reported_as_truncated() {
        let (mut connection, far) = pair(1000);
        let mut other = Connection::new(far, LIMITS, TIMEOUTS);
        for len in [0, 1, 70_000, 1 << 20, 3] {
            let sent = frame(len);
            let (sending, received) = futures::join!(connection.send(&sent), other.next());
            sending.unwrap();
            assert_eq!(received.unwrap(), frame(len));
        }
        drop(connection);
        assert!(matches!(other.next().await, Err(ConnectionError::Closed)));

        let (mut connection, mut far) = pair(1000);
        far.write_all(&encoded(&frame(100))[..50]).await.unwrap();
        drop(far);
        assert!(matches!(connection.next().await, Err(ConnectionError::Truncated)));
    }
}
