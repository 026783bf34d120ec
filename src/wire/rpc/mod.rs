//! Calls from a client to a server. Calls run concurrently, are answered in any order, and each has a deadline.
//!
//! ```text
//!  RpcClient ─┬─ small requests ─▶ RequestBatches ─▶ CallSender ─┬═══ connection ═══▶ serve_rpc ─▶ Handler::service
//!             └─ all others ────────────────────────▶            └═══ connection ═══▶ serve_rpc ─▶ Handler::service
//! ```
//!
//! | file | what it is |
//! |---|---|
//! | [`batches`] | which small requests share a call, and how they are merged |
//! | [`sender`] | sends one request, and classifies its failure |
//! | [`sharing`] | which of the two connections carries a call |
//! | [`lazy_connection`] | connects on demand, and reconnects after a failure |
//! | [`server`] | answers the calls of one connection |
//!
//! tarpc matches requests with answers, and tracks deadlines and cancellations, on both sides. A client with few
//! calls has one connection to its server. It opens a second one if calls, watches and renewals could delay each other.
//!
//! The error of a failed call says what is known about the request. If it was never sent, the error is
//! [`Reason::Unreachable`](crate::error::Reason) or the server's refusal in the handshake, and the request has not been
//! handled. If a write was sent and not answered, it [may have been applied](crate::error::Error::may_have_applied).

mod batches;
mod lazy_connection;
mod sender;
#[cfg(any(test, feature = "node"))]
mod server;
mod sharing;

#[cfg(any(test, feature = "node"))]
pub(super) use server::serve_rpc;

use self::batches::RequestBatches;
use self::sender::CallSender;
use super::preamble::Endpoint;
use super::security::Security;
use crate::api::{Call, PushSink, Response};
use crate::codec::layout::Layout;
use crate::error::{Error, Reason};
use crate::wire::login::ClientLogin;
use futures::future::BoxFuture;
use std::future::{Future, pending};
use std::sync::Arc;
use tokio::runtime::Handle;

/// A client of one server. Clones share its connections, which close when the last clone is dropped.
///
/// Its futures can be polled on any executor: sockets and timers belong to the runtime that it was created with.
#[derive(Clone, Debug)]
pub(crate) struct RpcClient(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    sender: Arc<CallSender>,
    batches: RequestBatches,
}

impl RpcClient {
    /// Creates a client of the server at `address`. It connects with the first call.
    pub(crate) fn new(
        address: String,
        caller: Endpoint,
        security: Security,
        runtime: Handle,
    ) -> Self {
        Self::with_login(address, caller, (security, None), runtime)
    }

    /// Like [`Self::new`]. With credentials, the client logs in on each connection.
    pub(crate) fn with_login(
        address: String,
        caller: Endpoint,
        security: (Security, Option<Arc<ClientLogin>>),
        runtime: Handle,
    ) -> Self {
        let sender = Arc::new(CallSender::new(address, caller, security, runtime));
        Self(Arc::new(Inner { batches: RequestBatches::new(&sender), sender }))
    }

    /// From now on, accepts only servers of the group with this id. A remote client calls this once it has learned the
    /// id from a member's answer to a status request.
    pub(crate) fn expect_group(&self, group: u128) {
        self.0.sender.expect_group(group);
    }

    /// Calls `notify` with the addresses of the other members, whenever the server shuts down and
    /// names them. Calls it with `None` if the server names none, or a connection breaks. Only the
    /// first call of this function has an effect.
    pub(crate) fn on_goodbye(&self, notify: impl Fn(Option<Vec<String>>) + Send + Sync + 'static) {
        let decode = move |payload| {
            notify(Layout::from_bytes(payload).ok());
            true
        };
        self.0.sender.on_goodbye(PushSink::new(decode));
    }

    /// The id of the server's group, or 0 if it is not known yet.
    #[cfg(test)]
    pub(crate) fn group(&self) -> u128 {
        self.0.sender.group()
    }

    /// Sends a request, and waits for the answer until the call's timeout has passed.
    ///
    /// A request that was not sent fails with [`Reason::Unreachable`], or with the server's refusal in the handshake. A
    /// write that was sent and not answered [may have been applied](Error::may_have_applied).
    ///
    /// # Cancel safety
    /// If the future is dropped, the server cancels the call. The server may have handled the request by then.
    pub(crate) fn call(&self, call: Call) -> BoxFuture<'_, Result<Response, Error>> {
        self.send(call, Box::pin(pending()))
    }

    /// Like [`Self::call`], but also stops waiting when `cancelled` returns a reason, which becomes the error.
    pub(crate) fn call_until<'a>(
        &'a self,
        call: Call,
        cancelled: impl Future<Output = Reason> + Send + 'a,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        self.send(call, Box::pin(cancelled))
    }

    fn send<'a>(
        &'a self,
        call: Call,
        mut cancelled: BoxFuture<'a, Reason>,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move {
            let Inner { sender, batches } = &*self.0;
            let answer = match batches.kind(&call.request) {
                Some(kind) => batches.call(sender, kind, call, &mut cancelled).await,
                None => Arc::clone(sender).send_until(&call, &mut cancelled).await,
            };
            answer.inspect(|response| self.observe(response))
        })
    }

    /// Records that the server has, or is about to have, the revision of `response`. Reads that need at most this
    /// revision may then be batched.
    pub(crate) fn observe(&self, response: &Response) {
        self.0.batches.observe(response);
    }

    /// A value that changes whenever bytes arrive from the server.
    pub(crate) fn received(&self) -> [Option<u64>; 2] {
        self.0.sender.received()
    }

    /// Opens the connection for ordinary calls, so that the timeout of the next call need not
    /// cover that. Each step of the handshake has its own time limit.
    pub(crate) fn open(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.0.sender.connect(false)
    }

    /// Whether an attempt to connect is under way. It goes on after the timeout of the call that
    /// has begun it, but ends with this client.
    pub(crate) fn is_opening(&self) -> bool {
        self.0.sender.is_opening()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.received().iter().any(Option::is_some)
    }

    /// Whether only watches and renewals are in flight, and no other call has recently had a large answer.
    pub(crate) fn is_quiet(&self) -> bool {
        self.0.sender.is_quiet()
    }

    /// Ends all pending watch calls, and closes the connection that carries them. The member then frees its
    /// state for these watches.
    pub(crate) fn close_follows(&self) {
        self.0.sender.close_follows();
    }
}
