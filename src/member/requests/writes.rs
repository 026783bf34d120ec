//! Takes writes from the gateway to openraft, and returns their results once they are applied.
//!
//! ```text
//! write                    names the caller in each proposal, and refuses forbidden ones
//! └ propose                takes capacity, which limits the bytes of all running writes (backpressure)
//!   └ write_until_deadline tries again what is certainly in no log, for example during an election
//!     └ try_once           on a follower: forwards to the leader's gateway, which begins at `write`
//!       └ append           on the leader: passes the entries to openraft, and waits until they are applied
//! ```
//!
//! Writes that concern [deadlines](super::deadlines) are prepared between the last two steps. On a replica, the
//! [deployment](crate::member::deployment) stands there too.
//!
//! Invariant: the gateway never repeats a write that may have been appended to a log. The write's error then says that
//! the outcome is unknown. Only the client sends such a write again, under the same request id, by which the state
//! machine applies it at most once.

use super::auth::writes::{admit_writes, propose_checked};
use super::forwarding::{Attempt, not_appended, out_of_time};
use super::gateway::{Gateway, ResponseFuture};
use super::measurements::{RequestTimes, WriteProgress, WriteRecord};
use crate::api::{Applied, Command, CommandKind, EncodedProposal, Response};
use crate::error::{Error, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::member::admission::run_in_task;
use crate::member::context::MemberContext;
use crate::member::raise_level::wait_for_served_level;
use crate::raft::Payload;
use crate::raft::leadership::tracker::LeadershipTerm;
use crate::types::LeaseId;
use futures::StreamExt;
use futures::future::BoxFuture;
use openraft::errors::ClientWriteError;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// How often a write that waits for space checks whether it can go on.
const SPACE_CHECK_EVERY: Duration = Duration::from_millis(20);

impl Gateway {
    /// Authorizes the writes of one call, and proposes those that the caller may make.
    pub(super) fn write(
        self,
        mut proposals: Vec<EncodedProposal>,
        forwarded: bool,
        times: RequestTimes,
    ) -> ResponseFuture {
        Box::pin(async move {
            let outcomes = match admit_writes(&self, &mut proposals, forwarded) {
                true => self.propose(proposals, forwarded, times).await,
                false => propose_checked(&self, proposals, forwarded, times).await,
            };
            outcomes.map(Response::Propose)
        })
    }

    /// Proposes authorized writes, within the capacity of this member. Returns one outcome for each, in order.
    pub(super) async fn propose(
        &self,
        proposals: Vec<EncodedProposal>,
        forwarded: bool,
        times: RequestTimes,
    ) -> Result<Vec<Result<Applied, Error>>, Error> {
        // The leader issues commands such as `Expire` by its own clock and in its own term, so no client may send them.
        let is_of_leader =
            |proposal: &EncodedProposal| proposal.summary.kind == CommandKind::OfLeader;
        let mut is_forbidden = proposals.iter().any(is_of_leader);
        if mutant(Mutant::ExpireOutlivesTerm) {
            is_forbidden = false;
        }
        if is_forbidden {
            return Err(Reason::Malformed {
                what: "proposal: only the leader may expire leases, clients and history".into(),
            }
            .into());
        }
        let mut writes = WriteRecord::begin(Arc::clone(&self.context), proposals, forwarded, times);
        writes.may_be_returned = !self.caller.lets_writes_wait();
        if let Some(_admitted) = self.context.admission.at_once(&writes.payloads) {
            let outcomes = Ok(self.write_until_deadline(&mut writes).await);
            writes.end(&outcomes);
            return outcomes;
        }
        if !self.caller.lets_writes_wait() {
            let outcomes = Err(Reason::TooManyRequests.into());
            writes.end(&outcomes);
            return outcomes;
        }
        // The member is busy. The writes wait in a task, so that they give their capacity back even
        // if the caller stops polling.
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

    /// Tries the writes, and repeats until the deadline those that are certainly in no log.
    async fn write_until_deadline(&self, writes: &mut WriteRecord) -> Vec<Result<Applied, Error>> {
        let mut attempts = self.refuse_without_space(&writes.payloads);
        while let Some(batch) = attempts.unanswered(&writes.payloads) {
            let leadership = self.context.leader.current();
            let progress = &mut writes.progress;
            progress.attempt = Some(Instant::now());
            progress.is_at_leader = !leadership.is_me;
            let tried = self
                .try_once(&leadership, &batch, writes.forwarded, writes.times.deadline, progress)
                .await;
            attempts.update(tried);
            if attempts.are_answered() {
                break;
            }
            writes.progress.attempt = None;
            // The member that has forwarded a write looks for the next leader itself.
            if writes.forwarded || !self.caller.lets_writes_wait() {
                break;
            }
            if !self.wait_for_change(&leadership, writes.times.deadline).await {
                break;
            }
        }
        let outcome = |attempt| match attempt {
            Attempt::Answered(outcome) => outcome,
            // The proposal was not appended, so the error does not say that the outcome is unknown.
            Attempt::NotAppended(error) if writes.forwarded => Err(error),
            Attempt::NotAppended(error) => Err(out_of_time(&error, writes.times.arrived)),
        };
        attempts.0.into_iter().map(outcome).collect()
    }

    /// While the quota or the leader's disk is exhausted, refuses the proposals that need space. The other proposals
    /// are marked `NotAppended`, so that they are still tried.
    fn refuse_without_space(&self, payloads: &[Payload]) -> Attempts {
        if !self.context.space.is_short_of_room() {
            return Attempts::default();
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
        Attempts(payloads.iter().map(attempt).collect())
    }

    /// Makes one attempt for each write of `batch`: appends it if this member leads, and otherwise forwards it.
    async fn try_once(
        &self,
        leadership: &LeadershipTerm,
        batch: &[&Payload],
        forwarded: bool,
        deadline: Instant,
        progress: &mut WriteProgress,
    ) -> Vec<Attempt> {
        if !leadership.is_me {
            return self.forward(leadership, batch, forwarded, deadline).await;
        }
        if !self.context.may_serve() || !self.has_served_level(deadline).await {
            return not_appended(batch, Reason::NoLeader);
        }
        if self.context.space.holds_writes() && !self.wait_for_space(batch, deadline).await {
            return not_appended(batch, Reason::TooManyRequests);
        }
        if self.concerns_deadlines(leadership.term, batch) {
            return self
                .append_in_time(leadership.term, batch, forwarded, deadline, progress)
                .await;
        }
        self.append_or_deploy(batch, forwarded, deadline, progress).await
    }

    /// Appends the writes, through the deployment if there is one.
    pub(super) async fn append_or_deploy(
        &self,
        batch: &[&Payload],
        forwarded: bool,
        deadline: Instant,
        progress: &mut WriteProgress,
    ) -> Vec<Attempt> {
        match &self.context.deployment {
            Some(deployment) => deployment.append(self, batch, forwarded, deadline, progress).await,
            None => self.append(batch, forwarded, deadline, progress).await,
        }
    }

    /// Waits while the leader [holds writes back](crate::member::space::quota::Space::holds_writes),
    /// if one of `batch` needs space. Returns whether to append them.
    fn wait_for_space<'a>(
        &'a self,
        batch: &'a [&Payload],
        deadline: Instant,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            if !batch.iter().any(|payload| payload.proposal.summary.needs_space) {
                return true;
            }
            // An answer that arrives in time tells the caller that the write had no effect.
            let left = deadline.saturating_duration_since(Instant::now());
            let until = self.before_answer(deadline).min(deadline - left / 10);
            while self.context.space.holds_writes() {
                let has_ended = *self.context.waits_ended.borrow();
                let is_late = Instant::now() + SPACE_CHECK_EVERY >= until;
                let leads = self.context.leader.current().is_me;
                if has_ended || is_late || !leads || !self.caller.lets_writes_wait() {
                    return false;
                }
                sleep(SPACE_CHECK_EVERY).await;
            }
            true
        })
    }

    /// Whether the group's *level*, the version of its formats, lets this leader append. Only a leader
    /// waits for that: a follower's leader may be of an older release, which never raises the level.
    async fn has_served_level(&self, deadline: Instant) -> bool {
        // After a fault the append fails, and gives the caller the cause.
        if self.context.level.is_served() || self.context.fault().is_some() {
            return true;
        }
        self.caller.lets_writes_wait() && wait_for_served_level(&self.context, deadline).await
    }

    /// Appends proposals to this leader's log and waits until they are applied.
    pub(crate) async fn append(
        &self,
        batch: &[&Payload],
        forwarded: bool,
        deadline: Instant,
        progress: &mut WriteProgress,
    ) -> Vec<Attempt> {
        let started = Instant::now();
        let leases: Vec<_> =
            batch.iter().flat_map(|payload| payload.proposal.named_leases()).collect();
        if !leases.is_empty() && self.context.state.lessor.any_due(&leases) {
            self.wait_for_expiry(&leases, deadline).await;
        }
        for Payload { proposal, .. } in batch {
            if proposal.summary.kind == CommandKind::Revoke
                && let Ok(Command::Revoke(lease)) = proposal.command()
            {
                self.context.state.lessor.note_revocation(lease);
            }
        }
        let late = || {
            let waited = started.elapsed();
            let error = Error::from(Reason::DeadlinePassed { waited });
            if mutant(Mutant::RefusedMayHaveHappened) {
                return Attempt::Answered(Err(error));
            }
            Attempt::Answered(Err(error.unknown_outcome()))
        };
        let stopped = || Attempt::Answered(Err(self.context.stopped().unknown_outcome()));
        failpoint(Failpoint::Proposed);
        // The group commit may hold the entries briefly, so that openraft replicates several calls together.
        let sent = self.context.group_commit.append(&self.context.raft, batch);
        let sent = timeout_at(deadline, sent).await;
        let (mut answers, _in_group_commit) = match sent {
            Ok(Some(appended)) => appended,
            // openraft has ended, and nothing was appended. A member that has forwarded the write gets `NoLeader`, and
            // looks for another leader. A client of this member gets the reason why openraft has ended.
            Ok(None) if forwarded => return not_appended(batch, Reason::NoLeader),
            Ok(None) => {
                let stopped = || Attempt::Answered(Err(self.context.stopped()));
                return batch.iter().map(|_| stopped()).collect();
            }
            Err(_) => return batch.iter().map(|_| late()).collect(),
        };
        let mut tried = Vec::with_capacity(batch.len());
        let receive = async {
            for _ in batch {
                failpoint(Failpoint::ProposalApplied);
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
}

/// The latest attempt of each write of a call, in the order of the writes.
///
/// The list is empty until a write has been tried or refused. Most calls are answered at their first
/// attempt, whose results then become the list without another allocation.
#[derive(Default)]
struct Attempts(Vec<Attempt>);

impl Attempts {
    /// The writes that are still to be tried, or `None` if there is none.
    fn unanswered<'a>(&self, payloads: &'a [Payload]) -> Option<Vec<&'a Payload>> {
        let mut batch = Vec::with_capacity(payloads.len());
        for (at, payload) in payloads.iter().enumerate() {
            if !self.0.get(at).is_some_and(Attempt::is_answered) {
                batch.push(payload);
            }
        }
        (!batch.is_empty()).then_some(batch)
    }

    /// Stores the results of trying the [unanswered](Self::unanswered) writes.
    fn update(&mut self, tried: Vec<Attempt>) {
        if self.0.is_empty() {
            self.0 = tried;
            return;
        }
        let unanswered = self.0.iter_mut().filter(|attempt| !attempt.is_answered());
        for (attempt, result) in unanswered.zip(tried) {
            *attempt = result;
        }
    }

    fn are_answered(&self) -> bool {
        self.0.iter().all(Attempt::is_answered)
    }
}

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
