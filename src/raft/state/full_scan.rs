//! Reads all rows of this member's tables and checks them: about once a day, and when another member reports damage.
//! The scan reads slowly enough not to affect client requests.
//!
//! ```text
//! a day has passed ─────────────────────────────┐
//! a defragmented copy does not match the hash ──┼─▶ read a part, pause, … ─┬─▶ all rows are correct
//! the receiver of a snapshot reports damage ────┘                          └─▶ damage: fail ─▶ the next start repairs
//! ```
//!
//! If a page changes on the disk, rows can become unreachable. A read of such a row reports a missing key, and no
//! checksum fails. Only a scan of all rows finds this damage ([`FullScan`]). Small states are scanned at each start.
//! This task is for large states, and for members that are rarely restarted.
//!
//! Invariants
//! - Damaged rows stop the member only if the scanned file is still in use, and the other voters are a majority without
//!   this member ([`State::report_damage`]).
//! - The scan reads from one view (an LMDB read transaction), which keeps LMDB from reusing pages. If the file grows
//!   too much, the scan ends, and begins again later.
//! - However many reports arrive, scans begin at least [`ScanTuning::rest_min`] apart.
//! - If a damaged page crashes the process inside LMDB, the next start does not crash again. The interrupted scan
//!   leaves a marker file, which makes that start check all pages before LMDB reads them.

use crate::error::{Fault, Reason};
use crate::lmdb::ScanMarker;
use crate::mvcc::{FullScan, View};
use crate::raft::rate_limit::RateLimiter;
use crate::raft::state::State;
use crate::raft::{drop_in_background, random_part_of, run_blocking};
use crate::tuning::{ScanTuning, tuning};
use futures::future::BoxFuture;
use std::num::NonZeroU64;
use std::sync::Arc;
use tokio::time::{sleep, timeout};

/// The rate of a scan. At this rate a state of 8 GiB, the largest default quota, takes four minutes. Large values are
/// read twice, so a state that consists of them takes eight minutes.
const BYTES_PER_SECOND: NonZeroU64 = NonZeroU64::new(32 << 20).expect("it is more than nothing");

/// The background task that scans all rows periodically and on request. `node` is the id of this member.
pub(crate) fn scan_periodically(state: Arc<State>, node: u64) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let limits = tuning().scan;
        let mut rest = limits.first / 2 + random_part_of(limits.first / 2);
        loop {
            // If a scan was requested during the previous scan, this wait ends at once.
            let is_doubted = timeout(rest, state.scan_requested.notified()).await.is_ok();
            let rows = state.rows().await;
            let result = match rows {
                Ok(rows) => state.scan_rows(rows, &limits).await,
                Err(fault) => Err(fault),
            };
            let is_answered = match result {
                Ok(ScanResult::AllRows(bytes)) => {
                    tracing::debug!(bytes, "all rows of the state are correct");
                    true
                }
                // No further scan is needed: a defragmented copy or a snapshot has replaced the
                // file, and all rows of the new file were checked when they were written.
                Ok(ScanResult::Replaced) => true,
                Ok(ScanResult::TooLong) => {
                    tracing::warn!(
                        "the scan of all rows was cancelled because the file of the state grew too much"
                    );
                    false
                }
                // The scan could not run, because too many LMDB read transactions are open. That is
                // not damage.
                Err(fault) if fault.reason() == &Reason::TooManyRequests => false,
                Err(fault) => {
                    state.report_damage(fault, &[node]);
                    true
                }
            };
            if is_doubted && !is_answered {
                state.request_scan();
            }
            if state.check().is_err() || state.store().is_err() {
                return;
            }
            sleep(limits.rest_min).await;
            rest =
                (limits.every - random_part_of(limits.every / 2)).saturating_sub(limits.rest_min);
        }
    })
}

/// A scan in progress. Its `Drop` hands the scan to a background thread, because dropping the scan can be slow: it may
/// close a large file that a snapshot or a defragmentation has replaced.
#[derive(Debug)]
struct RunningScan(Option<(ScanMarker, FullScan<View>)>);

impl RunningScan {
    fn step(&mut self, bytes_max: usize) -> Result<usize, Fault> {
        self.0.as_mut().map_or(Ok(0), |(_, scan)| scan.step(bytes_max))
    }
}

impl Drop for RunningScan {
    fn drop(&mut self) {
        drop_in_background(self.0.take());
    }
}

/// The result of a scan.
#[derive(Debug, PartialEq, Eq)]
enum ScanResult {
    /// All rows are correct. Contains their size in bytes.
    AllRows(u64),
    /// A snapshot or a defragmented copy has replaced the scanned file.
    Replaced,
    /// The scan was cancelled because the file has grown too much.
    TooLong,
}

impl State {
    /// Requests a scan, because rows of this member may be damaged.
    pub(crate) fn request_scan(&self) {
        self.scan_requested.notify_one();
    }

    /// A read transaction on the rows that have been written to the LMDB file, and the size of that file in bytes.
    async fn rows(self: &Arc<Self>) -> Result<(View, u64), Fault> {
        let view = self.flushed_view().await?;
        let bytes = view.store().bytes()?;
        Ok((view, bytes))
    }

    /// Checks all rows of `view` in rate-limited steps. `before` is the size of the LMDB file when the scan begins.
    async fn scan_rows(
        self: &Arc<Self>,
        (view, before): (View, u64),
        limits: &ScanTuning,
    ) -> Result<ScanResult, Fault> {
        let source = view.store();
        let growth = limits.growth.max(before / 4).min(self.growth_max(&source, before));
        let (rate_limiter, piece_bytes) = (RateLimiter::new(BYTES_PER_SECOND), limits.piece_bytes);
        let closed = |_| Fault::from_reason(Reason::Closed);
        let begun =
            run_blocking(move || RunningScan(Some((view.store().walk(), FullScan::new(view)))));
        let (mut scan, mut bytes) = (begun.await.map_err(closed)?, 0);
        loop {
            let step = run_blocking(move || {
                let read = scan.step(piece_bytes);
                (scan, read)
            });
            let read;
            (scan, read) = step.await.map_err(closed)?;
            // Damage in a file that was replaced in the meantime does not matter.
            if !self.store()?.is(&source) {
                return Ok(ScanResult::Replaced);
            }
            match read? {
                0 => return Ok(ScanResult::AllRows(bytes)),
                read => {
                    bytes += read as u64;
                    rate_limiter.after(read).await;
                }
            }
            if source.bytes()? > before.saturating_add(growth) {
                return Ok(ScanResult::TooLong);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::state::tests::{empty_state, op_entry};
    use crate::tuning::Tuning;
    use crate::types::Op;

    const SMALL: ScanTuning = ScanTuning { piece_bytes: 100, ..Tuning::SHIPPED.scan };

    async fn put_and_flush(state: &Arc<State>, indexes: std::ops::Range<u64>) {
        let put = |index| op_entry(index, Op::put(format!("k{index}"), vec![7; 500]));
        state.apply_for_test(&indexes.map(put).collect::<Vec<_>>());
        state.flush().await.unwrap();
    }

    #[tokio::test]
    async fn a_scan_reads_all_rows_and_ends_early_if_the_file_grows_too_much() {
        let (_dir, state) = empty_state();
        put_and_flush(&state, 1..100).await;
        let result = state.scan_rows(state.rows().await.unwrap(), &SMALL).await.unwrap();
        // A large value is read twice: with its key, and as a row of its own.
        assert!(matches!(result, ScanResult::AllRows(100_000..)), "{result:?}");
        let rows = state.rows().await.unwrap();
        for part in 1..40 {
            put_and_flush(&state, part * 100..part * 100 + 100).await;
        }
        let limits = ScanTuning { growth: 1 << 20, ..SMALL };
        assert_eq!(state.scan_rows(rows, &limits).await.unwrap(), ScanResult::TooLong);
    }

    #[tokio::test(start_paused = true)]
    async fn several_pending_scan_requests_wake_the_scan_task_only_once() {
        let (_dir, state) = empty_state();
        state.request_scan();
        state.request_scan();
        timeout(SMALL.every, state.scan_requested.notified()).await.unwrap();
        timeout(SMALL.every, state.scan_requested.notified()).await.unwrap_err();
    }
}
