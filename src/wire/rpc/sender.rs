//! Sends single requests to one server, without batching. Each error says whether the request may have been handled.

use super::lazy_connection::{LazyConnection, OpenChannel, RemoteServer};
use super::sharing::Sharing;
use crate::api::{Call, PushSink, ReducedCall, Request, Response};
use crate::codec::layout::Layout;
use crate::error::{Error, LoginRefusal, Reason};
use crate::types::limits::CALL_TIMEOUT_MAX;
use crate::wire::dial::Dialer;
use crate::wire::limits::RPC_REQUEST_BYTES_MAX;
use crate::wire::login::ClientLogin;
use crate::wire::preamble::Endpoint;
use crate::wire::security::Security;
use crate::wire::transport::{OutgoingCall, TIMEOUT_BYTES, call_over, put_timeout};
use crate::wire::unsent::Unsent;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tarpc::client::RpcError;
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

/// The timeout of a probe, which is a status request that tests a silent connection. Even a busy member answers it at
/// once. So if no bytes at all arrive in this time, a network device between client and member has probably dropped the
/// connection. TCP would notice that only after a quarter of an hour.
const PROBE: Duration = Duration::from_secs(2);

/// How many connections are tried for one request. An open connection may turn out to be broken. If the request was not
/// sent on it, the client tries once more with a new connection.
const ATTEMPTS: usize = 2;

/// A future that completes when the caller of a request stops waiting, with the reason for the error.
pub(super) type Cancellation<'a> = dyn Future<Output = Reason> + Send + Unpin + 'a;

/// Sends requests to one server. An `RpcClient` owns the sender, and shares it with tasks that end with that client.
#[derive(Debug)]
pub(super) struct CallSender {
    server: Arc<RemoteServer>,
    runtime: Handle,
    connections: [LazyConnection; 2],
    sharing: Sharing,
    is_probing: AtomicBool,
}

impl CallSender {
    pub(super) fn new(
        address: String,
        caller: Endpoint,
        (security, credentials): (Security, Option<Arc<ClientLogin>>),
        runtime: Handle,
    ) -> Self {
        let dialer = Dialer { address, security };
        let server = Arc::new(RemoteServer {
            dialer,
            caller,
            credentials,
            group: OnceLock::new(),
            goodbyes: OnceLock::new(),
        });
        let connections = [(); 2].map(|()| LazyConnection::new(server.clone()));
        let sharing = Sharing::new(caller.node == 0);
        Self { server, runtime, connections, sharing, is_probing: AtomicBool::new(false) }
    }

    /// From now on, accepts only servers of this group.
    pub(super) fn expect_group(&self, group: u128) {
        let _ = self.server.group.set(group);
    }

    pub(super) fn on_goodbye(&self, sink: PushSink) {
        let _ = self.server.goodbyes.set(sink);
    }

    #[cfg(test)]
    pub(super) fn group(&self) -> u128 {
        self.server.group.get().copied().unwrap_or(self.server.caller.group)
    }

    /// Ends all pending watch calls, and closes their connection. The next watch opens a new one.
    pub(super) fn close_follows(&self) {
        self.sharing.follows().into_iter().for_each(|follows| self.connections[follows].renew());
    }

    pub(super) fn received(&self) -> [Option<u64>; 2] {
        self.connections.each_ref().map(LazyConnection::received)
    }

    pub(super) fn is_opening(&self) -> bool {
        self.connections.iter().any(LazyConnection::is_opening)
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.sharing.is_quiet()
    }

    pub(super) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Builds the `Unreachable` error for a request that could not be sent before its deadline.
    pub(super) fn timed_out(&self) -> Error {
        self.server.dialer.timed_out()
    }

    /// Opens the connection for lease renewals if `renews` is set, or else the connection for ordinary calls.
    pub(super) fn connect(&self, renews: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let connection = &self.connections[self.sharing.for_batch(renews)];
            connection.channel(&self.runtime).await.map(drop)
        })
    }

    /// Sends a request and waits for the answer. If `cancelled` completes first, fails with the reason that it returns.
    pub(super) fn send_until<'a>(
        self: Arc<Self>,
        call: &'a Call,
        cancelled: &'a mut Cancellation<'_>,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move {
            let started = Instant::now();
            let deadline = started + call.timeout.min(CALL_TIMEOUT_MAX);
            let mut cancelled = pin!(async {
                select_biased! {
                    () = self.timer(deadline).fuse() => Reason::DeadlinePassed { waited: started.elapsed() },
                    reason = cancelled.fuse() => reason,
                }
            });
            let mut placed = self.sharing.begin(&call.request);
            let connection = &self.connections[placed.connection];
            for attempt in 1..=ATTEMPTS {
                let mut payload = encode(&call.request)?;
                let open = pin!(connection.channel(&self.runtime));
                let open = match unless(cancelled.as_mut(), open).await {
                    Ok(open) => open?,
                    Err(Reason::DeadlinePassed { .. }) => return Err(self.timed_out()),
                    Err(reason) => return Err(reason.into()),
                };
                let reduced = ReducedCall::of(&call.request, open.level);
                if let Some(reduced) = &reduced {
                    payload = encode(&reduced.request)?;
                }
                let method = call.request.method();
                let left = deadline.saturating_duration_since(Instant::now());
                put_timeout(&mut payload, left);
                let received = open.received();
                let (unsent, guard) = Unsent::new(Bytes::from(payload));
                let pushes = match &call.request {
                    Request::Watch(watch) => watch.pushes.clone(),
                    _ => None,
                };
                let outgoing = OutgoingCall { method, unsent, pushes };
                placed.sent();
                let answer = pin!(call_over(&open.channel, left, outgoing));
                let answer = pin!(unless_retired(&open, &call.request, answer));
                let late = || Reason::DeadlinePassed { waited: started.elapsed() };
                let answer = match unless(cancelled.as_mut(), answer).await {
                    Ok(Err(RpcError::DeadlineExceeded)) => Err(late()),
                    Ok(answer) => Ok(answer),
                    Err(reason) => Err(reason),
                };
                match &answer {
                    Ok(Ok(answer)) => placed.answered(answer.len()),
                    // The connection has ended, so no answer is on its way.
                    Ok(Err(_)) => placed.answered(0),
                    Err(_) => {}
                }
                let is_unsent = !matches!(answer, Ok(Ok(_))) && guard.cancel();
                let failure = match answer {
                    Ok(Ok(answer)) => match self.decode(answer, &call.request) {
                        // The member has refused the request as a whole. A new connection logs in
                        // again, with the present content of the credentials' file.
                        Err(error) if self.has_login_ended(&error) && attempt < ATTEMPTS => {
                            open.retire();
                            continue;
                        }
                        mut answer => {
                            if let (Some(reduced), Ok(response)) = (reduced, &mut answer) {
                                reduced.complete(response);
                            }
                            match &answer {
                                Err(error) if error.is_retryable() => placed.refused(),
                                Ok(Response::Load(load)) if !load.is_ready => placed.refused(),
                                // Count a whole backup as one large answer.
                                Ok(Response::BackupChunk(_)) => placed.answered(usize::MAX),
                                _ => {}
                            }
                            return answer;
                        }
                    },
                    Ok(Err(_)) if is_unsent => {
                        open.retire();
                        continue;
                    }
                    Ok(Err(_)) => Reason::ConnectionLost,
                    Err(reason) => {
                        // The bytes that have arrived during a watch call may be pushes from before
                        // a silence.
                        if open.received() == received || matches!(call.request, Request::Watch(_))
                        {
                            self.probe(connection, open.clone());
                        }
                        reason
                    }
                };
                let failure = Error::from(failure);
                return Err(failure.unknown_outcome_if(call.request.is_write() && !is_unsent));
            }
            Err(self.server.dialer.unreachable("the connection broke"))
        })
    }

    fn has_login_ended(&self, error: &Error) -> bool {
        self.server.credentials.is_some() && *error.reason() == LoginRefusal::Ended.into()
    }

    fn decode(&self, answer: Bytes, request: &Request) -> Result<Response, Error> {
        let answer = Result::<Response, Error>::from_bytes(answer).unwrap_or_else(|_| {
            let error = Error::from(Reason::Malformed { what: "answer to a call".into() });
            Err(if request.is_write() { error.unknown_outcome() } else { error })
        });
        answer.map_err(|error| match error.reason() {
            // Replace the server's `Closed` by `Unreachable`, so that the client tries another server. The caller would
            // take `Closed` to mean that this client was closed.
            Reason::Closed => {
                let unreachable = self.server.dialer.unreachable("the node was shut down");
                if error.may_have_applied() { unreachable.unknown_outcome() } else { unreachable }
            }
            _ => error,
        })
    }

    /// Sends a status request to test a connection that seems to have fallen silent during a call. If no bytes arrive
    /// within `PROBE` either, later calls use a new connection.
    fn probe(self: &Arc<Self>, connection: &LazyConnection, open: OpenChannel) {
        let Ok(mut payload) = encode(&Request::Status) else { return };
        put_timeout(&mut payload, PROBE);
        if self.is_probing.swap(true, Ordering::AcqRel) {
            return;
        }
        let sender = Arc::downgrade(self);
        let probe = async move {
            let received = open.received();
            let (unsent, guard) = Unsent::new(payload.into());
            let outgoing = OutgoingCall { method: Request::Status.method(), unsent, pushes: None };
            let answer = call_over(&open.channel, PROBE, outgoing);
            let _ = timeout(PROBE, answer).await;
            // If the probe never left the client's queue, the missing answer proves nothing about the connection.
            let is_sent = !guard.cancel();
            let Some(sender) = sender.upgrade() else { return };
            if is_sent && open.received() == received && open.retire() {
                let address = &sender.server.dialer.address;
                tracing::debug!(address, "nothing arrives on a connection any more");
                // Replace both connections. The other one has probably broken too, and watches would notice that late.
                sender.connections.iter().for_each(LazyConnection::renew);
            }
            sender.is_probing.store(false, Ordering::Release);
        };
        connection.spawn(probe, &self.runtime);
    }

    /// Creates a timer on the client's own tokio runtime, because the caller's executor may have no timers.
    pub(super) fn timer(&self, deadline: Instant) -> Sleep {
        let _guard = self.runtime.enter();
        sleep_until(deadline)
    }
}

/// Waits for an answer. A watch call also ends when its connection is retired (takes no new calls), for example because
/// the server shuts down. Other calls still get their answers on a retired connection.
async fn unless_retired<T>(
    open: &OpenChannel,
    request: &Request,
    answer: Pin<&mut impl Future<Output = Result<T, RpcError>>>,
) -> Result<T, RpcError> {
    if !matches!(request, Request::Watch(_)) {
        return answer.await;
    }
    unless(pin!(open.retired()), answer).await.unwrap_or(Err(RpcError::Shutdown))
}

/// Encodes a request. The first `TIMEOUT_BYTES` bytes are reserved for the timeout, which `put_timeout` fills in.
fn encode(request: &Request) -> Result<Vec<u8>, Error> {
    let mut payload = Vec::with_capacity(TIMEOUT_BYTES + request.size_hint());
    payload.resize(TIMEOUT_BYTES, 0);
    request.write_body(&mut payload);
    if payload.len() > RPC_REQUEST_BYTES_MAX {
        let (actual, limit) = (payload.len() as u64, RPC_REQUEST_BYTES_MAX as u64);
        return Err(Reason::RequestTooLarge { actual, limit }.into());
    }
    Ok(payload)
}

/// Races two futures. Returns `Ok` with the output of `future`, or `Err` with the output of `other` if it ends first.
async fn unless<T, E>(
    other: Pin<&mut impl Future<Output = E>>,
    future: Pin<&mut impl Future<Output = T>>,
) -> Result<T, E> {
    select_biased! {
        value = future.fuse() => Ok(value),
        other = other.fuse() => Err(other),
    }
}
