//! The limits of the network protocol: message sizes, counts and timeouts, each with its reason.
//!
//! An *Rpc* connection carries the requests of clients. *Raft* and *Snapshot* connections run between members.
//!
//! Both sides must agree on the sizes, so these are constants. Each side chooses its own timeouts and counts. A server
//! keeps them in [`ServerLimits`], so that tests can lower them.
//!
//! [`ServerLimits::client_bytes`] limits the memory of all clients. A connection uses at most twice
//! [`ServerLimits::bytes_in_flight`], plus the size of one partly received frame.

use std::time::Duration;

/// The largest payload of an Rpc request: enough for a batch of a few of the largest writes.
pub(crate) const RPC_REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The largest payload of an Rpc response: enough for a transaction with a few range reads of the maximum size.
pub(crate) const RPC_RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The largest payload on a Raft connection. An append carries 1-2 MiB, or a single entry, which may be larger.
pub(crate) const RAFT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The largest payload on a Snapshot connection: enough for one chunk of a snapshot.
pub(crate) const SNAPSHOT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The largest hello (the handshake frame between members), with space for fields that later versions add.
pub(crate) const HELLO_BYTES_MAX: usize = 4096;

/// The timeout of each step of a handshake: TLS, the preamble, the hello and the login. A caller
/// with an earlier deadline stops waiting sooner.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of the lookup of a host name. A resolver asks its second server only after 5 s.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a TCP connect to one IP address. A host name may resolve to several addresses.
pub(super) const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(4);
/// What a short timeout has to add if it covers the opening of a connection. The manual allows 3 s.
pub(crate) const OPENING_TIME: Duration = Duration::from_secs(4);
/// If a host name has several addresses: how long the caller waits for one address before it also tries the next. This
/// is short, so that a Raft call can try several addresses within its timeout of one second.
pub(super) const CANDIDATE_HEAD_START: Duration = Duration::from_millis(200);
/// The back-off after the first failed attempt to connect. It doubles with each further failure, up to
/// [`BACK_OFF_MAX`].
pub(super) const BACK_OFF_MIN: Duration = Duration::from_millis(50);
/// The longest pause between two attempts to connect to the same server.
pub(super) const BACK_OFF_MAX: Duration = Duration::from_secs(2);
/// How long a client keeps an idle Rpc connection. This is well below [`ServerLimits::rpc_idle`]: otherwise the server
/// could close a connection just when a request is on its way.
pub(super) const CLIENT_IDLE: Duration = Duration::from_secs(5 * 60);
/// How long the peer may be silent in the middle of a frame, or not read what is written to it.
pub(super) const STALL: Duration = Duration::from_secs(10);

/// The default of [`ServerLimits::rpc_connections`].
pub(crate) const CLIENT_CONNECTIONS_MAX: usize = 16_384;
/// The lowest limit that an application may set. Nodes that found or join a group need some of these connections.
pub(crate) const CLIENT_CONNECTIONS_MIN: u64 = 16;

/// The limits of a server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerLimits {
    /// The time in which a caller must finish the handshake after the server has accepted its connection.
    pub(crate) handshake: Duration,
    /// How long a peer may be silent in the middle of a frame, or not read what is written to it.
    pub(crate) stall: Duration,
    /// How long an Rpc connection may be idle between two frames. This is long, because a new connection costs more
    /// than an idle one.
    pub(crate) rpc_idle: Duration,
    /// How long a Raft or Snapshot connection may be idle, and how long a call on it may take. This must exceed the
    /// longest call timeout. It should not be much longer, because a network failure leaves dead connections behind,
    /// and these count against the limit of connections until they time out.
    pub(crate) peer_idle: Duration,
    /// The maximum number of concurrent handshakes. Further connections wait in the kernel's queue.
    pub(crate) handshakes: usize,
    /// The limit of concurrent handshakes while the process is [short of file descriptors](super::shortage).
    pub(crate) scarce_handshakes: usize,
    /// The limit of Rpc connections from clients. A client opens one or two, plus one to the leader if it writes often.
    pub(crate) rpc_connections: usize,
    /// The limit of Rpc connections from members, which forward requests to the leader. This limit is separate, so that
    /// clients cannot use up the connections that members need.
    pub(crate) member_connections: usize,
    /// The maximum number of open Raft connections from other members.
    pub(crate) raft_connections: usize,
    /// The maximum number of open Snapshot connections from other members.
    pub(crate) snapshot_connections: usize,
    /// The maximum number of calls in flight on one Rpc connection, not counting watch calls.
    pub(crate) calls: usize,
    /// The maximum number of watch calls in flight on one Rpc connection. They may wait a long time for events, so they
    /// have a limit of their own.
    pub(crate) follows: usize,
    /// The memory budget of one Rpc connection, for requests that are being handled and responses that are being
    /// written. The default is enough for a few of the largest messages. Each connection has its own budget, so that a
    /// client that reads slowly harms only itself.
    ///
    /// A finished response that does not fit into the budget has to wait. Waiting responses count against a second
    /// budget of the same size.
    pub(crate) bytes_in_flight: usize,
    /// The memory for the large requests and responses of all clients together.
    pub(crate) client_bytes: usize,
    /// How many woken tasks of clients may be in tokio's run queue, ahead of those of Raft. A few
    /// are enough to keep the runtime's threads busy.
    pub(crate) client_turns: usize,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(5),
            stall: STALL,
            rpc_idle: Duration::from_secs(15 * 60),
            peer_idle: Duration::from_secs(90),
            handshakes: 256,
            scarce_handshakes: 16,
            rpc_connections: CLIENT_CONNECTIONS_MAX,
            member_connections: 128,
            raft_connections: 64,
            snapshot_connections: 16,
            calls: 1024,
            follows: 256,
            bytes_in_flight: 64 * 1024 * 1024,
            client_bytes: 256 * 1024 * 1024,
            client_turns: 16,
        }
    }
}
