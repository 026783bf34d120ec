//! The phase of a replica that has no group, and finds no leader.
//!
//! The first founder founds a group when the same replicas have answered for 25 heartbeats: all
//! that are listed, at least `expect`, and none with a group.

use super::options::CourseOptions;
use super::steps::{Ground, Observed, PilotStep};
use crate::error::{Reason, Result};
use std::collections::BTreeSet;
use tokio::time::Instant;

/// The processes of the latest rounds, if those were complete and equal, and the end of the first.
#[derive(Clone, Debug, Default)]
pub(super) struct Stability(Option<(BTreeSet<u64>, Instant)>);

impl Stability {
    pub(super) fn note(&mut self, seen: &Observed<'_>) {
        let before = self.0.take();
        self.0 = seen.round.complete(seen.own.process).map(|processes| {
            before.filter(|(before, _)| *before == processes).unwrap_or((processes, seen.now))
        });
    }

    pub(super) fn since(&self) -> Option<Instant> {
        self.0.as_ref().map(|(_, since)| *since)
    }

    /// Whether all listed replicas, including this one, have answered unchanged for a while.
    pub(super) fn is_settled(&self, options: &CourseOptions, now: Instant) -> bool {
        self.since().is_some_and(|since| now - since >= options.settled())
    }
}

#[derive(Debug, Default)]
pub(super) struct Seeking {
    pub(super) answers: Stability,
    /// Since when only nodes with other group names have answered.
    foreign_since: Option<Instant>,
}

impl Seeking {
    pub(super) fn new(answers: Stability) -> Self {
        Self { answers, foreign_since: None }
    }

    pub(super) fn next(
        &mut self,
        options: &CourseOptions,
        seen: &Observed<'_>,
    ) -> Option<PilotStep> {
        let round = seen.round;
        self.answers.note(seen);
        if let Err(error) = self.check_name(options, seen) {
            return Some(PilotStep::Fail(error));
        }
        if !self.answers.is_settled(options, seen.now) || !round.is_empty() {
            return self.await_survivors(options, seen);
        }
        if let Err(error) = round.check_options(&options.replica) {
            return Some(PilotStep::Fail(error));
        }
        let founds = options.is_enough(round) && round.first_founder() == Some(seen.own.process);
        founds.then_some(PilotStep::Found(Ground::AllVacant))
    }

    /// Fails if the list has led only to the nodes of another service for a while.
    fn check_name(&mut self, options: &CourseOptions, seen: &Observed<'_>) -> Result<()> {
        let round = seen.round;
        let is_alone = round.nodes().all(|node| node.process == seen.own.process);
        let is_foreign = is_alone && round.foreign > 0 && round.foreign == round.gaps.len();
        self.foreign_since = is_foreign.then(|| self.foreign_since.unwrap_or(seen.now));
        if self.foreign_since.is_none_or(|since| seen.now - since < options.settled()) {
            return Ok(());
        }
        let detail = format!("{}: correct the name of the peers, or group_name", round.gaps[0]);
        Err(Reason::FoundersDiffer { detail }.into())
    }

    /// Keeps the start from timing out while the replicas of a lost group wait for its sessions.
    /// Each slow restart of this process would begin that wait anew.
    fn await_survivors(&self, options: &CourseOptions, seen: &Observed<'_>) -> Option<PilotStep> {
        let round = seen.round;
        let since = self.answers.since().filter(|_| options.is_enough(round))?;
        let group = round.nodes().find_map(|node| node.group)?;
        let copies = round.lost_majority(group)?;
        let needs_operator = copies > 0 && !round.refounds_by_itself();
        let is_waiting = seen.now - since < round.session_wait(group, copies);
        (is_waiting && !needs_operator).then_some(PilotStep::RenewPatience)
    }
}
