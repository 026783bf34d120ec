//! Records each request of a client: counts it, measures it, traces it, and logs it if it was slow.
//!
//! ```text
//! write on the leader     ├─ wait ─┼──────── commit ────────┼─ apply ─┤
//!                                  ├─ sync ─┤                           the leader's own log, beside the followers'
//! write on a follower     ├─ wait ─┼──────────── forward ─────────────┤
//! read                    ├─ quorum ─┼─ apply ─┼─ read ─┤
//! ```
//!
//! Invariant: a request is counted once, by the member that the client has sent it to, even if its future is dropped.

use crate::api::{Applied, CommandKind, EncodedProposal, Request, Response};
use crate::error::Error;
use crate::member::context::MemberContext;
use crate::raft::Payload;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::names::{Count, Gauged, RequestKind, RequestOutcome};
use crate::telemetry::trace::{PortableSpan, WriteTrace};
use crate::types::{OpKind, TxnOp};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The arrival time and the deadline of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestTimes {
    pub(crate) arrived: Instant,
    pub(crate) deadline: Instant,
}

impl RequestTimes {
    /// The outcome of a request whose future was dropped. The client's own timer can drop the future just before the
    /// deadline, so a drop in the last 1 % of the allowed time counts as a timeout, and not as a cancellation.
    fn outcome_if_dropped(self) -> RequestOutcome {
        let margin = (self.deadline - self.arrived) / 100;
        match Instant::now() + margin >= self.deadline {
            true => RequestOutcome::Timeout,
            false => RequestOutcome::Cancelled,
        }
    }
}

/// The duration of each phase of a slow request. A phase that the request does not have, or has not reached, is `None`.
#[derive(Default)]
struct Phases {
    wait: Option<Duration>,
    forward: Option<Duration>,
    sync: Option<Duration>,
    commit: Option<Duration>,
    quorum: Option<Duration>,
    apply: Option<Duration>,
    read: Option<Duration>,
}

/// If the request was slow, counts it in the metrics and logs a warning. `phases` is called only for that warning.
fn log_if_slow(
    context: &MemberContext,
    (kind, outcome): (RequestKind, RequestOutcome),
    (took, count): (Duration, usize),
    phases: impl FnOnce() -> Phases,
) {
    // Requests of the kind `Members` never count as slow. They include changes of the members or of the leader, which
    // wait for another member to catch up.
    if took < context.observation.slow_requests.from || kind == RequestKind::Members {
        return;
    }
    context.state.metrics.count(Count::SlowRequests, count as u64);
    let lacked_leader = context.known_leader().is_none()
        || context.leader.was_unreachable(context.leader.current().term)
        || context.leader.changed_at().elapsed() <= took;
    let election = context.timing.patience();
    if lacked_leader && context.observation.slow_requests.is_excused(took, election) {
        return;
    }
    let Some(skipped) = context.observation.slow_requests.may_log() else { return };
    let Phases { wait, forward, sync, commit, quorum, apply, read } = phases();
    let node = context.identity.node;
    context.observation.slow_requests.queue(move || {
        tracing::warn!(
            node,
            kind = kind.name(),
            outcome = outcome.name(),
            ?took,
            wait = wait.map(debug),
            forward = forward.map(debug),
            sync = sync.map(debug),
            commit = commit.map(debug),
            quorum = quorum.map(debug),
            apply = apply.map(debug),
            read = read.map(debug),
            skipped = (skipped > 0).then_some(skipped),
            "a request was slow"
        );
    });
}

/// Runs and records a read that this member answers at once from its own state.
///
/// Returns `None` for a denial, and does not record it. This member may lack the entry that gives the right, so the
/// gateway catches up, reads again, and records that read.
pub(crate) fn record_immediate<T>(
    context: &MemberContext,
    txn: &TxnOp,
    read: impl FnOnce() -> Result<T, Error>,
) -> Option<Result<T, Error>> {
    // Read the clock only if metrics are on. A read of one key takes half a microsecond, and reading the clock would
    // add about 10 % to that.
    let arrived = Metrics::ARE_ON.then(Instant::now);
    let result = read();
    if result.as_ref().is_err_and(|error| error.reason().is_denial()) {
        return None;
    }
    context.observation.vitals.count_requests(1);
    if let Some(arrived) = arrived {
        let outcome = RequestOutcome::of(&result);
        context.state.metrics.requests(kind_of_txn(txn), outcome, arrived.elapsed(), 1);
    }
    Some(result)
}

/// Counts a request that was refused as invalid.
pub(crate) fn record_invalid(context: &MemberContext, request: &Request) {
    let kind = match request {
        Request::Propose { proposals, .. } => proposals.first().map(kind_of_write),
        Request::Query(query) => Some(kind_of_txn(&query.txn)),
        other => kind_at_leader(other).map(|(kind, _)| kind),
    };
    if let Some(kind) = kind {
        context.observation.vitals.count_requests(1);
        context.state.metrics.requests(kind, RequestOutcome::InvalidInput, Duration::ZERO, 1);
    }
}

/// The measurements of one client call, which is either a batch of reads or a request that only the leader answers.
/// They are written to the metrics when this value is dropped.
#[derive(Debug)]
pub(crate) struct RequestRecord<'a> {
    context: &'a MemberContext,
    kind: RequestKind,
    count: usize,
    pub(crate) times: RequestTimes,
    /// `confirmed` is when a quorum confirmed the leader. `applied` is when this member had applied all entries that
    /// the read must see.
    pub(crate) confirmed: Option<Instant>,
    pub(crate) applied: Option<Instant>,
    outcome: Option<RequestOutcome>,
    _span: Option<PortableSpan>,
}

impl<'a> RequestRecord<'a> {
    /// `count` is the number of requests that the client has batched into this call.
    pub(crate) fn begin(
        context: &'a MemberContext,
        (kind, count): (RequestKind, usize),
        times: RequestTimes,
    ) -> Self {
        let node = context.identity.node;
        let _span = PortableSpan::new(tracing::debug_span!("gateway", node, kind = kind.name()));
        Self { context, kind, count, times, confirmed: None, applied: None, outcome: None, _span }
    }

    /// Records the response, and returns it. A successful response can still have errors for some of its requests.
    pub(crate) fn end(mut self, result: Result<Response, Error>) -> Result<Response, Error> {
        self.outcome = Some(RequestOutcome::of(&result));
        match &result {
            Ok(Response::Queries(outcomes)) => {
                let failed = outcomes.iter().filter(|outcome| outcome.is_err());
                failed.for_each(|outcome| self.record_apart(RequestOutcome::of(outcome)));
            }
            Ok(Response::KeepAlive(renewed)) => {
                for reason in renewed.iter().filter_map(|renewal| renewal.clone().err()) {
                    self.record_apart(RequestOutcome::of::<()>(&Err(reason.into())));
                }
            }
            _ => {}
        }
        result
    }

    /// Records one failed request of the batch now, and subtracts it from `count` so that `drop` skips it.
    fn record_apart(&mut self, outcome: RequestOutcome) {
        self.count = self.count.saturating_sub(1);
        self.context.observation.vitals.count_requests(1);
        self.context.state.metrics.requests(self.kind, outcome, self.times.arrived.elapsed(), 1);
    }

    fn phases(&self, now: Instant) -> Phases {
        if !matches!(self.kind, RequestKind::Get | RequestKind::Range | RequestKind::Txn) {
            return Phases::default();
        }
        Phases {
            quorum: Some(self.confirmed.unwrap_or(now) - self.times.arrived),
            apply: self.confirmed.map(|confirmed| self.applied.unwrap_or(now) - confirmed),
            read: self.applied.map(|applied| now - applied),
            ..Phases::default()
        }
    }
}

impl Drop for RequestRecord<'_> {
    fn drop(&mut self) {
        let (context, now) = (self.context, Instant::now());
        let outcome = self.outcome.unwrap_or_else(|| self.times.outcome_if_dropped());
        let took = now - self.times.arrived;
        context.observation.vitals.count_requests(self.count);
        context.state.metrics.requests(self.kind, outcome, took, self.count);
        log_if_slow(context, (self.kind, outcome), (took, self.count), || self.phases(now));
    }
}

/// The progress of the writes in one client call, from which the phases of a slow request are computed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteProgress {
    /// When the current attempt has begun. `None` while the writes wait for capacity or for a leader.
    pub(crate) attempt: Option<Instant>,
    /// Whether that attempt was forwarded to the leader.
    pub(crate) is_at_leader: bool,
    /// The log index of the last write, if this member leads and has applied it.
    pub(crate) index: Option<u64>,
}

/// The writes of one client call, with their measurements. `end` records them, or `drop` if `end` was not called.
#[derive(Debug)]
pub(crate) struct WriteRecord {
    context: Arc<MemberContext>,
    pub(crate) payloads: Vec<Payload>,
    /// Whether another member has forwarded the writes. If so, that member counts them, and this one does not.
    pub(crate) forwarded: bool,
    /// Whether the client will immediately resend a write that fails with a retryable error and was certainly not
    /// applied. If so, the failed attempt is not counted, and only the resent write is.
    pub(crate) may_be_returned: bool,
    pub(crate) times: RequestTimes,
    pub(crate) progress: WriteProgress,
    has_ended: bool,
    /// One span for each write; none if tracing is off.
    _spans: Vec<Arc<PortableSpan>>,
}

impl WriteRecord {
    pub(crate) fn begin(
        context: Arc<MemberContext>,
        proposals: Vec<EncodedProposal>,
        forwarded: bool,
        times: RequestTimes,
    ) -> Self {
        let mut _spans = Vec::new();
        let traced = |proposal: EncodedProposal| {
            let span = tracing::debug_span!(
                "gateway",
                node = context.identity.node,
                kind = kind_of_write(&proposal).name(),
                write = proposal.origin().map(display),
            );
            let mut payload = Payload::from(proposal);
            if let Some(span) = PortableSpan::new(span).map(Arc::new) {
                payload.trace = WriteTrace::of(&span);
                _spans.push(span);
            }
            payload
        };
        let payloads: Vec<Payload> = proposals.into_iter().map(traced).collect();
        context.state.metrics.add(Gauged::Pending, payloads.len() as f64);
        let progress = WriteProgress::default();
        Self {
            context,
            payloads,
            forwarded,
            may_be_returned: false,
            times,
            progress,
            has_ended: false,
            _spans,
        }
    }

    /// Records the outcome of each write. If the whole call has failed, records its error for every write.
    pub(crate) fn end(&mut self, outcomes: &Result<Vec<Result<Applied, Error>>, Error>) {
        self.has_ended = true;
        self.record(|at| {
            let outcome = outcomes.as_ref().and_then(|all| all[at].as_ref());
            let is_unsent = |error: &&Error| error.is_retryable() && !error.may_have_applied();
            let is_returned = self.may_be_returned && outcome.as_ref().is_err_and(is_unsent);
            (!is_returned).then(|| RequestOutcome::of(&outcome.map_err(Error::clone)))
        });
    }

    /// Records each write for which `outcome_at` returns an outcome.
    fn record(&self, outcome_at: impl Fn(usize) -> Option<RequestOutcome>) {
        let (context, metrics, now) = (&self.context, &self.context.state.metrics, Instant::now());
        let took = now - self.times.arrived;
        metrics.add(Gauged::Pending, -(self.payloads.len() as f64));
        let mut writes =
            self.payloads.iter().enumerate().filter_map(|(at, payload)| {
                Some((kind_of_write(&payload.proposal), outcome_at(at)?))
            });
        let count = if self.forwarded { 0 } else { writes.clone().count() };
        if count > 0 {
            context.observation.vitals.count_requests(count);
            for (kind, outcome) in writes.clone().filter(|_| Metrics::ARE_ON) {
                metrics.requests(kind, outcome, took, 1);
                if outcome.is_failure_of_group() {
                    metrics.count(Count::Failed, 1);
                }
            }
        }
        // All writes of a call are answered together, so log a slow call only once, with its last write's labels.
        if let Some(last) = writes.next_back() {
            log_if_slow(context, last, (took, count), || self.phases(now));
        }
    }

    fn phases(&self, now: Instant) -> Phases {
        let WriteProgress { attempt, is_at_leader, index } = self.progress;
        let wait = Some(attempt.unwrap_or(now) - self.times.arrived);
        let Some(attempt) = attempt else { return Phases { wait, ..Phases::default() } };
        if is_at_leader {
            return Phases { wait, forward: Some(now - attempt), ..Phases::default() };
        }
        let synced = index.and_then(|index| self.context.disk.synced_at(index));
        let committed = index.and_then(|index| self.context.state.committed_at(index));
        Phases {
            wait,
            sync: synced.map(|synced| synced - attempt),
            commit: Some(committed.unwrap_or(now) - attempt),
            apply: committed.map(|committed| now - committed),
            ..Phases::default()
        }
    }
}

impl Drop for WriteRecord {
    fn drop(&mut self) {
        if !self.has_ended {
            let outcome = self.times.outcome_if_dropped();
            self.record(|_| Some(outcome));
        }
    }
}

pub(crate) fn kind_of_txn(txn: &TxnOp) -> RequestKind {
    match (&txn.when[..], &txn.then[..], &txn.otherwise[..]) {
        ([], [only], []) => match only.0 {
            OpKind::Get(_) => RequestKind::Get,
            OpKind::Range(_) => RequestKind::Range,
            OpKind::Put(_) => RequestKind::Put,
            OpKind::Delete(_) => RequestKind::Delete,
            OpKind::Txn(_) => RequestKind::Txn,
        },
        _ => RequestKind::Txn,
    }
}

fn kind_of_write(proposal: &EncodedProposal) -> RequestKind {
    match proposal.summary.kind {
        CommandKind::PlainPut | CommandKind::Put => RequestKind::Put,
        CommandKind::Delete => RequestKind::Delete,
        CommandKind::Txn | CommandKind::Auth => RequestKind::Txn,
        CommandKind::Grant => RequestKind::LeaseGrant,
        CommandKind::Revoke => RequestKind::LeaseRevoke,
        CommandKind::Compact => RequestKind::Compact,
        // Only the leader itself proposes `OfLeader` commands. Those of a client are refused, so any label will do.
        CommandKind::Register | CommandKind::OfLeader => RequestKind::Register,
    }
}

/// For a request that only the leader answers, returns its kind and how many requests to count: one, or one for each
/// renewed lease. `None` for other requests, and for those that another member has forwarded.
pub(crate) fn kind_at_leader(request: &Request) -> Option<(RequestKind, usize)> {
    match request {
        Request::KeepAlive { leases, forwarded: false } => {
            Some((RequestKind::LeaseRenew, leases.len()))
        }
        Request::Leases { forwarded: false, .. } => Some((RequestKind::LeaseStatus, 1)),
        Request::Members { forwarded: false }
        | Request::ChangeMembers { forwarded: false, .. }
        | Request::MoveLeader { forwarded: false, .. } => Some((RequestKind::Members, 1)),
        _ => None,
    }
}
