//! Starts and stops the replica's member, and takes its files out of the directory.

use super::ReplicaDriver;
use crate::client::relay::RelayRoute;
use crate::error::{Error, Fault, Reason, Result};
use crate::lmdb;
use crate::node::{Entrance, Node, Opened, ReplicaStart, Start, lock_directory};
use crate::raft::directories::MemberDirectories;
use crate::raft::directories::private::ANCHORED;
use crate::raft::directories::retire::{self, Disposal};
use crate::raft::identity::wall_clock;
use crate::raft::run_blocking;
use crate::replica::locate_port::LocatePort;
use crate::replica::machine::directory::RETIRED_MAX;
use crate::replica::machine::founding::LogRead;
use crate::replica::machine::steps::Departure;
use crate::replica::member_files::{self, ReplicaFiles, StoppedData};
use crate::replica::roster::Roster;
use crate::types::GroupEvent;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time limit for joining, in heartbeats. A later probe tries again.
pub(super) const ATTEMPT_HEARTBEATS: u32 = 25;

impl ReplicaDriver {
    /// Opens the directory, with the note that an earlier process has left there.
    pub(super) async fn open_at_start(&mut self) -> Result<()> {
        self.options.check_advertised().await?;
        let note = if self.anchor().is_some() { self.note.read().await? } else { None };
        if let Some(note) = &note {
            self.roster.note_crash(note.incarnation, note.sessions.clone());
        }
        if let Some(anchor) = self.anchor() {
            let data = self.options.dir().to_owned();
            let look = move || (data.join(ANCHORED).exists(), retire::newest(&data).is_some());
            let (has_had_data, has_retired_files) = run_blocking(look).await?;
            let mut rules = anchor.rules();
            rules.has_had_data = has_had_data;
            rules.has_retired_files = has_retired_files;
        }
        self.open_directory().await?;
        self.note.resume(note, self.member().map(|member| member.identity.incarnation));
        Ok(())
    }

    /// Leaves the file [`ANCHORED`] once the anchor has data of this replica's group. A shutdown
    /// deletes or retires the member's files, so only that file tells a later start of the data.
    pub(super) fn remember_saved_data(&mut self) {
        let (Some(anchor), Some(group)) = (self.roster.anchor.clone(), self.group()) else {
            return;
        };
        let has_disk = !self.roster.own().has_no_copy;
        let mut rules = anchor.rules();
        let is_saved = rules.record().is_some_and(|record| record.saved_in(group.id).is_some());
        if rules.has_had_data || !is_saved {
            return;
        }
        rules.has_had_data = true;
        // The driver does not wait for the write, because the disk may hang.
        if has_disk {
            let file = self.options.dir().join(ANCHORED);
            self.marking.spawn(async { _ = run_blocking(move || lmdb::create_file(&file)).await });
        }
    }

    /// Starts the member that the directory holds, if there is one.
    pub(super) async fn open_directory(&mut self) -> Result<()> {
        let lock = lock_directory(self.options.dir()).await?;
        let ReplicaFiles { data, log_dir, map_bytes } = self.files();
        let clock = self.options.has_list().then(wall_clock);
        let is_empty = run_blocking(move || {
            retire::complete(&data, log_dir.as_deref())?;
            drop(lock);
            MemberDirectories::new(&data, log_dir.as_deref())?.check()?;
            member_files::clear_up(&data, map_bytes, clock)?;
            Ok::<_, Error>(retire::is_empty(&data)?)
        });
        if is_empty.await?? {
            return self.open_port().await;
        }
        let lookup = self.peers.look_up(self.options.listen_address()).await;
        self.machine.listed = Vec::from_iter(lookup.addresses);
        self.start_member(Entrance::Resume).await
    }

    pub(super) fn files(&self) -> ReplicaFiles {
        ReplicaFiles {
            data: self.options.dir().to_owned(),
            log_dir: self.options.log_dir.clone(),
            map_bytes: self.options.map_bytes(),
        }
    }

    /// If `entrance` is `Resume` and the directory holds no member, opens only the port.
    pub(super) async fn start_member(&mut self, entrance: Entrance) -> Result<()> {
        self.stop_member().await?;
        let mut options = self.options.clone();
        if matches!(entrance, Entrance::Join(_)) {
            options.patience = Some(self.roster.heartbeats(ATTEMPT_HEARTBEATS));
        }
        let seeds = self.machine.listed.clone();
        let start =
            ReplicaStart { deployment: Arc::<Roster>::clone(&self.roster), seeds, entrance };
        let opened = options.open(Start::Replica(start)).await?;
        self.restored = None;
        let node = match opened {
            Opened::Member(node) => node,
            Opened::Vacant(restored) => {
                if restored.is_some() {
                    let files = self.files();
                    self.restored = Some(run_blocking(move || files.restored_revisions()).await??);
                }
                return self.open_port().await;
            }
        };
        let mut events = node.events();
        let shared = Arc::clone(&self.shared);
        self.forwarding.spawn(async move {
            while let Some(event) = events.recv().await {
                // The replica outlasts the removal of its member, and reports its own failure.
                if !matches!(event, GroupEvent::Failed { .. }) {
                    shared.events.push(event);
                }
            }
        });
        let entered = self.set_group(Some(node.shared().origin()));
        self.set_node(Some(node));
        self.machine.note_new_member();
        self.roster.set_leaderless(false);
        entered
    }

    /// Shows the application its new member, or that it has none. Returns the earlier one.
    fn set_node(&mut self, node: Option<Node>) -> Option<Node> {
        let member = node.as_ref().map(Node::shared);
        self.shared.authenticator.send_replace(node.as_ref().map(Node::authenticator));
        self.shared.member.send_replace(member.cloned());
        self.clients.metric_store().include(member.and_then(|member| member.state.metrics.store()));
        std::mem::replace(&mut self.node, node)
    }

    /// Stops the member, or closes the port of a replica that has none.
    pub(super) async fn stop_member(&mut self) -> Result<()> {
        let Some(node) = self.detach_member().await else { return Ok(()) };
        let closed = node.shutdown().await.map_err(|error| match error.reason() {
            Reason::AssertionFailed { .. } => {
                Fault::disk("the member cannot close its files", error).into()
            }
            _ => error,
        });
        let _ = timeout(self.options.timing().patience(), self.forwarding.join_next()).await;
        self.forget_member();
        closed
    }

    /// Closes the port, or returns the member after the replica has stopped using it.
    pub(super) async fn detach_member(&mut self) -> Option<Node> {
        if let Some(port) = self.port.take() {
            port.close().await;
        }
        let member = self.member()?;
        if self.shared.is_served_by_member() {
            self.set_route(RelayRoute::None);
        }
        let node = self.set_node(None);
        // The group has usually removed the member, so its waiting requests could not succeed.
        member.end_waits();
        node
    }

    pub(super) fn forget_member(&mut self) {
        for alarm in self.shared.events.alarms() {
            self.shared.events.push(GroupEvent::AlarmCleared { alarm });
        }
        self.roster.forget_reports();
        self.roster.set_leaving(false);
    }

    /// Stops the member, if there is one, and empties the directory.
    pub(super) async fn retire(&mut self, disposal: Disposal) -> Result<()> {
        let is_restored = self.restored.take().is_some();
        let has_data = self.node.is_some() || is_restored;
        self.stop_member().await?;
        let ReplicaFiles { data, log_dir, .. } = self.files();
        let lock = lock_directory(&data).await?;
        let kept = run_blocking(move || {
            let _lock = lock;
            if has_data {
                return retire::retire(&data, log_dir.as_deref(), disposal);
            }
            // Another replica may have taken the log directory since this one started.
            MemberDirectories::new(&data, log_dir.as_deref())?.check()?;
            retire::retire(&data, log_dir.as_deref(), Disposal::Delete)
        });
        match kept.await?? {
            Some(kept) if disposal == Disposal::KeepForeign => self.log.foreign(&kept, is_restored),
            Some(kept) => self.note_retired(Some(kept)).await,
            None => {}
        }
        if has_data {
            self.roster.renew_incarnation();
        }
        Ok(())
    }

    /// Opens the port as a replica that is not a member.
    pub(super) async fn open_port(&mut self) -> Result<()> {
        // A failed start ends its runtime, and so closes its port. A simulation has no such
        // runtime.
        if crate::util::world::is_simulated() {
            sleep(Duration::from_millis(1)).await;
        }
        self.roster.own().restored = self.restored.map_or(0, |restored| restored.fallback);
        self.port = Some(LocatePort::open(&self.options, &self.roster).await?);
        Ok(())
    }

    /// Gives up the member and its files. The replica goes on with an empty directory.
    pub(super) async fn leave_group(&mut self, why: Departure) -> Result<()> {
        match why {
            Departure::Removed => {}
            Departure::Unfounded => {
                let member = self.member();
                self.stop_member().await?;
                if member.is_some_and(|member| !member.presence().is_blank()) {
                    // An entry has arrived in the last moment, so the group works.
                    return self.start_member(Entrance::Resume).await;
                }
                self.roster.renew_incarnation();
            }
            _ => {}
        }
        self.log.departs(&why);
        let next = why.next_group(self.group());
        if next != self.group() {
            self.set_route(RelayRoute::None);
        }
        let has_disk = !self.roster.own().has_no_copy;
        if has_disk {
            self.retire(why.disposal()).await?;
        }
        match &why {
            Departure::Refounded(new) => {
                self.shared.events.push(GroupEvent::Refounded { group: new.id });
            }
            Departure::Replaced(_, record) => self.log.replaced(record),
            Departure::Lost(_) => self.roster.set_split_brain(false),
            _ => {}
        }
        self.set_group(next)?;
        self.roster.prompted.notify_one();
        if has_disk { self.open_port().await } else { Ok(()) }
    }

    /// Stops the member, and stages its data for a new group.
    pub(super) async fn read_log(&mut self, read: LogRead) -> Result<StoppedData> {
        let files = self.files();
        self.stop_member().await?;
        run_blocking(move || files.stage_member(read.tail, read.saved)).await?
    }

    /// Logs the directory in which files are `kept`. With an anchor, deletes old ones instead.
    pub(super) async fn note_retired(&self, kept: Option<PathBuf>) {
        if self.anchor().is_none() {
            return self.log.kept(kept);
        }
        let ReplicaFiles { data, log_dir, .. } = self.files();
        let mut dirs = log_dir.into_iter().chain([data]).filter(|dir| dir.exists());
        let prune = move || dirs.try_for_each(|dir| retire::keep_newest(&dir, RETIRED_MAX));
        if let Ok(Err(fault)) = run_blocking(prune).await {
            tracing::warn!(error = %Error::from(fault), "retired directories cannot be deleted");
        }
    }
}
