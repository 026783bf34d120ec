//! `SCENARIO=anchor`: one to five replicas with an anchor, under the faults of `replicas` and those
//! of the store.
//!
//! | check | holds |
//! |---|---|
//! | one holder of the lock; rising tokens and revisions | always |
//! | no [acknowledged](super::acknowledged) write is lost; no slot of the job runs twice | unless both objects were deleted |
//! | each lost write of `unsaved` is in a loss that a record has reported | likewise |
//! | all replicas write, and a holder works | two permits, a time to live and 5 s after the faults |

use super::anchored_work::AnchoredWork;
use super::fleet::{End, Fleet};
use super::process::HEARTBEAT;
use super::store::{Store, StoreFault};
use super::traps::Effect;
use super::{Condition, FAILPOINTS, Plot, Run};
use crate::book::Book;
use crate::net::HostId;
use crate::run::Report;
use quorate::anchor::AnchorSlot;
use quorate::sim::Failpoint;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The shortest permit: 30 heartbeats.
pub(super) const PERMIT: Duration = Duration::from_secs(6);

const PLOTS: [(&str, Plot); 21] = [
    ("random faults", Run::any_faults),
    ("a hidden group", Run::hidden_group),
    ("random faults", Run::any_faults),
    ("a survivor that lags", Run::lagging_survivor),
    ("random faults", Run::any_faults),
    ("all replicas stop", Run::recreate),
    ("random faults", Run::any_faults),
    ("a partition while the voters change", Run::changing_voters),
    ("a hidden group", Run::hidden_group),
    ("permits that differ", Run::shorter_permit),
    ("random faults", Run::any_faults),
    ("a slot in an outage of the store", Run::unsaved_slot),
    ("restores", Run::restores),
    ("a copy of the store", Run::cloned_store),
    ("a foreign directory", Run::foreign_directory),
    ("a reverted directory", Run::reverted_directory),
    ("an empty anchor", Run::empty_anchor),
    ("all replicas vanish", Run::vanishing),
    ("an upgrade", Run::upgrade),
    ("a leader that pauses in a save", Run::paused_saver),
    ("new addresses", Run::all_move),
];

pub fn run(seed: u64, root: &Path, book: &Book) -> Report {
    run_one_of(&PLOTS, seed, root, book)
}

pub fn run_saves(seed: u64, root: &Path, book: &Book) -> Report {
    run_one_of(&super::saves::PLOTS, seed, root, book)
}

pub fn run_lasting(seed: u64, root: &Path, book: &Book) -> Report {
    run_one_of(&super::lasting::PLOTS, seed, root, book)
}

pub fn run_failover(seed: u64, root: &Path, book: &Book) -> Report {
    run_one_of(&super::failover::PLOTS, seed, root, book)
}

pub fn run_rollouts(seed: u64, root: &Path, book: &Book) -> Report {
    run_one_of(&super::rollouts::PLOTS, seed, root, book)
}

pub fn run_slow(seed: u64, root: &Path, book: &Book) -> Report {
    run_one_of(&super::slow::PLOTS, seed, root, book)
}

fn run_one_of(plots: &[(&str, Plot)], seed: u64, root: &Path, book: &Book) -> Report {
    let (name, plot) = plots[seed as usize % plots.len()];
    book.say(|| name.to_owned());
    let mut run = Run::new(seed, root, book, Condition::Neither);
    run.fleet.may_keep_votes = true;
    run.fleet.anchored = Some(AnchoredWork {
        store: Arc::new(Mutex::new(Store::new(run.dice.fork("store"), book.clone()))),
        permit: PERMIT,
        ttl: Duration::from_secs(*run.dice.pick(&[2, 2, 5, 10])),
        holds: *run.dice.pick(&[10, 50, 1000]),
        done: Arc::default(),
        is_outsider: false,
        is_tool: false,
        ledger: None,
        is_old: false,
        holds_level: run.dice.percent(10),
        has_key: run.dice.fork("key").percent(70),
        has_deadlines: std::env::var("SCENARIO").is_ok_and(|it| it.trim() == "deadlines-anchor"),
        has_settings: matches!(
            std::env::var("SCENARIO").unwrap_or_default().trim(),
            "settings" | "slow"
        ),
    });
    let has_key = run.work().has_key;
    run.store().is_sealed_only = has_key;
    plot(&mut run);
    run.await_healing();
    run.check_slots_and_tasks();
    run.check_origins();
    run.check_writes();
    let mut counts = run.fleet.stop();
    counts.append(&mut run.store().phases);
    counts.insert("reported losses".to_owned(), run.store().losses.len() as u64);
    let done = Arc::clone(&run.work().done);
    let done = done.lock().unwrap();
    counts.insert("saved writes".to_owned(), done.saved.len() as u64);
    counts.insert("judged writes".to_owned(), done.acknowledged.count);
    counts.insert("judged reads".to_owned(), done.shown.count());
    counts.insert("slots".to_owned(), done.slots.len() as u64);
    counts.insert("refused settings".to_owned(), done.refused_settings.load(Ordering::Relaxed));
    run.report(seed, name.to_owned(), counts)
}

/// The plots.
impl Run {
    fn any_faults(&mut self) {
        let count = *self.dice.pick(&[1, 2, 2, 2, 3, 3, 4, 5]);
        self.add(count);
        // The first claim comes after 32 heartbeats.
        self.wait(28, 50);
        for _ in 0..self.dice.within(2, 7) {
            self.any_fault();
            let longest = *self.dice.pick(&[2, 10, 40]);
            self.wait(0, longest);
        }
    }

    pub(super) fn any_fault(&mut self) {
        self.add(usize::from(self.fleet.hosts().is_empty()));
        let all = self.fleet.hosts();
        let (some, others) = self.parts();
        let hosts = if self.dice.percent(35) { &all } else { &some };
        let beats = self.dice.within(1, 50);
        match self.dice.roll(12) {
            0 | 1 => self.fleet.cut(&some, &others),
            2 => self.mend(),
            3 => {
                let end = *self.dice.pick(&[End::Kill, End::PowerLoss]);
                hosts.iter().for_each(|host| self.fleet.remove(*host, end));
                self.add(hosts.len());
            }
            4 => hosts.iter().for_each(|host| self.fleet.restart(*host, self.dice.roll(beats))),
            5 => hosts.iter().for_each(|host| self.fleet.pause(*host, beats)),
            6 | 7 => self.arm(&FAILPOINTS[2..]),
            8 => {
                hosts.iter().for_each(|host| self.fleet.shut_down(*host));
                self.add(usize::from(all.len() < 5));
            }
            9 => self.delete(),
            _ => {
                let fault = *self.dice.pick(&StoreFault::ALL);
                self.break_store(hosts, fault);
            }
        }
    }

    /// All replicas vanish with their directories, at a random moment or within a save.
    fn vanishing(&mut self) {
        for _ in 0..self.dice.within(1, 2) {
            let count = *self.dice.pick(&[1, 1, 2, 3]);
            let hosts = self.found(count);
            if self.dice.percent(50) {
                let fault = *self.dice.pick(&StoreFault::ALL);
                self.break_store(&hosts, fault);
            }
            self.wait(5, 20);
            if self.dice.percent(50) {
                let failpoint =
                    *self.dice.pick(&[Failpoint::SavedStateStored, Failpoint::SaveRecorded]);
                self.fleet.traps.arm(failpoint, Effect::Replace);
                self.fleet.until(20, |it| it.traps.state().armed.is_empty());
            }
            self.vanish();
            self.mend();
        }
    }

    pub(super) fn vanish(&mut self) {
        self.fleet.hosts().into_iter().for_each(|host| self.fleet.remove(host, End::PowerLoss));
    }

    /// New replicas replace those of the release before. All may vanish in between.
    fn upgrade(&mut self) {
        self.work().is_old = true;
        self.store().is_sealed_only = false;
        self.work().done.lock().unwrap().has_old_replicas = true;
        let count = self.dice.within(1, 3) as usize;
        let old = self.found(count);
        self.work().is_old = false;
        let vanishes_at = self.dice.roll(count as u64 * 2) as usize;
        for (step, host) in old.into_iter().enumerate() {
            self.found(1);
            self.wait(0, 20);
            if step == vanishes_at {
                self.vanish();
                break;
            }
            self.shut_down(&[host]);
        }
        self.work().done.lock().unwrap().has_old_replicas = false;
        self.wait(0, 20);
        if self.dice.percent(50) {
            self.vanish();
        }
    }

    /// The next leader saves more, and then the earlier one goes on with its own save.
    fn paused_saver(&mut self) {
        self.found(3);
        for _ in 0..3 {
            let failpoint =
                *self.dice.pick(&[Failpoint::SavedStateStored, Failpoint::SaveRecorded]);
            self.fleet.traps.arm(failpoint, Effect::Pause);
            self.wait(15, 25);
        }
    }

    /// New replicas start while a whole group runs that they cannot reach.
    fn hidden_group(&mut self) {
        let count = *self.dice.pick(&[1, 1, 2, 2, 3]);
        let old = self.found(count);
        let new = self.add(1);
        self.fleet.cut(&old, &new);
        if self.dice.percent(50) {
            self.break_store(&old, StoreFault::Slow);
        }
        self.wait(2, 12);
        if self.dice.percent(50) {
            self.fleet.traps.arm(Failpoint::PermitConfirmed, Effect::Pause);
            self.fleet.until(10, |it| !it.all_stay());
        }
        if self.dice.percent(85) {
            self.break_store(&old, StoreFault::Refuses);
        }
        if self.dice.percent(25) {
            self.delete();
        }
        self.wait(5, 20);
        if self.dice.percent(50) {
            self.fleet.cut(&old[..1], &old[1..]);
        }
        self.wait(30, 35);
        if self.dice.percent(35) {
            self.delete();
        }
        self.store().faults.clear();
        self.wait(10, 30);
    }

    fn lagging_survivor(&mut self) {
        let mut hosts = self.found(3);
        self.dice.shuffle(&mut hosts);
        self.fleet.cut(&hosts[..1], &hosts[1..]);
        self.wait(5, 30);
        self.arm(&FAILPOINTS[2..]);
        hosts[1..].iter().for_each(|host| self.fleet.remove(*host, End::PowerLoss));
        self.wait(30, 45);
    }

    /// Without a fault this loses nothing, and the new replicas do not wait for a permit.
    fn recreate(&mut self) {
        let count = *self.dice.pick(&[1, 1, 2, 2, 3, 5]);
        let old = self.found(count);
        self.wait(0, 10);
        let has_fault = self.dice.percent(50);
        if has_fault {
            self.arm(&FAILPOINTS[FAILPOINTS.len() - 4..]);
        }
        old.iter().for_each(|host| self.fleet.shut_down(*host));
        let overlaps = self.dice.percent(50);
        let beats = if overlaps { self.dice.roll(10) } else { 45 };
        self.fleet.until(beats, |it| it.hosts().is_empty());
        self.add(count.min(2));
        let since = self.fleet.now;
        let done = Arc::clone(&self.work().done);
        let is_quick = self.fleet.until(25, |_| done.lock().unwrap().held.1 > since + HEARTBEAT);
        if !has_fault && (!is_quick || !self.store().losses.is_empty()) {
            self.fleet.violation("liveness: an orderly stop is followed by a wait or a loss");
        }
    }

    fn changing_voters(&mut self) {
        let count = self.dice.within(1, 3) as usize;
        let hosts = self.found(count);
        self.wait(0, 5);
        if count == 2 && self.dice.percent(30) {
            // The follower misses the promotion of a third voter.
            let follower = hosts[usize::from(self.fleet.leads(hosts[0]))];
            self.fleet.traps.arm(Failpoint::AutopilotSteps, Effect::IsolateOther(follower));
            self.add(1);
            self.fleet.until(30, |it| it.traps.state().armed.is_empty());
            // A renewal of the permit would make the claim of the follower fail.
            let leader = hosts[usize::from(follower == hosts[0])];
            self.break_store(&[leader], StoreFault::Refuses);
            return self.wait(30, 45);
        }
        if count > 1 && self.dice.percent(50) {
            self.fleet.shut_down(*self.dice.pick(&hosts));
        }
        let added = self.dice.roll(3) as usize;
        self.add(added);
        self.wait(0, 7);
        let (some, others) = self.parts();
        self.fleet.cut(&some, &others);
        self.wait(15, 40);
    }

    /// The second slot of the job comes while the store is away. Then the only replica dies.
    fn unsaved_slot(&mut self) {
        let old = self.add(1);
        self.wait(150, 160);
        self.break_store(&old, StoreFault::Refuses);
        self.wait(5, 20);
        self.fleet.remove(old[0], End::Kill);
        self.mend();
        self.add(1);
        self.wait(45, 50);
    }

    /// A replica with a short permit replaces a group whose holder relies on a longer one, and dies.
    fn shorter_permit(&mut self) {
        let mut hosts = self.add(1);
        self.wait(1, 1);
        self.work().permit = PERMIT * 5;
        self.work().ttl = PERMIT * 5;
        self.work().holds = 1000;
        self.fleet.restart(hosts[0], 0);
        self.await_ready();
        self.work().permit = PERMIT;
        hosts.extend(self.found(1));
        self.wait(0, 15);
        self.break_store(&hosts[..1], StoreFault::Refuses);
        self.fleet.cut(&hosts[..1], &hosts[1..]);
        self.wait(28, 38);
        self.fleet.remove(hosts[1], End::Kill);
        let new = self.add(1);
        self.fleet.cut(&hosts[..1], &new);
        self.wait(35, 45);
        self.work().permit = PERMIT * 5;
    }
}

/// The parts of the plots, and the checks.
impl Run {
    pub(super) fn work(&mut self) -> &mut AnchoredWork {
        self.fleet.anchored.as_mut().unwrap()
    }

    pub(super) fn store(&mut self) -> MutexGuard<'_, Store> {
        self.work().store.lock().unwrap()
    }

    pub(super) fn break_store(&mut self, hosts: &[HostId], fault: StoreFault) {
        self.fleet.book.say(|| format!("the store of {hosts:?}: {fault:?}"));
        self.store().faults.extend(hosts.iter().map(|host| (*host, fault)));
    }

    /// Deletes the record, and sometimes the saved state with it.
    fn delete(&mut self) {
        let objects = self.store().objects.clone();
        self.store().has_lost_data = true;
        objects.delete(AnchorSlot::Record);
        if self.dice.percent(30) {
            objects.delete(AnchorSlot::Backup);
        }
        let is_wiped = objects.get(AnchorSlot::Backup).is_none();
        self.fleet.book.say(|| format!("the record is deleted; the saved state too: {is_wiped}"));
        self.work().done.lock().unwrap().is_wiped |= is_wiped;
        if is_wiped {
            self.fleet.note_wipe();
        }
    }

    fn mend(&mut self) {
        self.fleet.heal();
        self.store().faults.clear();
        self.store().on_old_primary.clear();
    }

    pub(super) fn await_healing(&mut self) {
        self.mend();
        self.store().late.clear();
        self.fleet.require(200, "a shutdown does not end", Fleet::all_stay);
        self.add(usize::from(self.fleet.hosts().is_empty()));
        let work = self.work().clone();
        let limit = work.permit * 2 + work.ttl + Duration::from_secs(5);
        let since = self.fleet.now;
        let works = |it: &Fleet| it.all_write(since) && work.done.lock().unwrap().held.1 > since;
        let beats = limit.div_duration_f64(HEARTBEAT) as u64;
        // Replicas that have had data found no empty group, until an operator accepts the loss.
        if work.done.lock().unwrap().is_wiped && self.store().data_is_missing() {
            self.fleet.until(beats, works);
            if self.store().data_is_missing() {
                self.run_tool();
            }
        }
        self.fleet.require(beats, "no work after the faults", works);
        // The write in progress may first wait for two timeouts.
        work.done.lock().unwrap().acknowledged.only_puts = true;
        let saves = |_: &Fleet| work.done.lock().unwrap().acknowledged.latest_start >= since;
        self.fleet.require(700, "no write is saved after the faults", saves);
    }

    fn check_writes(&mut self) {
        let acks = self.fleet.acks();
        for old in &acks {
            if let Some(new) =
                acks.iter().find(|it| old.end < it.start && it.revision <= old.revision)
            {
                return self.fleet.book.violation(format!("revisions: {new:?} follows {old:?}"));
            }
        }
        let done = Arc::clone(&self.work().done);
        let saved = done.lock().unwrap().saved.clone();
        // The replicas go on writing during the read below.
        let acknowledged = std::mem::take(&mut done.lock().unwrap().acknowledged);
        done.lock().unwrap().acknowledged.count = acknowledged.count;
        let Some(&host) = self.fleet.hosts().first().filter(|_| !done.lock().unwrap().is_wiped)
        else {
            return;
        };
        let shown = done.lock().unwrap().shown.clone();
        let Some(stored) = self.fleet.request(host, super::readers::all_keys) else { return };
        for report in shown.taken_back(&stored) {
            self.fleet.book.violation(format!("taken back: {report}"));
        }
        for lost in acknowledged.lost_in(&stored) {
            self.fleet.book.violation(format!("lost writes: {lost}"));
        }
        for ack in acks.iter().filter(|ack| !stored.iter().any(|it| it.key == ack.key)) {
            let covers = |it: &quorate::admin::LostWrites| {
                it.after.get() < ack.revision && ack.revision < it.before.get()
            };
            if saved.iter().any(|it| it.key == ack.key) {
                self.fleet.book.violation(format!("lost writes: {ack:?} was saved"));
            } else if !self.store().losses.iter().any(covers) {
                self.fleet.book.violation(format!("lost writes: {ack:?} is in no reported loss"));
            }
        }
    }
}
