//! Limits the rate of warnings that thousands of locks, entries or instances could log at once.

use crate::poison::IgnorePoison;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

const WARN_EVERY: Duration = Duration::from_secs(60);

/// When each message was last logged.
#[derive(Debug, Default)]
pub(super) struct LastWarnings(Mutex<BTreeMap<&'static str, Instant>>);

impl LastWarnings {
    pub(super) fn warn(&self, message: &'static str, detail: &dyn Display) {
        let mut logged = self.0.lock().ignore_poison();
        if logged.get(message).is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            logged.insert(message, Instant::now());
            drop(logged);
            tracing::warn!(target: "quorate::client", %detail, "{message}");
        }
    }
}
