//! Asks endpoints one question, until one of them gives the wanted answer.
//!
//! The addresses of former members may drop all packets, so a race does not wait for timeouts.
//! But connections of all clients to all members would be expensive. So a search gives each
//! endpoint a short head start, and usually needs one connection.

use super::endpoints::Endpoints;
use super::events::{EndpointLink, Uptime};
use crate::types::Status;
use std::sync::Arc;
use std::time::Duration;

const HEAD_START: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Race {
    pub(super) is_search: bool,
    /// Added to the head start of the first endpoint.
    delay: Duration,
    asked: Vec<String>,
    in_flight: usize,
    head_start_end: Option<Uptime>,
    has_begun_lookup: bool,
    pub(super) looked_up: Option<Vec<String>>,
    /// A member that wins at this time, unless a better one answers before.
    pub(super) second_best: Option<(Uptime, EndpointLink, Arc<Status>)>,
}

pub(super) enum RaceStep {
    Ask(String),
    LookUp,
    Wait,
    End,
}

impl Race {
    pub(super) fn for_search(delay: Duration) -> Self {
        Self { is_search: true, delay, ..Self::default() }
    }

    pub(super) fn for_quorum(without: &str) -> Self {
        Self { asked: vec![without.to_owned()], looked_up: Some(Vec::new()), ..Self::default() }
    }

    pub(super) fn deadline(&self) -> Option<Uptime> {
        self.second_best.iter().map(|it| it.0).chain(self.head_start_end).min()
    }

    pub(super) fn note_answer(&mut self) {
        self.in_flight -= 1;
        self.head_start_end = None;
    }

    /// The order is: the current endpoint, the members, the configured endpoints, the result of the
    /// lookup, and last the other endpoints, which are probably former members.
    pub(super) fn next(&mut self, now: Uptime, current: &str, endpoints: &Endpoints) -> RaceStep {
        if self.second_best.as_ref().is_some_and(|it| it.0 <= now) {
            return RaceStep::End;
        }
        self.head_start_end.take_if(|end| *end <= now);
        if self.head_start_end.is_some() {
            return RaceStep::Wait;
        }
        let usable = endpoints.usable().map(|it| it.address());
        let likely =
            usable.clone().filter(|it| endpoints.is_advertised(it) || endpoints.is_configured(it));
        let later = self
            .looked_up
            .iter()
            .flat_map(|it| it.iter().map(String::as_str).chain(usable.clone()));
        let is_new = |address: &&str| self.asked.iter().all(|it| it != address);
        let next = ([current].into_iter().chain(likely).chain(later).filter(is_new))
            .find(|address| !endpoints.get(address).is_some_and(|it| it.is_broken(now)));
        match (next.map(str::to_owned), &self.looked_up) {
            (Some(address), _) => {
                self.asked.push(address.clone());
                self.in_flight += 1;
                let head_start = if self.is_search { HEAD_START } else { Duration::ZERO };
                self.head_start_end = Some(now + head_start + std::mem::take(&mut self.delay));
                RaceStep::Ask(address)
            }
            (None, None) if !std::mem::replace(&mut self.has_begun_lookup, true) => {
                RaceStep::LookUp
            }
            (None, Some(_)) if self.in_flight == 0 => RaceStep::End,
            (None, _) => RaceStep::Wait,
        }
    }
}
