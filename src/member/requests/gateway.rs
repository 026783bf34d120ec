//! The gateway: handles all requests of clients, on the node that they are connected to.
//!
//! ```text
//!           ┌─ check(): refuses invalid requests before anything happens
//! Call ─────┤
//!           ├─ write ─┬─ this member leads ─▶ openraft ─▶ applied ─▶ response
//!           │         └─ another member leads ─▶ its gateway, marked as forwarded
//!           ├─ read ──── read index (unless serializable) ─▶ wait until applied ─▶ local view
//!           ├─ lease ─── the leader, after a read index ─▶ memory
//!           └─ watch ─── local history
//! ```
//!
//! Clients need not know the leader, because every member forwards to it. While there is no leader, the gateway waits
//! up to the timeout of the request.
//!
//! Invariants
//! - The gateway never repeats a write that may have been appended to the log, and the write's error says so. It
//!   repeats a write that no leader has appended, until the deadline. Other requests for the leader (`on_leader`) are
//!   idempotent, so the gateway repeats them even if their outcome is unknown.
//! - A forwarded request is not forwarded again.
//! - No request is kept after its deadline, and [`Admission`](crate::member::admission::Admission) limits the
//!   bytes of all running writes.
//! - If a caller in this process stops polling a request, no other request is blocked.

use super::forwarding::{self, Attempt};
use super::measurements::{
    RequestRecord, RequestTimes, WriteProgress, WriteRecord, kind_at_leader, kind_of_txn,
    record_immediate, record_invalid,
};
use crate::api::{self, Applied, Call, CommandKind, EncodedProposal, Request, Response};
use crate::error::{Error, Reason};
use crate::fault::{Bug, Point, bug, point};
use crate::member::admission::run_in_task;
use crate::member::autopilot::manager;
use crate::member::context::MemberContext;
use crate::member::credentials::proof::{CallerProof, range_check};
use crate::member::elections::hand_over;
use crate::member::membership::changes;
use crate::member::raise_level::wait_for_served_level;
use crate::raft::Payload;
use crate::raft::leadership::tracker::LeadershipTerm;
use crate::raft::state::watches::WatchStreams;
use crate::telemetry::meters::names::RequestKind;
use crate::types::{Consistency, LeaseId, NodeId, limits};
use crate::wire::Shown;
use arc_swap::ArcSwap;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt, StreamExt};
use openraft::errors::ClientWriteError;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

/// The shortest and the longest pause before the next attempt of a request.
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(25);
/// Bounds for `answer_ahead`, which is a tenth of a remote request's timeout. If the member waited for a leader until
/// the deadline, the client would time out before the answer arrives, and not learn that its write was not applied.
const ANSWER_AHEAD_MIN: Duration = Duration::from_millis(20);
const ANSWER_AHEAD_MAX: Duration = Duration::from_millis(200);

/// The gateway for one caller: a connection, or a client in this process. Clones share their watch streams.
#[derive(Clone, Debug)]
pub(crate) struct Gateway {
    pub(crate) context: Arc<MemberContext>,
    pub(super) watch_streams: Arc<WatchStreams>,
    /// Limits how many long reads (of ranges or of many keys) of this caller run at a time.
    pub(super) own_reads: Arc<Semaphore>,
    /// Whether the caller is remote. A remote caller's requests run on the node's runtime, whereas
    /// those of a caller in this process run on the application's runtime.
    pub(crate) is_remote: bool,
    /// Whether the caller is another member.
    pub(crate) is_of_member: bool,
    /// How the gateway knows its caller. `None` for a client of this node, which may do everything.
    pub(crate) proof: Option<Arc<ArcSwap<CallerProof>>>,
    /// Whether a write fails at once if it would have to wait for a leader or for capacity. See `for_batches`.
    returns_writes: bool,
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

impl Gateway {
    /// Checks a call, and passes it to its handler.
    pub(crate) fn handle(&self, call: Call) -> ResponseFuture {
        if self.waits_for_join(&call.request) {
            let (gateway, deadline) =
                (self.clone(), Instant::now() + call.timeout.min(limits::CALL_TIMEOUT_MAX));
            return Box::pin(async move {
                // Leave half of the time for the request, or for another member.
                let joined = gateway.context.reached(|_| gateway.has_joined());
                tokio::time::timeout(call.timeout / 2, joined)
                    .await
                    .map_err(|_| Reason::Starting)??;
                let timeout = deadline.saturating_duration_since(Instant::now());
                gateway.handle(Call { timeout, ..call }).await
            });
        }
        if self.is_shut_out(&call.request) {
            return Box::pin(self.clone().handle_unless_closed(call));
        }
        // Reads that need not wait are answered here, without a timer or a large future.
        if let Some(answer) = self.try_immediately(&call.request) {
            return ready(answer).boxed();
        }
        let Call { request, timeout } = call;
        let arrived = Instant::now();
        let times =
            RequestTimes { arrived, deadline: arrived + timeout.min(limits::CALL_TIMEOUT_MAX) };
        if let Err(reason) = api::check(&request).and_then(|()| self.check_grants(&request)) {
            record_invalid(&self.context, &request);
            return ready(Err(reason.into())).boxed();
        }
        let mut gateway = self.clone();
        // A lease renewal waits for a leader until its very deadline, because giving up early could end a session.
        let is_renewal = matches!(request, Request::KeepAlive { .. });
        if self.is_remote && !self.is_of_member && !is_renewal {
            let tenth = (times.deadline - times.arrived) / 10;
            gateway.answer_ahead = tenth.clamp(ANSWER_AHEAD_MIN, ANSWER_AHEAD_MAX);
        }
        // Record metrics here only for leader-only requests, such as lease renewals. Reads and writes are recorded by
        // their own handlers, together with the durations of their phases.
        let Some(kind) = kind_at_leader(&request) else {
            return gateway.answer_guarded(request, times);
        };
        let (context, answer) = (Arc::clone(&self.context), gateway.answer_guarded(request, times));
        Box::pin(async move { RequestRecord::begin(&context, kind, times).end(answer.await) })
    }

    /// Creates the gateway for a client in this process.
    pub(crate) fn new(context: Arc<MemberContext>) -> Self {
        let watch_streams = Arc::new(context.state.watch_streams());
        let own_reads = Arc::new(Semaphore::new(OWN_READS_MAX));
        Self {
            context,
            watch_streams,
            own_reads,
            is_remote: false,
            is_of_member: false,
            proof: None,
            returns_writes: false,
            answer_ahead: Duration::ZERO,
        }
    }

    /// Creates the gateway for the batched writes of the clients in this process. It rejects writes that cannot be
    /// appended now, and each caller then sends its write alone. If a batch waited here for a leader, a write in it
    /// could be applied long after its caller had dropped it. A batch does wait if one of its writes uses a lease whose
    /// deadline has passed, until that lease has expired.
    pub(crate) fn for_batches(context: Arc<MemberContext>) -> Self {
        Self { returns_writes: true, ..Self::new(context) }
    }

    /// Creates the gateway for the connection of a remote caller.
    /// `from` is the member id in its preamble, or 0.
    pub(crate) fn remote(context: Arc<MemberContext>, from: u64, shown: &Shown) -> Self {
        let proof = CallerProof::of_connection(shown, from);
        Self { is_remote: true, is_of_member: from != 0, ..Self::as_caller(context, proof) }
    }

    /// Creates a gateway that serves only what the policy allows this caller.
    pub(crate) fn as_caller(context: Arc<MemberContext>, proof: CallerProof) -> Self {
        let proof = Arc::new(ArcSwap::from_pointee(proof));
        let watch_streams = context.state.watch_streams().checked(range_check(Arc::clone(&proof)));
        Self { proof: Some(proof), watch_streams: Arc::new(watch_streams), ..Self::new(context) }
    }

    /// The time until which a request with this deadline may wait, so that its answer still arrives.
    pub(crate) fn before_answer(&self, deadline: Instant) -> Instant {
        deadline.checked_sub(self.answer_ahead).unwrap_or(deadline)
    }

    /// Answers a serializable read at once, if this member has reached the query's `revision_min` and the read needs no
    /// thread of its own. Returns `None` for all other requests, and for a read that the policy denies.
    fn try_immediately(&self, request: &Request) -> Option<Result<Response, Error>> {
        let Request::Query(query) = request else { return None };
        let has_revision = || {
            let revision = self.context.progress().revision;
            query.revision_min.is_none_or(|min| revision >= min)
        };
        let is_long = self.is_long_read(query);
        if query.consistency != Consistency::Serializable || is_long || !has_revision() {
            return None;
        }
        record_immediate(&self.context, &query.txn, || {
            api::check(request)?;
            self.read(query).map(Response::Query)
        })
    }

    /// Handles a request. Each kind of request gets its own boxed future. A single future for all kinds would have the
    /// size of the largest, so frequent requests would allocate as much memory as rare, large ones.
    pub(super) fn answer(self, request: Request, times: RequestTimes) -> ResponseFuture {
        let deadline = times.deadline;
        match request {
            Request::Propose { mut proposals, forwarded } => Box::pin(async move {
                let outcomes = match self.admit_writes(&mut proposals, forwarded) {
                    true => self.propose(proposals, forwarded, times).await,
                    false => self.propose_checked(proposals, forwarded, times).await,
                };
                outcomes.map(Response::Propose)
            }),
            Request::Query(query) => Box::pin(async move {
                let mut record =
                    RequestRecord::begin(&self.context, (kind_of_txn(&query.txn), 1), times);
                let outcome = self.query(query, &mut record).await;
                record.end(outcome.map(Response::Query))
            }),
            Request::Queries(queries) => Box::pin(async move {
                let mut record =
                    RequestRecord::begin(&self.context, (RequestKind::Get, queries.len()), times);
                let outcomes = self.queries(queries, &mut record).await;
                record.end(outcomes.map(Response::Queries))
            }),
            Request::Watch(watch) => Box::pin(async move { self.watch(watch, deadline).await }),
            Request::KeepAlive { leases, forwarded } => {
                Box::pin(async move { self.keep_alive(leases, forwarded, deadline).await })
            }
            Request::Leases { only, keys, forwarded } => Box::pin(async move {
                let to_leader = Request::Leases { only: only.clone(), keys, forwarded: true };
                let own = || self.leases(only.as_deref(), keys, deadline).boxed();
                self.on_leader(&own, to_leader, forwarded, deadline).await
            }),
            Request::ReadIndex => Box::pin(async move { self.read_index(deadline).await }),
            Request::Status => ready(Ok(Response::Status(Arc::new(self.context.status())))).boxed(),
            Request::Load => {
                let context = &self.context;
                let load = context.observation.loads.report(context, context.health().is_ready);
                ready(Ok(Response::Load(load.into()))).boxed()
            }
            Request::Bootstrap(question) => {
                ready(self.context.bootstrap.answer(&question).map(Response::Bootstrap)).boxed()
            }
            Request::Join { join, forwarded } => Box::pin(async move {
                let to_leader = Request::Join { join: join.clone(), forwarded: true };
                let own = || within(deadline, changes::admit(&self.context, &join)).boxed();
                self.on_leader(&own, to_leader, forwarded, deadline).await
            }),
            Request::Members { forwarded } => Box::pin(async move {
                let to_leader = Request::Members { forwarded: true };
                let own = || within(deadline, changes::list(&self.context)).boxed();
                self.on_leader(&own, to_leader, forwarded, deadline).await
            }),
            Request::ChangeMembers { change, forwarded } => Box::pin(async move {
                let to_leader = Request::ChangeMembers { change, forwarded: true };
                let own = || within(deadline, changes::change(&self.context, change)).boxed();
                self.on_leader(&own, to_leader, forwarded, deadline).await
            }),
            Request::MoveLeader { to, forwarded } => Box::pin(async move {
                let to_leader = Request::MoveLeader { to, forwarded: true };
                let own = || within(deadline, hand_over::move_leader(&self.context, to)).boxed();
                self.on_leader(&own, to_leader, forwarded, deadline).await
            }),
            Request::Events => {
                ready(Ok(Response::Events(self.context.observation.events.recent()))).boxed()
            }
            Request::RevisionMarks => {
                let times = &self.context.observation.revision_times;
                times.note(self.context.progress().revision, self.context.health().is_ready);
                ready(Ok(Response::RevisionMarks(times.marks()))).boxed()
            }
            Request::GroupName => {
                ready(Ok(Response::GroupName(self.context.bootstrap.name()))).boxed()
            }
            Request::Locate(locate) => {
                Box::pin(async move { manager::answer_locate(&self.context, &locate).await })
            }
            Request::Autopilot { forwarded } => Box::pin(async move {
                let status = || manager::status(&self.context).map(Arc::new);
                let own = || ready(Ok(Response::Autopilot(status()))).boxed();
                self.on_leader(&own, Request::Autopilot { forwarded: true }, forwarded, deadline)
                    .await
            }),
            Request::Auth(request) => Box::pin(async move {
                let response = self
                    .answer_auth(Arc::unwrap_or_clone(request), self.before_answer(deadline))
                    .await?;
                Ok(Response::Auth(Arc::new(response)))
            }),
            Request::Anchor { save, forwarded } => {
                Box::pin(async move { self.answer_anchor(save, forwarded, deadline).await })
            }
            Request::Refound => ready(manager::refound(&self.context)).boxed(),
            Request::Backup { transfer, offset } => {
                Box::pin(async move { self.backup(transfer, offset).await })
            }
            Request::Introduce(profile) => {
                let (profiles, members) =
                    (&self.context.observation.profiles, self.context.membership());
                profiles.learn(profile.id, Arc::unwrap_or_clone(profile), &members);
                ready(Ok(Response::Profiles(profiles.of(&members)))).boxed()
            }
        }
    }

    // ------------------------------------------------------------------------------------------------ writes

    /// Appends proposals if this member leads, or forwards them to the leader. Returns one outcome for each, in order.
    pub(crate) async fn propose(
        &self,
        proposals: Vec<EncodedProposal>,
        forwarded: bool,
        times: RequestTimes,
    ) -> Result<Vec<Result<Applied, Error>>, Error> {
        // The leader issues commands such as `Expire` by its own clock and in its own term, so no client may send them.
        let is_of_leader = |it: &EncodedProposal| it.summary.kind == CommandKind::OfLeader;
        let mut is_forbidden = proposals.iter().any(is_of_leader);
        if bug(Bug::ExpireOutlivesTerm) {
            is_forbidden = false;
        }
        if is_forbidden {
            return Err(Reason::Malformed {
                what: "proposal: only the leader may expire leases, clients and history".into(),
            }
            .into());
        }
        let mut writes = WriteRecord::begin(Arc::clone(&self.context), proposals, forwarded, times);
        writes.may_be_returned = self.returns_writes;
        if let Some(_admitted) = self.context.admission.at_once(&writes.payloads) {
            let outcomes = Ok(self.write_until_deadline(&mut writes).await);
            writes.end(&outcomes);
            return outcomes;
        }
        if self.returns_writes {
            let outcomes = Err(Reason::TooManyRequests.into());
            writes.end(&outcomes);
            return outcomes;
        }
        let gateway = self.clone();
        run_in_task(Box::pin(async move {
            let outcomes =
                match gateway.context.admission.wait(&writes.payloads, times.deadline).await {
                    Ok(_admitted) => Ok(gateway.write_until_deadline(&mut writes).await),
                    Err(error) => Err(error),
                };
            writes.end(&outcomes);
            outcomes
        }))
        .await
    }

    /// Appends or forwards each proposal, and retries until the deadline those that the leader has not appended.
    async fn write_until_deadline(&self, writes: &mut WriteRecord) -> Vec<Result<Applied, Error>> {
        let (payloads, progress) = (&writes.payloads, &mut writes.progress);
        let (forwarded, RequestTimes { arrived: started, deadline }) =
            (writes.forwarded, writes.times);
        // The latest attempt of each proposal. Empty as long as no proposal was tried or refused.
        let mut attempts = self.refuse_without_space(payloads);
        let is_open = |attempt: &Attempt| matches!(attempt, Attempt::NotAppended(_));
        let mut batch = Vec::with_capacity(payloads.len());
        loop {
            let all = payloads.iter().enumerate();
            batch
                .extend(all.filter(|(at, _)| attempts.get(*at).is_none_or(is_open)).map(|it| it.1));
            if batch.is_empty() {
                break;
            }
            let leadership = self.context.leader.current();
            (progress.attempt, progress.is_at_leader) = (Some(Instant::now()), !leadership.is_me);
            let tried = self.try_once(&leadership, &batch, forwarded, deadline, progress).await;
            batch.clear();
            if attempts.is_empty() {
                attempts = tried;
            } else {
                attempts
                    .iter_mut()
                    .filter(|it| is_open(it))
                    .zip(tried)
                    .for_each(|(old, new)| *old = new);
            }
            if !attempts.iter().any(is_open) {
                break;
            }
            progress.attempt = None;
            if forwarded
                || self.returns_writes
                || !self.wait_for_change(&leadership, deadline).await
            {
                break;
            }
        }
        let outcome = |attempt| match attempt {
            Attempt::Answered(outcome) => outcome,
            // The proposal was not appended, so the error does not say that the outcome is unknown.
            Attempt::NotAppended(error) if forwarded => Err(error),
            Attempt::NotAppended(error) => Err(out_of_time(&error, started)),
        };
        attempts.into_iter().map(outcome).collect()
    }

    /// While the quota or the leader's disk is exhausted, refuses the proposals that need space. The other proposals
    /// are marked `NotAppended`, so that the caller goes on to try them. Returns an empty list if space is not short.
    fn refuse_without_space(&self, payloads: &[Payload]) -> Vec<Attempt> {
        if !self.context.space.is_short_of_room() {
            return Vec::new();
        }
        let attempt = |Payload { proposal, .. }: &Payload| {
            // Let a retried proposal through, because its first attempt may have been applied before the space ran out.
            // The state then recognizes the duplicate and returns the stored response.
            let may_be_applied = proposal.origin().is_some_and(|origin| origin.again);
            match proposal.summary.needs_space && !may_be_applied {
                true => Attempt::Answered(Err(Reason::NoSpace.into())),
                false => Attempt::NotAppended(Reason::NoLeader.into()),
            }
        };
        payloads.iter().map(attempt).collect()
    }

    async fn try_once(
        &self,
        leadership: &LeadershipTerm,
        batch: &[&Payload],
        forwarded: bool,
        deadline: Instant,
        progress: &mut WriteProgress,
    ) -> Vec<Attempt> {
        let refuse = |reason: Reason| {
            let error = Error::from(reason);
            batch.iter().map(|_| Attempt::NotAppended(error.clone())).collect()
        };
        if leadership.is_me {
            if !self.context.has_permit() || !self.has_served_level(deadline).await {
                return refuse(Reason::NoLeader);
            }
            let mut tried = match self.context.anchor() {
                Some(anchor) => {
                    self.append_saved(anchor, batch, forwarded, deadline, progress).await
                }
                None => self.append(batch, forwarded, deadline, progress).await,
            };
            self.spread_protection(batch, &mut tried, deadline).await;
            return tried;
        }
        let leader = leadership.leader.map(NodeId::from);
        match self.context.leader.client(leadership) {
            Some(_) if forwarded => refuse(Reason::NotLeader { leader }),
            Some(client) => {
                let leader = (leadership, &client);
                let tried =
                    forwarding::forward(&self.context.leader, leader, batch, deadline).await;
                tried.into_iter().map(|it| self.convert_forwarded(it)).collect()
            }
            None => refuse(Reason::NoLeader),
        }
    }

    /// Whether this leader may append, as far as the format level decides. A follower does not wait
    /// for the level: a leader of an older release may hold a lower one for ever.
    async fn has_served_level(&self, deadline: Instant) -> bool {
        // After a fault the append fails, and gives the caller the cause.
        if self.context.level.is_served() || self.context.fault().is_some() {
            return true;
        }
        !self.returns_writes && wait_for_served_level(&self.context, deadline).await
    }

    /// Turns the leader's error for a forwarded write into the error for this member's client.
    fn convert_forwarded(&self, tried: Attempt) -> Attempt {
        match tried {
            Attempt::Answered(Err(error)) => {
                forwarding::classify(Err(self.context.leader.convert_leader_error(error)))
            }
            tried => tried,
        }
    }

    /// Appends proposals to this leader's log and waits until they are applied.
    pub(super) async fn append(
        &self,
        batch: &[&Payload],
        forwarded: bool,
        deadline: Instant,
        progress: &mut WriteProgress,
    ) -> Vec<Attempt> {
        let started = Instant::now();
        let leases: Vec<_> = batch.iter().flat_map(|it| it.proposal.named_leases()).collect();
        if !leases.is_empty() && self.context.state.lessor.any_due(&leases) {
            self.wait_for_expiry(&leases, deadline).await;
        }
        let late = || {
            let waited = started.elapsed();
            let error = Error::from(Reason::DeadlinePassed { waited });
            if bug(Bug::RefusedMayHaveHappened) {
                return Attempt::Answered(Err(error));
            }
            Attempt::Answered(Err(error.unknown_outcome()))
        };
        let stopped = || Attempt::Answered(Err(self.context.stopped().unknown_outcome()));
        point(Point::Proposed);
        let sent = self.context.group_commit.append(&self.context.raft, batch);
        let sent = timeout_at(deadline, sent).await;
        let (mut answers, _in_round) = match sent {
            Ok(Some(appended)) => appended,
            // openraft has ended, and nothing was appended. A member that has forwarded the write gets `NoLeader`, and
            // looks for another leader. A client of this member gets the reason why openraft has ended.
            Ok(None) if forwarded => {
                let no_leader = || Attempt::NotAppended(Reason::NoLeader.into());
                return batch.iter().map(|_| no_leader()).collect();
            }
            Ok(None) => {
                let stopped = || Attempt::Answered(Err(self.context.stopped()));
                return batch.iter().map(|_| stopped()).collect();
            }
            Err(_) => return batch.iter().map(|_| late()).collect(),
        };
        let mut tried = Vec::with_capacity(batch.len());
        let receive = async {
            for _ in batch {
                point(Point::ProposalApplied);
                tried.push(match answers.next().await {
                    Some(Ok(Ok(written))) => {
                        progress.index = Some(written.log_id.index);
                        Attempt::Answered(written.response.map_or_else(
                            || Err(Reason::Malformed { what: "command".to_owned() }.into()),
                            |outcome| outcome.map_err(Error::from),
                        ))
                    }
                    Some(Ok(Err(error))) => refused(&self.context, &error),
                    // The stream ends after its first error, and must not be polled again.
                    Some(Err(_)) | None => return,
                });
            }
        };
        match timeout_at(deadline, receive).await {
            Ok(()) => tried.resize_with(batch.len(), stopped),
            Err(_) => tried.resize_with(batch.len(), late),
        }
        tried
    }

    /// If any of `leases` is past its deadline, waits until the entry that expires it is applied. Without this wait, a
    /// write could use a lease after its deadline.
    fn wait_for_expiry<'a>(
        &'a self,
        leases: &'a [LeaseId],
        deadline: Instant,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut progress = self.context.state.progress_changes();
            while self.context.state.lessor.any_due(leases) {
                if !matches!(timeout_at(deadline, progress.changed()).await, Ok(Ok(()))) {
                    return;
                }
            }
        })
    }

    /// Waits before the retry of a request that has not reached a leader: until the leader changes, or for a short
    /// pause. Returns whether to retry: not after the deadline, nor during a shutdown.
    pub(super) fn wait_for_change<'a>(
        &'a self,
        before: &'a LeadershipTerm,
        deadline: Instant,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.context.leader.request_probe();
            let deadline = self.before_answer(deadline);
            let mut changes = self.context.leader.changes();
            // Retry soon if the leader has just changed, because a new leader is ready after one
            // round trip to a quorum. The pause grows with the time since the change, so that a
            // long outage does not cause constant retries.
            let pause = self.context.leader.changed_at().elapsed().clamp(RETRY_MIN, RETRY_MAX);
            let retry_at = (Instant::now() + pause).min(deadline);
            let changed = changes.wait_for(|now| now != before && now.leader.is_some());
            let _ = timeout_at(retry_at, changed).await;
            Instant::now() < deadline && !*self.context.waits_ended.borrow()
        })
    }

    // -------------------------------------------------------------------------------- requests that only the leader answers

    /// Handles a leader-only request: calls `own` if this member leads, and otherwise sends `to_leader` to the leader.
    pub(crate) fn on_leader<'a>(
        &'a self,
        own: &'a (dyn Fn() -> BoxFuture<'a, Result<Response, Error>> + Sync),
        to_leader: Request,
        forwarded: bool,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move {
            let started = Instant::now();
            let mut is_unknown = false;
            loop {
                let leadership = self.context.leader.current();
                let leader = leadership.leader.map(NodeId::from);
                let answer = if leadership.is_me {
                    own().await
                } else {
                    match self.context.leader.client(&leadership) {
                        Some(_) if forwarded => Err(Reason::NotLeader { leader }.into()),
                        Some(client) => {
                            point(Point::ForwardCall);
                            let timeout = deadline.saturating_duration_since(Instant::now());
                            let call = Call { request: to_leader.clone(), timeout };
                            let replaced = self.context.leader.wait_until_replaced(&leadership);
                            let answer = client.call_until(call, replaced).await;
                            answer.map_err(|error| self.context.leader.convert_leader_error(error))
                        }
                        None => Err(Reason::NoLeader.into()),
                    }
                };
                match answer {
                    Err(error) if error.reason().is_of_anchor() => {
                        return Err(error);
                    }
                    // All requests that use `on_leader` are idempotent, so retry even if the
                    // outcome is unknown.
                    Err(error) if error.is_retryable() && !forwarded => {
                        is_unknown |= error.may_have_applied();
                        if !self.wait_for_change(&leadership, deadline).await {
                            let error = out_of_time(&error, started);
                            return Err(if is_unknown { error.unknown_outcome() } else { error });
                        }
                    }
                    // An earlier attempt may have succeeded, and this error may be a consequence of
                    // it.
                    Err(error) if is_unknown => return Err(error.unknown_outcome()),
                    answer => return answer,
                }
            }
        })
    }
}

/// How many long reads (of ranges or of many keys) one caller may run at the same time.
const OWN_READS_MAX: usize = 2;

/// Decides from openraft's error whether a write may be retried, has an unknown outcome, or has failed for good.
fn refused(context: &MemberContext, error: &ClientWriteError<crate::raft::Types>) -> Attempt {
    match error {
        ClientWriteError::ForwardToLeader(forward) => {
            Attempt::NotAppended(context.leader.not_leader(forward))
        }
        // The outcome is unknown: this member has discarded the entry, but the next leader may have it and commit it.
        ClientWriteError::LogEntryDiscarded(_) => {
            Attempt::Answered(Err(Error::from(Reason::LeaderChanged).unknown_outcome()))
        }
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
            Attempt::Answered(Err(Reason::Malformed { what: "command".to_owned() }.into()))
        }
    }
}

/// Runs `change`, a request about the members or the leadership, until the deadline. After a timeout the outcome is
/// reported as unknown: dropping the future does not undo what it has already passed to openraft.
async fn within<T>(
    deadline: Instant,
    change: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let started = Instant::now();
    timeout_at(deadline, change).await.map_err(|_| late(started).unknown_outcome())?
}

pub(super) fn late(started: Instant) -> Error {
    Reason::DeadlinePassed { waited: started.elapsed() }.into()
}

/// The error for a request that has no time left for a retry. It keeps the cause of the last attempt's failure, such as
/// a missing leader, which tells the client more than a timeout does.
pub(super) fn out_of_time(error: &Error, started: Instant) -> Error {
    match error.reason() {
        Reason::NotLeader { .. } => Reason::NoLeader.into(),
        Reason::DeadlinePassed { .. } => late(started),
        _ => error.clone(),
    }
}
