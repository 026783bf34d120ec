//! Warns of a run that lasts for too long, or that is interrupted.

use super::schedule::from_millis;
use crate::client::Client;
use std::time::Duration;

/// A run is reported as slow after this time at the earliest.
const SLOW_MIN: Duration = Duration::from_secs(60);

/// Logs an interruption when it is dropped, unless [`end`](Self::end) was called.
pub(super) struct RunWarnings<'a> {
    job: &'a str,
    slot: String,
    is_repeated: bool,
    has_ended: bool,
}

pub(super) fn slot_text(slot_ms: u64) -> String {
    humantime::format_rfc3339_seconds(from_millis(slot_ms)).to_string()
}

impl<'a> RunWarnings<'a> {
    pub(super) fn new(job: &'a str, slot_ms: u64, is_repeated: bool) -> Self {
        Self { job, slot: slot_text(slot_ms), is_repeated, has_ended: false }
    }

    /// Warns when the next slot is due, and then each time that the age of the run has doubled.
    pub(super) async fn while_slow(&self, client: &Client, next_slot_in: Duration) -> ! {
        let mut age = next_slot_in.max(SLOW_MIN);
        client.sleep(age).await;
        while client.ended().is_none() {
            tracing::warn!(
                job = self.job,
                slot = self.slot,
                ?age,
                "a run still lasts, so later slots cannot start: if it hangs, restart this process"
            );
            client.sleep(age).await;
            age = age.saturating_mul(2);
        }
        std::future::pending().await
    }

    pub(super) fn end(mut self) {
        self.has_ended = true;
    }

    fn consequence(&self) -> &'static str {
        match self.is_repeated {
            true => "its slot starts again",
            false => "its slot is not repeated; see `retry_interrupted` and `stop_within`",
        }
    }
}

impl Drop for RunWarnings<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            let consequence = self.consequence();
            tracing::warn!(job = self.job, slot = self.slot, "a run is interrupted: {consequence}");
        }
    }
}
