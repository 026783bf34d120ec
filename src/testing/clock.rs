//! The wall clock of a process in a test group. It moves with the group's time, and the test can set it.

use crate::util::poison::IgnorePoison;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;
use tokio::time::Instant;

/// Has the time that the clock showed at an instant of the group. Clones are the same clock.
#[derive(Clone, Debug)]
pub(super) struct WallClock(Arc<Mutex<(SystemTime, Instant)>>);

impl WallClock {
    pub(super) fn new(time: SystemTime, now: Instant) -> Self {
        Self(Arc::new(Mutex::new((time, now))))
    }

    pub(super) fn set(&self, time: SystemTime, now: Instant) {
        *self.0.lock().ignore_poison() = (time, now);
    }

    pub(super) fn at(&self, now: Instant) -> SystemTime {
        let (time, then) = *self.0.lock().ignore_poison();
        time + now.saturating_duration_since(then)
    }
}
