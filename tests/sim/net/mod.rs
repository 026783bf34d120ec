//! A simulated network of TCP-like streams between hosts, with its faults.
//!
//! ```text
//! connect ─ syn ──▶ port's queue ─▶ accept              data for a link that is cut waits until the link works
//!         ◀─ ack ──                                     again or the stream is reset; lost data is delivered
//! write ── chunk, a while later ──▶ read buffer         later, and so is all data after it
//! ```
//!
//! Everything happens between two steps of the simulation: [`Net::advance`] delivers what is due. Frames between
//! members can be sent twice. A real network does not repeat parts of a stream, but members must tolerate repeated
//! messages.
//!
//! Invariants
//! - the bytes of a stream arrive in order and once, or the stream ends with an error;
//! - a host without power sends nothing, so its peers notice it when the host is back, or by a timeout.

mod faults;

use crate::dice::{Delay, Dice};
use crate::history::Moment;
use bytes::{Buf, Bytes, BytesMut};
use futures::FutureExt;
use futures::future::{BoxFuture, poll_fn};
use quorate::sim::{Io, Port, World};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The number of bytes of a stream that may be in transit.
const WINDOW: usize = 256 << 10;
/// The length of the preamble, which comes before the first frame.
const PREAMBLE_BYTES: usize = 41;
/// The position of the connection kind in the preamble, and the kind of client connections.
const KIND_AT: usize = 4;
const CLIENTS_KIND: u8 = 1;
/// How long a host waits before it repeats a connection request without a reply.
const CONNECT_RETRY: Duration = Duration::from_secs(1);
/// The method of requests for watch events.
const FOLLOW: [u8; 2] = [0, 3];
const FRAME_HEAD: usize = 4;

pub type HostId = u8;

/// Stands for the simulation itself.
pub const SIMULATION: HostId = 0;
/// Host numbers from here on are clients.
pub const CLIENT_HOSTS: HostId = 100;

/// The network. Clones share it.
#[derive(Clone, Debug)]
pub struct Net(Arc<Mutex<Inner>>);

/// The properties of all links.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    pub latency: (Duration, Duration),
    /// The percentage of chunks that are lost and sent again.
    pub loss: u64,
    /// How many of 1,000 frames between members are sent twice.
    pub twice: u64,
    /// The delay until a lost chunk is sent again.
    pub again: Duration,
}

#[derive(Debug)]
struct Inner {
    now: Moment,
    running: HostId,
    dice: Dice,
    weather: Weather,
    /// The open ports, by address. The last byte of an address is the host.
    ports: BTreeMap<SocketAddr, PortState>,
    connections: BTreeMap<u64, Connection>,
    next: u64,
    due: BinaryHeap<Reverse<(Moment, u64)>>,
    events: BTreeMap<u64, Event>,
    cut: BTreeSet<(HostId, HostId)>,
    /// Events that wait for a link that is cut.
    held: BTreeMap<(HostId, HostId), VecDeque<Event>>,
    off: BTreeSet<HostId>,
    /// Hosts for which something on the network refuses new connections.
    refused: BTreeSet<HostId>,
    /// Hosts whose own new connections are refused, as by a sidecar proxy that is down.
    refusing: BTreeSet<HostId>,
    /// Connections that were reset on one side, and on which that side sends no reset in return for data.
    muted: BTreeSet<u64>,
    /// Until then, the connection requests of clients are lost.
    clients_connect: Moment,
    /// How long a connection takes to open, besides the latency.
    opening: Option<Delay>,
    /// A host whose wall clock has jumped, and by how many seconds.
    jumped: Option<(HostId, i64)>,
    counts: Counts,
    trace: u64,
}

/// Statistics of the network.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub connections: u64,
    pub chunks: u64,
    pub bytes: u64,
    pub lost: u64,
    pub held: u64,
    pub twice: u64,
    pub late: u64,
    pub resets: u64,
}

#[derive(Debug)]
struct PortState {
    host: HostId,
    waiting: VecDeque<u64>,
    waker: Option<Waker>,
}

#[derive(Debug)]
struct Connection {
    /// The caller and the callee.
    hosts: [HostId; 2],
    state: State,
    connector: Option<Waker>,
    /// The data that each of them reads.
    pipes: [Pipe; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Asking,
    Open,
    Refused,
}

/// One direction of a connection.
#[derive(Debug, Default)]
struct Pipe {
    arrived: BytesMut,
    under_way: usize,
    /// Nothing may arrive before this time, because earlier data is still in transit.
    not_before: Moment,
    has_ended: bool,
    is_reset: bool,
    /// The reader has closed its end.
    is_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
    sent: Sent,
}

/// Splits the sent bytes into frames.
#[derive(Debug, Default)]
struct Sent {
    total: usize,
    kind: u8,
    frame: BytesMut,
    /// A repeated frame that is sent before the next one.
    late: BytesMut,
}

#[derive(Debug)]
enum Event {
    Syn(u64, SocketAddr),
    Answer(u64, bool),
    Chunk(u64, usize, Bytes),
    End(u64, usize),
    Reset(u64, usize),
}

impl Net {
    pub fn new(dice: Dice, weather: Weather) -> Self {
        Self(Arc::new(Mutex::new(Inner::new(dice, weather))))
    }

    /// Resets the network for a new group. All hosts must have ended.
    pub fn reset(&self, dice: Dice, weather: Weather) {
        *self.inner() = Inner::new(dice, weather);
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delivers all events that are due at `now`.
    pub fn advance(&self, now: Moment) {
        let mut inner = self.inner();
        inner.now = now;
        while let Some(Reverse((at, number))) = inner.due.peek().copied()
            && at <= now
        {
            inner.due.pop();
            let event = inner.events.remove(&number).expect("each event is delivered once");
            inner.deliver(event);
        }
    }

    /// The host whose tasks run now.
    pub fn running(&self) -> HostId {
        self.inner().running
    }

    /// Sets the host whose tasks run from now on.
    pub fn runs(&self, host: HostId) {
        self.inner().running = host;
    }

    /// A hash of all data that was sent, and of its times.
    pub fn trace(&self) -> u64 {
        self.inner().trace
    }

    pub fn counts(&self) -> Counts {
        self.inner().counts
    }

    /// Moves the wall clock of one host by so many seconds from the right time. `None` sets it right.
    pub fn set_jump(&self, jumped: Option<(HostId, i64)>) {
        self.inner().jumped = jumped;
    }

    pub fn set_weather(&self, weather: Weather) {
        self.inner().weather = weather;
    }
}

/// The host of an address: its last byte.
fn host_of(address: SocketAddr) -> HostId {
    match address {
        SocketAddr::V4(address) => address.ip().octets()[3],
        SocketAddr::V6(_) => 0,
    }
}

impl Inner {
    fn new(dice: Dice, weather: Weather) -> Self {
        Self {
            now: Moment::ZERO,
            running: 0,
            dice,
            weather,
            ports: BTreeMap::new(),
            connections: BTreeMap::new(),
            next: 0,
            due: BinaryHeap::new(),
            events: BTreeMap::new(),
            cut: BTreeSet::new(),
            held: BTreeMap::new(),
            off: BTreeSet::new(),
            refused: BTreeSet::new(),
            refusing: BTreeSet::new(),
            muted: BTreeSet::new(),
            clients_connect: Moment::ZERO,
            opening: None,
            jumped: None,
            counts: Counts::default(),
            trace: 0,
        }
    }

    fn at(&mut self, at: Moment, event: Event) {
        self.next += 1;
        self.events.insert(self.next, event);
        self.due.push(Reverse((at, self.next)));
    }

    fn note(&mut self, bytes: &[u8]) {
        let sum = crc32c::crc32c(bytes);
        let when = self.now.as_nanos() as u64;
        self.trace =
            (self.trace.rotate_left(7) ^ u64::from(sum) ^ when).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn latency(&mut self) -> Duration {
        let (low, high) = self.weather.latency;
        let span = (high.saturating_sub(low)).as_micros() as u64;
        let mut latency = low + Duration::from_micros(self.dice.roll(span + 1));
        while self.dice.percent(self.weather.loss) {
            self.counts.lost += 1;
            latency += self.weather.again;
        }
        latency
    }

    fn soon(&mut self, event: Event) {
        let at = self.now + self.latency();
        self.at(at, event);
    }

    /// Sends an event after all earlier ones of the same direction.
    fn send(&mut self, id: u64, side: usize, event: Event) {
        let latency = self.latency();
        let now = self.now;
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let pipe = &mut connection.pipes[side];
        pipe.not_before = pipe.not_before.max(now + latency);
        let at = pipe.not_before;
        self.at(at, event);
    }

    /// The link over which an event is sent: from host, to host.
    fn link(&self, event: &Event) -> Option<(HostId, HostId)> {
        let (id, to) = match event {
            Event::Syn(id, _) => (id, 1),
            Event::Answer(id, _) => (id, 0),
            Event::Chunk(id, side, _) | Event::End(id, side) | Event::Reset(id, side) => {
                (id, *side)
            }
        };
        let hosts = self.connections.get(id)?.hosts;
        Some((hosts[1 - to], hosts[to]))
    }

    fn deliver(&mut self, event: Event) {
        let Some(link) = self.link(&event) else { return };
        if self.cut.contains(&link) {
            self.counts.held += 1;
            return self.held.entry(link).or_default().push_back(event);
        }
        let is_of_client = matches!(event, Event::Syn(..)) && link.0 >= CLIENT_HOSTS;
        if self.off.contains(&link.1) || (is_of_client && self.now < self.clients_connect) {
            return self.not_heard(event);
        }
        match event {
            Event::Syn(id, to) => self.knock(id, to),
            Event::Answer(id, accepted) => {
                let Some(connection) = self.connections.get_mut(&id) else { return };
                connection.state = if accepted { State::Open } else { State::Refused };
                wake(&mut connection.connector);
            }
            Event::Chunk(id, side, bytes) => {
                let Some(connection) = self.connections.get_mut(&id) else { return };
                let pipe = &mut connection.pipes[side];
                pipe.under_way -= bytes.len();
                if !pipe.is_closed && !pipe.is_reset {
                    pipe.arrived.extend_from_slice(&bytes);
                }
                wake(&mut pipe.reader);
                wake(&mut pipe.writer);
                // The system of a host answers data for a connection that it does not know with a reset.
                if pipe.is_reset
                    && !connection.pipes[1 - side].is_reset
                    && !self.muted.contains(&id)
                {
                    self.soon(Event::Reset(id, 1 - side));
                }
            }
            Event::End(id, side) => {
                let Some(connection) = self.connections.get_mut(&id) else { return };
                connection.pipes[side].has_ended = true;
                wake(&mut connection.pipes[side].reader);
                self.forget_if_over(id);
            }
            Event::Reset(id, side) => {
                let Some(connection) = self.connections.get_mut(&id) else { return };
                connection.reset(side);
                self.forget_if_over(id);
            }
        }
    }

    /// Data for a host without power is lost. A connection request is repeated while its caller waits.
    fn not_heard(&mut self, event: Event) {
        let Event::Syn(id, _) = event else { return };
        if self.connections[&id].pipes[0].is_closed {
            self.connections.remove(&id);
        } else {
            self.at(self.now + CONNECT_RETRY, event);
        }
    }

    fn knock(&mut self, id: u64, to: SocketAddr) {
        let caller = self.connections.get(&id).map(|connection| connection.hosts[0]);
        let is_refused = self.refused.contains(&host_of(to))
            || caller.is_some_and(|it| self.refusing.contains(&it));
        let is_open = match self.ports.get_mut(&to).filter(|_| !is_refused) {
            Some(port) => {
                port.waiting.push_back(id);
                wake(&mut port.waker);
                true
            }
            None => false,
        };
        self.soon(Event::Answer(id, is_open));
    }

    fn forget_if_over(&mut self, id: u64) {
        let is_over = |pipe: &Pipe| pipe.is_closed && (pipe.is_reset || pipe.has_ended);
        if self.connections.get(&id).is_some_and(|it| it.pipes.iter().all(is_over)) {
            self.connections.remove(&id);
        }
    }

    /// Splits the data of a connection into frames, and repeats some of them.
    fn repeat(&mut self, id: u64, side: usize, bytes: &[u8]) -> Bytes {
        let chance = self.weather.twice;
        let Some(connection) = self.connections.get_mut(&id) else { return Bytes::new() };
        // Only requests are repeated, because a repeated reply would be a protocol error.
        let sent = &mut connection.pipes[side].sent;
        let words = PREAMBLE_BYTES.saturating_sub(sent.total).min(bytes.len());
        if sent.total == 0 {
            sent.kind = bytes.get(KIND_AT).copied().unwrap_or(CLIENTS_KIND);
        }
        sent.total += bytes.len();
        if side == 0 || chance == 0 && sent.frame.is_empty() {
            return Bytes::copy_from_slice(bytes);
        }
        let mut out = BytesMut::from(&bytes[..words]);
        sent.frame.extend_from_slice(&bytes[words..]);
        while let Some(head) = sent.frame.first_chunk::<FRAME_HEAD>() {
            let length = FRAME_HEAD + u32::from_be_bytes(*head) as usize;
            if sent.frame.len() < length {
                break;
            }
            let frame = sent.frame.split_to(length);
            let is_request = frame.get(4) == Some(&1);
            let is_follow = is_request && frame.get(6..8) == Some(&FOLLOW);
            // A late repetition comes right before the next request for watch events. Before that the original may
            // still wait for its answer, and tarpc ignores a request whose id is in flight.
            if is_follow {
                out.extend_from_slice(&std::mem::take(&mut sent.late));
            }
            out.extend_from_slice(&frame);
            let is_again = is_request && self.dice.roll(1000) < chance;
            match sent.kind {
                // A repeated write of a client would be a second write. A repeated request for watch events must do no
                // harm. These requests are few, so all of them are repeated.
                CLIENTS_KIND if is_follow && chance > 0 => {
                    self.counts.late += 1;
                    sent.late.extend_from_slice(&frame);
                }
                CLIENTS_KIND => {}
                _ if is_again => {
                    self.counts.twice += 1;
                    out.extend_from_slice(&frame);
                }
                _ => {}
            }
        }
        out.freeze()
    }
}

impl Connection {
    fn reset(&mut self, side: usize) {
        let pipe = &mut self.pipes[side];
        pipe.is_reset = true;
        wake(&mut pipe.reader);
        // The same host also writes in the other direction.
        let other = &mut self.pipes[1 - side];
        wake(&mut other.writer);
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl World for Net {
    /// The wall clocks of the hosts differ by up to 0.3 s, which is more than the period of the simulated job.
    fn system_time(&self) -> std::time::SystemTime {
        let inner = self.inner();
        let ahead = [0, 0, 300, 5][usize::from(inner.running) % 4];
        let right = std::time::SystemTime::now() + Duration::from_millis(ahead);
        let jump = inner.jumped.filter(|(host, _)| *host == inner.running).map_or(0, |it| it.1);
        let length = Duration::from_secs(jump.unsigned_abs());
        if jump < 0 { right - length } else { right + length }
    }

    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        let net = self.clone();
        let id = {
            let mut inner = self.inner();
            let hosts = [inner.running, host_of(to)];
            inner.next += 1;
            let id = inner.next;
            let (connecting, accepting) = inner.opening_delays();
            let accepted = Pipe { not_before: inner.now + accepting, ..Pipe::default() };
            let pipes = [Pipe::default(), accepted];
            let connection = Connection { hosts, state: State::Asking, connector: None, pipes };
            inner.connections.insert(id, connection);
            inner.counts.connections += 1;
            let at = inner.now + inner.latency() + connecting;
            inner.at(at, Event::Syn(id, to));
            id
        };
        // If the caller stops waiting, this is dropped and closes the connection.
        let end = End { net, id, side: 0 };
        async move {
            poll_fn(|context| end.poll_open(context)).await?;
            Ok(Box::new(end) as Box<dyn Io>)
        }
        .boxed()
    }

    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn Port>> {
        let mut inner = self.inner();
        if inner.ports.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let host = inner.running;
        inner.ports.insert(address, PortState { host, waiting: VecDeque::new(), waker: None });
        Ok(Box::new(Bound { net: self.clone(), address }))
    }
}

#[derive(Debug)]
struct Bound {
    net: Net,
    address: SocketAddr,
}

impl Port for Bound {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Box<dyn Io>>> {
        let mut inner = self.net.inner();
        let Some(port) = inner.ports.get_mut(&self.address) else { return Poll::Pending };
        match port.waiting.pop_front() {
            Some(id) => Poll::Ready(Ok(Box::new(End { net: self.net.clone(), id, side: 1 }))),
            None => {
                port.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Bound {
    fn drop(&mut self) {
        self.net.inner().ports.remove(&self.address);
    }
}

/// One end of a connection.
#[derive(Debug)]
struct End {
    net: Net,
    id: u64,
    side: usize,
}

impl Io for End {}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

impl End {
    fn poll_open(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.net.inner();
        let Some(connection) = inner.connections.get_mut(&self.id) else {
            return Poll::Ready(Err(reset()));
        };
        match connection.state {
            State::Open => Poll::Ready(Ok(())),
            State::Refused => Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into())),
            State::Asking => {
                connection.connector = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inner = self.net.inner();
        let Some(connection) = inner.connections.get_mut(&self.id) else {
            return Poll::Ready(Err(reset()));
        };
        let pipe = &mut connection.pipes[self.side];
        if pipe.is_reset {
            return Poll::Ready(Err(reset()));
        }
        if pipe.arrived.is_empty() {
            if pipe.has_ended {
                return Poll::Ready(Ok(()));
            }
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let length = pipe.arrived.len().min(buffer.remaining());
        buffer.put_slice(&pipe.arrived[..length]);
        pipe.arrived.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for End {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut inner = self.net.inner();
        let to = 1 - self.side;
        let is_broken =
            inner.connections.get(&self.id).is_none_or(|it| it.pipes[self.side].is_reset);
        if is_broken {
            return Poll::Ready(Err(reset()));
        }
        let out = {
            let pipe =
                &mut inner.connections.get_mut(&self.id).expect("the connection exists").pipes[to];
            if pipe.under_way >= WINDOW {
                pipe.writer = Some(cx.waker().clone());
                return Poll::Pending;
            }
            inner.repeat(self.id, to, bytes)
        };
        inner.note(&out);
        inner.counts.chunks += 1;
        inner.counts.bytes += out.len() as u64;
        if let Some(connection) = inner.connections.get_mut(&self.id) {
            connection.pipes[to].under_way += out.len();
        }
        if !out.is_empty() {
            inner.send(self.id, to, Event::Chunk(self.id, to, out));
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.net.inner();
        let to = 1 - self.side;
        if inner.connections.get(&self.id).is_some_and(|it| !it.pipes[self.side].is_reset) {
            inner.send(self.id, to, Event::End(self.id, to));
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let mut inner = self.net.inner();
        let to = 1 - self.side;
        let Some(connection) = inner.connections.get_mut(&self.id) else { return };
        connection.pipes[self.side].is_closed = true;
        let host = connection.hosts[self.side];
        // A host sends nothing without power, and nothing over a connection that was reset on its side.
        if !connection.pipes[self.side].is_reset && !inner.off.contains(&host) {
            inner.send(self.id, to, Event::End(self.id, to));
        }
        inner.forget_if_over(self.id);
    }
}
