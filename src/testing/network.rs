//! The network of a test group: streams in memory between its processes.
//!
//! Bytes and connection requests move only in [`TestNetwork::deliver`], which the driver calls between two steps. Between
//! processes on different sides of a partition nothing moves, as behind a firewall that drops packets.
//!
//! Invariant: the bytes of a stream arrive in order and once, followed by its end.

use super::clock::WallClock;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use crate::util::world::network::{Io, Port, World};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

/// A writer waits while this many of its bytes are not read.
const WINDOW: usize = 1 << 20;
const MEMBER_PORT: u16 = 7000;

/// The address of the member with this index. It exists only in the simulated network.
pub(super) fn address_of(index: usize) -> SocketAddr {
    let first = u32::from(Ipv4Addr::LOCALHOST);
    (Ipv4Addr::from(first + index as u32), MEMBER_PORT).into()
}

/// The network of one group. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct TestNetwork(Arc<Mutex<Links>>);

#[derive(Debug, Default)]
struct Links {
    /// For each address that was ever bound: its process, and the queue of its port. The queue closes with the port.
    ports: VecMap<SocketAddr, (usize, mpsc::UnboundedSender<SimulatedStream>)>,
    requests: Vec<ConnectionRequest>,
    pipes: Vec<SharedPipe>,
    /// The side of each process that was cut off. All other processes are on one side.
    sides: VecMap<usize, usize>,
    partitions: usize,
    /// The sum of all calls of `Group::skip`. The network is what all processes share.
    skipped: Duration,
    clock_settings: u64,
}

#[derive(Debug)]
struct ConnectionRequest {
    from: usize,
    to: SocketAddr,
    /// Dropping it refuses the connection.
    answer: oneshot::Sender<SimulatedStream>,
}

type SharedPipe = Arc<Mutex<Pipe>>;

/// One direction of a connection.
#[derive(Debug, Default)]
struct Pipe {
    from: usize,
    to: usize,
    bytes: VecDeque<u8>,
    /// How many of `bytes` have reached the reader.
    arrived: usize,
    writer_end: End,
    reader_end: End,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum End {
    #[default]
    Open,
    /// The end is closed, and the other end does not know it yet.
    Closing,
    Closed,
}

impl End {
    fn close(&mut self) {
        if *self == Self::Open {
            *self = Self::Closing;
        }
    }

    /// Tells the other end of a close. Returns whether that was news.
    fn deliver(&mut self) -> bool {
        let is_news = *self == Self::Closing;
        if is_news {
            *self = Self::Closed;
        }
        is_news
    }
}

impl TestNetwork {
    fn links(&self) -> MutexGuard<'_, Links> {
        self.0.lock().ignore_poison()
    }

    /// The network as the process with this index uses it.
    pub(super) fn of_process(&self, index: usize, clock: WallClock) -> Arc<dyn World> {
        Arc::new(Interface { network: self.clone(), index, clock })
    }

    pub(super) fn skip(&self, time: Duration) {
        self.links().skipped += time;
    }

    pub(super) fn note_clocks_set(&self) {
        self.links().clock_settings += 1;
    }

    /// Puts these processes on a new side, on which they reach only each other.
    pub(super) fn partition(&self, processes: &[usize]) {
        let mut links = self.links();
        links.partitions += 1;
        let side = links.partitions;
        links.sides.extend(processes.iter().map(|index| (*index, side)));
    }

    pub(super) fn heal(&self) {
        self.links().sides.clear();
    }

    pub(super) fn connects(&self, one: usize, other: usize) -> bool {
        self.links().connects(one, other)
    }

    /// Delivers all that was sent and can reach its receiver. Returns whether there was anything.
    pub(super) fn deliver(&self) -> bool {
        let mut links = self.links();
        let mut has_moved = false;
        for request in std::mem::take(&mut links.requests) {
            has_moved |= links.connect(request);
        }
        for pipe in &links.pipes {
            let mut pipe = pipe.lock().ignore_poison();
            if links.connects(pipe.from, pipe.to) {
                has_moved |= pipe.deliver();
            }
        }
        links.pipes.retain(|pipe| Arc::strong_count(pipe) > 1);
        has_moved
    }
}

impl Links {
    fn connects(&self, one: usize, other: usize) -> bool {
        self.sides.get(&one) == self.sides.get(&other)
    }

    /// Accepts or refuses a request, or keeps it while the port is out of reach. Returns whether it was answered.
    fn connect(&mut self, request: ConnectionRequest) -> bool {
        if request.answer.is_canceled() {
            return false;
        }
        let Some((callee, port)) = self.ports.get(&request.to) else { return true };
        if !self.connects(request.from, *callee) {
            self.requests.push(request);
            return false;
        }
        let pipe = |from, to| Arc::new(Mutex::new(Pipe { from, to, ..Pipe::default() }));
        let (there, back) = (pipe(request.from, *callee), pipe(*callee, request.from));
        if port.send(SimulatedStream { reads: there.clone(), writes: back.clone() }).is_ok() {
            drop(
                request.answer.send(SimulatedStream { reads: back.clone(), writes: there.clone() }),
            );
            self.pipes.extend([there, back]);
        }
        true
    }
}

impl Pipe {
    fn deliver(&mut self) -> bool {
        let is_for_reader = self.writer_end.deliver() | (self.arrived < self.bytes.len());
        self.arrived = self.bytes.len();
        let is_for_writer = self.reader_end.deliver();
        let wakers =
            [self.reader.take_if(|_| is_for_reader), self.writer.take_if(|_| is_for_writer)];
        wakers.into_iter().flatten().for_each(Waker::wake);
        is_for_reader || is_for_writer
    }
}

/// The network and the wall clock, for one process.
#[derive(Debug)]
struct Interface {
    network: TestNetwork,
    index: usize,
    clock: WallClock,
}

impl World for Interface {
    fn system_time(&self) -> std::time::SystemTime {
        self.clock.at(tokio::time::Instant::now())
    }

    fn skipped_time(&self) -> Duration {
        self.network.links().skipped
    }

    fn clock_settings(&self) -> u64 {
        self.network.links().clock_settings
    }

    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        let (answer, answered) = oneshot::channel();
        self.network.links().requests.push(ConnectionRequest { from: self.index, to, answer });
        let stream = answered.map(|stream| match stream {
            Ok(stream) => Ok(Box::new(stream) as Box<dyn Io>),
            Err(oneshot::Canceled) => Err(io::ErrorKind::ConnectionRefused.into()),
        });
        stream.boxed()
    }

    fn bind(&self, mut address: SocketAddr) -> io::Result<Box<dyn Port>> {
        let mut links = self.network.links();
        let is_free =
            |it: SocketAddr| links.ports.get(&it).is_none_or(|(_, port)| port.is_closed());
        if address.port() == 0 {
            let mut others = (MEMBER_PORT + 1..=u16::MAX).map(|it| (address.ip(), it).into());
            address = others.find(|it| is_free(*it)).ok_or(io::ErrorKind::AddrInUse)?;
        }
        if !is_free(address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (port, accepted) = mpsc::unbounded_channel();
        links.ports.insert(address, (self.index, port));
        Ok(Box::new(SimulatedPort { address, accepted: Mutex::new(accepted) }))
    }
}

#[derive(Debug)]
struct SimulatedPort {
    address: SocketAddr,
    accepted: Mutex<mpsc::UnboundedReceiver<SimulatedStream>>,
}

impl Port for SimulatedPort {
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<Box<dyn Io>>> {
        self.accepted.lock().ignore_poison().poll_recv(context).map(|stream| match stream {
            Some(stream) => Ok(Box::new(stream) as Box<dyn Io>),
            None => Err(io::ErrorKind::NotConnected.into()),
        })
    }

    fn address(&self) -> SocketAddr {
        self.address
    }
}

#[derive(Debug)]
struct SimulatedStream {
    reads: SharedPipe,
    writes: SharedPipe,
}

impl Io for SimulatedStream {}

impl Drop for SimulatedStream {
    fn drop(&mut self) {
        self.reads.lock().ignore_poison().reader_end.close();
        self.writes.lock().ignore_poison().writer_end.close();
    }
}

impl AsyncRead for SimulatedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut pipe = self.reads.lock().ignore_poison();
        if pipe.arrived == 0 && pipe.writer_end != End::Closed {
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let count = pipe.arrived.min(buffer.remaining());
        pipe.bytes.read_exact(buffer.initialize_unfilled_to(count))?;
        buffer.advance(count);
        pipe.arrived -= count;
        pipe.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = self.writes.lock().ignore_poison();
        if pipe.reader_end == End::Closed || pipe.writer_end != End::Open {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let count = bytes.len().min(WINDOW - pipe.bytes.len());
        if count == 0 && !bytes.is_empty() {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        pipe.bytes.extend(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writes.lock().ignore_poison().writer_end.close();
        Poll::Ready(Ok(()))
    }
}
