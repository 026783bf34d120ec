//! What the tasks of a server share: the [`Handler`] of the requests, and the [`ShutdownSignal`].

use super::preamble::{Endpoint, Hello, PeerKind, Preamble, PreambleStatus};
use super::shown::Shown;
use crate::api::{Call, Response};
use crate::error::{Error, Reason};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::any::Any;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tower::util::BoxCloneSyncService;

/// A tower service that answers calls. It is either a member in this process, or a stub that calls a remote member.
pub(crate) type Service = BoxCloneSyncService<Call, Response, Error>;

/// Decides which connections a server accepts, and answers their calls. If a method panics, only that call or that
/// connection fails, and the server keeps running.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Decides whether to accept a connection, given the caller's first handshake message.
    fn welcome(&self, preamble: &Preamble) -> Welcome;

    /// Creates the service that handles the calls of one Rpc connection. `from` is the member id that the caller has
    /// sent, or 0 for a client. `shown` is the result of the TLS handshake.
    ///
    /// The future of a call is dropped when its deadline passes, and when its caller cancels it or disconnects. Work
    /// that must be finished therefore needs a task of its own.
    fn service(&self, from: u64, shown: Shown) -> Service;

    /// Decides whether to accept a Raft or Snapshot connection, given the calling member's second handshake message.
    /// The server calls this only after `welcome` has accepted the connection.
    fn hello(&self, kind: PeerKind, hello: &Hello) -> PreambleStatus;

    /// Handles one call of the member `from`. The calls of one connection are handled in order, one at a time. The
    /// future of a call is dropped when its caller disconnects, unless the caller has sent a further request.
    fn peer_call(
        &self,
        kind: PeerKind,
        from: u64,
        method: u16,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Error>>;

    /// Returns the counter to which the server adds the request and response bytes of all Rpc connections.
    fn traffic(&self) -> Traffic {
        Traffic::default()
    }

    /// The process's current limit of open files. The server reserves some descriptors for uses other than clients.
    fn open_files_limit(&self) -> Option<u64> {
        None
    }

    /// The server calls this when the member `from` has opened a connection and passed the handshake.
    fn connected(&self, _from: u64) {}

    /// The server calls this when a connection of the member `from` has ended.
    fn disconnected(&self, _from: u64) {}
}

/// Counts the request bytes that a server has received and the response bytes that it has sent. Clones share counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic(Arc<[AtomicU64; 2]>);

impl Traffic {
    pub(super) fn count(&self, received: usize, sent: usize) {
        self.0[0].fetch_add(received as u64, Ordering::Relaxed);
        self.0[1].fetch_add(sent as u64, Ordering::Relaxed);
    }

    /// Returns the bytes that were received and sent since the last call.
    pub(crate) fn take(&self) -> (u64, u64) {
        (self.0[0].swap(0, Ordering::Relaxed), self.0[1].swap(0, Ordering::Relaxed))
    }
}

/// The answer to a caller's handshake: whether the [`Handler`] accepts the caller, and the identity of this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Welcome {
    pub(crate) status: PreambleStatus,
    pub(crate) callee: Endpoint,
}

/// The states of a server, in order: serving, finishing the calls in flight, and cancelling the remaining calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ShutdownPhase {
    Serving,
    Draining,
    Stopping,
}

/// Lets the tasks of a server read, or wait for, the current phase of the shutdown.
#[derive(Clone, Debug)]
pub(super) struct ShutdownSignal {
    phase: watch::Receiver<ShutdownPhase>,
    /// The payload of the goodbye frames for clients: the encoded addresses of other members.
    pub(super) goodbye: Arc<OnceLock<Bytes>>,
}

impl ShutdownSignal {
    pub(super) fn new(phase: watch::Receiver<ShutdownPhase>) -> Self {
        Self { phase, goodbye: Arc::default() }
    }

    /// Whether the server has stopped accepting new requests.
    pub(super) fn is_draining(&self) -> bool {
        *self.phase.borrow() >= ShutdownPhase::Draining
    }

    /// Waits until the server stops accepting new requests.
    pub(super) fn draining(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.reached(ShutdownPhase::Draining).await;
        })
    }

    /// Like [`Self::draining`], and returns the payload of the goodbye.
    pub(super) fn goodbye(self) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            let goodbye = Arc::clone(&self.goodbye);
            self.reached(ShutdownPhase::Draining).await;
            goodbye.get().cloned().unwrap_or_default()
        })
    }

    /// Waits until the grace period of the shutdown is over. The calling task must then end at once.
    pub(super) fn stopping(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.reached(ShutdownPhase::Stopping).await;
        })
    }

    async fn reached(mut self, phase: ShutdownPhase) {
        // Ignore the error: it means that the server was dropped, which counts as reaching every phase.
        let _ = self.phase.wait_for(|now| *now >= phase).await;
    }
}

/// Turns the panic of a handler into the error for its caller. The error contains the panic message.
pub(super) fn panicked(panic: &(dyn Any + Send)) -> Reason {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    Reason::AssertionFailed { detail: text.unwrap_or("a handler panicked").to_owned() }
}
