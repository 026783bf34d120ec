//! Adapts a response to a caller of the release before, which fails on a variant that it does not know.
//!
//! Such a client knows no deadlines, and keeps an expiry in an edit only if it sees a lease on the
//! key. So it gets a *stand-in*: a lease id that contains the deadline. Its edit then has
//! `ignore_lease`, which keeps the deadline, and the leader can tell it the remaining time. No such
//! lease exists, so it can be neither revoked nor renewed.

use super::level::Level;
use super::{Applied, CursorUpdate, PushSink, Request, Response, WatchResponse};
use crate::codec::layout::Layout;
use crate::types::{Alarm, Event, GroupEvent, KeyValue, LeaseId, Moment, OpResult, TxnOutcome};
use std::sync::Arc;

/// The id of the stand-in for the first moment. It is above the ids that clients and groups choose
/// for plain leases, and below those of sessions.
const FIRST_STAND_IN: u64 = 1 << 61;

/// The deadline that `lease` stands for, if it has the form of a stand-in.
#[cfg(feature = "node")]
pub(crate) fn deadline_behind(lease: LeaseId) -> Option<Moment> {
    Moment::from_millis(lease.get().checked_sub(FIRST_STAND_IN)?)
}

fn show_stand_in(entry: &mut KeyValue) {
    if let Some(deadline) = entry.expires_at.take() {
        entry.lease = Some(LeaseId::from(FIRST_STAND_IN + Moment::of(deadline).millis()));
    }
}

fn show_stand_ins_of_txn(outcome: &mut TxnOutcome) {
    for result in &mut outcome.results {
        match result {
            OpResult::Put { prev } | OpResult::Get(prev) => prev.iter_mut().for_each(show_stand_in),
            OpResult::Deleted { prev, .. } => prev.iter_mut().for_each(show_stand_in),
            OpResult::Range(page) => page.entries.iter_mut().for_each(show_stand_in),
            OpResult::Txn(nested) => show_stand_ins_of_txn(nested),
        }
    }
}

fn show_stand_ins_of_step(step: &mut WatchResponse) {
    let WatchResponse::Step { updates, .. } = step else { return };
    for (_, update) in updates {
        let CursorUpdate::Changes { changes, .. } = update else { continue };
        for event in changes.iter_mut().flat_map(|changes| &mut changes.events) {
            match event {
                Event::Put { kv, prev } => prev.iter_mut().chain([kv]).for_each(show_stand_in),
                Event::Delete { prev, .. } => prev.iter_mut().for_each(show_stand_in),
            }
        }
    }
}

impl Request {
    /// Makes the steps that a member pushes to this watch call fit a connection of `level`.
    pub(crate) fn adapt_pushes(&mut self, level: Level) {
        if let Self::Watch(watch) = self
            && level < Level::DEADLINES
            && let Some(sink) = watch.pushes.take()
        {
            watch.pushes = Some(PushSink::new(move |step| {
                let Ok(mut step) = WatchResponse::from_bytes(step) else { return false };
                show_stand_ins_of_step(&mut step);
                sink.push(step.to_bytes())
            }));
        }
    }
}

impl Alarm {
    /// The lowest level of a connection that can carry this alarm.
    fn level(self) -> Level {
        match self {
            Self::StillSolo | Self::WeakSecret | Self::WritesDropped | Self::WrongClock { .. } => {
                Level::new(7)
            }
            _ => Level::FIRST,
        }
    }
}

impl Response {
    /// Leaves out the alarms, and replaces the deadlines, that a connection of this level cannot carry.
    pub(crate) fn for_level(mut self, level: Level) -> Self {
        match &mut self {
            Self::Status(status) => {
                Arc::make_mut(status).alarms.retain(|alarm| alarm.level() <= level);
            }
            Self::Events(events) => events.retain(|recent| match recent.event {
                GroupEvent::AlarmRaised { alarm } | GroupEvent::AlarmCleared { alarm } => {
                    alarm.level() <= level
                }
                _ => true,
            }),
            _ if level >= Level::DEADLINES => {}
            Self::Propose(outcomes) => {
                for applied in outcomes.iter_mut().flatten() {
                    if let Applied::Txn(outcome) = applied {
                        show_stand_ins_of_txn(outcome);
                    }
                }
            }
            Self::Query(outcome) => show_stand_ins_of_txn(outcome),
            Self::Queries(outcomes) => {
                outcomes.iter_mut().flatten().for_each(show_stand_ins_of_txn)
            }
            Self::Watch(step) | Self::StaleWatch(step) => show_stand_ins_of_step(step),
            Self::TimedReadIndex(index, _) => return Self::ReadIndex(*index),
            _ => {}
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Status;

    #[test]
    fn a_caller_of_0_2_0_gets_only_the_alarms_that_it_can_decode() {
        let alarms = vec![Alarm::SlowDisk, Alarm::WeakSecret];
        let response = Response::Status(Arc::new(Status { alarms, ..Status::blank() }));
        let alarms_at = |level| match response.clone().for_level(Level::new(level)) {
            Response::Status(status) => status.alarms.clone(),
            other => panic!("{other:?}"),
        };
        assert_eq!(alarms_at(6), [Alarm::SlowDisk]);
        assert_eq!(alarms_at(7), [Alarm::SlowDisk, Alarm::WeakSecret]);
    }
}
