//! Answers the calls of clients. Each connection has a task, and a call that cannot finish at once gets its own task.
//!
//! Every request is answered, even if it cannot be decoded, if too many calls are in flight, if its handler panics or
//! takes too long, or if the response is too large. There is one exception: if the caller cancels the call or
//! disconnects, the handler is dropped, and nothing is sent.
//!
//! Invariants
//! - A handler runs only as long as its connection is open, its caller waits, and its deadline has not passed.
//! - A client that sends requests faster than it reads the answers harms only itself (backpressure). Each connection
//!   has its own [`Budget`] of memory, for the requests that are being handled and the responses that are being
//!   written. A response that does not fit waits, and meanwhile counts against a second budget of the same size, the
//!   backlog. If the backlog is full too, the server replaces a large response by an error, although it has handled the
//!   request.
//! - The same happens while all clients together have used up the server's [`ClientMemory`].

use crate::api::{Call, PushSink, Request, Response};
use crate::codec::layout::Layout;
use crate::error::{Error, Reason};
use crate::logging::{Library, quiet};
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use crate::wire::connection::{Connection, ConnectionError};
use crate::wire::handler::{Service, ShutdownSignal, Traffic, panicked};
use crate::wire::limits::{RPC_RESPONSE_BYTES_MAX, ServerLimits};
use crate::wire::memory::{ClientMemory, SMALL_BYTES};
use crate::wire::overload::NewClients;
use crate::wire::transport::{IncomingCall, OutgoingReply, ServerTransport, cause};
use crate::wire::turns::Turns;
use bytes::Bytes;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::future::{BoxFuture, poll_immediate};
use futures::{FutureExt, Stream};
use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use tarpc::server::{BaseChannel, Channel};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::task::coop::has_budget_remaining;
use tokio::time::timeout;
use tower::ServiceExt;

/// The bytes that one semaphore permit of a budget stands for. A permit per byte would cap a budget at 4 GiB, because
/// tokio takes the number of permits to acquire as a `u32`.
const BUDGET_UNIT: usize = 1024;
/// How many responses may be queued for the task that writes to the connection. If the queue is full, handlers wait.
const RESPONSES_WAITING_MAX: usize = 64;

/// A limit on the memory that the requests and responses of one connection may use.
#[derive(Clone, Debug)]
struct Budget {
    left: Arc<Semaphore>,
    units: u32,
}

impl Budget {
    fn new(bytes: usize) -> Self {
        let units = u32::try_from(bytes / BUDGET_UNIT).unwrap_or(u32::MAX);
        Self { left: Arc::new(Semaphore::new(units as usize)), units }
    }

    fn try_take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.left.clone().try_acquire_many_owned(self.units_for(bytes)).ok()
    }

    async fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.left.clone().acquire_many_owned(self.units_for(bytes)).await.ok()
    }

    /// The number of permits for a message of this size, capped at the whole budget. Without the cap, a message that is
    /// larger than the budget would wait for ever.
    fn units_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(BUDGET_UNIT)).unwrap_or(u32::MAX).min(self.units)
    }
}

/// The state that all call handlers of one connection share.
struct ConnectionContext {
    service: Service,
    budget: Budget,
    /// Limits the memory of finished responses that are waiting for space in `budget`.
    backlog: Budget,
    shared: ClientMemory,
    calls: Semaphore,
    follows: Semaphore,
    traffic: Traffic,
    /// The channel is unbounded, but each push in it holds a part of `budget`.
    pushes: UnboundedSender<(u64, OutgoingReply)>,
    /// Set on the connection of a client, until its first request that is not a login.
    new_clients: Mutex<Option<Arc<NewClients>>>,
}

/// Serves the calls of one connection until either side closes it.
///
/// # Cancel safety
/// Dropping the future cancels all running handlers.
pub(in crate::wire) async fn serve_rpc<S: AsyncRead + AsyncWrite + Unpin + Send>(
    connection: Connection<S>,
    (service, traffic): (Service, Traffic),
    bounds: &ServerLimits,
    turns: &Turns,
    new_clients: Option<Arc<NewClients>>,
    shutdown: ShutdownSignal,
) {
    let overloaded = encode(&Err(Reason::TooManyRequests.into()));
    let (pushes, pushed) = unbounded();
    let goodbye = shutdown.clone().goodbye();
    // Clients must not use up the memory for the requests that members forward.
    let shared = connection
        .memory
        .as_ref()
        .map_or_else(|| ClientMemory::new(usize::MAX), ClientMemory::part);
    let transport = ServerTransport::new(connection, goodbye, overloaded, pushed);
    let config = tarpc::server::Config { pending_response_buffer: RESPONSES_WAITING_MAX };
    let requests = BaseChannel::new(config, transport)
        .max_concurrent_requests(bounds.calls + bounds.follows)
        .requests();
    let context = Arc::new(ConnectionContext {
        service,
        budget: Budget::new(bounds.bytes_in_flight),
        backlog: Budget::new(bounds.bytes_in_flight),
        shared,
        calls: Semaphore::new(bounds.calls),
        follows: Semaphore::new(bounds.follows),
        traffic,
        pushes,
        new_clients: Mutex::new(new_clients),
    });
    let mut requests = pin!(requests);
    let mut stopping = pin!(shutdown.stopping());
    let mut handlers = Tasks::default();
    loop {
        // Polling the stream of requests also writes the responses, so poll it until it ends.
        let next = poll_fn(|cx| {
            while let Poll::Ready(Some(_)) = handlers.poll_join_next(cx) {}
            match stopping.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(None),
                // `quiet` keeps the span that tarpc creates for each request out of the application's log.
                Poll::Pending => quiet(Library::Tarpc, || requests.as_mut().poll_next(cx)),
            }
        });
        match next.await {
            Some(Ok(request)) => {
                let is_small = request.get().message.body.len() <= SMALL_BYTES;
                let (context, id) = (context.clone(), request.get().id);
                let serve = move |_, incoming| async move { Ok(context.reply(id, incoming).await) };
                let mut handler: BoxFuture<'static, ()> =
                    Box::pin(request.execute(tarpc::server::serve(serve)));
                // Poll the handler once in this task: if it finishes at once, that saves a spawn and a thread switch.
                // This poll delays later requests on the connection, so it is skipped for a large request, and when
                // this task has used up its budget in tokio's cooperative scheduling.
                if !(is_small && has_budget_remaining())
                    || poll_immediate(&mut handler).await.is_none()
                {
                    handlers.spawn(turns.clone().run(handler));
                }
            }
            Some(Err(error)) => {
                log_end(&error);
                break;
            }
            None => break,
        }
    }
    handlers.shutdown().await;
}

fn log_end(error: &tarpc::ChannelError<ConnectionError>) {
    match cause(error) {
        ConnectionError::Closed | ConnectionError::Idle => {}
        _ => tracing::debug!(error = error as &dyn std::error::Error, "connection lost"),
    }
}

/// A request that may be handled now. Until this is dropped, the request occupies its part of the memory budget and one
/// of the slots for calls.
struct Admitted<'a> {
    call: Call,
    _memory: OwnedSemaphorePermit,
    _shared: ClientMemory,
    _slot: SemaphorePermit<'a>,
}

impl ConnectionContext {
    async fn reply(&self, id: u64, incoming: IncomingCall) -> OutgoingReply {
        let received = incoming.body.len();
        let (is_write, payload) = self.payload(id, incoming).await;
        let overloaded = || encode(&Err(unknown_if(is_write, Reason::TooManyRequests)));
        let mut payload = self.shared.hold(payload).unwrap_or_else(overloaded);
        self.traffic.count(received, payload.len());
        // The request has released its part of the budget by now, so waiting for the budget below cannot deadlock.
        if let Some(memory) = self.budget.try_take(payload.len()) {
            return OutgoingReply { payload, _memory: Some(memory) };
        }
        let backlog = self.backlog.try_take(payload.len());
        // If the backlog is full, replace a large response by an error. Replacing a small one would save no memory.
        if backlog.is_none() && payload.len() > SMALL_BYTES {
            payload = overloaded();
        }
        let memory = self.budget.take(payload.len()).await;
        OutgoingReply { payload, _memory: memory }
    }

    /// Handles the call. Returns whether the request was a write, and the encoded answer.
    async fn payload(&self, id: u64, incoming: IncomingCall) -> (bool, Bytes) {
        let (is_write, answer) = match self.admit(id, incoming) {
            Ok(admitted) => (admitted.call.request.is_write(), self.handle(admitted).await),
            Err(reason) => (false, Err(reason.into())),
        };
        let payload = encode(&answer);
        if payload.len() <= RPC_RESPONSE_BYTES_MAX {
            return (is_write, payload);
        }
        let limit = RPC_RESPONSE_BYTES_MAX as u64;
        (is_write, encode(&Err(unknown_if(is_write, Reason::ResultTooLarge { limit }))))
    }

    fn admit(&self, id: u64, incoming: IncomingCall) -> Result<Admitted<'_>, Reason> {
        let IncomingCall { method, timeout, body } = incoming;
        let memory = self.budget.try_take(body.len()).ok_or(Reason::TooManyRequests)?;
        let shared = self.shared.take(body.len()).ok_or(Reason::TooManyRequests)?;
        let mut request = Request::read_body(method, body).map_err(|_| Reason::Malformed {
            what: format!("request, or one of a newer version: method {method}"),
        })?;
        if let Request::Watch(watch) = &mut request {
            watch.pushes = Some(self.push_sink(id));
        }
        let follow = matches!(request, Request::Watch(_));
        let slots = if follow { &self.follows } else { &self.calls };
        let slot = slots.try_acquire().map_err(|_| Reason::TooManyRequests)?;
        Ok(Admitted {
            call: Call { request, timeout },
            _memory: memory,
            _shared: shared,
            _slot: slot,
        })
    }

    fn push_sink(&self, id: u64) -> PushSink {
        let (budget, pushes, traffic) =
            (self.budget.clone(), self.pushes.clone(), self.traffic.clone());
        let shared = self.shared.part();
        PushSink::new(move |payload| {
            let Some(payload) = shared.hold(payload) else { return false };
            let Some(memory) = budget.try_take(payload.len()) else { return false };
            traffic.count(0, payload.len());
            pushes.unbounded_send((id, OutgoingReply { payload, _memory: Some(memory) })).is_ok()
        })
    }

    /// The queue in which `request` has to wait, if it is the first one of a new client.
    fn queue_for(&self, request: &Request) -> Option<Arc<NewClients>> {
        let is_login = matches!(request, Request::Auth(_));
        let queue = self.new_clients.lock().ignore_poison().take_if(|_| !is_login);
        queue.filter(|_| matches!(request, Request::Status))
    }

    async fn handle(&self, admitted: Admitted<'_>) -> Result<Response, Error> {
        let Admitted { call, .. } = admitted;
        let (is_write, time) = (call.request.is_write(), call.timeout);
        let handled = async {
            if let Some(queue) = self.queue_for(&call.request) {
                queue.admit().await;
            }
            self.service.clone().oneshot(call).await
        };
        let failed = match timeout(time, AssertUnwindSafe(handled).catch_unwind()).await {
            Ok(Ok(answer)) => return answer,
            Ok(Err(panic)) => panicked(&*panic),
            Err(_) => Reason::DeadlinePassed { waited: time },
        };
        Err(unknown_if(is_write, failed))
    }
}

fn unknown_if(is_write: bool, reason: Reason) -> Error {
    let error = Error::from(reason);
    if is_write { error.unknown_outcome() } else { error }
}

fn encode(answer: &Result<Response, Error>) -> Bytes {
    answer.to_bytes()
}
