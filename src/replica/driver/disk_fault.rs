//! After a fault of its disk, a replica goes on as a client, and tries the disk again now and then.
//!
//! ```text
//! a fault ─▶ the member stops in the background ─▶ a test write succeeds ─┬─▶ the member restarts
//!                                                                         └─▶ a new member joins
//! ```
//!
//! Invariants
//! - The replica's port stays closed. Its directory may be the only one that has a write, so the
//!   other replicas must treat it like a crashed process, and not like an empty one.
//! - Until the test write has succeeded, the driver does not touch the disk, which may hang.

use super::ReplicaDriver;
use super::own_member::ATTEMPT_HEARTBEATS;
use crate::error::{Error, Reason, Result};
use crate::lmdb;
use crate::member::space::quota::has_room;
use crate::raft::directories::retire::Disposal;
use crate::raft::run_blocking;
use crate::replica::machine::disk::{self, TEST_HEARTBEATS};
use crate::replica::probe::Probe;
use crate::telemetry::metrics::Metrics;
use crate::types::{Alarm, GroupEvent};
use crate::util::erased::Tasks;
use futures::FutureExt;
use std::path::Path;
use tokio::time::sleep;

/// The free space that the files of a small new group need.
const FOUNDING_BYTES: u64 = 2 << 20;
const TEST_FILE: &str = "disk-test";

impl ReplicaDriver {
    /// A replica that wins the record, and cannot found its group, makes all wait for a permit.
    pub(super) async fn check_room_to_found(&self) -> Result<()> {
        let dir = self.options.dir().to_owned();
        let detail = format!("disk full: {} has no space for a new group", dir.display());
        match run_blocking(move || lmdb::disk_space(&dir)).await? {
            Some(disk) if disk.left < FOUNDING_BYTES => Err(Reason::DiskFailed { detail }.into()),
            _ => Ok(()),
        }
    }

    /// The removal of the member is no failure of the replica.
    pub(super) async fn check_member(&mut self) -> Result<()> {
        match self.member().and_then(|member| member.failure()) {
            Some(error) if !error.is_removal() => self.outlast_disk_fault(Err(error)).await,
            _ => Ok(()),
        }
    }

    /// Passes an error on, unless the replica can go on without its disk.
    pub(super) async fn outlast_disk_fault(&mut self, outcome: Result<()>) -> Result<()> {
        match outcome {
            Err(error) if disk::outlasts(&error, self.shared.has_been_ready()) => {
                self.machine.disk.note_stop(self.group());
                self.give_up_disk(error).boxed().await;
                Ok(())
            }
            outcome => outcome,
        }
    }

    pub(super) async fn give_up_bad_disk(&mut self, why: &str) {
        let detail = format!("{why}, in {}", self.options.dir().display());
        self.machine.disk.note_stop(self.group());
        self.give_up_disk(Reason::DiskFailed { detail }.into()).boxed().await;
    }

    async fn give_up_disk(&mut self, fault: Error) {
        let node = self.detach_member().await;
        if node.is_some() {
            // A member without a leader stops without a hand-over, which would wait for the disk.
            self.roster.set_leaderless(true);
        }
        self.forwarding = Tasks::default();
        self.forget_member();
        self.restored = None;
        let was_full = fault.is_disk_full();
        self.set_disk_fault(Some(fault));
        let first_pause = self.machine.disk.count_fault(&self.observe(&Probe::default()));
        let pause = self.roster.heartbeats(TEST_HEARTBEATS);
        let dirs = [Some(self.options.dir().to_owned()), self.options.log_dir.clone()];
        self.disk_test.spawn(async move {
            if let Some(node) = node {
                _ = node.shutdown().await;
            }
            sleep(first_pause).await;
            let test = move || dirs.iter().flatten().all(|dir| is_writable(dir, was_full));
            while !run_blocking(test.clone()).await.unwrap_or(false) {
                sleep(pause).await;
            }
        });
        self.roster.prompted.notify_one();
    }

    /// Tells the leader, the health check, the events and the metrics.
    pub(super) fn set_disk_fault(&mut self, fault: Option<Error>) {
        let has_no_copy = fault.is_some();
        self.shared.disk_fault.send_replace(fault);
        if std::mem::replace(&mut self.roster.own().has_no_copy, has_no_copy) != has_no_copy {
            let alarm = Alarm::NoCopy;
            let store = self.clients.metric_store();
            Metrics::set_replica_alarm(store, &self.roster.name, alarm.name(), has_no_copy);
            if has_no_copy {
                self.shared.events.push(GroupEvent::AlarmRaised { alarm });
            } else {
                self.shared.events.push(GroupEvent::AlarmCleared { alarm });
            }
        }
    }

    pub(super) async fn try_disk_again(&mut self) {
        let Some(fault) = self.shared.disk_fault.borrow().clone() else { return };
        self.log.lacks_disk(Some(&fault));
        if self.disk_test.join_next().now_or_never().is_none() {
            return;
        }
        // If the files are gone, the replica has forgotten its votes, and has to be a new member.
        self.roster.renew_incarnation();
        // A repair of the state must not keep the driver from its probes for minutes.
        self.options.patience = Some(self.roster.heartbeats(ATTEMPT_HEARTBEATS));
        self.set_disk_fault(None);
        let opened = match self.machine.disk.note_test(&self.observe(&Probe::default()), &fault) {
            Some(disposal) => self.begin_empty(disposal).await,
            None => self.open_directory().await,
        };
        match opened {
            Ok(()) => self.log.lacks_disk(None),
            // The threads of the old member may still hold the directory, and a repair needs a
            // group.
            Err(error) => self.give_up_disk(error).boxed().await,
        }
    }

    async fn begin_empty(&mut self, disposal: Disposal) -> Result<()> {
        let files = self.files();
        let kept = run_blocking(move || files.empty(disposal)).await??;
        self.note_retired(kept).await;
        self.open_port().await
    }
}

/// Blocks. A disk that was full needs its whole reserve again, or the member would soon fail.
fn is_writable(dir: &Path, was_full: bool) -> bool {
    let file = dir.join(TEST_FILE);
    lmdb::make_directory(dir).is_ok()
        && lmdb::disk_space(dir).is_none_or(|disk| disk.left > 0 && (!was_full || has_room(disk)))
        && lmdb::replace_file(&file, b"test").is_ok()
        && std::fs::remove_file(file).is_ok()
}
