//! All limits of the wire: sizes, numbers and times, each with its reason.
//!
//! Sizes are part of the protocol, so they are constants. Times and numbers concern one side only. Those of a server
//! are fields of [`ServerLimits`], so that tests can use small ones.
//!
//! The memory of all connections together has no limit of its own. Each connection uses at most the size of one
//! half-received frame, and in addition twice [`ServerLimits::bytes_in_flight`].

use std::time::Duration;

/// The largest payload of an Rpc request: a batch of a few of the largest writes.
pub(crate) const RPC_REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The largest payload of an Rpc response: a transaction that reads a few of the largest pages.
pub(crate) const RPC_RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The largest payload on a Raft connection. An append carries 1-2 MiB, or a single entry, which may be larger.
pub(crate) const RAFT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The largest payload on a Snapshot connection: one chunk of a snapshot.
pub(crate) const SNAPSHOT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The largest hello, with space for fields that later versions add.
pub(crate) const HELLO_BYTES_MAX: usize = 4096;

/// How long an attempt to connect may take, with the handshake. A caller with an earlier deadline stops waiting sooner.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// If a name has several addresses: how long each of them is tried.
pub(super) const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(2);
/// If a name has several addresses: how long an attempt runs before the next address is tried in parallel. This is
/// short, because a Raft call has only one second in all.
pub(super) const CANDIDATE_HEAD_START: Duration = Duration::from_millis(200);
/// The back-off after the first failed attempt to connect. It doubles with each further failure, up to
/// [`BACK_OFF_MAX`].
pub(super) const BACK_OFF_MIN: Duration = Duration::from_millis(50);
/// The longest back-off.
pub(super) const BACK_OFF_MAX: Duration = Duration::from_secs(2);
/// How long a client keeps an idle Rpc connection. This is well below [`ServerLimits::rpc_idle`]: otherwise the server
/// could close a connection just when a request is on its way.
pub(super) const CLIENT_IDLE: Duration = Duration::from_secs(5 * 60);
/// How long the peer may be silent in the middle of a frame, or not read what is written to it.
pub(super) const STALL: Duration = Duration::from_secs(10);

/// The limits of a server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerLimits {
    /// The longest handshake, from the accepted connection on.
    pub(crate) handshake: Duration,
    /// How long a peer may be silent in the middle of a frame, or not read what is written to it.
    pub(crate) stall: Duration,
    /// How long an Rpc connection may be idle between two frames. This is long, because a new connection costs more
    /// than an idle one.
    pub(crate) rpc_idle: Duration,
    /// How long a Raft or Snapshot connection may be idle, and how long a call on it may take. This is longer than any
    /// call waits. It is not much longer, because each network failure leaves a dead connection behind, which counts
    /// against the limit of connections until this time has passed.
    pub(crate) peer_idle: Duration,
    /// The number of simultaneous handshakes. Further connections wait in the kernel's queue.
    pub(crate) handshakes: usize,
    /// The number of Rpc connections of clients. Each client has up to two.
    pub(crate) rpc_connections: usize,
    /// The number of Rpc connections of members, which forward requests to the leader. They have a limit of their own,
    /// so that many clients cannot lock them out.
    pub(crate) member_connections: usize,
    /// The number of Raft connections.
    pub(crate) raft_connections: usize,
    /// The number of Snapshot connections.
    pub(crate) snapshot_connections: usize,
    /// The number of calls in flight on one Rpc connection, not counting watch calls.
    pub(crate) calls: usize,
    /// The number of watch calls in flight on one Rpc connection. They may wait a long time for events, so they have a
    /// limit of their own.
    pub(crate) follows: usize,
    /// The memory for the requests and responses of one Rpc connection that are being handled or written. It fits a few
    /// of the largest messages. Finished responses that wait for this memory may take as much again. Each connection
    /// has its own budget, so that a client that reads slowly harms only itself.
    pub(crate) bytes_in_flight: usize,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(5),
            stall: STALL,
            rpc_idle: Duration::from_secs(15 * 60),
            peer_idle: Duration::from_secs(90),
            handshakes: 256,
            rpc_connections: 1024,
            member_connections: 64,
            raft_connections: 64,
            snapshot_connections: 16,
            calls: 1024,
            follows: 256,
            bytes_in_flight: 64 * 1024 * 1024,
        }
    }
}
