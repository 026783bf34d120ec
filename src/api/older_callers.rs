//! Adapts a response to a caller of the release before, which fails on a variant that it does not know.

use super::Response;
use super::level::Level;
use crate::types::{Alarm, GroupEvent};
use std::sync::Arc;

impl Alarm {
    /// The lowest level of a connection that can carry this alarm.
    fn level(self) -> Level {
        match self {
            Self::StillSolo | Self::WeakSecret | Self::WritesDropped => Level::new(7),
            _ => Level::FIRST,
        }
    }
}

impl Response {
    /// Leaves out the alarms that a connection of this level cannot carry.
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
