//! Finds the moves of work between processes, by comparing one verdict with the one before.

use super::text::printable;
use crate::work::{ServiceWork, Standing};
use quorate::recipes::work_reports::WorkKind;
use std::collections::{BTreeMap, VecDeque};
use tokio::time::Instant;

const EVENTS_MAX: usize = 100;
/// How many pieces of work an event names.
const NAMED_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Moves {
    /// Where each piece of work has last run. That outlasts the gap of a hand-over.
    places: BTreeMap<(String, WorkKind), String>,
    /// Oldest first.
    pub(super) events: VecDeque<(Instant, String)>,
}

impl Moves {
    /// `place` names the processes that have a piece of work.
    pub(super) fn note(
        &mut self,
        all: &[ServiceWork],
        place: impl Fn(&ServiceWork) -> String,
        at: Instant,
    ) {
        // Between the end of one process and the first report of the next, there is no row.
        if all.is_empty() {
            return;
        }
        let mut before = std::mem::take(&mut self.places);
        let mut moved = BTreeMap::<_, Vec<_>>::new();
        // Any process may take the next run of a job, so that is no move.
        for work in all.iter().filter(|work| work.kind != WorkKind::Job) {
            let id = (work.name.clone(), work.kind);
            let old = before.remove(&id);
            let new = (work.standing == Standing::Running).then(|| place(work));
            if let Some(way) = old.clone().zip(new.clone()).filter(|(old, new)| old != new) {
                moved.entry(way).or_default().push(&work.name);
            }
            self.places.extend(new.or(old).map(|place| (id, place)));
        }
        for ((from, to), names) in moved {
            let quoted = |name: &&String| format!("\"{}\"", printable(name.as_bytes()));
            let mut named = Vec::from_iter(names.iter().take(NAMED_MAX).map(quoted)).join(", ");
            if names.len() > NAMED_MAX {
                named += &format!(" and {} more", names.len() - NAMED_MAX);
            }
            self.events.push_back((at, format!("the work {named} has moved from {from} to {to}")));
        }
        self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX));
    }
}
