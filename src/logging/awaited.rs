//! What a starting node is waiting for. Each step of the start describes its wait here, and `node/waiting.rs` logs the
//! latest description if the start takes long. So the steps need no timers, and a step that hangs is reported too.

use crate::util::poison::IgnorePoison;
use std::sync::{Arc, Mutex};

/// The advice that log messages give to an operator whose group has no majority.
pub(crate) const IF_NO_MAJORITY: &str = "Start the members that are down. If a majority of the voters has lost its data, \
     make a new group with `quorate recover` from a member that is left, or from a backup";

/// A log text that completes "the start waits for …", followed by advice for the operator. Clones share the text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Awaited(Arc<Mutex<String>>);

impl Awaited {
    pub(crate) fn set(&self, what: String) {
        *self.0.lock().ignore_poison() = what;
    }

    pub(crate) fn get(&self) -> String {
        self.0.lock().ignore_poison().clone()
    }
}
