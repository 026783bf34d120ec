//! Runs the races: the *search* for a ready member after the current one is gone, and the race of
//! a check for a member with a quorum.
//!
//! Replicas can be replaced faster than checks update the members. Most endpoints are then former
//! members. Without a search, requests would try these in turn, and use up their timeouts.

use super::events::{AskPurpose, EndpointLink, Question, RouterAction, Uptime};
use super::machine::{CheckStep, RouterPhase, Routing, SwitchCause};
use super::race::{Race, RaceStep};
use crate::api::Response;
use crate::error::Result;
use crate::types::Status;
use crate::util::backoff::Backoff;
use std::time::Duration;

/// How long a search goes on after a member has answered that is not ready. A new member would make
/// requests wait until it has the data. But no member is ready while the group elects a Raft leader.
const READY_PATIENCE: Duration = Duration::from_millis(200);
/// The pause after a check that has found no endpoint with a quorum.
const OUTAGE_PAUSE: Duration = Duration::from_secs(6);

impl Routing {
    pub(super) fn is_searching(&self) -> bool {
        matches!(&self.phase, RouterPhase::Race(race) if race.is_search)
    }

    pub(super) fn search_due(&self) -> Option<Uptime> {
        (self.wants_search && !self.is_searching()).then(|| self.searches.next_attempt())
    }

    pub(super) fn take_addresses(&mut self, phase: u64, looked_up: Vec<String>) {
        let RouterPhase::Race(race) = &mut self.phase else { return };
        if phase == self.phase_number {
            race.looked_up = Some(looked_up);
        }
    }

    /// Begins a search that is due, and takes the next step of the race that is under way.
    pub(super) fn advance_race(&mut self) {
        if self.search_due().is_some_and(|due| due <= self.cx.now) {
            self.cancel_check();
            self.wants_search = false;
            self.lacks_member = true;
            self.enter(RouterPhase::Race(Race::for_search(self.delay())));
        }
        let RouterPhase::Race(race) = &mut self.phase else { return };
        let question = if race.is_search { Question::Status } else { Question::Quorum };
        match race.next(self.cx.now, self.current.address(), &self.endpoints) {
            RaceStep::Wait => {}
            RaceStep::LookUp => self.cx.actions.push(RouterAction::LookUp(self.phase_number)),
            RaceStep::Ask(address) => {
                // Share the connection of the requests if they have just switched here. Any other
                // endpoint gets a new link, which closes unless it wins.
                let known = self.endpoints.get(&address);
                let shared =
                    known.filter(|it| it.link == self.current && !it.is_avoided(self.cx.now));
                let link = shared.map_or_else(|| EndpointLink::new(&address), |it| it.link.clone());
                self.ask(AskPurpose::Phase(self.phase_number), link, question);
            }
            RaceStep::End => {
                let cx = &mut self.cx;
                match (race.second_best.take(), race.is_search) {
                    (Some((_, link, status)), _) => return self.end_search(link, &status),
                    (None, true) => self.searches.pause(cx.now, &mut cx.random, Backoff::outage()),
                    (None, false) => self.earliest_check = cx.now + cx.random.jitter(OUTAGE_PAUSE),
                }
                self.rest();
            }
        }
    }

    pub(super) fn continue_race(&mut self, link: EndpointLink, answer: Result<Response>) {
        let RouterPhase::Race(race) = &mut self.phase else { return };
        race.note_answer();
        match answer {
            Ok(_) if !race.is_search => {
                self.check(CheckStep::QuorumBeforeLeaving(link), self.current.clone());
            }
            Ok(Response::Status(status)) => match &status.health {
                Some(health) if !health.is_alive => {}
                Some(health) if !health.is_ready => {
                    race.second_best.get_or_insert((self.cx.now + READY_PATIENCE, link, status));
                }
                _ => self.end_search(link, &status),
            },
            _ => {}
        }
    }

    /// A member has answered after its question had timed out, because it was slow to connect to.
    pub(super) fn take_late_status(&mut self, link: EndpointLink, status: &Status) {
        if self.lacks_member && status.health.as_ref().is_none_or(|health| health.is_ready) {
            self.end_search(link, status);
        }
    }

    fn end_search(&mut self, found: EndpointLink, status: &Status) {
        self.lacks_member = false;
        self.found = (self.phase_number, found.address().to_owned());
        self.searches.reset();
        self.switch(found, SwitchCause::Search);
        self.update_members(status, false);
        self.cx.actions.push(RouterAction::ReviewCalls);
        self.rest();
    }
}
