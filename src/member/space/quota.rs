//! Raises the space alarm when the quota or the disk is exhausted, and frees space while the alarm lasts.
//!
//! ```text
//! shortage   begins when                                      history is compacted, half by half
//! rows       the rows reach the quota, and not by history     yes
//! tables     free disk space + free pages < the reserve       only if there is no `log` shortage
//! log        free disk space < half of the reserve            no
//!
//! any shortage on the leader ──────▶ alarm (a log entry) ─▶ writes that need space are refused
//! `tables` or `log` on any member ─▶ that member purges its log earlier
//! ```
//!
//! Until the leader knows that the quota is reached by rows that [no compaction](super::history_size) can free, writes
//! wait instead.
//!
//! The *reserve* is the disk space that should stay free. There are two thresholds because the *tables* (the state's
//! LMDB file) can reuse their free pages, while the log needs free space on the disk. A member whose disk is full
//! fails, without losing data. The alarm prevents that on the leader, and clears by itself when there is space again.
//!
//! Invariants
//! - Only the space of the leader counts, and the alarm is an entry in the log. If each member decided for itself, they
//!   would disagree about which writes are refused.
//! - History (the old revisions of keys) is compacted early only if that frees space. So the leader decides only after
//!   it has applied all entries, and after the rows of earlier compactions have been deleted from the tables.
//! - Deletes and compactions are never refused, because they can end the alarm.

use crate::api::Command;
use crate::lmdb;
use crate::member::local_member::LocalMember;
use crate::raft::config::{History, Quota};
use crate::types::Revision;
use futures::future::BoxFuture;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often the free space is checked.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(200);

/// The upper and lower bounds of the reserve, in bytes. The reserve leaves room for running writes, the log, and the
/// commands that are allowed during an alarm. It is a sixteenth of the disk, clamped between `RESERVE_MIN` (a few files
/// of the log) and `RESERVE`, and never more than a quarter of the disk.
const RESERVE: u64 = 256 << 20;
pub(crate) const RESERVE_MIN: u64 = 96 << 20;

/// This member's storage quota, and whether its disk is nearly full.
#[derive(Debug)]
pub(crate) struct Space {
    pub(crate) local: Arc<LocalMember>,
    pub(crate) quota: Quota,
    /// The directory of the log, if it is not in the data directory.
    log_dir: Option<PathBuf>,
    is_disk_short: AtomicBool,
    /// Whether a compaction could not help if the quota is reached.
    pub(super) is_quota_of_data: AtomicBool,
}

impl Space {
    pub(crate) fn new(
        local: Arc<LocalMember>,
        quota: Quota,
        history: History,
        log_dir: Option<PathBuf>,
    ) -> Self {
        let is_quota_of_data = AtomicBool::new(history == History::All);
        Self { local, quota, log_dir, is_disk_short: AtomicBool::new(false), is_quota_of_data }
    }

    /// Whether this member refuses writes that need space. Every member does so while the *space alarm*, a flag in the
    /// replicated state, is raised. A leader whose disk is exhausted refuses them even before it has raised
    /// the alarm.
    pub(crate) fn is_short_of_room(&self) -> bool {
        let Ok(version) = self.local.state.version() else { return false };
        // Only the space of the leader counts. Otherwise a follower without space could go on refusing writes that the
        // leader would accept.
        version.is_short_of_room() || (self.is_disk_short() && self.local.leader.current().is_me)
    }

    /// Whether the leader has to hold back the writes that need space: the quota may be reached. A
    /// flush, a compaction or the alarm soon ends that.
    pub(crate) fn holds_writes(&self) -> bool {
        let Ok(version) = self.local.state.version() else { return false };
        let used = self.local.state.used() + version.bytes_ahead();
        self.quota.is_short(used, false) && !version.is_short_of_room()
    }

    /// Whether this member's disk was nearly full at the latest check.
    pub(crate) fn is_disk_short(&self) -> bool {
        self.is_disk_short.load(Ordering::Relaxed)
    }
}

/// Which limits this member has reached: the quota, or the disk space for the tables or for the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Shortage {
    /// The rows have reached the quota.
    rows: bool,
    /// The LMDB tables lack disk space, even if the free pages of their file are counted.
    tables: bool,
    /// The Raft log lacks disk space.
    log: bool,
}

impl Shortage {
    /// Measures the space of this member. If there was a shortage before (`was_short`), requires an extra margin of
    /// free space to end it, so that the alarm does not flap.
    fn of(space: &Space, was_short: bool) -> Self {
        let state = &space.local.state;
        let rows = space.quota.is_short(state.used(), was_short)
            && (was_short || space.is_quota_of_data.load(Ordering::Relaxed));
        // Entries that are applied in memory, but not yet written to the tables, will need disk space too.
        let ahead = state.version().map_or(0, |version| version.bytes_ahead());
        let (tables, log) = match state.disk() {
            Some((disk, free)) => {
                let left = disk.left.saturating_sub(ahead);
                disk_shortage(lmdb::DiskSpace { left, ..disk }, free, was_short)
            }
            None => (false, false),
        };
        // A log in a directory of its own can be on another disk.
        let log_disk = space.log_dir.as_deref().and_then(lmdb::disk_space);
        let log = log || log_disk.is_some_and(|disk| disk_shortage(disk, 0, was_short).1);
        Self { rows, tables, log }
    }

    fn is_any(self) -> bool {
        self.rows || self.tables || self.log
    }
}

/// Returns two flags: whether the tables lack disk space, and whether the log does. `free` is the total size of the
/// free pages in the file of the tables.
fn disk_shortage(disk: lmdb::DiskSpace, free: u64, was_short: bool) -> (bool, bool) {
    let reserve = (disk.all / 16).clamp(RESERVE_MIN, RESERVE).min(disk.all / 4);
    let needed = if was_short { reserve / 4 * 5 } else { reserve };
    (disk.left.saturating_add(free) < needed, disk.left < needed / 2)
}

/// Whether `disk` has enough free space to end a shortage.
pub(crate) fn has_room(disk: lmdb::DiskSpace) -> bool {
    disk_shortage(disk, 0, true) == (false, false)
}

/// Periodically measures this member's space. While this member leads, also raises or clears the space alarm.
pub(crate) fn watch_space(space: Arc<Space>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let local = &space.local;
        loop {
            local.cadence.next(CHECK_EVERY).await;
            let Ok(version) = local.state.version() else { return };
            let was_short = version.is_short_of_room();
            let shortage = Shortage::of(&space, was_short);
            space.is_disk_short.store(shortage.tables || shortage.log, Ordering::Relaxed);
            let is_near_quota = local.state.used() > space.quota.0 / 4 * 3;
            local.state.is_space_scarce.store(was_short || is_near_quota, Ordering::Relaxed);
            if shortage.is_any() != was_short && local.leader.current().is_me {
                let (used, quota) = (local.state.used(), space.quota.0);
                match shortage {
                    Shortage { rows: true, .. } => {
                        tracing::warn!(used, quota, "the quota is used up")
                    }
                    Shortage { rows: false, .. } if shortage.is_any() => {
                        tracing::warn!("the disk is nearly full")
                    }
                    Shortage { .. } => tracing::info!(used, quota, "there is free space again"),
                }
                local.propose(Command::SpaceAlarm { is_raised: shortage.is_any() }).await;
            }
        }
    })
}

/// While the alarm lasts and this member leads, repeatedly compacts the older half of the remaining history, if that
/// can help to end the alarm. Accepting writes again is more important than keeping history.
pub(crate) fn compact_for_space(space: Arc<Space>, history: History) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if matches!(history, History::All) {
            return;
        }
        let local = &space.local;
        loop {
            local.cadence.next(CHECK_EVERY).await;
            let Ok(version) = local.state.version() else { return };
            let before = local.leader.current();
            if !version.is_short_of_room() || !before.is_me || local.catch_up().await.is_err() {
                continue;
            }
            // Flush, because the rows of compacted history are deleted only after the `Compact`
            // command was flushed.
            if local.state.flush().await.is_err() {
                return;
            }
            // Check that the rows of earlier compactions are deleted, and only then measure the
            // space. In the other order, rows deleted between the two steps would count as used,
            // and more history would be compacted than needed.
            let is_removed = !local.state.has_history_to_remove();
            let Ok(version) = local.state.version() else { return };
            let Shortage { rows, tables, log } = Shortage::of(&space, true);
            // Compaction frees pages for the tables, but no disk space. So it cannot end a shortage
            // of the log.
            let would_help = version.is_short_of_room() && (rows || (tables && !log));
            let (newest, first) = (version.revision().get(), version.compact_revision().get());
            let half = (newest - first).div_ceil(2);
            let still_leads = local.leader.current().has_lasted_since(&before);
            if is_removed && would_help && half > 0 && still_leads {
                local.propose(Command::Compact(Revision::from(first + half))).await;
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_shortage_ends_only_when_free_space_is_a_quarter_above_its_threshold() {
        // Each pair is the size of a disk in bytes, and its expected reserve in MiB.
        for (all, reserve) in [(100 << 20, 25), (1 << 30, 96), (2 << 30, 128), (1 << 40, 256)] {
            let part = |percent: u64| ((reserve * percent) << 20) / 100;
            let mut was_short = false;
            for (left, free, tables, log) in [
                (100, 0, false, false),
                (99, 0, true, false),
                (124, 0, true, false),
                (125, 0, false, false),
                (50, 50, false, false),
                (49, 100, false, true),
                (62, 100, false, true),
                (70, 50, true, false),
                (70, 60, false, false),
                (0, 0, true, true),
            ] {
                let disk = lmdb::DiskSpace { all, left: part(left) };
                let shortage = disk_shortage(disk, part(free), was_short);
                assert_eq!(shortage, (tables, log), "{left} % and {free} % of {reserve} MiB");
                was_short = tables || log;
            }
        }
        let unknown = lmdb::DiskSpace { all: 0, left: 0 };
        assert_eq!(disk_shortage(unknown, 0, false), (false, false), "a file system without sizes");
    }
}
