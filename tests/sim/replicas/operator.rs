//! The plots in which an operator makes a new group, or starts a process on the wrong data.
//!
//! | rule | check |
//! |---|---|
//! | only data of the anchor's group counts | saved writes stay, and no foreign one appears |
//! | a clone of the store is another service | no group acknowledges writes of both services |
//! | revisions never fall or repeat | they rise, and no key has the revision of another write |

use super::Run;
use super::anchored_work::AnchoredWork;
use super::fleet::{End, Fleet};
use super::process::{Ack, HEARTBEAT};
use super::store::Store;
use super::traps::Effect;
use super::{EXPECT, READY_BEATS};
use crate::net::HostId;
use futures::executor::block_on;
use quorate::admin::Backup;
use quorate::anchor::AnchorSlot;
use quorate::sim::Failpoint;
use quorate::testing::MemoryAnchor;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

const SLOTS: [AnchorSlot; 2] = [AnchorSlot::Record, AnchorSlot::Backup];

/// The plots.
impl Run {
    /// One backup is restored twice. Other groups can have run since it was taken.
    pub(super) fn restores(&mut self) {
        let has_anchor = self.fleet.anchored.is_some();
        let count = if has_anchor { self.dice.within(1, 2) as usize } else { EXPECT };
        let hosts = self.found(count);
        let kept = self.fleet.acks();
        let Some(backup) = self.take_backup(hosts[0]) else { return };
        self.may_found_again = true;
        if self.dice.percent(30) {
            self.stop_all();
            self.found(count);
        }
        for _ in 0..2 {
            self.wait(0, 10);
            self.stop_all();
            if has_anchor {
                self.wipe_anchor();
            }
            self.start_restored(&backup);
            if has_anchor {
                self.await_ready();
            }
            self.found(count - 1);
            self.fleet.read_back(&kept);
        }
    }

    /// Only a former leader is left, with writes that were never committed. The operator refounds
    /// the group.
    pub(super) fn deposed_survivor(&mut self) {
        let mut others = self.found(3);
        self.await_voters();
        let deposed = others.iter().position(|it| self.fleet.leads(*it)).unwrap_or(0);
        let deposed = others.remove(deposed);
        self.kept = self.fleet.acks();
        self.wait(2, 4);
        self.fleet.cut(&[deposed], &others);
        self.fleet.request(deposed, |client| async move {
            _ = client.put("h/uncommitted", vec![0; 300]).timeout(HEARTBEAT).await;
            Ok(())
        });
        self.wait(15, 25);
        others.iter().for_each(|host| self.fleet.remove(*host, End::Kill));
        self.fleet.heal();
        self.may_found_again = true;
        self.fleet.require(READY_BEATS, "no loss is reported", Fleet::reports_lost_majority);
        if self.dice.percent(30) {
            self.fleet.traps.arm(Failpoint::RefoundingRetired, Effect::Restart);
        }
        self.fleet.refound(deposed);
    }

    /// Another service starts on a fresh clone of the store, or gets that clone while it runs.
    pub(super) fn cloned_store(&mut self) {
        let other = self.other_service();
        let count = self.dice.within(1, 2) as usize;
        let runs_already = self.dice.percent(40);
        let mut outsiders = self.add_outsiders(&other, if runs_already { count } else { 0 });
        self.wait(0, 1);
        let replicas = self.dice.within(1, 2) as usize;
        self.found(replicas);
        self.wait(3, 10);
        self.copy_store_to(&other);
        self.wait(0, 10);
        outsiders.extend(self.add_outsiders(&other, count - outsiders.len()));
        self.wait(10, 10);
        self.await_ready();
        outsiders.iter().for_each(|host| self.fleet.remove(*host, End::Kill));
    }

    /// A replica starts on the directory of a later group: an unrelated one, or that of a clone.
    pub(super) fn foreign_directory(&mut self) {
        let count = self.dice.within(1, 2) as usize;
        self.found(count);
        self.wait(3, 10);
        let other = self.other_service();
        if self.dice.percent(50) {
            self.copy_store_to(&other);
        }
        let outsider = self.add_outsiders(&other, 1)[0];
        self.await_ready();
        let dir = self.fleet.take_directory(outsider);
        if self.dice.percent(80) {
            self.stop_all();
        }
        self.start_on(dir);
        self.wait(5, 10);
        self.any_fault();
        self.wait(0, 10);
    }

    /// A directory moves into an empty anchor, and its replica crashes on the way.
    pub(super) fn empty_anchor(&mut self) {
        let host = self.found(1)[0];
        let kept = self.fleet.acks();
        let dir = self.fleet.take_directory(host);
        self.wipe_anchor();
        let failpoints =
            [Failpoint::ClaimPrepared, Failpoint::ClaimWritten, Failpoint::RefoundingRetired];
        self.fleet.traps.arm(*self.dice.pick(&failpoints), Effect::Restart);
        self.start_on(dir);
        self.await_ready();
        self.fleet.read_back(&kept);
    }

    /// The only replica starts on an old copy of its own directory.
    pub(super) fn reverted_directory(&mut self) {
        let host = self.found(1)[0];
        self.wait(0, 10);
        let dir = self.fleet.copy_of(host);
        // The record has to show that the group has gone on.
        self.wait(12, 30);
        self.stop_all();
        self.start_on(dir);
    }
}

/// The acts of the operator, and the checks.
impl Run {
    fn take_backup(&mut self, host: HostId) -> Option<Vec<u8>> {
        self.fleet.request(host, |client| async move {
            // The read makes the member apply all acknowledged writes.
            client.get("any").await?;
            let mut backup = Vec::new();
            client.backup(&mut backup).await?;
            Ok(backup)
        })
    }

    fn start_restored(&mut self, backup: &[u8]) {
        let dir = self.fleet.new_directory();
        let file = dir.with_extension("backup");
        std::fs::write(&file, backup).unwrap();
        block_on(Backup::restore(file, &dir)).unwrap();
        if self.dice.percent(25) {
            self.fleet.traps.arm(Failpoint::RestoreRenumbered, Effect::Restart);
        }
        self.start_on(dir);
    }

    fn wipe_anchor(&mut self) {
        SLOTS.into_iter().for_each(|slot| self.store().objects.delete(slot));
        self.store().has_lost_data = true;
        self.work().done.lock().unwrap().is_wiped = true;
    }

    fn start_on(&mut self, dir: PathBuf) {
        let host = self.fleet.new_host();
        self.fleet.start(host, dir);
    }

    fn stop_all(&mut self) {
        let hosts = self.fleet.hosts();
        match self.fleet.anchored.is_some() && self.dice.percent(60) {
            true => self.shut_down(&hosts),
            false => hosts.iter().for_each(|host| self.fleet.remove(*host, End::Kill)),
        }
    }

    /// A service with the same name and network, and an empty store of its own.
    fn other_service(&mut self) -> AnchoredWork {
        let mut store = Store::new(self.dice.fork("other store"), self.fleet.book.clone());
        store.changes_bytes_max = self.store().changes_bytes_max;
        let store = Arc::new(Mutex::new(store));
        AnchoredWork { store, done: Arc::default(), is_outsider: true, ..self.work().clone() }
    }

    fn add_outsiders(&mut self, service: &AnchoredWork, count: usize) -> Vec<HostId> {
        let own = self.fleet.anchored.replace(service.clone());
        let hosts = self.add(count);
        self.fleet.anchored = own;
        hosts
    }

    fn copy_store_to(&mut self, other: &AnchoredWork) {
        self.fleet.book.say(|| "the store is copied".to_owned());
        let copy: MemoryAnchor = other.store.lock().unwrap().objects.clone();
        self.store().copy_to(&copy);
    }

    /// Compares the keys of the last group with the acknowledged writes of all services.
    pub(super) fn check_origins(&mut self) {
        let acks = self.fleet.acks();
        let foreign = self.fleet.shared().foreign_acks.clone();
        let book = self.fleet.book.clone();
        if let Some(ack) = foreign.iter().find(|it| acks.iter().any(|own| own.group == it.group)) {
            return book.violation(format!("clone: another service has written {ack:?}"));
        }
        let Some(&host) = self.fleet.hosts().first() else { return };
        let Some(stored) = self.fleet.request(host, super::readers::all_keys) else { return };
        for entry in stored {
            let is_other =
                |it: &&Ack| it.revision == entry.mod_revision.get() && entry.key != it.key;
            if let Some(ack) = foreign.iter().find(|it| entry.key == it.key) {
                book.violation(format!("foreign data: the group has {ack:?}"));
            } else if let Some(ack) = acks.iter().find(is_other) {
                book.violation(format!("revisions: {:?} has the revision of {ack:?}", entry.key));
            }
        }
    }
}
