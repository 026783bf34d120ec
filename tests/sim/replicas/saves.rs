//! `SCENARIO=saves`: writes reach the anchor's limit, the store loses objects and writes,
//! and a tool replaces the data. The checks of [`anchored`](super::anchored) hold too.
//!
//! | check | holds |
//! |---|---|
//! | no change that returned `Ok` is lost | unless the store lost it in the replicas' last permit |
//! | a write that does not fit is refused | unless the release before leads |
//! | a group without an alarm has a current saved state | one permit after each write and each loss |

use super::anchored::PERMIT;
use super::fleet::{End, Fleet};
use super::process::{Ack, HEARTBEAT, Process};
use super::store::StoreFault;
use super::traps::Effect;
use super::{Plot, READY_BEATS, Run};
use crate::history::Moment;
use quorate::admin::StoredGroup;
use quorate::anchor::AnchorSlot::{Backup, Record};
use quorate::auth::User;
use quorate::sim::Failpoint;
use quorate::{Client, Error, ErrorKind};
use std::path::Path;
use std::sync::Arc;

/// The history of one configuration exceeds this limit.
const BYTES_MAX: usize = 128 * 1024;
const VALUE_BYTES: usize = 24 * 1024;

pub(super) const PLOTS: [(&str, Plot); 4] = [
    ("a full store that loses data", Run::lossy_store),
    ("a full store that loses data", Run::lossy_store),
    ("a full store that loses data", Run::lossy_store),
    ("a takeover", Run::takeover),
];

#[derive(Default)]
struct Changes {
    count: u32,
    /// The numbers of the values and of the users whose calls have returned `Ok`.
    value: u32,
    users: Vec<u32>,
    is_too_large: bool,
    lost_at: Moment,
}

impl Run {
    fn lossy_store(&mut self) {
        self.store().bytes_max = BYTES_MAX;
        // The check of the health looks for keys in the store.
        self.work().has_key = false;
        self.store().is_sealed_only = false;
        // Only the release before lets the data grow too large.
        let is_old = self.dice.percent(35);
        self.work().is_old = is_old;
        self.work().done.lock().unwrap().has_old_replicas = is_old;
        let count = *self.dice.pick(&[1, 1, 2, 2, 3]);
        self.found(count);
        let mut changes = Changes::default();
        (0..self.dice.within(1, 7)).for_each(|_| self.change(&mut changes));
        let rounds = self.dice.within(2, 4);
        let grows_at = self.dice.roll(rounds);
        for round in 0..rounds {
            if round == grows_at || self.dice.percent(40) {
                self.resize(&mut changes);
            }
            // The leader could not write such data again.
            match changes.is_too_large {
                true => self.change(&mut changes),
                false => self.lose(&mut changes),
            }
            if self.dice.percent(40) {
                self.change(&mut changes);
            }
            let beats = *self.dice.pick(&[3, 12, 33]);
            self.watch_health(beats, &changes);
        }
        if self.dice.percent(80) {
            let left = (changes.lost_at + PERMIT).saturating_sub(self.fleet.now);
            self.watch_health(left.div_duration_f64(HEARTBEAT).ceil() as u64, &changes);
            (0..self.dice.roll(2)).for_each(|_| self.change(&mut changes));
        }
        let is_excused = self.fleet.now < changes.lost_at + PERMIT;
        self.fleet.hosts().into_iter().for_each(|host| self.fleet.remove(host, End::PowerLoss));
        if is_excused {
            // The operator accepts the loss.
            self.work().done.lock().unwrap().is_wiped = true;
            return self.run_tool();
        }
        let host = self.found(1)[0];
        let read = |client: Client| async move {
            for number in changes.users {
                client.auth().user(&format!("u{number}")).await?;
            }
            Ok(client.config("setting", (0, String::new())).await?.get().0)
        };
        if let Some(old) = self.fleet.request(host, read).filter(|it: &u32| *it < changes.value) {
            self.fleet.violation(&format!("lost writes: value {old} follows {}", changes.value));
        }
    }

    /// Changes a configuration or adds a user. The call may fail only for too much data.
    fn change(&mut self, changes: &mut Changes) {
        changes.count += 1;
        let number = changes.count;
        let may_fail = changes.is_too_large;
        let is_user = self.dice.percent(20);
        let change = |client: Client| async move {
            let config = client.config_with("setting", (0, String::new())).await?;
            let changed = match is_user {
                true => client.auth().add_user(User::new(format!("u{number}"))).await,
                false => config.set(&(number, "x".repeat(VALUE_BYTES))).await.map(drop),
            };
            match changed {
                Err(error) if may_fail && error.kind() == ErrorKind::NotSaved => Ok(false),
                changed => changed.map(|()| true),
            }
        };
        match self.fleet.request(*self.dice.pick(&self.fleet.hosts()), change) {
            Some(true) if is_user => changes.users.push(number),
            Some(true) => changes.value = number,
            _ => {}
        }
    }

    fn resize(&mut self, changes: &mut Changes) {
        if !self.work().is_old {
            let put = |it: Client| async move { Ok(it.put("ballast", vec![0; BYTES_MAX]).await) };
            let answer = self.fleet.request(self.fleet.hosts()[0], put);
            if answer.is_some_and(|it| !it.is_err_and(|error| error.kind() == ErrorKind::NoSpace)) {
                self.fleet.violation("quota: a write that does not fit is not refused");
            }
            return;
        }
        // The saved state has to be whole before the data stops fitting.
        if !changes.is_too_large {
            let left = (changes.lost_at + PERMIT).saturating_sub(self.fleet.now);
            self.watch_health(left.div_duration_f64(HEARTBEAT).ceil() as u64, changes);
        }
        changes.is_too_large ^= true;
        let ballast = vec![0; if changes.is_too_large { BYTES_MAX } else { 0 }];
        self.fleet.book.say(|| format!("the ballast has {} bytes", ballast.len()));
        self.fleet
            .request(self.fleet.hosts()[0], |it| async move { it.put("ballast", ballast).await });
    }

    /// The store loses one object, both, or their last writes.
    fn lose(&mut self, changes: &mut Changes) {
        let slots = *self.dice.pick(&[&[Backup][..], &[Backup], &[Record], &[Backup, Record]]);
        let objects = self.store().objects.clone();
        let goes_back = self.dice.percent(50);
        let old = Vec::from_iter(slots.iter().map(|it| objects.get(*it).filter(|_| goes_back)));
        self.change(changes);
        self.store().has_lost_data = true;
        self.fleet.book.say(|| format!("the store loses {slots:?}; it goes back: {goes_back}"));
        for (slot, old) in slots.iter().zip(old) {
            objects.delete(*slot);
            old.into_iter().for_each(|bytes| objects.put(*slot, bytes));
        }
        changes.lost_at = self.fleet.now;
        if self.dice.percent(15) {
            self.break_store(&self.fleet.hosts(), StoreFault::RefusesSavedStates);
            self.watch_health(35, changes);
            self.store().faults.clear();
            changes.lost_at = self.fleet.now;
        }
    }

    fn watch_health(&mut self, beats: u64, changes: &Changes) {
        let store = Arc::clone(&self.work().store);
        let is_wrong = |fleet: &Fleet| {
            let due = fleet.shared().acks.iter().rfind(|it| it.end + PERMIT <= fleet.now).cloned();
            let lacks = |ack: Ack| {
                let store = store.lock().unwrap();
                store.objects.get(Backup).is_none()
                    || !String::from_utf8_lossy(&store.data()).contains(&ack.key)
            };
            changes.lost_at + PERMIT <= fleet.now && fleet.is_healthy() && due.is_some_and(lacks)
        };
        if self.fleet.until(beats, is_wrong) {
            self.fleet.violation("health: the group is healthy without a current saved state");
        }
    }

    /// A tool changes the data of a group that runs, has stopped, or restarts on its directories.
    fn takeover(&mut self) {
        let count = self.dice.within(1, 2) as usize;
        let hosts = self.found(count);
        self.wait(2, 10);
        match self.dice.roll(4) {
            0 => self.shut_down(&hosts),
            1 => hosts.iter().for_each(|host| self.fleet.restart(*host, self.dice.roll(50))),
            2 => self.break_store(&hosts, StoreFault::Refuses),
            _ => {}
        }
        if self.dice.percent(50) {
            let new = self.add(1);
            self.fleet.cut(&hosts, &new);
        }
        if self.dice.percent(40) {
            let failpoints =
                [Failpoint::RecordBlocked, Failpoint::ClaimWritten, Failpoint::ClosingStored];
            self.fleet.traps.arm(
                *self.dice.pick(&failpoints),
                *self.dice.pick(&[Effect::Replace, Effect::Pause]),
            );
        }
        self.run_tool();
        self.wait(5, 20);
    }

    pub(super) fn run_tool(&mut self) {
        self.work().is_tool = true;
        let host = self.fleet.add();
        self.work().is_tool = false;
        self.fleet.require(READY_BEATS, "the tool does not end", |it| !it.is_starting(host));
    }
}

/// Adds a key to the anchor's data, as the command line does while no member serves it.
pub(super) async fn change_anchor(
    group: StoredGroup,
    process: &Process,
    dir: &Path,
) -> Result<Ack, Error> {
    let start = process.book.stamp();
    let takeover = group.take_over(true).await?;
    let file = dir.with_extension("backup");
    let written = takeover.contents().bytes.as_ref().map(|it| std::fs::write(&file, it).unwrap());
    let draft = takeover.draft(written.map(|()| &*file), dir).await?;
    let key = "h/tool".to_owned();
    let revision = draft.node().client().put(&key, "").await?.get();
    draft.commit().await?;
    Ok(Ack { key, group: 0, revision, start, end: process.book.stamp() })
}
