//! Keeps calls from reaching a store that has refused the latest ones.
//!
//! A replica repeats a failed call each second, which ends an outage soon. But a store that is full
//! or overloaded pays for each refusal. During a pause, a call fails at once with the latest
//! refusal. It does not wait, because the replica would report only a timeout.

use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::time::Instant;

/// The pauses after refusals in a row, in seconds. A single refusal causes none.
const GROWING: [u64; 4] = [0, 2, 4, 8];
/// A wrong `Retry-After` must not keep a replica from its store for good.
const ASKED_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Pause {
    refusals: usize,
    latest: Option<Refusal>,
}

struct Refusal {
    kind: ErrorKind,
    text: String,
    pause_ends: Instant,
}

impl Pause {
    /// Fails while the pause lasts.
    pub(crate) fn check(&self) -> io::Result<()> {
        match &self.latest {
            Some(refusal) if Instant::now() < refusal.pause_ends => {
                Err(io::Error::new(refusal.kind, refusal.text.clone()))
            }
            _ => Ok(()),
        }
    }

    /// `asked` is the pause that the store has named.
    pub(crate) fn note_refusal(&mut self, error: &io::Error, asked: Option<Duration>) {
        let own = Duration::from_secs(GROWING[self.refusals]);
        self.refusals = (self.refusals + 1).min(GROWING.len() - 1);
        self.latest = Some(Refusal {
            kind: error.kind(),
            text: error.to_string(),
            pause_ends: Instant::now() + asked.unwrap_or(own).min(ASKED_MAX),
        });
    }

    pub(crate) fn end(&mut self) {
        *self = Self::default();
    }
}
