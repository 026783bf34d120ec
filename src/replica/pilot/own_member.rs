//! Starts and stops the replica's member, and takes its files out of the folder.

use super::Pilot;
use crate::api::founding::Tail;
use crate::api::locate::LastEntry;
use crate::error::{Error, Fault, Reason, Result};
use crate::member::backup::in_place::{self, ReplicaFiles, StoppedCopy};
use crate::node::{Entrance, ReplicaStart, Start};
use crate::node::{Node, map_size};
use crate::node::{Opened, lock_folder};
use crate::raft::folders::MemberFolders;
use crate::raft::folders::retire::{self, Disposal};
use crate::raft::identity::{random_incarnation, wall_clock};
use crate::raft::run_blocking;
use crate::replica::course::steps::Departure;
use crate::replica::route::CallRoute;
use crate::replica::vacancy::Vacancy;
use crate::types::GroupEvent;
use futures::future::BoxFuture;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time limit for joining and for connecting, in heartbeats. A later round tries again.
pub(super) const ATTEMPT_HEARTBEATS: u32 = 25;
/// How many retired folders a replica with an anchor keeps. Each successor group adds one.
const RETIRED_MAX: usize = 3;
/// The advice for a folder that a replica with an anchor has set aside. It names no command,
/// because a group that is made from the folder would run beside the anchor's group.
const OTHER_FOLDERS: &str = "see \"Other data folders\" in the manual's page on anchors";

impl Pilot {
    /// Starts the member that the folder holds, if there is one.
    pub(super) async fn open(&mut self) -> Result<()> {
        let (data, log_dir) = (self.builder.folder.clone(), self.builder.log_dir.clone());
        let lock = lock_folder(&data).await?;
        let map_bytes = map_size::to_reserve(self.builder.map_bytes);
        let clock = self.autopilot.has_list().then(wall_clock);
        let cleared = run_blocking(move || {
            retire::complete(&data, log_dir.as_deref())?;
            drop(lock);
            MemberFolders::new(&data, log_dir.as_deref())?.check()?;
            in_place::clear_up(&data, map_bytes, clock)?;
            Ok::<_, Error>(retire::is_empty(&data)?)
        });
        if cleared.await?? {
            return self.vacate().await;
        }
        self.contacts.listed = self.look_up().await.0;
        self.start(Entrance::Resume).await
    }

    pub(super) fn files(&self) -> ReplicaFiles {
        ReplicaFiles {
            data: self.builder.folder.clone(),
            log_dir: self.builder.log_dir.clone(),
            map_bytes: map_size::to_reserve(self.builder.map_bytes),
        }
    }

    /// Starts a member. If the folder holds none and `entrance` is `Resume`, opens a vacancy instead.
    pub(super) async fn start(&mut self, entrance: Entrance) -> Result<()> {
        self.release().await?;
        let mut builder = self.builder.clone();
        if matches!(entrance, Entrance::Join(_)) {
            builder.patience = self.roster.heartbeats(ATTEMPT_HEARTBEATS);
        }
        let start = ReplicaStart {
            roster: Arc::clone(&self.roster),
            seeds: self.contacts.listed.clone(),
            entrance,
        };
        let node = match builder.open(Start::Replica(start)).await? {
            Opened::Member(node) => node,
            Opened::Vacant(restored) => {
                self.restored = None;
                if restored.is_some() {
                    let files = self.files();
                    self.restored = Some(run_blocking(move || files.restored_revisions()).await??);
                }
                return self.vacate().await;
            }
        };
        let (mut events, shared) = (node.events(), Arc::clone(&self.shared));
        self.forwarding.spawn(async move {
            while let Some(event) = events.recv().await {
                // The replica goes on if the group removes its member. It reports its own failure by itself.
                if !matches!(event, GroupEvent::Failed { .. }) {
                    shared.events.push(event);
                }
            }
        });
        let entered = self.set_group(Some(node.shared().origin()));
        self.shared.authenticator.send_replace(Some(node.authenticator()));
        self.shared.member.send_replace(Some(Arc::clone(node.shared())));
        self.clients.metric_store().include(node.shared().state.meters.store());
        self.node = Some(node);
        self.restored = None;
        self.contacts.searched = None;
        self.course.note_new_member();
        self.roster.own().leaderless_since = None;
        entered
    }

    /// Closes the vacancy or stops the member, whichever the replica has.
    pub(super) async fn release(&mut self) -> Result<()> {
        let Some(node) = self.detach().await else { return Ok(()) };
        let closed = node.shutdown().await.map_err(|error| match error.reason() {
            Reason::AssertionFailed { .. } => {
                Fault::disk("the member cannot close its files", error).into()
            }
            _ => error,
        });
        let _ = timeout(self.builder.timing.patience(), self.forwarding.join_next()).await;
        self.forget_member();
        closed
    }

    /// Closes the vacancy, or returns the member after the replica has stopped using it.
    pub(super) async fn detach(&mut self) -> Option<Node> {
        if let Some(vacancy) = self.vacancy.take() {
            vacancy.close().await;
        }
        let node = self.node.take()?;
        if self.is_served_by_member() {
            self.shared.route.send_replace(CallRoute::None);
        }
        self.shared.member.send_replace(None);
        self.clients.metric_store().include(None);
        self.shared.authenticator.send_replace(None);
        // The group has usually removed the member, so its waiting requests could not succeed.
        node.shared().end_waits();
        Some(node)
    }

    pub(super) fn forget_member(&mut self) {
        for alarm in self.shared.events.alarms() {
            self.shared.events.push(GroupEvent::AlarmCleared { alarm });
        }
        self.roster.forget_reports();
        self.roster.set_leaving(false);
    }

    /// Stops the member, if there is one, and empties the folder.
    pub(super) async fn retire(&mut self, disposal: Disposal) -> Result<()> {
        let is_restored = self.restored.take().is_some();
        let has_data = self.node.is_some() || is_restored;
        self.release().await?;
        let (data, log_dir) = (self.builder.folder.clone(), self.builder.log_dir.clone());
        let (lock, disposal) =
            (lock_folder(&data).await?, if has_data { disposal } else { Disposal::Delete });
        let kept = run_blocking(move || {
            let _lock = lock;
            if !has_data {
                // Another replica may have taken the log folder since this one started.
                MemberFolders::new(&data, log_dir.as_deref())?.check()?;
            }
            retire::retire(&data, log_dir.as_deref(), disposal)
        });
        match kept.await?? {
            Some(kept) if disposal == Disposal::KeepForeign => self.log_foreign(&kept, is_restored),
            Some(kept) => self.note_retired(Some(kept)).await,
            None => {}
        }
        if has_data {
            self.roster.own().incarnation = random_incarnation();
        }
        Ok(())
    }

    /// Opens the port as a replica that is not a member.
    pub(super) async fn vacate(&mut self) -> Result<()> {
        // A start that has failed ends its runtime, and so closes its port. A simulation has no such runtime.
        if crate::world::is_simulated() {
            sleep(Duration::from_millis(1)).await;
        }
        self.roster.own().restored = self.restored.map_or(0, |it| it.fallback);
        self.vacancy = Some(Vacancy::open(&self.builder, &self.roster).await?);
        Ok(())
    }

    /// Gives up the member and its files. The replica goes on with an empty folder.
    pub(super) fn leave_group(&mut self, why: Departure) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let name = self.roster.name.clone();
            let (disposal, next) = match &why {
                Departure::Removed => {
                    // A leader of 0.1.4 removes a member that drains, and would do so after each
                    // new join. So the replica joins as one that stays.
                    let mut own = self.roster.own();
                    own.is_draining &= own.leaving_since.is_some();
                    (Disposal::Delete, own.group)
                }
                Departure::RemovedEarlier => (Disposal::Keep, None),
                Departure::Foreign => (Disposal::KeepForeign, None),
                Departure::Unfounded => {
                    let context = self.context();
                    self.release().await?;
                    if context.is_some_and(|it| !it.presence().is_blank()) {
                        // An entry has arrived in the last moment, so the group works.
                        return self.start(Entrance::Resume).await;
                    }
                    tracing::warn!(
                        group = name,
                        "the founding was not completed, and begins again"
                    );
                    self.roster.own().incarnation = random_incarnation();
                    (Disposal::Delete, None)
                }
                Departure::Lost(cause) => {
                    tracing::warn!(
                        group = name,
                        "the replica gives up its group, which has lost its majority, because {cause}"
                    );
                    (Disposal::Keep, None)
                }
                Departure::Refounded(new) | Departure::Replaced(new, _) => {
                    (Disposal::Keep, Some(*new))
                }
            };
            if next != self.group() {
                self.shared.route.send_replace(CallRoute::None);
            }
            let has_disk = !self.roster.own().has_no_copy;
            if has_disk {
                self.retire(disposal).await?;
            }
            match &why {
                Departure::Refounded(new) => {
                    self.shared.events.push(GroupEvent::Refounded { group: new.id })
                }
                Departure::Replaced(_, record) => self.announce(record),
                Departure::Lost(_) => self.roster.own().saw_two_groups = None,
                Departure::Removed
                | Departure::RemovedEarlier
                | Departure::Foreign
                | Departure::Unfounded => {}
            }
            self.set_group(next)?;
            self.roster.prompted.notify_one();
            if has_disk { self.vacate().await } else { Ok(()) }
        })
    }

    /// Stops the member, and stages its data for a new group. Its log has to have `saved`.
    pub(super) async fn stage_copy(
        &mut self,
        tail: Tail,
        saved: Option<LastEntry>,
    ) -> Result<StoppedCopy> {
        let files = self.files();
        self.release().await?;
        run_blocking(move || files.stage_member(tail, saved)).await?
    }

    /// The command that makes a new data folder from the files that are set aside in `folder`.
    fn recover_command(&self, folder: &Path) -> String {
        let log = self.builder.log_dir.as_ref().zip(folder.file_name());
        let flag =
            log.map(|(log_dir, name)| format!(" --log-dir {}", log_dir.join(name).display()));
        let folder = folder.display();
        format!("quorate recover {folder}{} --into NEW_DIR", flag.unwrap_or_default())
    }

    /// Names the newest retired folder, which may have the data that a new, empty group lacks.
    pub(super) async fn log_earlier_data(&self) {
        let data = self.builder.folder.clone();
        let Ok(Some(folder)) = run_blocking(move || retire::newest(&data)).await else { return };
        let steps = match self.roster.anchor {
            Some(_) => format!("keep {}, and {OTHER_FOLDERS}", folder.display()),
            None => {
                format!("run `{}`, and follow the printed steps", self.recover_command(&folder))
            }
        };
        tracing::warn!(
            group = self.roster.name,
            "the new group is empty, although this replica has had data. To get that back, {steps}"
        );
    }

    /// Says where a foreign or restored state is now, and how an operator can use it.
    fn log_foreign(&self, folder: &Path, is_restored: bool) {
        let recover = self.recover_command(folder);
        let folder = folder.display();
        let (what, command) = match is_restored {
            true => (
                "the restored backup is NOT used, because the service still has its data",
                "quorate restore FILE NEW_DIR".to_owned(),
            ),
            false => (
                "the data folder is not used, because the anchor does not know its group, or has \
                 saved writes that the folder lacks",
                recover,
            ),
        };
        let steps = match self.roster.anchor {
            Some(_) if is_restored => {
                "stop all replicas, and run `quorate restore FILE --into-anchor`".to_owned()
            }
            Some(_) => OTHER_FOLDERS.to_owned(),
            None => format!(
                "run `{command}`, stop all replicas, empty their data folders, and start a replica \
                 on NEW_DIR first"
            ),
        };
        tracing::error!(
            group = self.roster.name,
            "{what}. It is set aside in {folder}. Only if it should replace the service's data: \
             {steps}"
        );
    }

    /// Logs the folder in which files are `kept`. With an anchor, deletes old ones instead.
    pub(super) async fn note_retired(&self, kept: Option<PathBuf>) {
        if self.roster.anchor.is_none() {
            return log_kept(kept);
        }
        let ReplicaFiles { data, log_dir, .. } = self.files();
        let mut folders = log_dir.into_iter().chain([data]).filter(|it| it.exists());
        let prune = move || folders.try_for_each(|it| retire::keep_newest(&it, RETIRED_MAX));
        if let Ok(Err(fault)) = run_blocking(prune).await {
            tracing::warn!(error = %Error::from(fault), "retired folders cannot be deleted");
        }
    }
}

fn log_kept(folder: Option<PathBuf>) {
    if let Some(folder) = folder {
        tracing::warn!(
            folder = %folder.display(),
            "the replica's earlier data is set aside, and may have writes that its group lacks: delete the folder, or read it \
             with `quorate recover`"
        );
    }
}
