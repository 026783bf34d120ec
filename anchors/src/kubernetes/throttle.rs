//! Obeys an API server that refuses requests, but lets the Raft leader keep its permit (lease).
//!
//! | a refused request for | pauses the requests for |
//! |---|---|
//! | the Secret | the Secret |
//! | the Lease | both, except those of a renewal in the last third of the permit |

use crate::pause::Pause;
use quorate::anchor::AnchorSlot;
use std::io;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Throttle {
    record: Pause,
    backup: Pause,
    /// The last third of the latest permit that this replica has written.
    urgent: Option<Range<Instant>>,
}

impl Throttle {
    /// Fails if a request for `slot` has to wait.
    pub(super) fn check(&self, slot: AnchorSlot) -> io::Result<()> {
        let is_urgent = self.urgent.as_ref().is_some_and(|time| time.contains(&Instant::now()));
        match slot {
            AnchorSlot::Record if is_urgent => Ok(()),
            AnchorSlot::Record => self.record.check(),
            AnchorSlot::Backup => self.record.check().and(self.backup.check()),
        }
    }

    pub(super) fn pause(&mut self, slot: AnchorSlot) -> &mut Pause {
        match slot {
            AnchorSlot::Record => &mut self.record,
            AnchorSlot::Backup => &mut self.backup,
        }
    }

    pub(super) fn note_renewal(&mut self, began: Instant, permit: Duration) {
        self.urgent = Some(began + permit * 2 / 3..began + permit);
    }
}
