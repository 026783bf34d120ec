//! Injects faults.
//!
//! Each run draws a mix of fault types, so that some runs have many faults of one type, and others a few of each. Each
//! fault ends after a while, and all have ended at the end of the run.
//!
//! Faults combine freely.

use crate::dice::Dice;
use crate::disk::Trouble;
use crate::failpoints::Happens;
use crate::group::{CLIENTS, Group, Member, NEWEST, OLDEST};
use crate::net::{HostId, Weather};
use quorate::Reason;
use quorate::sim::Failpoint;
use std::fmt::Debug;
use std::time::Duration;

/// The types of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Partition,
    OneWay,
    Bridge,
    Ring,
    Loss,
    Resets,
    Twice,
    Kill,
    PowerLoss,
    PowerLossOfAll,
    LongOutage,
    ShortPause,
    LongPause,
    SlowDisk,
    DiskFull,
    DiskFails,
    /// A member loses its disk.
    Wipe,
    /// The state of a member is marked as untrusted.
    Distrust,
    /// A member reports a wrong state hash. It has to notice that the others have another one, and fail.
    Differ,
    /// The leader is cut off, and all other members restart, without any memory of it.
    Usurp,
    /// The leader is cut off and appends entries that have to be removed later. Its disk may be slow when that happens.
    Depose,
    /// A member is stopped or paused at a failpoint.
    Failpoint,
    /// The leader is cut off and its machine is suspended, which stops its clock.
    Suspend,
    /// A member is started again with another version.
    Version,
    /// Something on the network closes connections of a member that lives, and refuses new ones.
    Refuse,
    /// The same for the leader, which does not notice that its connections have closed.
    RefuseLeader,
    /// The connections of a member or of the remote clients are reset, and new ones are refused in one direction or both,
    /// as by a firewall or a sidecar proxy that restarts.
    Reject,
    /// The connections of all remote clients are reset, and they get no new ones for a while.
    ClientsOut,
    /// The process of the remote clients is paused.
    ClientPause,
    /// An operator asks for another leader. The member that is to lead may be killed or paused during the hand-over.
    MoveLeader,
    /// The messages of a member to the other members are held back, and meanwhile its clients lose their connections. So
    /// a renewal that this member has forwarded reaches the leader after a newer one.
    LateRenewal,
    /// The wall clock of a member jumps, and later returns to the right time.
    ClockJump,
}

/// The faults of normal runs. `Suspend` is only used by runs that search for a certain mutant, because sessions give no
/// guarantees on a suspended machine.
const ALL: [Fault; 27] = [
    Fault::Reject,
    Fault::MoveLeader,
    Fault::Wipe,
    Fault::Distrust,
    Fault::Differ,
    Fault::Usurp,
    Fault::Depose,
    Fault::Failpoint,
    Fault::Partition,
    Fault::OneWay,
    Fault::Bridge,
    Fault::Ring,
    Fault::Loss,
    Fault::Resets,
    Fault::Twice,
    Fault::Kill,
    Fault::PowerLoss,
    Fault::PowerLossOfAll,
    Fault::LongOutage,
    Fault::ShortPause,
    Fault::LongPause,
    Fault::SlowDisk,
    Fault::DiskFull,
    Fault::DiskFails,
    Fault::Version,
    Fault::Refuse,
    Fault::ClientsOut,
];

/// The faults of the scenario `takeover`.
const TAKEOVER: [Fault; 17] = [
    Fault::Reject,
    Fault::OneWay,
    Fault::Bridge,
    Fault::Loss,
    Fault::RefuseLeader,
    Fault::LateRenewal,
    Fault::MoveLeader,
    Fault::Resets,
    Fault::ClientsOut,
    Fault::Refuse,
    Fault::Kill,
    Fault::ShortPause,
    Fault::LongPause,
    Fault::ClientPause,
    Fault::PowerLoss,
    Fault::Partition,
    Fault::Depose,
];

/// Injects the faults of a run.
pub struct Nemesis {
    dice: Dice,
    mix: Vec<Fault>,
    failpoints: Vec<Failpoint>,
    /// The longest time between two faults.
    quiet: Duration,
    next: Duration,
    /// The ends of the current faults, with their times.
    ends: Vec<(Duration, End)>,
    calm: Weather,
    /// Whether a client may have a connection that was reset on the member's side only.
    pub has_reset_clients: bool,
    pub counts: Vec<(String, u64)>,
    /// The number of members that have detected their wrong state hash.
    pub found: u64,
    /// How often an older version refused a directory with a newer level.
    pub refused: u64,
    /// The only member whose wall clock may be wrong.
    wrong_clock: Option<usize>,
    /// Whether the group can only see through the current jump as long as no member restarts.
    jump_needs_memory: bool,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Links,
    Weather,
    Restart(usize),
    Resume(usize),
    /// A disk becomes slow. This ends later like any other fault.
    Slow(usize),
    Disk(usize),
    Power(usize),
    Refusals,
    ClientPause,
    ClockJump,
    /// The connections of clients to this member are reset.
    Clients(usize),
}

impl Nemesis {
    pub fn new(group: &Group) -> Self {
        let mut dice = Dice::new(group.setup.seed).fork("nemesis");
        let is_takeover = group.setup.is_takeover;
        let mut mix = if is_takeover { TAKEOVER.to_vec() } else { ALL.to_vec() };
        dice.shuffle(&mut mix);
        let is_very_short = group.setup.is_very_short();
        mix.truncate(dice.within(if is_takeover || is_very_short { 2 } else { 0 }, 8) as usize);
        if group.setup.has_deadlines {
            mix.extend(vec![Fault::ClockJump; mix.len().div_ceil(2)]);
        }
        let mut failpoints = Failpoint::ALL.to_vec();
        // Only replicas reach these.
        failpoints.retain(|failpoint| !crate::replicas::FAILPOINTS.contains(failpoint));
        // The variables `MIX` and `FAILPOINTS` limit the faults of a run that searches for a
        // mutant.
        let named =
            |list: &str, it: &dyn Debug| list.split(',').any(|name| name == format!("{it:?}"));
        if let Ok(only) = std::env::var("MIX") {
            let all =
                ALL.into_iter().chain([Fault::Suspend, Fault::LateRenewal, Fault::RefuseLeader]);
            mix = all.filter(|fault| named(&only, fault)).collect();
        }
        if let Ok(only) = std::env::var("FAILPOINTS") {
            failpoints.retain(|failpoint| named(&only, failpoint));
        }
        let (first, quiet_max) = match group.setup.is_short {
            true if is_very_short => (30, 20),
            true => (20, 50),
            false => (60, 100),
        };
        let quiet = group.setup.heartbeat * dice.within(10, quiet_max) as u32;
        let next = group.setup.heartbeat * first;
        let calm = group.setup.weather;
        Self {
            dice,
            mix,
            failpoints,
            quiet,
            next,
            ends: Vec::new(),
            calm,
            has_reset_clients: false,
            counts: Vec::new(),
            found: 0,
            refused: 0,
            wrong_clock: None,
            jump_needs_memory: false,
        }
    }

    /// A run without faults.
    pub fn none(group: &Group) -> Self {
        let calm = group.setup.weather;
        let dice = Dice::new(0);
        let (mix, failpoints, ends, counts) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        Self {
            dice,
            mix,
            failpoints,
            quiet: Duration::ZERO,
            next: Duration::MAX,
            ends,
            calm,
            has_reset_clients: false,
            counts,
            found: 0,
            refused: 0,
            wrong_clock: None,
            jump_needs_memory: false,
        }
    }

    /// Called between two steps: ends faults and begins new ones.
    pub fn act(&mut self, group: &mut Group) {
        let now = group.now;
        if self.jump_needs_memory && has_lost_memory(group) {
            self.end(group, End::ClockJump);
        }
        let (due, later) = self.ends.drain(..).partition(|(at, _)| *at <= now);
        self.ends = later;
        let due: Vec<(Duration, End)> = due;
        due.into_iter().for_each(|(_, end)| self.end(group, end));
        if now >= self.next && !self.mix.is_empty() {
            let fault = *self.dice.pick(&self.mix);
            self.begin(group, fault);
            if !group.setup.is_takeover && self.dice.percent(50) {
                self.begin(group, Fault::Failpoint);
            }
            let quiet = self.quiet.as_millis() as u64;
            self.next = now + Duration::from_millis(self.dice.roll(quiet + 1));
        }
        self.raise_fallen(group);
        self.replace_failed(group);
    }

    /// Restarts members that were stopped at a failpoint, and resumes members that are paused.
    fn raise_fallen(&mut self, group: &mut Group) {
        for index in 0..group.members.len() {
            let (ends, now) = (&mut self.ends, group.now);
            let is_awaited = |ends: &[(Duration, End)]| {
                ends.iter().any(|(_, end)| {
                    matches!(end, End::Restart(it) | End::Resume(it) | End::Disk(it) if *it == index)
                })
            };
            let soon = now + group.setup.heartbeat * self.dice.within(0, 40) as u32;
            if !group.members[index].is_running() && !is_awaited(ends) {
                ends.push((soon, End::Restart(index)));
                self.power_may_follow(group, index, soon);
            } else if group.members[index].is_paused() && !is_awaited(ends) {
                ends.push((soon, End::Resume(index)));
            }
        }
    }

    /// Ends all faults.
    pub fn heal(&mut self, group: &mut Group) {
        self.mix.clear();
        self.ends.clear();
        group.failpoints.disarm();
        group.pause_clients(false);
        group.net.set_jump(None);
        group.net.mend();
        group.net.accept_all();
        group.net.keep_clients_out(group.now);
        group.net.set_weather(self.calm);
        for index in 0..group.members.len() {
            group.pause(index, false);
            if group.members[index].is_in_trouble || group.members[index].differs {
                group.kill(index);
            }
            group.differ(index, false);
            if group.setup.is_upgraded && group.members[index].level == OLDEST {
                group.change_version(index, NEWEST);
            }
            let sync_takes = group.members[index].sync_takes;
            group.trouble(index, Trouble { sync_takes, ..Trouble::default() });
            group.restart(index);
        }
    }

    fn begin(&mut self, group: &mut Group, fault: Fault) {
        let heartbeat = group.setup.heartbeat;
        // In a very short run most faults would otherwise last until its end.
        let beat = if group.setup.is_very_short() { heartbeat / 2 } else { heartbeat };
        let beats = |dice: &mut Dice, low, high| beat * dice.within(low, high) as u32;
        let until = group.now + beats(&mut self.dice, 2, 80);
        let victim = self.dice.roll(group.members.len() as u64) as usize;
        match self.counts.iter_mut().find(|(name, _)| *name == format!("{fault:?}")) {
            Some((_, count)) => *count += 1,
            None => self.counts.push((format!("{fault:?}"), 1)),
        }
        group.book.say(|| format!("{fault:?} m{victim} until {until:?}"));
        match fault {
            Fault::Reject => {
                let leader = leader_of(group).unwrap_or(victim);
                let hosts = [victim as HostId + 1, leader as HostId + 1, CLIENTS];
                group.net.reject(*self.dice.pick(&hosts));
                self.has_reset_clients = true;
                self.ends.push((until, End::Refusals));
            }
            Fault::Refuse | Fault::RefuseLeader => {
                let leader = leader_of(group).filter(|_| fault == Fault::RefuseLeader);
                group.net.refuse(leader.unwrap_or(victim) as HostId + 1, leader.is_some());
                self.ends.push((until, End::Refusals));
            }
            Fault::Partition | Fault::OneWay | Fault::Bridge | Fault::Ring => {
                self.cut(group, fault);
                self.ends.push((until, End::Links));
            }
            Fault::Loss | Fault::Twice => {
                let mut weather = self.calm;
                match fault {
                    Fault::Loss => weather.loss = self.dice.within(1, 40),
                    _ => weather.twice = self.dice.within(1, 200),
                }
                group.net.set_weather(weather);
                self.ends.push((until, End::Weather));
            }
            Fault::Resets => {
                for _ in 0..self.dice.within(1, 10) {
                    let hosts = group.members.len() as u64;
                    let (one, other) = (self.dice.within(1, hosts), self.dice.within(1, hosts));
                    group.net.reset_one(one as HostId, other as HostId);
                }
                self.end(group, End::Clients(victim));
            }
            Fault::LateRenewal => {
                for other in (0..group.members.len()).filter(|other| *other != victim) {
                    group.net.cut(victim as HostId + 1, other as HostId + 1);
                    // After a reset, clients reconnect and renew at once, some through the victim.
                    self.end(group, End::Clients(other));
                }
                let reset = group.now + beats(&mut self.dice, 1, 8);
                let mended = reset + beats(&mut self.dice, 1, 4);
                self.ends.extend([(reset, End::Clients(victim)), (mended, End::Links)]);
            }
            Fault::ClientsOut => {
                (1..=group.members.len() as HostId).for_each(|it| group.net.reset_clients(it));
                group.net.keep_clients_out(until);
                self.has_reset_clients = true;
            }
            Fault::ClockJump => self.jump(group, victim, until),
            Fault::ClientPause => {
                group.pause_clients(true);
                self.ends.push((until, End::ClientPause));
            }
            Fault::MoveLeader => {
                let asked = self.dice.roll(group.members.len() as u64) as usize;
                group.move_leader(asked, victim);
                if self.dice.percent(30) {
                    let happens = *self.dice.pick(&[Happens::Kill, Happens::Stall]);
                    group.failpoints.arm(Failpoint::HandOverArrives, happens, self.dice.roll(2));
                }
            }
            Fault::Kill => {
                group.kill(victim);
                let until = group.now + beats(&mut self.dice, 0, 40);
                self.ends.push((until, End::Restart(victim)));
                self.power_may_follow(group, victim, until);
            }
            Fault::PowerLoss => {
                group.lose_power(victim);
                let until = group.now + beats(&mut self.dice, 0, 40);
                self.ends.push((until, End::Restart(victim)));
            }
            Fault::PowerLossOfAll => {
                for index in 0..group.members.len() {
                    group.lose_power(index);
                    let until = group.now + beats(&mut self.dice, 0, 40);
                    self.ends.push((until, End::Restart(index)));
                }
            }
            Fault::LongOutage => {
                group.lose_power(victim);
                let until = group.now + beats(&mut self.dice, 100, 400);
                self.ends.push((until, End::Restart(victim)));
            }
            Fault::ShortPause | Fault::LongPause => {
                group.pause(victim, true);
                let (low, high) = if fault == Fault::ShortPause { (1, 10) } else { (10, 100) };
                let until = group.now + beats(&mut self.dice, low, high);
                self.ends.push((until, End::Resume(victim)));
            }
            Fault::Wipe => {
                // A member without its disk cannot return as the same member. So the others must still be a majority
                // until it is replaced.
                // An older version could not join a group whose level has risen.
                let is_too_old =
                    group.setup.oldest.is_none() && group.members[victim].level == OLDEST;
                if can_spare_one(group) && group.setup.oldest != Some(victim) && !is_too_old {
                    let joins = self.dice.percent(60);
                    group.wipe(victim, joins);
                    self.ends.push((until, End::Restart(victim)));
                }
            }
            Fault::Differ => {
                // The member reports a wrong hash, but its replies are right, so that all other checks still hold.
                if can_spare_one(group) {
                    group.differ(victim, true);
                }
            }
            Fault::Distrust => {
                // A member marks its own state as untrusted only if the other members are a majority.
                let member = &group.members[victim];
                let has_state = member.peek().is_some_and(|peek| peek.applied.is_some());
                if has_state && !member.is_paused() && !member.is_in_trouble && can_spare_one(group)
                {
                    group.distrust(victim);
                    let until = group.now + beats(&mut self.dice, 0, 40);
                    self.ends.push((until, End::Restart(victim)));
                    self.power_may_follow(group, victim, until);
                }
            }
            Fault::Version => {
                let member = &group.members[victim];
                let can_start = !member.is_wiped && !member.is_distrusted() && !member.differs;
                let level = match (group.setup.oldest, member.level) {
                    (Some(oldest), _) if oldest == victim => return,
                    // The oldest member keeps the group at its level, so each of the others can go back.
                    (Some(_), NEWEST) => OLDEST,
                    // The older version has to refuse the directory, and `replace_failed` starts the newer one again.
                    (None, NEWEST) if can_start && group.has_risen() => OLDEST,
                    (None, NEWEST) => return,
                    (_, _) => NEWEST,
                };
                group.change_version(victim, level);
                self.ends.push((group.now + beats(&mut self.dice, 0, 40), End::Restart(victim)));
            }
            Fault::Usurp => {
                let Some(leader) = self.cut_off_leader(group) else { return };
                group.read_constantly(leader);
                for other in (0..group.members.len()).filter(|other| *other != leader) {
                    group.kill(other);
                    self.ends.push((group.now, End::Restart(other)));
                }
                self.ends.push((until, End::Links));
            }
            Fault::Depose => {
                let Some(leader) = self.cut_off_leader(group) else { return };
                let until = group.now + beats(&mut self.dice, 15, 50);
                if self.dice.percent(50) {
                    self.ends.push((until, End::Slow(leader)));
                }
                self.ends.push((until, End::Links));
            }
            Fault::Suspend => {
                let Some(leader) = self.cut_off_leader(group) else { return };
                group.read_constantly(leader);
                group.suspend(leader);
                let wakes = group.now + beats(&mut self.dice, 10, 40);
                self.ends.push((wakes, End::Resume(leader)));
                self.ends.push((wakes + heartbeat * 10, End::Links));
            }
            Fault::Failpoint => {
                let failpoint = *self.dice.pick(&self.failpoints);
                let happens = [Happens::PowerLoss, Happens::Kill, Happens::Stall];
                let (happens, skip) = (*self.dice.pick(&happens), self.dice.roll(5));
                group.failpoints.arm(failpoint, happens, skip);
            }
            Fault::SlowDisk => {
                self.slow_down(group, victim);
                self.ends.push((until, End::Disk(victim)));
            }
            Fault::DiskFull | Fault::DiskFails => {
                let sync_takes = group.members[victim].sync_takes;
                let mut trouble = Trouble { sync_takes, ..Trouble::default() };
                match fault {
                    Fault::DiskFull => trouble.writes_fail = Some(libc::ENOSPC),
                    _ => trouble.syncs_fail = Some(libc::EIO),
                }
                group.trouble(victim, trouble);
                self.ends.push((until, End::Disk(victim)));
            }
        }
    }

    fn end(&mut self, group: &mut Group, end: End) {
        match end {
            End::Links => group.net.mend(),
            End::Weather => group.net.set_weather(self.calm),
            End::Restart(index) => group.restart(index),
            End::Resume(index) => group.pause(index, false),
            End::Refusals => group.net.accept_all(),
            End::Clients(index) => {
                group.net.reset_clients(index as HostId + 1);
                self.has_reset_clients = true;
            }
            End::ClockJump => group.net.set_jump(None),
            End::ClientPause => group.pause_clients(false),
            End::Power(index) => {
                group.lose_power(index);
                self.ends.push((group.now, End::Restart(index)));
            }
            End::Slow(index) => {
                self.slow_down(group, index);
                let until = group.now + group.setup.heartbeat * self.dice.within(2, 40) as u32;
                self.ends.push((until, End::Disk(index)));
            }
            End::Disk(index) => {
                let sync_takes = group.members[index].sync_takes;
                group.trouble(index, Trouble { sync_takes, ..Trouble::default() });
                if group.members[index].is_in_trouble {
                    // After a failed write the member does not know what is on its disk, and has to read it again.
                    match self.dice.percent(50) {
                        true => group.lose_power(index),
                        false => {
                            group.kill(index);
                            // Data that a failed sync has not written is lost later, if a member relied on it.
                            let later = group.setup.heartbeat * self.dice.within(1, 10) as u32;
                            self.ends.push((group.now + later, End::Power(index)));
                        }
                    }
                    self.ends.push((group.now, End::Restart(index)));
                }
            }
        }
    }

    fn jump(&mut self, group: &Group, victim: usize, until: Duration) {
        let leader = leader_of(group).filter(|_| self.dice.percent(70));
        let member = *self.wrong_clock.get_or_insert(leader.unwrap_or(victim));
        let seconds = *self.dice.pick(&[3, 60, 3600, -3, -60]);
        // A single voter that starts has to trust its clock, and a clock that is behind when the
        // group first reads it may delay expiries. The checks could not judge either.
        let needs_memory = seconds < 0 || group.members.len() == 1;
        if needs_memory && (has_lost_memory(group) || group.book.pages().deadlines.durations < 3) {
            return;
        }
        self.jump_needs_memory = needs_memory;
        group.book.say(|| format!("the clock of m{member} is off by {seconds} s"));
        group.net.set_jump(Some((member as HostId + 1, seconds)));
        self.ends.push((until, End::ClockJump));
    }

    /// Unsynced data of a killed process is still there for the next one, and may be lost soon after by a power loss.
    fn power_may_follow(&mut self, group: &Group, index: usize, start: Duration) {
        if self.dice.percent(50) {
            let later = group.setup.heartbeat.mul_f64(self.dice.roll(200) as f64 / 10.0);
            self.ends.push((start + later, End::Power(index)));
        }
    }

    fn slow_down(&mut self, group: &mut Group, index: usize) {
        let sync_takes = group.setup.heartbeat * self.dice.within(1, 20) as u32;
        group.trouble(index, Trouble { sync_takes, ..Trouble::default() });
    }

    /// Cuts the connections between the leader and all other members, if there is a leader.
    fn cut_off_leader(&self, group: &Group) -> Option<usize> {
        let leader = leader_of(group)?;
        for other in (0..group.members.len()).filter(|other| *other != leader) {
            group.net.cut(leader as HostId + 1, other as HostId + 1);
            group.net.cut(other as HostId + 1, leader as HostId + 1);
        }
        Some(leader)
    }

    /// A member whose disk failed has ended. Restarts it when the disk works again.
    fn replace_failed(&mut self, group: &mut Group) {
        for index in 0..group.members.len() {
            let member = &group.members[index];
            let failed = member.failed().or_else(|| member.refused());
            let Some(error) = failed.filter(|_| !member.is_paused()) else { continue };
            if member.is_wiped && matches!(error.reason(), Reason::IncarnationRefused { .. }) {
                // A member without its disk must be refused.
                continue;
            }
            let is_old = member.level == OLDEST && group.setup.oldest.is_none();
            if is_old && matches!(error.reason(), Reason::UnreadableFormat { .. }) {
                self.refused += 1;
                group.change_version(index, NEWEST);
                self.ends.push((group.now, End::Restart(index)));
                continue;
            }
            let is_found = matches!(error.reason(), Reason::StateDiffers { .. }) && member.differs;
            if is_found {
                self.found += 1;
            }
            if !member.is_in_trouble && !is_found {
                group.book.violation(format!("m{index} has failed without a reason: {error:?}"));
            }
            group.kill(index);
            if !self
                .ends
                .iter()
                .any(|(_, end)| matches!(end, End::Disk(it) | End::Restart(it) if *it == index))
            {
                self.ends.push((group.now, End::Restart(index)));
            }
        }
    }

    fn cut(&mut self, group: &mut Group, fault: Fault) {
        let mut hosts: Vec<HostId> = (1..=group.members.len() as HostId).collect();
        self.dice.shuffle(&mut hosts);
        let some = self.dice.roll(hosts.len() as u64) as usize;
        for (i, one) in hosts.iter().enumerate() {
            for (j, other) in hosts.iter().enumerate().filter(|(j, _)| *j != i) {
                let is_cut = match fault {
                    // Two separate groups.
                    Fault::Partition => (i < some) != (j < some),
                    // One group can send, but receives nothing.
                    Fault::OneWay => i < some && j >= some,
                    // Two groups, and one member that reaches both.
                    Fault::Bridge => i != 0 && j != 0 && (i <= some) != (j <= some),
                    // A ring: each member only reaches its neighbours.
                    _ => i.abs_diff(j) != 1 && i.abs_diff(j) != hosts.len() - 1,
                };
                if is_cut {
                    group.net.cut(*one, *other);
                }
            }
        }
        if self.dice.percent(30) {
            group.net.cut(CLIENTS, hosts[0]);
        }
    }
}

/// Whether a majority of members with a disk and a valid state would remain if one more lost it.
fn can_spare_one(group: &Group) -> bool {
    let is_without = |it: &&Member| it.is_wiped || it.differs || it.is_distrusted();
    let without = group.members.iter().filter(is_without).count();
    (without + 1) * 2 < group.members.len()
}

fn has_lost_memory(group: &Group) -> bool {
    group.members.iter().any(|member| !member.is_running() || member.starts > 1)
}

fn leader_of(group: &Group) -> Option<usize> {
    group.members.iter().position(|it| it.peek().is_some_and(|peek| peek.is_leader))
}
