//! The network protocol: one port, three kinds of connections, frames, and calls.
//!
//! ```text
//!   RpcClient            PeerClient(Raft)      PeerClient(Snapshot)        callers
//!   calls ║ ║ watches           ║                     ║
//! ════════║═║═══════════════════║═════════════════════║══════════════════ one port
//!         ▼ ▼                   ▼                     ▼
//!      Handler::service    Handler::peer_call, in order                   callee: Server
//!
//! bytes:  preamble 41 ▶       ◀ reply 35      [hello frame ▶ ◀ hello frame]    then frames, in both directions:
//!         ┌─────┬──────┬───────┬────────┬─────┬────────┬──────────────────────────────────────┐
//!         │ len │ type │ flags │ method │ id  │ crc32c │ payload                              │
//!         │ u32 │ u8   │ u8    │ u16    │ u64 │ u32    │ of an Rpc request: timeout_ms ++ body│
//!         └─────┴──────┴───────┴────────┴─────┴────────┴──────────────────────────────────────┘
//! ```
//!
//! Each kind of traffic has a connection of its own, so that a snapshot never delays a heartbeat. Only a quiet client
//! sends calls beside its watches. A client makes many calls at once, which are answered in any order; tarpc matches
//! requests with answers. Calls between members are handled and answered in order, and do not need tarpc.
//!
//! | file | what it is |
//! |---|---|
//! | [`preamble`], [`frame`] | the byte formats |
//! | [`socket`], [`tcp`] | byte streams; connecting and listening |
//! | `own_address` | the address that a node announces, and its version of IP |
//! | [`security`], `tls` | plain text or TLS, and the certificates of members |
//! | `socket_owners` | which user of this machine calls a member that has no TLS |
//! | [`shown`], [`login`] | what a caller shows in the handshake, and the credentials that a client sends after it |
//! | [`connection`] | frames over a byte stream, with timeouts |
//! | [`dial`], [`listener`] | the two sides of a handshake; the listener owns all tasks of a server |
//! | [`handler`] | the interface that answers the calls |
//! | [`rpc`], [`transport`], [`unsent`] | calls of clients, over tarpc |
//! | [`batcher`] | joins small requests of many callers into one call |
//! | [`peer`] | calls between members: Raft messages and snapshots |
//! | [`limits`] | all size limits, count limits and timeouts, with their reasons |
//! | [`memory`] | the memory that all clients of a server share |
//! | [`turns`] | keeps the tasks of many clients from delaying Raft |
//! | [`overload`] | makes new clients wait while the server is behind |
//! | [`blocking`] | sends a client's last writes, even after its tokio runtime has shut down |
//! | [`runtime`] | checks that a client's tokio runtime has timers and I/O |
//!
//! Invariants
//! - No received bytes can make a task panic or stop a server. Buffers grow with the bytes that have arrived, not with
//!   the lengths that a peer claims.
//! - An error tells whether the request may have been handled. A request that was never sent was not handled. A write
//!   that was sent and not answered may have been applied
//!   ([`Error::may_have_applied`](crate::error::Error::may_have_applied)).
//! - Every request is answered as long as its caller waits, even if its handler panics.
//! - No task is detached: each task ends when the value that owns it is dropped.
//!
//! This module does not retry a request that may have been received, does not choose between servers, and does not know
//! which member is the leader. Without TLS it trusts the ids that an admitted caller sends.

mod batcher;
mod blocking;
mod connection;
mod dial;
mod frame;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../tooling/fuzz/wire.rs"]
pub(crate) mod fuzz;
mod handler;
pub(crate) mod limits;
#[cfg(any(test, feature = "node"))]
mod listener;
mod login;
mod memory;
#[cfg(any(test, feature = "node"))]
mod overload;
#[cfg(feature = "node")]
mod own_address;
#[cfg(any(test, feature = "node"))]
mod peer;
mod preamble;
mod rpc;
mod runtime;
#[cfg(any(feature = "node", feature = "tls"))]
mod sealing_key;
mod security;
mod shortage;
mod shown;
mod socket;
#[cfg(any(test, feature = "node"))]
mod socket_owners;
mod tcp;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(feature = "tls")]
mod tls;
mod transport;
#[cfg(any(test, feature = "node"))]
mod turns;
mod unsent;

pub(crate) use batcher::{BatchLimits, BatchOutcome, BatchSender, Batcher};
pub(crate) use blocking::propose_blocking;
pub(crate) use dial::identify;
#[cfg(feature = "bench")]
pub(crate) use frame::{framed, unframed};
pub(crate) use handler::{Handler, Service, Traffic, Welcome};
#[cfg(any(test, feature = "node"))]
pub(crate) use listener::{ClientSlots, Listener, Server, bind, serve, serve_with};
pub(crate) use login::{ClientLogin, read_credentials};
#[cfg(feature = "node")]
pub(crate) use own_address::{accepts_version_of, check_advertised, default_address};
#[cfg(any(test, feature = "node"))]
pub(crate) use peer::PeerClient;
pub(crate) use preamble::{
    ConnectionKind, Endpoint, HOLDS_LEVEL, Hello, LOCATES, PeerKind, Preamble, PreambleStatus,
};
pub(crate) use rpc::RpcClient;
pub(crate) use runtime::check as check_runtime;
#[cfg(feature = "node")]
pub(crate) use sealing_key::SealingKey;
pub(crate) use security::Security;
pub(crate) use shortage::is_own_shortage;
pub(crate) use shown::{CertificateNames, Shown};
pub(crate) use tcp::{PortState, port_state, resolve, source_towards};
#[cfg(feature = "tls")]
pub use tls::Tls;
#[cfg(all(feature = "node", feature = "tls"))]
pub(crate) use tls::{read_anchor_key, read_secret_file};
