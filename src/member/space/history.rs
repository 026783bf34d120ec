//! The leader's tasks that compact history (the old revisions of keys), and that forget inactive clients. To forget a
//! client is to drop the record that deduplicates its retried writes.
//!
//! Every member runs these tasks, and they wait unless the member leads. Each decision becomes a command in the log, so
//! that all members make the same change. A *tick* is a command that tells the state that a fixed interval has passed;
//! the state measures the age of history and clients in ticks.
//!
//! Invariant: history ages by the clock of one leader. A leader starts measuring time only after a quorum has confirmed
//! its leadership, and a tick is valid only in the term of the leader that proposed it.

use crate::api::{CLIENT_TICKS, Command, HISTORY_TICKS, Proposal};
use crate::member::local_member::LocalMember;
use crate::mvcc::StateVersion;
use crate::raft::calls;
use crate::raft::config::History;
use crate::tuning::tuning;
use crate::types::Revision;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// For how long history is kept by default.
const DEFAULT_AGE: Duration = Duration::from_secs(3600);
/// How often the number of revisions in the history is checked.
const CHECK_HISTORY_EVERY: Duration = Duration::from_secs(1);
/// `wait_interval` measures the time between two ticks in pieces of at most this length. If the leader changes, only
/// the current piece goes uncounted.
const PIECE_MAX: Duration = Duration::from_secs(60);

/// Compacts history according to the configuration, while this member leads.
pub(crate) fn compact_history(local: Arc<LocalMember>, history: History) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        match history {
            History::All => {}
            History::Bounded => compact_by_age(&local, DEFAULT_AGE).await,
            History::For(time) => compact_by_age(&local, time).await,
            History::Revisions(kept) => compact_by_count(&local, kept).await,
        }
    })
}

/// Keeps history for the period `time`. Proposes a `HistoryTick` ten times per period, and each tick compacts the
/// revisions that have become older than the period.
async fn compact_by_age(local: &LocalMember, time: Duration) {
    while let Some(deciding_term) =
        wait_interval(local, time / HISTORY_TICKS as u32, StateVersion::history_ticks).await
    {
        if local.state.version().is_ok_and(|version| version.has_aging_history()) {
            let tick = Proposal::from(Command::HistoryTick { deciding_term });
            let _ = calls::client_write(&local.raft, tick.into()).await;
        }
    }
}

/// Waits until this member has led for `time` since the last tick, and returns its current term. `mark` reads a value
/// from the state that changes when a tick takes effect. Returns `None` after the shutdown.
///
/// `time` is measured in equal pieces, so that a short loss of the leadership discards only the current piece. A tick
/// of any leader resets the count of pieces.
///
/// A piece counts only if this member has led throughout it, and had applied all earlier entries when it began.
/// Otherwise this member could overlook a tick among those entries.
async fn wait_interval<M: PartialEq>(
    local: &LocalMember,
    time: Duration,
    mark: impl Fn(&StateVersion) -> M,
) -> Option<u64> {
    let pieces = pieces(time);
    let (mut led, mut last) = (0, None);
    loop {
        let before = local.leader.current();
        let has_begun = before.is_me && local.catch_up().await.is_ok();
        let begin = mark(&*local.state.version().ok()?);
        sleep(time / pieces).await;
        let end = mark(&*local.state.version().ok()?);
        if last.as_ref() != Some(&begin) || begin != end {
            led = 0;
        }
        let counts = has_begun && begin == end && local.leader.current().has_lasted_since(&before);
        last = Some(end);
        if counts {
            led += 1;
            if led == pieces {
                return Some(before.term);
            }
        }
    }
}

/// Into how many equal pieces `wait_interval` divides `time`: at least two, and none longer than `PIECE_MAX`.
fn pieces(time: Duration) -> u32 {
    let pieces = time.as_secs().div_ceil(PIECE_MAX.as_secs());
    u32::try_from(pieces).unwrap_or(u32::MAX).max(2)
}

/// Compacts the history to the newest `kept` revisions.
async fn compact_by_count(local: &LocalMember, kept: u64) {
    loop {
        local.cadence.next(CHECK_HISTORY_EVERY).await;
        let Ok(version) = local.state.version() else { return };
        let first = version.revision().get().saturating_sub(kept);
        let old = first.saturating_sub(version.compact_revision().get());
        if local.leader.current().is_me && old > kept / HISTORY_TICKS as u64 {
            local.propose(Command::Compact(Revision::from(first))).await;
        }
    }
}

/// Proposes the ticks after which inactive clients are forgotten, while this member leads.
pub(crate) fn forget_clients(local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let time = tuning().client_idle / u32::try_from(CLIENT_TICKS).unwrap_or(1);
        while let Some(deciding_term) =
            wait_interval(&local, time, StateVersion::client_ticks).await
        {
            if local.state.version().is_ok_and(|version| version.has_clients()) {
                local.propose(Command::ClientTick { deciding_term }).await;
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change of the leader discards the current piece, so longer pieces could keep history for longer than promised.
    #[test]
    fn the_interval_between_history_ticks_is_split_into_sleeps_of_at_most_a_minute() {
        for seconds in [1, 59, 119, 121, 126, 360, 8640, 10 * 86_400] {
            let pieces = pieces(Duration::from_secs(seconds));
            let piece = Duration::from_secs(seconds) / pieces;
            assert!(
                pieces >= 2 && piece < PIECE_MAX + Duration::from_secs(1),
                "{seconds}: {piece:?}"
            );
        }
    }
}
