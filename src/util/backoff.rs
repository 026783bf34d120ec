//! Random numbers, and random, growing pauses between attempts.
//!
//! When a leader fails, all its clients notice that at once. With equal pauses they would all retry at once, too. So
//! each pause is a random time between `span / 2` and `span`, and `span` doubles after each attempt, up to a maximum.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::time::Duration;

/// Exponential backoff with jitter: produces the pauses between the attempts of one operation.
#[derive(Debug)]
pub(crate) struct Backoff {
    floor: Duration,
    ceiling: Duration,
    span: Duration,
}

impl Backoff {
    pub(crate) fn new(floor: Duration, ceiling: Duration) -> Self {
        Self { floor, ceiling, span: floor }
    }

    /// The pauses between requests to a group that is unavailable.
    pub(crate) fn outage() -> Self {
        Self::new(Duration::from_millis(50), Duration::from_secs(2))
    }

    /// The pauses before the client resends a request whose answer was lost.
    pub(crate) fn retry() -> Self {
        Self::new(Duration::from_millis(10), Duration::from_millis(500))
    }

    /// The pauses before the client retries a conditional write that failed because another client wrote first.
    pub(crate) fn contention() -> Self {
        Self::new(Duration::from_millis(2), Duration::from_millis(200))
    }

    /// Returns the next pause.
    pub(crate) fn next(&mut self) -> Duration {
        jitter(self.next_span())
    }

    fn next_span(&mut self) -> Duration {
        let doubled = (self.span * 2).min(self.ceiling);
        std::mem::replace(&mut self.span, doubled)
    }

    /// Resets the pause to its minimum. Call this after a successful attempt.
    pub(crate) fn reset(&mut self) {
        self.span = self.floor;
    }
}

/// A backoff for a state machine, which does not sleep: it keeps the time of the next attempt.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    backoff: Option<Backoff>,
    next_attempt: Duration,
}

impl Pacing {
    pub(crate) fn next_attempt(&self) -> Duration {
        self.next_attempt
    }

    /// Postpones the next attempt. The pauses are those of `backoff`, until the next `reset`.
    pub(crate) fn pause(&mut self, now: Duration, random: &mut SeededRandom, backoff: Backoff) {
        self.next_attempt = now + random.jitter(self.backoff.get_or_insert(backoff).next_span());
    }

    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Random numbers that a test can repeat.
#[derive(Debug, Default)]
pub(crate) struct SeededRandom(u64);

impl SeededRandom {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        // The algorithm is SplitMix64.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    pub(crate) fn jitter(&mut self, span: Duration) -> Duration {
        shortened(span, self.next())
    }
}

/// Returns a random duration between half of `span` and `span`.
pub(crate) fn jitter(span: Duration) -> Duration {
    shortened(span, random())
}

fn shortened(span: Duration, random: u64) -> Duration {
    let half = span / 2;
    half + half.mul_f64((random % 1024) as f64 / 1024.0)
}

/// Returns a random number for pauses, ids and the seeds of hash tables. Do not make secrets of it.
pub(crate) fn random() -> u64 {
    // Without its system call, `getrandom` opens a file, which fails while the host has used up its
    // descriptors. That must not panic, and a constant would make ids collide. Each `RandomState`
    // has other keys, which are derived from earlier randomness.
    getrandom::u64().unwrap_or_else(|_| RandomState::new().build_hasher().finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_pauses_double_up_to_the_maximum_and_return_to_the_minimum_on_reset() {
        let (floor, ceiling) = (Duration::from_millis(50), Duration::from_millis(400));
        let mut backoff = Backoff::new(floor, ceiling);
        for span in [50, 100, 200, 400, 400].map(Duration::from_millis) {
            let wait = backoff.next();
            assert!(span / 2 <= wait && wait <= span, "{wait:?} of {span:?}");
        }
        backoff.reset();
        assert!(backoff.next() <= floor);
    }
}
