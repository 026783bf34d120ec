//! Handles writes: appends them to the log on the leader, and forwards them on a follower.

use super::forwarding::{self, Attempt, out_of_time};
use super::gateway::{Gateway, ResponseFuture};
use super::measurements::{RequestTimes, WriteProgress, WriteRecord};
use crate::api::{Applied, CommandKind, EncodedProposal, Response};
use crate::error::{Error, Reason};
use crate::fault::{Bug, Point, bug, point};
use crate::member::admission::run_in_task;
use crate::member::context::MemberContext;
use crate::member::raise_level::wait_for_served_level;
use crate::raft::Payload;
use crate::raft::leadership::tracker::LeadershipTerm;
use crate::types::{LeaseId, NodeId};
use futures::StreamExt;
use futures::future::BoxFuture;
use openraft::errors::ClientWriteError;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

impl Gateway {
    /// Authorizes the writes of one call, and proposes those that the caller may make.
    pub(super) fn write(
        self,
        mut proposals: Vec<EncodedProposal>,
        forwarded: bool,
        times: RequestTimes,
    ) -> ResponseFuture {
        Box::pin(async move {
            let outcomes = match self.admit_writes(&mut proposals, forwarded) {
                true => self.propose(proposals, forwarded, times).await,
                false => self.propose_checked(proposals, forwarded, times).await,
            };
            outcomes.map(Response::Propose)
        })
    }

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
                || !self.caller.lets_writes_wait()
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
        self.caller.lets_writes_wait() && wait_for_served_level(&self.context, deadline).await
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
