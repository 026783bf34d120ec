//! `SCENARIO=replicas`: identical replicas that found a group and replace its members by themselves.
//!
//! ```text
//! seed ─▶ plot, condition ─▶ faults ─▶ healing ─▶ the group is ready, or reports why not ─▶ checks of the writes
//! ```
//!
//! A plot is a pattern of faults. The directed plots reach situations that random faults reach too rarely.
//!
//! The directories are real and lose nothing at a kill, because the simulated disk cannot rename a directory. The other
//! scenarios test power losses.

mod acknowledged;
pub mod anchored;
mod anchored_work;
mod failover;
mod fleet;
mod healing;
mod lasting;
mod moved;
mod operator;
mod process;
mod readers;
mod rollouts;
mod saves;
mod settings;
mod slow;
mod store;
mod traps;

use crate::book::Book;
use crate::dice::Dice;
use crate::net::HostId;
use crate::run::Report;
use fleet::{End, Fleet};
use process::Ack;
use quorate::sim::Failpoint;
use std::collections::BTreeMap;
use std::path::Path;

/// The number of replicas that it takes to found a group.
const EXPECT: usize = 3;
/// The number of heartbeats within which a group must be ready when no fault is left.
const READY_BEATS: u64 = 400;
/// The number of heartbeats within which the two groups of a split brain must notice each other.
const ALARM_BEATS: u64 = 100;

/// The failpoints at which a replica is killed or paused.
pub const FAILPOINTS: [Failpoint; 12] = [
    Failpoint::FoundingReserved,
    Failpoint::FoundingChecked,
    Failpoint::FoundingStored,
    Failpoint::AutopilotSteps,
    Failpoint::RefoundingRetired,
    Failpoint::PermitConfirmed,
    Failpoint::SavedStateStored,
    Failpoint::SaveRecorded,
    Failpoint::ClaimPrepared,
    Failpoint::ClaimWritten,
    Failpoint::ClosingStored,
    Failpoint::ClosingRetired,
];

/// The documented condition that a run keeps. Under A or B there is no split brain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    /// A list omits no replica that exists. It may have dead ones.
    A,
    /// Fewer than `EXPECT + 2` replicas exist, and the group never shrinks to one voter. Lists may be partial.
    B,
    Neither,
}

type Plot = fn(&mut Run);

/// The seeds take turns through these.
const PLOTS: [(&str, Condition, Plot); 26] = [
    ("faults during the founding", Condition::A, Run::founding),
    ("faults during the founding", Condition::B, Run::founding),
    ("faults during the founding", Condition::Neither, Run::founding),
    ("faults during replacements", Condition::A, Run::replacing),
    ("faults during replacements", Condition::B, Run::replacing),
    ("two halves", Condition::A, Run::halves),
    ("two halves", Condition::B, Run::halves),
    ("two halves", Condition::Neither, Run::halves),
    ("overlapping lists", Condition::B, Run::overlapping),
    ("rolling update", Condition::A, Run::rolling),
    ("shrinking", Condition::A, Run::shrinking),
    ("total loss", Condition::A, Run::total_loss),
    ("lost majority", Condition::A, Run::lost_majority),
    ("new addresses", Condition::A, Run::moving),
    ("copied directory", Condition::A, Run::copying),
    ("rolling update without shutdowns", Condition::A, Run::killing),
    ("faults during the founding", Condition::B, Run::founding),
    ("slow refounding", Condition::A, Run::refounding),
    ("faults during replacements", Condition::Neither, Run::replacing),
    ("late lists", Condition::A, Run::late_lists),
    ("stall during shutdowns", Condition::A, Run::stalled_shutdowns),
    ("dead learner", Condition::A, Run::dead_learner),
    ("no copy is left", Condition::A, Run::no_copy_left),
    ("member of a lost group", Condition::A, Run::late_member),
    ("restores", Condition::A, Run::restores),
    ("deposed survivor", Condition::A, Run::deposed_survivor),
];

struct Run {
    fleet: Fleet,
    dice: Dice,
    condition: Condition,
    /// Whether the faults can destroy the directories of a majority.
    may_lose_majority: bool,
    /// Whether the faults allow a later group, which lacks the writes of the first one.
    may_found_again: bool,
    /// The writes that a later group must have too, because it is founded from data that has them.
    kept: Vec<Ack>,
}

#[allow(clippy::needless_pass_by_value, reason = "all scenarios are started alike")]
pub fn run(seed: u64, root: &Path, book: Book) -> Report {
    let (name, condition, plot) = PLOTS[seed as usize % PLOTS.len()];
    let summary = format!("{name}, condition {condition:?}");
    book.say(|| summary.clone());
    let mut run = Run::new(seed, root, &book, condition);
    plot(&mut run);
    let outcome = run.recover();
    run.check_groups();
    let mut counts = run.fleet.stop();
    counts.insert(format!("{summary}: {outcome}"), 1);
    run.report(seed, summary, counts)
}

impl Run {
    fn new(seed: u64, root: &Path, book: &Book, condition: Condition) -> Self {
        let dice = Dice::new(seed);
        Self {
            fleet: Fleet::new(&dice, root, book.clone()),
            dice: dice.fork("plot"),
            condition,
            may_lose_majority: false,
            may_found_again: condition == Condition::Neither,
            kept: Vec::new(),
        }
    }

    fn report(&self, seed: u64, summary: String, counts: BTreeMap<String, u64>) -> Report {
        let Fleet { book, net, now, .. } = &self.fleet;
        let violations =
            book.pages().violations.iter().map(|it| format!("{it} ({summary})")).collect();
        Report { seed, violations, trace: net.trace(), simulated: *now, summary, counts }
    }
}

/// The plots.
impl Run {
    fn founding(&mut self) {
        let count = self.count();
        self.add(count);
        self.hide_some();
        (0..self.dice.roll(4)).for_each(|_| self.arm(&FAILPOINTS[..3]));
        // The first attempt begins after 25 heartbeats without a change.
        self.wait(22, 28);
        self.random_faults();
    }

    fn replacing(&mut self) {
        let count = self.count();
        self.found(count);
        self.arm(&[Failpoint::AutopilotSteps]);
        self.replace_one(End::Kill);
        self.random_faults();
    }

    /// Each half is cut off from the other. Unless A holds, it also lists only itself.
    fn halves(&mut self) {
        let hosts = self.add(if self.condition == Condition::B { EXPECT + 1 } else { 2 * EXPECT });
        let (one, other) = hosts.split_at(hosts.len() / 2);
        self.fleet.cut(one, other);
        if self.condition != Condition::A {
            one.iter().for_each(|host| self.fleet.hide(*host, other));
            other.iter().for_each(|host| self.fleet.hide(*host, one));
        }
        self.wait(50, 70);
    }

    /// `a` and `d` both try to found a group with `b` and `c`. Later `b` finds only `a`, and `c` finds only `d`.
    fn overlapping(&mut self) {
        let [a, b, c, d] = self.add(4)[..] else { unreachable!() };
        self.fleet.hide(a, &[d]);
        self.fleet.hide(d, &[a]);
        self.fleet.hide(b, &[a, c, d]);
        self.fleet.hide(c, &[a, b, d]);
        if self.dice.percent(50) {
            self.arm(&FAILPOINTS[..3]);
        }
        self.wait(24, 36);
        self.fleet.hide(b, &[c, d]);
        self.fleet.hide(c, &[a, b]);
        self.wait(20, 40);
    }

    /// The lookups of three replicas take so long that further replicas found a group before the answers arrive.
    fn late_lists(&mut self) {
        let first = self.add(EXPECT);
        self.wait(10, 20);
        self.fleet.delay_lookups(&first, self.dice.within(38, 48));
        self.wait(2, 2);
        self.add(EXPECT + 1);
        self.wait(60, 70);
    }

    /// Replaces each replica, by an orderly shutdown or by a kill that the group has time to repair.
    fn rolling(&mut self) {
        let count = self.dice.within(3, 4) as usize;
        for old in self.found(count) {
            if self.dice.percent(25) {
                self.await_voters();
                self.fleet.remove(old, *self.dice.pick(&[End::Kill, End::PowerLoss]));
                self.add(1);
                self.wait(25, 30);
                self.await_voters();
                continue;
            }
            let has_surge = self.dice.percent(50);
            self.add(usize::from(has_surge));
            self.wait(0, 5);
            self.shut_down(&[old]);
            self.add(usize::from(!has_surge));
            self.await_ready();
        }
    }

    /// Kills each replica as soon as the start of the previous replacement has returned.
    fn killing(&mut self) {
        for old in self.found(3) {
            self.fleet.remove(old, *self.dice.pick(&[End::Kill, End::PowerLoss]));
            self.add(1);
            self.fleet.require(READY_BEATS, "a start does not return", Fleet::all_have_started);
        }
    }

    /// Leaves one of three voters. In half of the runs one of the other two is dead when the second one leaves.
    fn shrinking(&mut self) {
        let mut hosts = self.found(3);
        self.await_voters();
        self.dice.shuffle(&mut hosts);
        if self.dice.percent(50) {
            self.fleet.remove(hosts[0], End::PowerLoss);
            self.wait(30, 40);
            self.shut_down(&hosts[1..2]);
        } else {
            self.shut_down(&hosts[..2]);
        }
        self.await_ready();
    }

    fn total_loss(&mut self) {
        for host in self.found(3) {
            self.fleet.remove(host, *self.dice.pick(&[End::Kill, End::PowerLoss]));
        }
        self.may_found_again = true;
    }

    /// Only one member with data is left. The replicas must not found a group beside it, unless an
    /// operator asks.
    fn lost_majority(&mut self) {
        let refounds = self.dice.percent(50);
        let mut hosts = self.found(3);
        self.await_voters();
        self.kept = self.fleet.acks();
        self.wait(3, 6);
        self.dice.shuffle(&mut hosts);
        hosts[..2].iter().for_each(|host| self.fleet.remove(*host, End::Kill));
        let count = self.dice.within(2, 3) as usize;
        self.add(count);
        (self.may_found_again, self.may_lose_majority) = (refounds, !refounds);
        if refounds {
            if self.dice.percent(50) {
                self.fleet.traps.arm(Failpoint::RefoundingRetired, traps::Effect::Restart);
            }
            self.fleet.require(READY_BEATS, "no loss is reported", Fleet::reports_lost_majority);
            self.fleet.refound(hosts[2]);
        }
        self.wait(70, 90);
    }

    /// An operator asks both survivors to refound the group. The one that does so is silent for a while, as it would be
    /// while it copies a large state.
    fn refounding(&mut self) {
        self.fleet.learners = 1;
        let hosts = self.found(4);
        self.await_voters();
        let voters: Vec<_> = hosts.into_iter().filter(|it| self.fleet.is_voter(*it)).collect();
        self.kept = self.fleet.acks();
        self.wait(3, 6);
        voters.iter().take(2).for_each(|host| self.fleet.remove(*host, End::Kill));
        self.fleet.require(
            READY_BEATS,
            "no lost majority is reported",
            Fleet::reports_lost_majority,
        );
        self.wait(15, 20);
        self.fleet.traps.arm(Failpoint::RefoundingRetired, traps::Effect::Pause);
        self.fleet.hosts().into_iter().for_each(|host| self.fleet.refound(host));
        self.may_found_again = true;
        self.wait(50, 60);
        if self.fleet.hosts().iter().any(|host| self.fleet.retired_directories(*host) > 1) {
            self.fleet.violation("two groups: the group was refounded twice");
        }
    }

    /// All replicas restart with their directories, at new or at exchanged addresses.
    fn moving(&mut self) {
        let mut hosts = self.found(3);
        let dirs: Vec<_> = hosts.iter().map(|host| self.fleet.take_directory(*host)).collect();
        hosts.rotate_left(1);
        let are_exchanged = self.dice.percent(50);
        for (host, dir) in hosts.into_iter().zip(dirs) {
            let host = if are_exchanged { host } else { self.fleet.new_host() };
            self.fleet.start(host, dir);
        }
    }

    fn copying(&mut self) {
        let hosts = self.found(3);
        self.await_voters();
        let copy = self.fleet.start_copy(*self.dice.pick(&hosts));
        if !self.fleet.until(60, |fleet| !fleet.hosts().contains(&copy)) {
            self.fleet
                .violation("copy: a replica runs on the copy of a running member's directory");
        }
    }
}

/// The parts of the plots.
impl Run {
    fn count(&mut self) -> usize {
        match self.condition {
            Condition::A => *self.dice.pick(&[3, 3, 4, 5, 6]),
            Condition::B => *self.dice.pick(&[3, 4, 4]),
            Condition::Neither => *self.dice.pick(&[5, 6, 7]),
        }
    }

    fn add(&mut self, count: usize) -> Vec<HostId> {
        (0..count).map(|_| self.fleet.add()).collect()
    }

    fn wait(&mut self, low: u64, high: u64) {
        self.fleet.until(self.dice.within(low, high), |_| false);
    }

    fn found(&mut self, count: usize) -> Vec<HostId> {
        let hosts = self.add(count);
        self.await_ready();
        hosts
    }

    fn await_ready(&mut self) {
        let since = self.fleet.now;
        self.fleet.require(READY_BEATS, "not all replicas write", |it| it.all_write(since));
    }

    fn await_voters(&mut self) {
        let since = self.fleet.now;
        self.fleet.require(READY_BEATS, "three voters do not run", |it| it.has_voters(since));
    }

    fn shut_down(&mut self, hosts: &[HostId]) {
        hosts.iter().for_each(|host| self.fleet.shut_down(*host));
        let have_ended = |fleet: &Fleet| !fleet.hosts().iter().any(|it| hosts.contains(it));
        self.fleet.require(READY_BEATS, "a shutdown does not end", have_ended);
    }

    fn arm(&mut self, failpoints: &[Failpoint]) {
        use traps::Effect::{Isolate, Pause, Replace, Restart};
        let effect = *self.dice.pick(&[Isolate, Pause, Replace, Restart]);
        self.fleet.traps.arm(*self.dice.pick(failpoints), effect);
    }

    /// Two random parts of the replicas, of which the first is not empty.
    fn parts(&mut self) -> (Vec<HostId>, Vec<HostId>) {
        let mut hosts = self.fleet.hosts();
        self.dice.shuffle(&mut hosts);
        let other = hosts.split_off(self.dice.within(1, hosts.len().div_ceil(2) as u64) as usize);
        (hosts, other)
    }

    /// Gives the replicas partial lists, unless A holds.
    fn hide_some(&mut self) {
        if self.condition == Condition::A {
            return;
        }
        let (is_shared, shared) = (self.dice.percent(50), self.parts());
        for host in self.fleet.hosts() {
            let (one, other) = if is_shared { shared.clone() } else { self.parts() };
            self.fleet.hide(host, if one.contains(&host) { &other } else { &one });
        }
    }

    fn replace_one(&mut self, end: End) {
        let host = *self.dice.pick(&self.fleet.hosts());
        self.fleet.remove(host, end);
        self.add(1);
    }

    fn random_faults(&mut self) {
        self.fleet.may_keep_votes = true;
        for _ in 0..self.dice.within(1, 5) {
            let host = *self.dice.pick(&self.fleet.hosts());
            let beats = self.dice.within(1, 40);
            match self.dice.roll(10) {
                0 | 1 => {
                    let (one, other) = self.parts();
                    self.fleet.cut(&one, &other);
                }
                2 => self.fleet.net.mend(),
                3 => self.replace_one(End::Kill),
                4 => self.replace_one(End::PowerLoss),
                5 => self.fleet.restart(host, beats),
                6 => self.fleet.pause(host, beats),
                7 => self.arm(&FAILPOINTS[..4]),
                // A shutdown can leave one voter, which B excludes.
                8 if self.condition != Condition::B => {
                    self.fleet.shut_down(host);
                    self.add(1);
                }
                _ => self.hide_some(),
            }
            let longest = *self.dice.pick(&[2, 10, 40]);
            self.wait(0, longest);
        }
        self.wait(0, 35);
        self.may_lose_majority = self.fleet.lost_directories > 0;
        self.may_found_again |= self.may_lose_majority;
    }
}

/// The checks.
impl Run {
    /// Ends all faults, and waits until the replicas write or report why they cannot. Returns which of these they do.
    fn recover(&mut self) -> &'static str {
        self.fleet.heal();
        if self.fleet.lost_directories > 0 && self.fleet.hosts().len() < EXPECT {
            self.add(EXPECT - self.fleet.hosts().len());
        }
        let (since, mut stopped_for) = (self.fleet.now, 0);
        // A second group can take the founders that the first one has not started yet.
        let may_stop = self.may_lose_majority || self.condition == Condition::Neither;
        self.fleet.require(READY_BEATS, "not all replicas write after the healing", |fleet| {
            stopped_for =
                if may_stop && fleet.reports_lost_majority() { stopped_for + 1 } else { 0 };
            fleet.all_write(since) || fleet.groups(since).len() > 1 || stopped_for > 40
        });
        if self.fleet.groups(since).len() > 1 && self.condition == Condition::Neither {
            self.fleet.require(ALARM_BEATS, "two groups work without an alarm", Fleet::has_alarm);
            return "two groups, and an alarm";
        }
        if !self.fleet.all_write(since) {
            return "a lost majority is reported";
        }
        self.fleet.read_back(&self.kept);
        if self.condition != Condition::Neither {
            self.check_origins();
        }
        "ready"
    }

    fn check_groups(&self) {
        let (acks, mut first) = (self.fleet.acks(), BTreeMap::<u128, &Ack>::new());
        for ack in &acks {
            first.entry(ack.group).or_insert(ack);
        }
        if self.condition == Condition::Neither {
            return;
        }
        for old in &acks {
            for new in first.values().filter(|new| new.group != old.group) {
                let what = if new.end < first[&old.group].end {
                    continue;
                } else if new.end < old.start {
                    "two groups: the earlier group acknowledges a write after the later one"
                } else if !self.may_found_again {
                    "lost writes: a second group was founded although a copy of the first was left"
                } else if new.revision <= old.revision {
                    "revisions: the later group repeats those of the earlier one"
                } else {
                    continue;
                };
                return self.fleet.book.violation(format!("{what}: {old:?}, {new:?}"));
            }
        }
    }
}
