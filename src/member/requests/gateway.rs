//! The gateway: checks, authorizes and dispatches each request that reaches this member.
//!
//! ```text
//! handle ─▶ serve ───────▶ authorize ─────▶ dispatch ─┬─ writes    openraft, or the leader's gateway
//!  │          refuses an     applies the              ├─ reads     ReadIndex, then this member's state
//!  │          invalid        rule of the              ├─ leases    the leader's memory
//!  │          request        request                  ├─ watches   this member's history
//!  ╰─ rarely: serve_later                             └─ admin     members, users, backups, status
//! ```
//!
//! The handlers rely on these checks, and do not repeat them. The rights to keys are an exception: they must be checked
//! by the policy of the state that is read or written, so the handlers of reads, writes and watches do that.

use super::auth::rules::{Rule, rule};
use super::caller::CallerKind;
use super::leader_connection::LeaderConnection;
use super::measurements::{RequestRecord, RequestTimes, kind_at_leader, record_invalid};
use crate::api::auth::AuthRequest;
use crate::api::{self, Call, Request, Response};
use crate::error::{Error, Reason};
use crate::member::context::MemberContext;
use crate::member::credentials::proof::{CallerProof, range_check};
use crate::raft::state::watches::WatchStreams;
use crate::types::limits;
use crate::wire::Shown;
use arc_swap::ArcSwap;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// Bounds for `answer_ahead`, which is a tenth of a remote request's timeout. If the member waited for a leader until
/// the deadline, the client would time out before the answer arrives, and not learn that its write was not applied.
const ANSWER_AHEAD_MIN: Duration = Duration::from_millis(20);
const ANSWER_AHEAD_MAX: Duration = Duration::from_millis(200);
/// How many long reads (of ranges or of many keys) one caller may run at the same time.
const OWN_READS_MAX: usize = 2;

/// The gateway for one caller: a connection, or a client in this process. Clones share their watch streams.
#[derive(Clone, Debug)]
pub(crate) struct Gateway {
    pub(crate) context: Arc<MemberContext>,
    pub(super) watch_streams: Arc<WatchStreams>,
    /// Limits how many long reads (of ranges or of many keys) of this caller run at a time.
    pub(super) own_reads: Arc<Semaphore>,
    pub(super) leader_connection: Arc<LeaderConnection>,
    pub(super) caller: CallerKind,
    /// How long before its deadline the current request stops waiting for a leader.
    answer_ahead: Duration,
}

impl tower::Service<Call> for Gateway {
    type Response = Response;
    type Error = Error;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: Call) -> Self::Future {
        self.handle(call)
    }
}

/// The future response to a request.
pub(crate) type ResponseFuture = BoxFuture<'static, Result<Response, Error>>;

/// A state of this member in which its policy may allow more than the group's does.
#[derive(Clone, Copy)]
enum Obstacle {
    /// The member has not [applied the entry that added it](Gateway::has_joined) to the group.
    NotJoined,
    /// Authentication should be on and is off, so the member is [closed to clients](super::auth::protecting).
    ClosedToClients,
}

impl Gateway {
    /// Creates the gateway for a client in this process.
    pub(crate) fn new(context: Arc<MemberContext>) -> Self {
        Self::for_caller(context, CallerKind::Local)
    }

    /// Creates the gateway for the batched writes of the clients in this process. It refuses writes
    /// that [cannot be appended now](CallerKind::lets_writes_wait).
    pub(crate) fn for_batches(context: Arc<MemberContext>) -> Self {
        Self::for_caller(context, CallerKind::LocalBatches)
    }

    /// Creates a gateway in this process that serves only what the policy allows this caller.
    pub(crate) fn as_caller(context: Arc<MemberContext>, proof: CallerProof) -> Self {
        Self::for_caller(context, CallerKind::LocalUser(Arc::new(ArcSwap::from_pointee(proof))))
    }

    /// Creates the gateway for a connection. `from` is the member id in its preamble, or 0 for a client.
    pub(crate) fn remote(context: Arc<MemberContext>, from: u64, shown: &Shown) -> Self {
        let proof = Arc::new(ArcSwap::from_pointee(CallerProof::of_connection(shown, from)));
        let caller = match from {
            0 => CallerKind::RemoteClient(proof),
            _ => CallerKind::RemoteMember(proof),
        };
        Self::for_caller(context, caller)
    }

    fn for_caller(context: Arc<MemberContext>, caller: CallerKind) -> Self {
        let mut watch_streams = context.state.watch_streams();
        if let Some(proof) = caller.proof() {
            watch_streams = watch_streams.checked(range_check(Arc::clone(proof)));
        }
        Self {
            context,
            watch_streams: Arc::new(watch_streams),
            own_reads: Arc::new(Semaphore::new(OWN_READS_MAX)),
            leader_connection: Arc::default(),
            caller,
            answer_ahead: Duration::ZERO,
        }
    }

    /// The time until which a request with this deadline may wait, so that its answer still arrives.
    pub(crate) fn before_answer(&self, deadline: Instant) -> Instant {
        deadline.checked_sub(self.answer_ahead).unwrap_or(deadline)
    }

    /// Handles a call. Every request of a client or of another member begins here.
    pub(crate) fn handle(&self, call: Call) -> ResponseFuture {
        match self.obstacle(&call.request) {
            None => self.serve(call),
            Some(obstacle) => self.clone().serve_later(call, obstacle),
        }
    }

    /// What keeps this member from judging the caller's right to this request, if anything does.
    fn obstacle(&self, request: &Request) -> Option<Obstacle> {
        let needs_right = || !matches!(rule(request), Rule::Open | Rule::MembersOnly);
        // A write need not wait for the join, because apply decides about it by the group's policy.
        if self.caller.proof().is_some()
            && !self.has_joined()
            && !self.caller.is_trusted()
            && !matches!(request, Request::Propose { .. })
            && needs_right()
        {
            return Some(Obstacle::NotJoined);
        }
        if self.context.present_refusal().is_none() || self.caller.is_trusted() {
            return None;
        }
        let is_shut_out = match request {
            Request::Auth(auth) => !matches!(**auth, AuthRequest::Login(_) | AuthRequest::Status),
            // In this process each write names its own caller, and `admit_writes` decides.
            Request::Propose { .. } => self.caller.is_remote(),
            _ => needs_right(),
        };
        is_shut_out.then_some(Obstacle::ClosedToClients)
    }

    /// Waits until no obstacle is left, and serves the call in the time that remains.
    fn serve_later(self, mut call: Call, first: Obstacle) -> ResponseFuture {
        let deadline = Instant::now() + call.timeout.min(limits::CALL_TIMEOUT_MAX);
        Box::pin(async move {
            let mut next = Some(first);
            while let Some(obstacle) = next {
                match obstacle {
                    // Leave half of the time for the request, or for another member.
                    Obstacle::NotJoined => {
                        let joined = self.context.reached(|_| self.has_joined());
                        timeout(call.timeout / 2, joined).await.map_err(|_| Reason::Starting)??;
                    }
                    // This member may only lack the entry that has switched authentication on.
                    Obstacle::ClosedToClients => {
                        let is_current = self.context.catch_up_with_policy(deadline).await?;
                        if let Some(reason) = self.context.present_refusal() {
                            return Err(if is_current { reason } else { Reason::NoLeader }.into());
                        }
                    }
                }
                call.timeout = deadline.saturating_duration_since(Instant::now());
                next = self.obstacle(&call.request);
            }
            self.serve(call).await
        })
    }

    /// Checks a call, and then has it authorized and dispatched.
    fn serve(&self, Call { request, timeout }: Call) -> ResponseFuture {
        // Reads that need not wait are answered here, without a timer or a large future.
        if let Some(answer) = self.try_immediately(&request) {
            return ready(answer).boxed();
        }
        let arrived = Instant::now();
        let timeout = timeout.min(limits::CALL_TIMEOUT_MAX);
        let times = RequestTimes { arrived, deadline: arrived + timeout };
        if let Err(reason) = api::check(&request).and_then(|()| self.check_grants(&request)) {
            record_invalid(&self.context, &request);
            return ready(Err(reason.into())).boxed();
        }
        let mut gateway = self.clone();
        // A lease renewal waits for a leader until its very deadline, because giving up early could end a session.
        if self.caller.is_remote_client() && !matches!(request, Request::KeepAlive { .. }) {
            gateway.answer_ahead = (timeout / 10).clamp(ANSWER_AHEAD_MIN, ANSWER_AHEAD_MAX);
        }
        // Record metrics here only for leader-only requests, such as lease renewals. Reads and writes are recorded by
        // their own handlers, together with the durations of their phases.
        let Some(kind) = kind_at_leader(&request) else {
            return gateway.authorize(request, times);
        };
        let context = Arc::clone(&self.context);
        let answer = gateway.authorize(request, times);
        Box::pin(async move { RequestRecord::begin(&context, kind, times).end(answer.await) })
    }

    /// Dispatches a request if its [`rule`] allows the caller to make it, and records denials in the audit log.
    fn authorize(self, request: Request, times: RequestTimes) -> ResponseFuture {
        let has_auth =
            self.context.state.version().is_ok_and(|version| version.policy().is_enabled());
        // The member that has forwarded a request records its denial. A login records its own.
        let is_login =
            matches!(&request, Request::Auth(auth) if matches!(**auth, AuthRequest::Login(_)));
        let is_audited = has_auth && !self.caller.is_remote_member() && !is_login;
        let audit = is_audited.then(|| (self.clone(), request.name()));
        let answer: ResponseFuture = match rule(&request) {
            Rule::Needs(permission) if !self.caller.is_trusted() => Box::pin(async move {
                self.require_for(&request, &permission, self.before_answer(times.deadline)).await?;
                self.dispatch(request, times).await
            }),
            Rule::Leases if has_auth && !self.caller.is_trusted() => {
                Box::pin(self.renew_permitted(request, times))
            }
            _ if matches!(request, Request::Leases { .. }) && !self.caller.is_trusted() => {
                Box::pin(self.readable_leases(request, times))
            }
            // The caller needs no right, or the handler checks it, as for reads, writes and watches.
            _ => self.dispatch(request, times),
        };
        let Some((gateway, call)) = audit else { return answer };
        Box::pin(async move {
            let answer = answer.await;
            gateway.audit_answer(call, &answer);
            answer
        })
    }

    /// Passes a request to its handler.
    ///
    /// Each kind of request gets its own boxed future. A single future for all kinds would have the size of the
    /// largest, so frequent requests would allocate as much memory as rare, large ones.
    pub(super) fn dispatch(self, request: Request, times: RequestTimes) -> ResponseFuture {
        let deadline = times.deadline;
        match request {
            // writes.rs
            Request::Propose { proposals, forwarded } => self.write(proposals, forwarded, times),

            // reads.rs
            Request::Query(query) => self.answer_query(query, times),
            Request::Queries(queries) => self.answer_queries(queries, times),
            Request::ReadIndex => Box::pin(async move { self.read_index(deadline).await }),

            // deadlines.rs
            Request::GroupTime => self.answer_group_time(deadline),

            // saved_reads.rs
            Request::Saves(question) => self.answer_saves(question, deadline),

            // leases.rs
            Request::KeepAlive { leases, forwarded } => {
                Box::pin(async move { self.keep_alive(leases, forwarded, deadline).await })
            }
            Request::Leases { only, keys, forwarded } => {
                self.leases(only, keys, forwarded, deadline)
            }

            // watches.rs
            Request::Watch(watch) => Box::pin(async move { self.watch(watch, deadline).await }),

            // admin.rs
            Request::Join { join, forwarded } => self.admit_member(join, forwarded, deadline),
            Request::Members { forwarded } => self.list_members(forwarded, deadline),
            Request::ChangeMembers { change, forwarded } => {
                self.change_members(change, forwarded, deadline)
            }
            Request::MoveLeader { to, forwarded } => self.move_leader(to, forwarded, deadline),
            Request::Auth(request) => self.answer_auth(request, deadline),
            Request::Backup { transfer, offset } => self.backup(transfer, offset),
            Request::Status => ready(Ok(self.status())).boxed(),
            Request::Load => ready(Ok(self.load())).boxed(),
            Request::Events => ready(Ok(self.events())).boxed(),
            Request::RevisionMarks => ready(Ok(self.revision_marks())).boxed(),
            Request::GroupName => ready(Ok(self.group_name())).boxed(),
            Request::Introduce(profile) => ready(Ok(self.exchange_profiles(profile))).boxed(),
            Request::Bootstrap(question) => {
                ready(self.context.bootstrap.answer(&question).map(Response::Bootstrap)).boxed()
            }
            Request::Locate(_)
            | Request::Autopilot { .. }
            | Request::Anchor { .. }
            | Request::Refound => self.ask_deployment(request, deadline),
        }
    }
}
