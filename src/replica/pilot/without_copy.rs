//! After a fault of its disk, a replica goes on as a client, and tries the disk again now and then.
//!
//! ```text
//! a fault ─▶ the member stops in the background ─▶ a test write succeeds ─┬─▶ the member restarts
//!                                                                         └─▶ a new member joins
//! ```
//!
//! Invariants
//! - The replica's port stays closed. Its folder may have the last copy of a write, so the other
//!   replicas must treat it like a crashed process, and not like an empty one.
//! - Until the test write has succeeded, the pilot does not touch the disk, which may hang.

use super::Pilot;
use super::own_member::ATTEMPT_HEARTBEATS;
use crate::erased::Tasks;
use crate::error::{Error, Reason, Result};
use crate::lmdb;
use crate::member::space::quota::has_room;
use crate::raft::folders::retire::Disposal;
use crate::raft::identity::random_incarnation;
use crate::raft::run_blocking;
use crate::replica::route::{CallRoute, is_disk_fault};
use crate::telemetry::meters::Meters;
use crate::types::{Alarm, GroupEvent};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::path::Path;
use tokio::time::{Instant, sleep};

/// The pause before each test write.
const TEST_HEARTBEATS: u32 = 10;
/// The first pause doubles whenever the disk fails again soon after a test, at most this often.
const DOUBLINGS_MAX: u32 = 7;
/// The free space that the files of a small new group need.
const FOUNDING_BYTES: u64 = 2 << 20;
const TEST_FILE: &str = "disk-test";

impl Pilot {
    pub(super) fn measure_full_disk(&mut self) {
        let is_full =
            self.context().is_some_and(|it| it.space.is_disk_short() && it.leader.current().is_me);
        self.disk.full_since = is_full.then(|| self.disk.full_since.unwrap_or_else(Instant::now));
    }

    /// Whether the course may have to stop the member, and needs all reports for that.
    pub(super) fn has_bad_disk(&self) -> bool {
        let stalls = || self.context().is_some_and(|it| it.disk_stall().is_some());
        self.roster.anchor.is_some() && (self.disk.full_since.is_some() || stalls())
    }

    /// A replica that wins the record, and cannot found its group, makes all wait for a permit.
    pub(super) async fn check_room_to_found(&self) -> Result<()> {
        let folder = self.builder.folder.clone();
        let detail = format!("disk full: {} has no space for a new group", folder.display());
        match run_blocking(move || lmdb::disk_space(&folder)).await? {
            Some(disk) if disk.left < FOUNDING_BYTES => Err(Reason::DiskFailed { detail }.into()),
            _ => Ok(()),
        }
    }

    /// Passes an error on, unless the replica can go on without its disk. Other faults than a full
    /// disk end a start, because they usually mean a wrong setting.
    pub(super) fn outlast_disk_fault(&mut self, outcome: Result<()>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Err(error) = outcome else { return Ok(()) };
            if !(is_full(&error) || (is_disk_fault(&error) && self.shared.rollout.has_been_ready()))
            {
                return Err(error);
            }
            self.disk.group = self.group();
            self.give_up_copy(error).await;
            Ok(())
        })
    }

    pub(super) fn give_up_bad_disk<'a>(&'a mut self, why: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let detail = format!("{why}, in {}", self.builder.folder.display());
            self.disk.group = self.group();
            self.give_up_copy(Reason::DiskFailed { detail }.into()).await;
        })
    }

    async fn give_up_copy(&mut self, fault: Error) {
        let node = self.detach().await;
        if node.is_some() {
            // The member then stops without a hand-over, which would wait for the disk.
            self.roster.own().leaderless_since.get_or_insert_with(Instant::now);
        }
        self.forwarding = Tasks::default();
        self.forget_member();
        self.restored = None;
        let was_full = is_full(&fault);
        self.set_disk_fault(Some(fault));
        let pause = self.roster.heartbeats(TEST_HEARTBEATS);
        let disk = &mut self.disk;
        let is_repeated = disk.tested.is_some_and(|at| at.elapsed() < pause * (1 << DOUBLINGS_MAX));
        disk.repeats = if is_repeated { (disk.repeats + 1).min(DOUBLINGS_MAX) } else { 0 };
        let first_pause = pause * (1 << disk.repeats);
        let folders = [Some(self.builder.folder.clone()), self.builder.log_dir.clone()];
        disk.recovery.spawn(async move {
            if let Some(node) = node {
                _ = node.shutdown().await;
            }
            sleep(first_pause).await;
            let test = move || folders.iter().flatten().all(|it| is_writable(it, was_full));
            while !run_blocking(test.clone()).await.unwrap_or(false) {
                sleep(pause).await;
            }
        });
        self.roster.prompted.notify_one();
    }

    /// Tells the leader, the health check, the events and the metrics.
    pub(super) fn set_disk_fault(&mut self, fault: Option<Error>) {
        let has_no_copy = fault.is_some();
        self.shared.disk_fault.send_replace(fault.as_ref().map(Error::to_string));
        self.disk.fault = fault;
        if std::mem::replace(&mut self.roster.own().has_no_copy, has_no_copy) != has_no_copy {
            let alarm = Alarm::NoCopy;
            let store = self.clients.metric_store();
            Meters::set_replica_alarm(store, &self.roster.name, alarm.name(), has_no_copy);
            self.shared.events.push(match has_no_copy {
                true => GroupEvent::AlarmRaised { alarm },
                false => GroupEvent::AlarmCleared { alarm },
            });
        }
    }

    /// Whether the other replicas work without the files in the folder.
    fn is_served_remotely(&self) -> bool {
        self.roster.own().leaderless_since.is_none()
            && matches!(*self.shared.route.borrow(), CallRoute::Remote(_))
    }

    pub(super) fn try_disk_again(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(error) = &self.disk.fault else { return };
            if self.logged.no_copy.holds().is_some() {
                let text =
                    "the replica has no copy of the data, and no vote, until its disk works again";
                tracing::error!(group = self.roster.name, %error, "{text}");
            }
            if self.disk.recovery.join_next().now_or_never().is_none() {
                return;
            }
            // With an anchor, a replica whose files keep failing to open can use the backup.
            let is_unreadable = self.roster.anchor.is_some()
                && !matches!(
                    error.reason(),
                    Reason::DiskFailed { .. } | Reason::AlreadyOpen { .. }
                );
            // If the files are gone, the replica has forgotten its votes, and has to be a new
            // member.
            self.roster.own().incarnation = random_incarnation();
            // A repair of the state must not keep the pilot from its rounds for minutes.
            self.builder.patience = self.roster.heartbeats(ATTEMPT_HEARTBEATS);
            self.set_disk_fault(None);
            self.disk.tested = Some(Instant::now());
            let is_damaged = self.disk.repeats > 0 && (is_unreadable || self.is_served_remotely());
            let opened = match is_damaged || self.disk.group != self.group() {
                true => self.begin_empty().await,
                false => self.open().await,
            };
            match opened {
                Ok(()) => {
                    self.logged.no_copy.ends();
                    tracing::info!(group = self.roster.name, "the replica uses its disk again");
                }
                // The threads of the old member may still hold the folder, and a repair needs a
                // group.
                Err(error) => self.give_up_copy(error).await,
            }
        })
    }

    async fn begin_empty(&mut self) -> Result<()> {
        let files = self.files();
        // The replica could not open the folder, so the files may be those of another group.
        let disposal = self.disk.group.map_or(Disposal::KeepForeign, |_| Disposal::Keep);
        let kept = run_blocking(move || files.empty(disposal)).await??;
        self.note_retired(kept).await;
        self.vacate().await
    }

    /// Fails if the group may still need the files of a member that the disk has stopped.
    pub(super) fn leave_without_copy(&self) -> Result<()> {
        self.disk.fault.clone().filter(|_| !self.is_served_remotely()).map_or(Ok(()), Err)
    }
}

fn is_full(error: &Error) -> bool {
    matches!(error.reason(), Reason::DiskFailed { detail } if detail.starts_with("disk full"))
}

/// Blocks. A disk that was full needs its whole reserve again, or the member would soon fail.
fn is_writable(folder: &Path, was_full: bool) -> bool {
    let file = folder.join(TEST_FILE);
    lmdb::make_folder(folder).is_ok()
        && lmdb::disk_space(folder).is_none_or(|it| it.left > 0 && (!was_full || has_room(it)))
        && lmdb::replace_file(&file, b"test").is_ok()
        && std::fs::remove_file(file).is_ok()
}
