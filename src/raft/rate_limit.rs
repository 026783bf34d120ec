//! Limits the rate of bulk transfers, so that client requests still get enough disk, network and processor time.
//!
//! ```text
//! chunk ── due ──▶ chunk ── due ──▶ chunk …        after a chunk of n bytes the next one is due n / rate later
//! ```
//!
//! A transfer that falls behind does not catch up: after a slow disk has delayed a chunk, a burst would slow it more.
//!
//! A long transfer of the state is costly for the sender: its log is not purged, and LMDB grows its file instead of
//! reusing pages. So [`TransferLimit`] cancels a transfer that stays far below its share of the rate, or during which
//! the file has grown so much that the disk or LMDB's memory map could fill up.
//!
//! If a transfer was cancelled because the file grew, the next attempt can run longer: LMDB first reuses the pages that
//! the cancellation has freed, and only then grows the file.

use crate::error::Reason;
use crate::tuning::Tuning;
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The size of the chunks in which a state is sent.
pub(crate) const CHUNK_BYTES: usize = Tuning::SHIPPED.snapshot_chunk_bytes;
/// The lowest rate that can be configured, in bytes per second. At this rate a chunk takes half a second, so the call
/// for a chunk does not time out even if several transfers share the rate.
pub(crate) const RATE_MIN: u64 = 1 << 20;
/// No transfer is cancelled for being slow before this time has passed.
const FLOOR: Duration = Duration::from_secs(600);
/// How many times slower than its share of the rate a transfer may be, to allow for a busy receiver. It is cancelled
/// once it has taken longer than [`FLOOR`] + `SLACK` × (bytes sent / its share of the rate).
const SLACK: u32 = 8;
/// The longest wait after one chunk. Without this cap, a very low rate could overflow the `Instant` of the next chunk.
const LONGEST: Duration = Duration::from_secs(60);

/// A rate limiter. Clones share the rate.
#[derive(Clone, Debug)]
pub(crate) struct RateLimiter {
    bytes_per_second: NonZeroU64,
    floor: Duration,
    due: Arc<Mutex<Instant>>,
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: NonZeroU64) -> Self {
        Self { bytes_per_second, floor: FLOOR, due: Arc::new(Mutex::new(Instant::now())) }
    }

    /// How long `bytes` take at this rate.
    fn time_of(&self, bytes: u64) -> Duration {
        let seconds = bytes as f64 / self.bytes_per_second.get() as f64;
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
    }

    /// Waits after a chunk of `bytes` until the next one is due.
    ///
    /// # Cancel safety
    /// If this is dropped, the chunk still counts towards the rate.
    pub(crate) fn after(&self, bytes: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let due = self.next(bytes);
            sleep_until(due).await;
        })
    }

    /// The pause after a chunk of `bytes` that has taken `took`, if the rate is only a minimum. It
    /// leaves half of the time to the group's writes, so the transfer slows down as the machine does.
    pub(crate) fn pause_beside_writes(&self, bytes: usize, took: Duration) -> Duration {
        took.min(self.time_of(bytes as u64).saturating_sub(took))
    }

    fn next(&self, bytes: usize) -> Instant {
        let takes = self.time_of(bytes as u64);
        let mut due = self.due.lock().ignore_poison();
        *due = (*due + takes.min(LONGEST)).max(Instant::now());
        *due
    }
}

/// Counts operations in progress, such as snapshots that are being sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransferCounter(Arc<AtomicUsize>);

impl TransferCounter {
    /// Counts one more operation, until the guard is dropped.
    pub(crate) fn begin(&self) -> CountGuard {
        self.0.fetch_add(1, Ordering::SeqCst);
        CountGuard(Arc::clone(&self.0))
    }

    pub(crate) fn is_any(&self) -> bool {
        self.0.load(Ordering::SeqCst) > 0
    }
}

/// Keeps one operation counted.
#[derive(Debug)]
pub(crate) struct CountGuard(Arc<AtomicUsize>);

impl CountGuard {
    /// The number of operations in progress, including the operation of this guard.
    pub(crate) fn all(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Decides when to cancel one transfer of the whole state: if it is too slow, or the sender's file grows too large.
#[derive(Debug)]
pub(crate) struct TransferLimit {
    begun: Instant,
    /// The largest number of transfers that have shared the rate at the same time.
    shared_by: usize,
    /// The sender's LMDB file grows during a transfer. Above this size in bytes, the transfer is cancelled.
    file_max: u64,
}

impl TransferLimit {
    pub(crate) fn begin(file_max: u64) -> Self {
        Self { begun: Instant::now(), shared_by: 1, file_max }
    }

    /// Fails if the transfer is too slow or the sender's file is too large. `bytes` were sent so far, `file` is the
    /// size of the file, and `sharing` is the number of transfers that share the rate.
    pub(crate) fn check(
        &mut self,
        rate_limiter: &RateLimiter,
        (bytes, file): (u64, u64),
        sharing: usize,
    ) -> Result<(), Reason> {
        self.shared_by = self.shared_by.max(sharing);
        let shares = u32::try_from(self.shared_by).unwrap_or(u32::MAX).saturating_mul(SLACK);
        let (took, slow) =
            (self.begun.elapsed(), rate_limiter.time_of(bytes).saturating_mul(shares));
        if file <= self.file_max && took <= rate_limiter.floor.saturating_add(slow) {
            return Ok(());
        }
        Err(Reason::TransferTooSlow { bytes, took })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl RateLimiter {
        /// A rate limiter for which [`FLOOR`] is zero.
        pub(crate) fn impatient(self) -> Self {
            Self { floor: Duration::ZERO, ..self }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn chunks_never_exceed_the_rate_even_after_a_pause_or_from_two_senders() {
        let rate_limiter = RateLimiter::new(NonZeroU64::new(1 << 20).unwrap());
        let begin = Instant::now();
        for _ in 0..64 {
            // The time that it takes to send a chunk is not added to the interval between two chunks.
            tokio::time::advance(Duration::from_millis(10)).await;
            rate_limiter.after(64 << 10).await;
        }
        let took = begin.elapsed();
        assert!((Duration::from_secs(4)..Duration::from_millis(4010)).contains(&took), "{took:?}");

        tokio::time::advance(Duration::from_secs(60)).await;
        let begin = Instant::now();
        rate_limiter.after(1 << 20).await;
        rate_limiter.after(1 << 20).await;
        assert!(begin.elapsed() >= Duration::from_secs(1), "a pause is no credit");

        let begin = Instant::now();
        let (one, other) = (rate_limiter.clone(), rate_limiter);
        futures::future::join(one.after(1 << 20), other.after(1 << 20)).await;
        assert!(begin.elapsed() >= Duration::from_secs(2), "both together");
    }

    #[test]
    fn beside_writes_a_transfer_takes_half_of_the_time_but_keeps_the_rate() {
        let rate_limiter = RateLimiter::new(NonZeroU64::new(1000).unwrap());
        for (took, pause) in [(10, 10), (500, 500), (800, 200), (1500, 0)] {
            let [took, pause] = [took, pause].map(Duration::from_millis);
            assert_eq!(rate_limiter.pause_beside_writes(1000, took), pause);
        }
    }

    /// A receiver takes ten seconds for each chunk, so no single call times out. The transfer must still be cancelled:
    /// it would take days, and the sender's file would grow all that time.
    #[tokio::test(start_paused = true)]
    async fn a_transfer_far_below_its_share_of_the_rate_is_cancelled() {
        const PIECE: u64 = 512 << 10;
        let rate_limiter = RateLimiter::new(NonZeroU64::new(16 << 20).unwrap());
        let slowly = async |each: Duration, sharing: usize| {
            let mut transfer = TransferLimit::begin(0);
            for pieces in 1..=20_000 {
                tokio::time::advance(each).await;
                // Let the other transfers end halfway, so that this transfer no longer shares the rate.
                let sharing = if pieces < 10_000 { sharing } else { 1 };
                transfer.check(&rate_limiter, (pieces * PIECE, 0), sharing)?;
            }
            Ok::<_, Reason>(())
        };
        let given_up = slowly(Duration::from_secs(10), 1).await.unwrap_err();
        let Reason::TransferTooSlow { bytes, took } = given_up else { panic!("{given_up:?}") };
        assert_eq!(took.as_secs(), bytes / PIECE * 10);
        assert!((FLOOR..FLOOR + Duration::from_secs(60)).contains(&took), "{took:?}");
        // An eighth of the rate is enough. If several transfers share the rate, an eighth of one share is enough.
        slowly(Duration::from_millis(240), 1).await.unwrap();
        slowly(Duration::from_millis(400), 1).await.unwrap_err();
        slowly(Duration::from_millis(400), 20).await.unwrap();
        // A transfer that has sent nothing is cancelled after `FLOOR`.
        let mut transfer = TransferLimit::begin(0);
        tokio::time::advance(FLOOR).await;
        transfer.check(&rate_limiter, (0, 0), 1).unwrap();
        tokio::time::advance(Duration::from_secs(1)).await;
        transfer.check(&rate_limiter, (0, 0), 1).unwrap_err();
        transfer.check(&rate_limiter, (u64::MAX, 0), usize::MAX).unwrap();
    }
}
