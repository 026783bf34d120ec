//! Decides when applied entries are flushed from memory to the tables. The entries are already durable in the log.
//!
//! A flush rewrites a whole page even for a small change. So the member collects a stream of small writes for up to
//! `Tuning::flush_collect_time`, and writes each changed page only once. It flushes sooner in two cases:
//!
//! - No new writes arrive, or the quota or the disk is nearly exhausted. The used space is measured only at a flush, so
//!   waiting would leave the quota check with an outdated size.
//! - The collected entries have become large. A large flush delays the syncs of the log, for which all writes wait.
//!
//! When the writes pause, the member also writes the rows that large flushes have deferred. That frees their memory,
//! and shortens the next start.

use super::quota::Space;
use crate::tuning::tuning;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the member checks whether a flush is due, while it has unflushed entries.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The entries that are applied but not flushed.
#[derive(Clone, Copy)]
struct Unflushed {
    age: Duration,
    bytes: u64,
    /// The part of `bytes` that was added since the previous check. `is_due` expects the same growth by the next check.
    new_bytes: u64,
    /// Whether entries were applied since the previous check.
    is_growing: bool,
    /// Whether the group refuses writes for lack of space, or these entries bring the used space close to the quota.
    is_space_short: bool,
}

impl Unflushed {
    fn is_due(self) -> bool {
        !self.is_growing
            || self.is_space_short
            || self.bytes + self.new_bytes >= tuning().flush_collect_bytes
            || self.age >= tuning().flush_collect_time
    }
}

pub(crate) fn flush_in_time(space: Arc<Space>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let state = &space.local.state;
        let mut progress = state.progress_changes();
        loop {
            let mut pause = CHECK_EVERY;
            while state.store().is_ok_and(|store| store.has_deferred_rows()) {
                sleep(pause).await;
                if progress.has_changed().unwrap_or(true) {
                    break;
                }
                let Ok((_, took)) = state.write_deferred().await else { break };
                pause = took.min(CHECK_EVERY);
            }
            if progress.changed().await.is_err() {
                return;
            }
            let first = Instant::now();
            let mut bytes_before = 0;
            loop {
                sleep(CHECK_EVERY).await;
                let is_growing = progress.borrow_and_update().has_changed();
                let bytes = state.version().map_or(0, |version| version.bytes_ahead());
                let new_bytes = bytes.saturating_sub(bytes_before);
                bytes_before = bytes;
                let is_space_short =
                    space.is_short_of_room() || space.quota.is_short(state.used() + bytes, true);
                let unflushed = Unflushed {
                    age: first.elapsed(),
                    bytes,
                    new_bytes,
                    is_growing,
                    is_space_short,
                };
                if unflushed.is_due() {
                    break;
                }
            }
            // Ignore the result: a failed flush has already reported its fault.
            let _ = state.flush().await;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_is_postponed_only_during_a_steady_stream_of_small_writes() {
        let slow = Unflushed {
            age: CHECK_EVERY,
            bytes: 50_000,
            new_bytes: 50_000,
            is_growing: true,
            is_space_short: false,
        };
        assert!(!slow.is_due());
        assert!(Unflushed { is_growing: false, ..slow }.is_due());
        assert!(Unflushed { is_space_short: true, ..slow }.is_due());
        assert!(Unflushed { bytes: tuning().flush_collect_bytes, ..slow }.is_due());
        let half = tuning().flush_collect_bytes / 2;
        assert!(!Unflushed { bytes: half, ..slow }.is_due());
        assert!(Unflushed { bytes: half, new_bytes: half, ..slow }.is_due());
        assert!(Unflushed { age: tuning().flush_collect_time, ..slow }.is_due());
    }
}
