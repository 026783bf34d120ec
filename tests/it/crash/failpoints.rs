//! Every failpoint, in real processes: at each, one member is paused once, and one is killed once.
//!
//! ```text
//! failpoints left ── some, each with a number of passes ──▶ member ── reaches one ──▶ @fired ──▶ killed, or paused
//!      ▲                                                       │
//!      └── those that did not fire ◀── restarts with others ───┴── brought into rare situations
//! ```
//!
//! Most failpoints are reached all the time. For the others, each round creates the situations that lead to them: a
//! member misses so much of the log that it needs a snapshot, or the transfer of that snapshot times out; a leader
//! writes entries that no other member gets; the leadership is moved; leases expire; history is compacted, and files
//! are defragmented; the state of a member is damaged and marked as untrusted. The test fails if a failpoint did not
//! fire in both ways.

use super::check::check;
use crate::kit::process::failpoints::KILL;
use crate::kit::process::{Group, TTL};
use crate::kit::{Dice, PATIENCE, damage};
use quorate::sim::Failpoint;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Small enough that a member soon needs a snapshot, but not after each restart.
const SNAPSHOT_EVERY: u64 = 200;
/// The number of failpoints that are armed in a member at once.
const DEALT: usize = 12;
/// These are only reached when a group is founded, so each member is first started with one of them.
const BOOTSTRAP_FAILPOINTS: [Failpoint; 3] =
    [Failpoint::LogWritesRecord, Failpoint::MvccMembership, Failpoint::StartFounded];
/// Only the first leader of a group reaches this one, once. So it has a group of its own, in which no other failpoint
/// fires first.
const LEADER_FAILPOINT: Failpoint = Failpoint::LevelRaised;
/// Only replicas and the tools for their anchor reach these failpoints, and this test runs neither.
const OF_REPLICAS: [Failpoint; 14] = [
    Failpoint::FoundingReserved,
    Failpoint::FoundingChecked,
    Failpoint::FoundingStored,
    Failpoint::AutopilotSteps,
    Failpoint::RefoundingRetired,
    Failpoint::RestoreRenumbered,
    Failpoint::PermitConfirmed,
    Failpoint::SavedStateStored,
    Failpoint::SaveRecorded,
    Failpoint::ClaimPrepared,
    Failpoint::ClaimWritten,
    Failpoint::ClosingStored,
    Failpoint::ClosingRetired,
    Failpoint::RecordBlocked,
];
/// The number of rounds after which a failpoint counts as never reached.
const ROUNDS: usize = 12;
/// Longer than the sender of a snapshot waits for the reply to a chunk, in milliseconds.
const LONG_PAUSE: &str = "11000";

/// What happens when a member reaches an armed failpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Stop,
    Kill,
}

#[test]
#[ignore = "it takes minutes: `make stress ONLY=crash` runs it"]
fn pausing_or_killing_a_member_at_each_failpoint_loses_no_data() {
    let all_failpoints = |action| {
        let mut fired = Run::of(action).finish();
        fired.extend(Run::of(action).found_and_lead());
        fired
    };
    let [stopped, killed] = [Action::Stop, Action::Kill].map(all_failpoints);
    let mut never = Vec::new();
    println!("{:<24} {:>10} {:>10}", "failpoint", "stopped at", "killed at");
    for failpoint in Failpoint::ALL.iter().filter(|failpoint| !OF_REPLICAS.contains(failpoint)) {
        let count = |fired: &BTreeMap<Failpoint, u64>| fired.get(failpoint).copied().unwrap_or(0);
        let (stops, kills) = (count(&stopped), count(&killed));
        println!("{:<24} {stops:>10} {kills:>10}", format!("{failpoint:?}"));
        if stops == 0 || kills == 0 {
            never.push(*failpoint);
        }
    }
    assert_eq!(never, [], "failpoints that did not fire in both ways");
}

struct Run {
    group: Group,
    action: Action,
    dice: Dice,
    left: BTreeSet<Failpoint>,
    /// How often a failpoint was armed. If it did not fire before, it is rare, and fires the next time it is reached.
    dealt: BTreeMap<Failpoint, u32>,
    fired: BTreeMap<Failpoint, u64>,
    /// How often the receiver of a snapshot has paused for [`LONG_PAUSE`].
    long_pauses: u64,
    /// If set, members that become ready do not begin to write.
    holds_work: bool,
    members: [Member; 3],
}

/// What a run knows about a member, besides its process.
#[derive(Clone, Copy)]
struct Member {
    started: Instant,
    is_ready: bool,
    is_working: bool,
    /// The member stays down until `bring_up`.
    stays_down: bool,
}

impl Member {
    fn starting() -> Self {
        Self { started: Instant::now(), is_ready: false, is_working: false, stays_down: false }
    }
}

impl Run {
    fn of(action: Action) -> Self {
        let dice = Dice::new(&format!("every_point_{action:?}"));
        let mut group = Group::new(3);
        group.snapshot_every = SNAPSHOT_EVERY;
        group.shrinks_early = true;
        let is_dealt = |failpoint: &Failpoint| {
            *failpoint != LEADER_FAILPOINT && !OF_REPLICAS.contains(failpoint)
        };
        let left = Failpoint::ALL.iter().copied().filter(is_dealt).collect();
        let member = Member::starting();
        let (dealt, fired, members) = (BTreeMap::new(), BTreeMap::new(), [member; 3]);
        Self { group, action, dice, left, dealt, fired, long_pauses: 0, holds_work: false, members }
    }

    /// Founds a group whose first leader reaches [`LEADER_FAILPOINT`]. Returns how often that
    /// happened.
    fn found_and_lead(mut self) -> BTreeMap<Failpoint, u64> {
        self.left.clear();
        (0..3).for_each(|member| self.start(member, &[LEADER_FAILPOINT]));
        self.until("the leader of a new group reaches its failpoint", |run| {
            run.fired.contains_key(&LEADER_FAILPOINT).then_some(())
        });
        let fired = self.end();
        fired.into_iter().filter(|(failpoint, _)| *failpoint == LEADER_FAILPOINT).collect()
    }

    /// Runs rounds until all failpoints have fired. Returns how often each one did.
    fn finish(mut self) -> BTreeMap<Failpoint, u64> {
        for (member, failpoint) in BOOTSTRAP_FAILPOINTS.into_iter().enumerate() {
            self.start(member, &[failpoint]);
        }
        self.until("the group is founded", |run| {
            run.members.iter().all(|it| it.is_working).then_some(())
        });
        for round in 1..=ROUNDS {
            self.create_rare_situations();
            let names = if self.left.len() > DEALT { "" } else { &format!(": {:?}", self.left) };
            println!(
                "{:?}, round {round}: {} failpoints are left{names}",
                self.action,
                self.left.len()
            );
            if self.left.is_empty() {
                break;
            }
        }
        self.end()
    }

    /// Creates all situations that lead to rare failpoints.
    fn create_rare_situations(&mut self) {
        self.change_leader();
        self.move_leader();
        self.compact_history();
        self.overwrite_lost_entries();
        let member = self.dice.roll(3);
        self.force_snapshot(member);
        let member = self.dice.roll(3);
        self.interrupt_snapshot(member);
        let member = self.dice.roll(3);
        self.damage_state(member);
        let member = self.dice.roll(3);
        self.expire_leases(member);
    }

    fn change_leader(&mut self) {
        let leader = self.leader();
        self.take_down(leader);
        self.wait_for_writes(10);
        self.bring_up(&[leader]);
    }

    /// Has each member ask for the leadership in turn, so that each begins a hand-over and receives one.
    fn move_leader(&mut self) {
        if [Failpoint::HandOverBegins, Failpoint::HandOverArrives]
            .iter()
            .all(|it| !self.left.contains(it))
        {
            return;
        }
        for member in [0, 1, 2, 0] {
            self.bring_up(&[member]);
            self.group.tell(member, "lead");
            self.wait_for_writes(20);
        }
    }

    fn compact_history(&mut self) {
        let seen = (0..3).map(|member| self.group.seen(member)).min().unwrap();
        let member = self.leader();
        if self.group.members[member].is_some() {
            self.group.tell(member, &format!("compact {seen}"));
        }
        self.wait_for_writes(20);
    }

    /// A leader without followers appends entries. After its restart a new leader has to overwrite them.
    fn overwrite_lost_entries(&mut self) {
        let leader = self.leader();
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        others.iter().for_each(|other| self.take_down(*other));
        if self.group.members[leader].is_some() {
            // The workers that run already may be waiting for the other members.
            self.group.tell(leader, "write 4");
        }
        sleep(Duration::from_millis(100));
        self.take_down(leader);
        // The others must add only one entry, the one of the new leader, at the index of the lost entries. With more
        // entries the old leader would need a snapshot.
        self.holds_work = true;
        self.bring_up(&others);
        self.bring_up(&[leader]);
        self.holds_work = false;
        self.wait_for_writes(10);
    }

    /// Keeps a member down until the log no longer has the entries that it misses.
    fn force_snapshot(&mut self, member: usize) {
        self.take_down(member);
        self.wait_for_writes(usize::try_from(SNAPSHOT_EVERY).unwrap() * 3);
        self.bring_up(&[member]);
        self.wait_for_writes(10);
    }

    /// Pauses a member while it receives a snapshot, so that the sender times out, and asks how much has arrived.
    fn interrupt_snapshot(&mut self, member: usize) {
        if [Failpoint::SnapshotResumes, Failpoint::SnapshotResumed]
            .iter()
            .all(|it| !self.left.contains(it))
        {
            return;
        }
        self.take_down(member);
        self.wait_for_writes(usize::try_from(SNAPSHOT_EVERY).unwrap() * 3);
        let (before, asked) = (self.long_pauses, self.arm(Failpoint::SnapshotResumed));
        self.start_armed(member, &format!("{:?}:0:{LONG_PAUSE},{asked}", Failpoint::SnapshotChunk));
        // On a busy machine the log may not be purged yet. Then the member needs no snapshot.
        self.until("a snapshot comes", |run| {
            (run.long_pauses > before || run.members[member].is_ready).then_some(())
        });
        self.bring_up(&[member]);
        self.wait_for_writes(10);
    }

    /// Damages the state of a member and marks it as untrusted, so that it needs a repair from another member.
    fn damage_state(&mut self, member: usize) {
        self.take_down(member);
        let data = self.group.data(member);
        std::fs::write(data.join("UNTRUSTED"), "by the test").unwrap();
        std::fs::write(damage::state_file(&data), "rubbish").unwrap();
        self.bring_up(&[member]);
        self.wait_for_writes(10);
    }

    fn expire_leases(&mut self, member: usize) {
        self.take_down(member);
        let started = Instant::now();
        // A new leader extends each lease to its full TTL plus an election timeout.
        self.until("leases expire", |_| (started.elapsed() > TTL * 2).then_some(()));
        self.bring_up(&[member]);
    }

    fn leader(&mut self) -> usize {
        self.until("there is a leader", |run| run.group.leader())
    }

    fn take_down(&mut self, member: usize) {
        self.members[member].stays_down = true;
        if self.group.members[member].is_some() {
            self.group.kill(member);
        }
        (self.members[member].is_ready, self.members[member].is_working) = (false, false);
    }

    fn bring_up(&mut self, members: &[usize]) {
        members.iter().for_each(|member| self.members[*member].stays_down = false);
        self.until("members are back", |run| {
            members.iter().all(|member| run.members[*member].is_ready).then_some(())
        });
    }

    /// Waits until so many more writes are acknowledged.
    fn wait_for_writes(&mut self, more: usize) {
        let target = self.group.acks(&[]) + more;
        self.until("writes go on", |run| (run.group.acks(&[]) >= target).then_some(()));
    }

    /// Polls until there is an answer, and restarts members that were killed meanwhile.
    fn until<T>(&mut self, what: &str, mut answer: impl FnMut(&mut Self) -> Option<T>) -> T {
        crate::kit::wait_for(what, || {
            self.supervise();
            answer(self).ok_or_else(|| format!("left {:?}", self.left))
        })
    }

    fn supervise(&mut self) {
        for member in 0..3 {
            if self.group.has_ended(member) {
                let status = self.group.wait_for_exit(member);
                assert_eq!(status.signal(), Some(libc::SIGKILL), "member {member}: {status}");
                (self.members[member].is_ready, self.members[member].is_working) = (false, false);
            }
        }
        self.record_fired();
        for member in 0..3 {
            let it = &mut self.members[member];
            if self.group.members[member].is_some() {
                it.is_ready = it.is_ready || self.group.is_ready(member);
                let late = !it.is_ready && it.started.elapsed() > PATIENCE;
                assert!(!late, "member {member} does not get ready");
                if it.is_ready && !it.is_working && !self.holds_work {
                    it.is_working = true;
                    self.group.work(member);
                }
            } else if !it.stays_down {
                let failpoints = self.choose_failpoints();
                self.start(member, &failpoints);
            }
        }
    }

    /// Records which failpoints have fired.
    fn record_fired(&mut self) {
        for (failpoint, action) in self.group.heard.lock().unwrap().fired.drain(..) {
            let failpoint = Failpoint::named(&failpoint).unwrap();
            self.long_pauses += u64::from(action == LONG_PAUSE);
            if (action == KILL) == (self.action == Action::Kill) {
                self.left.remove(&failpoint);
                *self.fired.entry(failpoint).or_default() += 1;
            }
        }
    }

    fn choose_failpoints(&mut self) -> Vec<Failpoint> {
        let mut left: Vec<Failpoint> = self.left.iter().copied().collect();
        while left.len() > DEALT {
            left.swap_remove(self.dice.roll(left.len()));
        }
        left
    }

    fn start(&mut self, member: usize, failpoints: &[Failpoint]) {
        let armed: Vec<String> = failpoints.iter().map(|failpoint| self.arm(*failpoint)).collect();
        self.start_armed(member, &armed.join(","));
    }

    fn start_armed(&mut self, member: usize, words: &str) {
        self.group.spawn_armed(member, words);
        self.members[member] = Member::starting();
    }

    fn arm(&mut self, failpoint: Failpoint) -> String {
        let dealt = self.dealt.entry(failpoint).or_default();
        let passes = match *dealt {
            _ if BOOTSTRAP_FAILPOINTS.contains(&failpoint) => 0,
            _ if failpoint == LEADER_FAILPOINT => 0,
            0 => self.dice.roll(30),
            1 => self.dice.roll(4),
            _ => 0,
        };
        *dealt += 1;
        let action = match self.action {
            Action::Kill => KILL,
            // Shorter than any timeout; a few heartbeats; longer than the election timeout.
            Action::Stop => ["20", "200", "1200"][self.dice.roll(8).saturating_sub(5)],
        };
        format!("{failpoint:?}:{passes}:{action}")
    }

    /// Restarts all members without failpoints, and checks the history.
    fn end(mut self) -> BTreeMap<Failpoint, u64> {
        self.left.clear();
        for member in 0..3 {
            self.take_down(member);
            self.bring_up(&[member]);
        }
        // The sessions of killed members expire, so the members that run can take the lock.
        self.group.wait_act(&[]);
        let end = self.group.settle();
        self.record_fired();
        println!("{:?}: {}", self.action, check(&self.group, end.revision));
        self.fired
    }
}
