//! The events and alarms of a member. The monitor task of the member writes them, and the application and clients read
//! them.
//!
//! Invariants
//! - Writing never waits for a reader. A subscriber that is too slow loses the oldest events, and learns how many.
//! - A new subscriber gets the present leader and alarms first, and then every later event.

use crate::types::{Alarm, GroupEvent, RecentEvent};
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecSet;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use tokio::sync::broadcast;
use tokio::time::Instant;

/// The number of events that are kept for `recent`, and the capacity of each subscriber's buffer.
const EVENTS_MAX: usize = 256;

/// The latest events, the current alarms, and the channel to the subscribers.
#[derive(Debug)]
pub(crate) struct EventLog(Mutex<Events>);

#[derive(Debug, Default)]
struct Events {
    /// The latest events, the oldest first.
    recent: VecDeque<(Instant, GroupEvent)>,
    /// How many events there have been since the member started, including those dropped from `recent`.
    count: u64,
    /// The last `LeaderFound`, unless that leader was lost since.
    leader: Option<GroupEvent>,
    /// The `Failed` event, if there was one.
    failure: Option<GroupEvent>,
    alarms: VecSet<Alarm>,
    /// The sender that broadcasts events to the subscribers. `None` after the member has stopped.
    subscribers: Option<broadcast::Sender<GroupEvent>>,
}

impl Default for EventLog {
    fn default() -> Self {
        Self::new()
    }
}

impl EventLog {
    pub(crate) fn new() -> Self {
        let subscribers = Some(broadcast::Sender::new(EVENTS_MAX));
        Self(Mutex::new(Events { subscribers, ..Events::default() }))
    }

    fn events(&self) -> MutexGuard<'_, Events> {
        self.0.lock().ignore_poison()
    }

    pub(crate) fn push(&self, event: GroupEvent) {
        let mut events = self.events();
        match &event {
            GroupEvent::LeaderFound { .. } => events.leader = Some(event.clone()),
            GroupEvent::LeaderLost { .. } => events.leader = None,
            GroupEvent::Failed { .. } => {
                (events.leader, events.failure) = (None, Some(event.clone()))
            }
            GroupEvent::AlarmRaised { alarm } => drop(events.alarms.insert(*alarm)),
            GroupEvent::AlarmCleared { alarm } => drop(events.alarms.remove(alarm)),
            _ => {}
        }
        if events.recent.len() == EVENTS_MAX {
            events.recent.pop_front();
        }
        // Ignore a send error, which only means that there is no subscriber.
        events.subscribers.iter().for_each(|subscribers| drop(subscribers.send(event.clone())));
        events.recent.push_back((Instant::now(), event));
        events.count += 1;
    }

    /// The alarms that are raised now.
    pub(crate) fn alarms(&self) -> VecSet<Alarm> {
        self.events().alarms.clone()
    }

    /// The latest events, the oldest first.
    pub(crate) fn recent(&self) -> Vec<RecentEvent> {
        let events = self.events();
        let numbers = events.count + 1 - events.recent.len() as u64..;
        let recent = |((at, event), number): (&(Instant, GroupEvent), u64)| RecentEvent {
            number,
            age: at.elapsed(),
            event: event.clone(),
        };
        events.recent.iter().zip(numbers).map(recent).collect()
    }

    /// Returns events for the current leader, alarms and failure, and a receiver of all later events. `None` after
    /// `close`.
    pub(crate) fn subscribe(&self) -> Option<(Vec<GroupEvent>, broadcast::Receiver<GroupEvent>)> {
        let events = self.events();
        let alarms = events.alarms.iter().map(|alarm| GroupEvent::AlarmRaised { alarm: *alarm });
        let present = events.leader.clone().into_iter().chain(alarms).chain(events.failure.clone());
        Some((present.collect(), events.subscribers.as_ref()?.subscribe()))
    }

    /// Ends the streams of all subscribers, after they have received their remaining events.
    pub(crate) fn close(&self) {
        self.events().subscribers = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_subscriber_gets_the_current_leader_and_alarms_even_after_old_events_are_dropped() {
        let log = EventLog::new();
        let found = |term| GroupEvent::LeaderFound { leader: 1.into(), term };
        let raised = |alarm| GroupEvent::AlarmRaised { alarm };
        log.push(raised(Alarm::SlowDisk));
        log.push(raised(Alarm::NoSpace));
        log.push(GroupEvent::AlarmCleared { alarm: Alarm::SlowDisk });
        (1..=1000).for_each(|term| log.push(found(term)));
        let (present, mut later) = log.subscribe().unwrap();
        assert_eq!(present, [found(1000), raised(Alarm::NoSpace)]);
        let recent = log.recent();
        assert_eq!((recent.len(), recent.last().unwrap().number), (EVENTS_MAX, 1003));
        log.push(found(1001));
        log.close();
        assert_eq!(later.try_recv(), Ok(found(1001)));
        assert_eq!(later.try_recv(), Err(broadcast::error::TryRecvError::Closed));
    }
}
