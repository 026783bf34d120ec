//! Limits the size of the log, and reports a slow disk.
//!
//! A follower answers only after it has synced its log, and the leader counts towards the quorum only after it has
//! synced its own. So a sync that takes as long as an election timeout slows down all writes, or costs the leader its
//! leadership. Without the warning of `DiskSpeed`, an operator would not see that the disk is the cause.

use super::quota::Space;
use crate::logging::{Due, LoggedCondition};
use crate::member::local_member::LocalMember;
use crate::raft::Types;
use crate::raft::calls::{self, Trigger};
use crate::raft::config::Retention;
use crate::raft::log::LogStore;
use crate::tuning::tuning;
use futures::future::BoxFuture;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often the size of the log is checked.
const LOG_CHECK_EVERY: Duration = Duration::from_millis(400);
/// How long to wait for a purge before the size is checked again.
const PURGE_LIMIT: Duration = Duration::from_secs(5);
/// The time limit for creating a snapshot, which only has to flush the applied state to the disk.
const SNAPSHOT_LIMIT: Duration = Duration::from_secs(30);

/// Purges the log when it has too many bytes. openraft limits only the number of entries, and thirty thousand large
/// entries can take many gigabytes.
///
/// The limit is `retention.bytes`, or an eighth of the disk if that is less. While the disk is nearly full, the limit
/// is divided by 16, which forces a purge and frees space. Otherwise the log might never be purged: client writes are
/// refused, so the log stops growing and never reaches its usual limit.
///
/// openraft does not purge entries that a reachable follower still needs, so a slow follower could block the purge for
/// ever. This task therefore stores the index of the purge in `log_cut`. If a follower is behind that index, the
/// [`network`](crate::raft::replication::network) reports it to openraft as unreachable, and it gets a snapshot.
pub(crate) fn bound_log(
    space: Arc<Space>,
    log: LogStore,
    retention: Retention,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (local, state) = (&space.local, &space.local.state);
        // The log can free only whole files, so a small or full disk does not lower the limit below
        // two files.
        let least = 2 * retention.segment_bytes();
        loop {
            let disk = state.disk().map_or(u64::MAX, |(disk, _)| disk.all);
            let most = retention.bytes.min((disk / 8).max(least));
            let most = if space.is_disk_short() { most.min((most / 16).max(least)) } else { most };
            state.log_bytes_max.store(most, Ordering::Relaxed);
            if log.bytes() <= most {
                state.log_cut.store(0, Ordering::Relaxed);
            } else if let Some(upto) = cut_log(local).await {
                state.log_cut.store(upto, Ordering::Relaxed);
                // Wait until the purge is done. Otherwise the next `cut_log` could ask for a lower
                // index than `upto`.
                let mut metrics = local.raft.metrics();
                let is_purged = async {
                    let is_behind = |it: &RaftMetrics<Types>| {
                        it.purged.as_ref().is_none_or(|id| id.index < upto)
                    };
                    while is_behind(&metrics.borrow_watched()) {
                        metrics.changed().await.ok()?;
                    }
                    Some(())
                };
                // openraft may delay the purge until a running call to a follower has ended. So
                // wait at least `timing.patience()`, which is twice the usual timeout of such a
                // call.
                let patience = PURGE_LIMIT.max(local.timing.patience());
                let _ = timeout(patience, is_purged).await;
                // Force the log to write the purge. It would otherwise defer that until a later
                // write, which may never come: on a full disk client writes are refused.
                let _ = log.flush().await;
            }
            // A fault of the log stops the member in another task.
            let _ = log.remove_purged_files().await;
            local.cadence.next(LOG_CHECK_EVERY).await;
        }
    })
}

/// Creates a snapshot of the applied entries, and purges the older three quarters of the log. Returns the index up to
/// which the log is being purged.
pub(crate) fn cut_log(local: &LocalMember) -> BoxFuture<'_, Option<u64>> {
    Box::pin(async move {
        let applied = local.progress().applied?;
        calls::trigger(&local.raft, Trigger::Snapshot).await.ok()?;
        let mut metrics = local.raft.metrics();
        let created = async {
            loop {
                let (snapshot, purged) = {
                    let metrics = metrics.borrow_watched();
                    (metrics.snapshot.map(|id| id.index), metrics.purged.map(|id| id.index))
                };
                if let Some(snapshot) = snapshot.filter(|snapshot| *snapshot >= applied) {
                    return Some((snapshot, purged.unwrap_or(0)));
                }
                metrics.changed().await.ok()?;
            }
        };
        // The wait can time out, because the state machine postpones new snapshots while a follower
        // receives one. The caller tries again later.
        let (snapshot, purged) = timeout(SNAPSHOT_LIMIT, created).await.ok()??;
        // Purge at least as far as openraft does by itself after a snapshot, which leaves only the
        // last `kept` entries. openraft would ignore a request for a lower index.
        let kept = local.raft.config().max_in_snapshot_log_to_keep;
        let upto =
            (applied - applied.saturating_sub(purged) / 4).max(snapshot.saturating_sub(kept));
        // The request for the purge fails only if openraft has stopped.
        calls::trigger(&local.raft, Trigger::PurgeLog { upto }).await.ok()?;
        Some(upto)
    })
}

/// Warns when syncs of the log take too long, and when they are fast again.
#[derive(Debug)]
pub(crate) struct DiskSpeed {
    slow: LoggedCondition,
    /// When a slow sync was last seen.
    last: Option<Instant>,
}

impl DiskSpeed {
    pub(crate) fn new() -> Self {
        Self { slow: LoggedCondition::new(Duration::ZERO), last: None }
    }

    /// Returns whether the disk counts as slow. Call this with every heartbeat.
    pub(crate) fn check(&mut self, local: &LocalMember, log: &LogStore) -> bool {
        let (node, dir) = (local.identity.node, log.dir().display());
        let took = log.slowest_flush();
        if took < local.timing.election_max() / 2 {
            let was_slow =
                self.last.is_some_and(|last| last.elapsed() < tuning().disk_recovered_after);
            if !was_slow && self.slow.ends().is_some() {
                tracing::warn!(node, %dir, "the disk is fast enough again");
            }
            return was_slow;
        }
        self.last = Some(Instant::now());
        let effect = if local.leader.current().is_me {
            "writes wait for it, and another member may take the lead"
        } else {
            "this member answers its leader late, and writes may wait for it"
        };
        match self.slow.holds() {
            Some(Due::Begins) => {
                tracing::warn!(node, %dir, ?took, "the disk is slow to flush the log: {effect}");
            }
            Some(Due::Lasts(lasted)) => {
                tracing::warn!(node, %dir, ?took, ?lasted, "the disk is still slow to flush the log: {effect}");
            }
            None => {}
        }
        true
    }
}
