//! Checks the current endpoint, and keeps the list of members up to date.
//!
//! A member that is cut off from the others still answers. So a *full check* tests whether the
//! endpoint has a quorum. Full checks of thousands of idle clients would keep the group busy, so
//! a check asks only for the load, unless something has failed or changed.
//!
//! ```text
//! Load ─ as before ─▶ spreading
//!   ▼
//! Status ─▶ Quorum ─ yes ─▶ Members ─▶ QuorumOfWatches
//!             └ no ─▶ a race of the others ─▶ QuorumBeforeLeaving
//! ```

use super::events::{AskPurpose, EndpointLink, Question};
use super::failures::is_endpoint_failure;
use super::machine::{CheckStep as Step, RouterPhase, Routing, SwitchCause};
use super::race::Race;
use super::spreading::is_better;
use crate::api::Response;
use crate::error::{Reason, Result};
use std::time::Duration;

/// The pause after a check, and the further pause if nothing fails. Jitter cuts both by up to half.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_secs(10);

impl Routing {
    /// Makes the next check a full one, and brings it forward.
    pub(super) fn doubt(&mut self) {
        let is_first = !std::mem::replace(&mut self.is_in_doubt, true);
        if is_first && matches!(self.phase, RouterPhase::Idle) {
            self.rest();
        }
    }

    /// Waits for the next check.
    pub(super) fn rest(&mut self) {
        let pause = if self.is_in_doubt { 2 * self.delay() } else { CHECK_EVERY };
        self.next_check = self.earliest_check.max(self.cx.now) + self.cx.random.jitter(pause);
        self.enter(RouterPhase::Idle);
    }

    pub(super) fn end_check(&mut self) {
        self.earliest_check = self.cx.now + self.cx.random.jitter(CHECK_PAUSE);
        self.rest();
    }

    /// Ends the check that is under way, if any, and repeats it soon.
    pub(super) fn cancel_check(&mut self) {
        if !self.is_searching() && !matches!(self.phase, RouterPhase::Idle) {
            self.doubt();
            self.end_check();
        }
    }

    pub(super) fn begin_due_checks(&mut self) {
        if matches!(self.phase, RouterPhase::Idle) && self.next_check <= self.cx.now {
            if std::mem::take(&mut self.is_in_doubt) {
                self.checked_members = None;
            }
            let step = self.checked_members.as_ref().map_or(Step::Status, |_| Step::Load);
            self.check(step, self.current.clone());
        }
        if self.endpoints.is_behind_proxy && self.next_reachability <= self.cx.now {
            let members = self.endpoints.members.clone();
            let pause = if members.is_empty() { CHECK_PAUSE } else { CHECK_EVERY };
            self.next_reachability = self.cx.now + self.cx.random.jitter(pause);
            for (_, address) in members {
                self.ask(AskPurpose::Reachability, EndpointLink::new(&address), Question::Status);
            }
        }
    }

    pub(super) fn check(&mut self, step: Step, link: EndpointLink) {
        let question = match step {
            Step::Load | Step::LoadOfEmptier(_) => Question::Load,
            Step::Status | Step::Members => Question::Status,
            _ => Question::Quorum,
        };
        self.enter(RouterPhase::Check(step));
        self.ask(AskPurpose::Phase(self.phase_number), link, question);
    }

    /// Takes the answer of `link`. With `may_move`, the client may leave a member that works.
    pub(super) fn continue_check(
        &mut self,
        link: EndpointLink,
        answer: Result<Response>,
        may_move: bool,
    ) {
        let RouterPhase::Check(step) = &self.phase else { return };
        let number = self.phase_number;
        // A member that is only overloaded is no reason to leave.
        let lacks_quorum = answer.as_ref().is_err_and(|it| *it.reason() != Reason::TooManyRequests);
        match (step.clone(), answer) {
            (Step::Load, Ok(Response::Load(load)))
                if load.is_ready
                    && !load.relays
                    && self.checked_members.as_ref() == Some(&load.members) =>
            {
                self.take_load(load, may_move);
            }
            // The status decides whether an error means that the endpoint has failed.
            (Step::Load, _) => self.check(Step::Status, link),
            (Step::Status, Err(error)) if is_endpoint_failure(&error) => {
                self.fail(link.address(), &error);
            }
            (Step::Status, answer) => {
                if let Ok(Response::Status(status)) = answer {
                    self.update_members(&status, false);
                    self.endpoints.entry(link.address()).failed = None;
                }
                self.check(Step::Quorum, link);
            }
            (Step::Quorum, Ok(_)) => self.check(Step::Members, link),
            (Step::Quorum, _) if lacks_quorum => {
                self.enter(RouterPhase::Race(Race::for_quorum(link.address())));
            }
            (Step::QuorumBeforeLeaving(other), Err(error)) if lacks_quorum => {
                self.endpoints.entry(link.address()).failed = Some((self.cx.now, error));
                self.switch(other, SwitchCause::NoQuorum);
                self.move_watches();
            }
            (Step::Members, answer) => {
                if let Ok(Response::Status(status)) = answer {
                    self.update_members(&status, true);
                }
                match self.watches != link && self.endpoints.get(self.watches.address()).is_some() {
                    true => self.check(Step::QuorumOfWatches, self.watches.clone()),
                    false => self.move_watches(),
                }
            }
            (Step::QuorumOfWatches, _) if lacks_quorum => self.move_watches(),
            // The whole group was probably unavailable. Back at its watches, the client needs only
            // one connection. Until then, only a full check covers the watches.
            (Step::QuorumOfWatches, answer) => {
                self.checked_members = None;
                if answer.is_ok() && may_move && link == self.watches {
                    self.switch(link, SwitchCause::BackToWatches);
                }
            }
            (Step::LoadOfEmptier(own), Ok(Response::Load(other))) if is_better(&other, &own) => {
                self.check(Step::QuorumOfEmptier, link);
            }
            (Step::QuorumOfEmptier, Ok(_)) => {
                self.spreading.reset();
                if may_move {
                    self.switch(link, SwitchCause::Crowded);
                }
            }
            _ => {}
        }
        // The check is over unless its next step has begun.
        if self.phase_number == number {
            self.end_check();
        }
    }
}
