//! Rule 11 of the [rules](super::rules): how the Raft leader finds out that a joiner uses its
//! store.
//!
//! A clone of the store, such as a staging database that was filled from a dump, has the leader's
//! address and a recent nonce. Its replicas must not join the original group. The clone lacks all
//! later writes, so a joiner has to show one of those:
//!
//! ```text
//! joiner asks ─▶ leader writes the record ─▶ joiner reads it ─▶ joiner asks, with that nonce
//! ```
//!
//! The leader tells a joiner only the nonces that it has written since the first request. A replica
//! of any version follows a leader only if its own record has one of the nonces that it was told.

use crate::util::vec_map::VecMap;
use std::time::Duration;
use tokio::time::Instant;

/// How many of the latest nonces a replica remembers.
pub(super) const NONCES_KEPT: usize = 16;

/// The joiners by process.
#[derive(Debug, Default)]
pub(super) struct Joiners(VecMap<u64, Joiner>);

#[derive(Debug)]
struct Joiner {
    first_asked: Instant,
    /// The nonces written since then, the newest first.
    nonces: Vec<u64>,
}

impl Joiners {
    pub(super) fn note_write(&mut self, nonce: u64) {
        for joiner in self.0.values_mut() {
            joiner.nonces.insert(0, nonce);
            joiner.nonces.truncate(NONCES_KEPT);
        }
    }

    /// The nonces written since `process` has first asked. `None` if this is its first request. A
    /// request counts for the time `valid`, so that a later clone of the store does not pass
    /// either.
    pub(super) fn ask(&mut self, now: Instant, process: u64, valid: Duration) -> Option<Vec<u64>> {
        self.0.retain(|_, joiner| now - joiner.first_asked < valid);
        let written = self.0.get(&process).map(|joiner| joiner.nonces.clone());
        self.0.get_or_insert_with(process, || Joiner { first_asked: now, nonces: Vec::new() });
        written
    }
}
