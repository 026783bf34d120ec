//! Keeps linearizable requests from seeing a key whose deadline has passed, and turns the durations
//! in writes into moments.
//!
//! Such a key is *overdue* until the leader's [task](crate::member::deadlines) has deleted it, which
//! takes a few milliseconds.
//!
//! | request | its time | it waits |
//! |---|---|---|
//! | a linearizable read | comes with the read index | while it would see an overdue key |
//! | a write | the leader's, before the append | while it would compare, return, keep or delete an overdue key |
//!
//! A new leader gives reads no time until it has deleted all keys that were overdue when it began. If
//! any key has a deadline, all linearizable reads wait for that. Otherwise a transaction could begin
//! with a key that has none, and then find long expired keys at the revision of that read.

use super::forwarding::{Attempt, late, not_appended};
use super::gateway::{Gateway, ResponseFuture};
use super::measurements::WriteProgress;
use crate::api::level::Level;
use crate::api::{Command, CommandKind, DeadlineUse, EncodedProposal, Response};
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};
use crate::member::raise_level::may_rise_soon;
use crate::mvcc::LogPosition;
use crate::raft::Payload;
use crate::types::Moment;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// How long a write waits for an expiry before the other writes of its call go on without it.
const CALL_WAIT_MAX: Duration = Duration::from_millis(20);
/// The bounds of the pause before a read asks the leader for the time again.
const ASK_AGAIN_MIN: Duration = Duration::from_millis(1);
const ASK_AGAIN_MAX: Duration = Duration::from_millis(50);

/// Reads.
impl Gateway {
    /// Like [`Self::confirm_leader`], and asks again until the leader also tells the group's time.
    pub(super) fn confirm_with_time(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(LogPosition, Moment), Error>> {
        Box::pin(async move {
            let started = Instant::now();
            loop {
                let confirmed = self.confirm_read(deadline).await?;
                if let Some(time) = confirmed.time {
                    return Ok((confirmed.position, time));
                }
                let pause = (started.elapsed() / 4).clamp(ASK_AGAIN_MIN, ASK_AGAIN_MAX);
                if Instant::now() + pause >= self.before_answer(deadline) {
                    return Err(late(started));
                }
                sleep_until(Instant::now() + pause).await;
            }
        })
    }

    /// After a read that would have seen an overdue key: waits until the log is applied beyond `applied`.
    pub(super) fn wait_for_next_entry(
        &self,
        applied: Option<u64>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.applied(applied.map_or(0, |index| index + 1), deadline).await })
    }

    pub(super) fn answer_group_time(self, deadline: Instant) -> ResponseFuture {
        Box::pin(async move { Ok(Response::GroupTime(self.group_time(deadline).await?)) })
    }

    pub(super) async fn group_time(&self, deadline: Instant) -> Result<Moment, Error> {
        let confirmed = self.confirm_read(deadline).await?;
        if let Some(time) = confirmed.time {
            return Ok(time);
        }
        self.applied(confirmed.position.index, deadline).await?;
        // A new group is about to raise its level.
        let until = deadline.min(Instant::now() + self.context.timing.election_max());
        let has_level = self.context.reached(|_| self.context.level.current() >= Level::DEADLINES);
        timeout_at(self.before_answer(until), has_level)
            .await
            .map_err(|_| Reason::DeadlinesNotSupported)??;
        Ok(self.confirm_with_time(deadline).await?.1)
    }
}

/// Writes, on the leader of `term`.
impl Gateway {
    /// Whether `batch` has to take the way through [`Self::append_in_time`].
    pub(super) fn concerns_deadlines(&self, term: u64, batch: &[&Payload]) -> bool {
        let uses = batch.iter().map(|payload| payload.proposal.summary.deadlines).max();
        if uses > Some(DeadlineUse::Keeps) {
            return true;
        }
        if !batch.iter().any(|payload| may_see_keys(&payload.proposal)) {
            return false;
        }
        self.context.state.version().is_ok_and(|version| {
            version.next_deadline().is_some()
                || version.applied().is_none_or(|applied| applied.term < term)
                || (uses == Some(DeadlineUse::Keeps) && version.level() < Level::DEADLINES)
        })
    }

    /// Appends those writes of `batch` that would see no overdue key, with moments for their durations.
    pub(super) fn append_in_time<'a>(
        &'a self,
        term: u64,
        batch: &'a [&Payload],
        forwarded: bool,
        deadline: Instant,
        progress: &'a mut WriteProgress,
    ) -> BoxFuture<'a, Vec<Attempt>> {
        Box::pin(async move {
            // Until then, the state may lack deadlines and the level that the log already has.
            let is_current = self.context.reached(|_| self.context.has_applied_term(term));
            let until = deadline.min(Instant::now() + self.context.timing.heartbeat);
            if !matches!(timeout_at(until, is_current).await, Ok(Ok(()))) {
                return not_appended(batch, Reason::NoLeader);
            }
            let prepared = self.prepare_after_expiries(term, batch, deadline).await;
            let ready: Vec<&Payload> = prepared.iter().flatten().collect();
            let mut answers = Vec::new();
            if !ready.is_empty() {
                answers = self.append_or_deploy(&ready, forwarded, deadline, progress).await;
            }
            if ready.len() == batch.len() {
                return answers;
            }
            let mut answers = answers.into_iter();
            prepared
                .into_iter()
                .filter_map(|write| write.err().or_else(|| answers.next()))
                .collect()
        })
    }

    /// Prepares the writes, again after each applied entry while one of them would see an overdue key.
    async fn prepare_after_expiries(
        &self,
        term: u64,
        batch: &[&Payload],
        deadline: Instant,
    ) -> Vec<Result<Payload, Attempt>> {
        let until = deadline.min(Instant::now() + CALL_WAIT_MAX);
        let time = self.context.clock.now(term);
        loop {
            let applied = self.context.progress().applied;
            let prepare = |payload: &&Payload| {
                let proposal = self.prepare(&payload.proposal, time)?;
                let Payload { trace, is_logged_unsaved, .. } = payload;
                Ok(Payload {
                    proposal,
                    trace: trace.clone(),
                    is_logged_unsaved: *is_logged_unsaved,
                })
            };
            let prepared: Vec<_> = batch.iter().map(prepare).collect();
            let waits = prepared.iter().any(|write| matches!(write, Err(Attempt::NotAppended(_))));
            if !waits || time.is_none() || self.wait_for_next_entry(applied, until).await.is_err() {
                return prepared;
            }
        }
    }

    /// The proposal as it may enter the log at the group's `time`, or the reason why it may not.
    fn prepare(
        &self,
        proposal: &EncodedProposal,
        time: Option<Moment>,
    ) -> Result<EncodedProposal, Attempt> {
        let uses = proposal.summary.deadlines;
        let no_time = || Attempt::NotAppended(Reason::NoLeader.into());
        if self.context.level.current() < Level::DEADLINES {
            // The client would fall back to a lease, which is less exact. A new group must not need that.
            if uses > DeadlineUse::Keeps && may_rise_soon(&self.context) {
                return Err(no_time());
            }
            return proposal
                .without_deadlines()
                .map_err(|reason| Attempt::Answered(Err(reason.into())));
        }
        // While the time is unknown, any deadline may have passed.
        let sees_overdue = self.sees_overdue(proposal, time.unwrap_or(Moment::MAX));
        if sees_overdue.map_err(|error| Attempt::Answered(Err(error)))? {
            let reason = if time.is_some() { Reason::TooManyRequests } else { Reason::NoLeader };
            return Err(Attempt::NotAppended(reason.into()));
        }
        match uses {
            DeadlineUse::Durations => Ok(proposal.with_moments(time.ok_or_else(no_time)?)),
            DeadlineUse::None | DeadlineUse::Keeps | DeadlineUse::Moments => Ok(proposal.clone()),
        }
    }

    fn sees_overdue(&self, proposal: &EncodedProposal, time: Moment) -> Result<bool, Error> {
        if mutant(Mutant::WritesSeeOverdueKeys) {
            return Ok(false);
        }
        let state = &self.context.state;
        if !may_see_keys(proposal) || state.next_deadline().is_none_or(|next| next > time) {
            return Ok(false);
        }
        let Ok(Command::Txn(txn)) = proposal.command() else { return Ok(false) };
        self.view()?.sees_overdue(&txn, time).map_err(|fault| state.fail(fault))
    }
}

/// Whether the effect or the answer of a write can depend on which keys exist.
fn may_see_keys(proposal: &EncodedProposal) -> bool {
    match proposal.summary.kind {
        CommandKind::PlainPut => proposal.summary.deadlines == DeadlineUse::Keeps,
        kind => matches!(kind, CommandKind::Put | CommandKind::Delete | CommandKind::Txn),
    }
}
