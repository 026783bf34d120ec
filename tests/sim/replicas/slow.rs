//! `SCENARIO=slow`: replicas with an anchor and default timing, whose connections, store and disks
//! are slow. No step fails, and the slowness does not end.
//!
//! After each change of the replicas the group has to *recover*: all replicas are ready and write,
//! and one holder keeps its lock. `docs/limits.md` states the delays up to which this holds. Disks
//! that are slower than that are judged only for safety, by the checks of `anchor`.

use super::fleet::{End, Fleet};
use super::process::HEARTBEAT;
use super::{Plot, Run};
use crate::dice::Delay;
use crate::history::Moment;
use crate::net::HostId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The longest time to open a connection, for a call of the store, and for a sync.
const STEP_MAX: Duration = Duration::from_secs(3);
/// The longest sync with which the group has to recover.
const SYNC_MAX: Duration = Duration::from_millis(500);
/// The defaults of `Autopilot` and `App`.
const PERMIT: Duration = Duration::from_secs(30);
const TTL: Duration = Duration::from_secs(5);
/// In heartbeats: five permits. A recovered group waits for one or two, and each joiner needs
/// several calls of the store and several connections.
const RECOVERY_BEATS: u64 = 750;
/// For how long a holder has to keep its lock: two times to live.
const STEADY: Duration = Duration::from_secs(10);

pub const PLOTS: [(&str, Plot); 7] = [
    ("a slow start", Run::slow_start),
    ("a slow rollout", Run::slow_rollout),
    ("slow replicas are killed", Run::slow_kills),
    ("a slow leader is killed", Run::slow_failover),
    ("slow replicas restart", Run::slow_restarts),
    ("slow replicas pause", Run::slow_pauses),
    ("disks that are too slow", Run::too_slow_disks),
];

/// The plots.
impl Run {
    /// Beyond three voters, further replicas are learners or clients.
    fn slow_start(&mut self) {
        self.use_defaults();
        self.slow_down();
        let count = self.dice.within(1, 4) as usize;
        self.add(count);
        self.require_recovery("the first start");
        self.add(1);
        self.require_recovery("a further start");
    }

    fn slow_rollout(&mut self) {
        let hosts = self.begin_slow(&[1, 2, 3, 3]);
        let groups = self.fleet.groups(Moment::ZERO);
        let has_surge = self.dice.percent(70);
        for old in hosts {
            if has_surge {
                self.add(1);
                let since = self.fleet.now;
                let all_write = |fleet: &Fleet| fleet.all_write(since);
                self.fleet.require(RECOVERY_BEATS, "a new replica is not ready", all_write);
            }
            self.shut_down(&[old]);
            self.add(usize::from(!has_surge));
        }
        self.require_recovery("a rollout");
        // A slow hand-over can outlast `leave_within`. One voter of two then replaces its group.
        if has_surge && self.has_new_group(&groups) {
            self.tally("rollouts with a surge that have replaced the group".to_owned());
        }
    }

    fn slow_kills(&mut self) {
        let mut hosts = self.begin_slow(&[1, 2, 3, 3, 4]);
        hosts.truncate(self.dice.within(1, hosts.len() as u64) as usize);
        for host in hosts {
            self.fleet.remove(host, *self.dice.pick(&[End::Kill, End::PowerLoss]));
            self.add(1);
            self.wait(0, 30);
        }
        self.require_recovery("kills");
    }

    /// No replica replaces the leader, so the others have to go on by themselves.
    fn slow_failover(&mut self) {
        let mut hosts = self.begin_slow(&[2, 3, 3, 4]);
        let groups = self.fleet.groups(Moment::ZERO);
        let keeps_majority = hosts.len() >= 3;
        hosts.retain(|host| self.fleet.leads(*host));
        for host in hosts {
            self.fleet.remove(host, *self.dice.pick(&[End::Kill, End::PowerLoss]));
        }
        self.require_recovery("the loss of the leader");
        // The anchor would otherwise hide a group that cannot elect a leader.
        if keeps_majority && self.has_new_group(&groups) {
            self.fleet.violation("liveness: a group with a majority was replaced");
        }
    }

    fn slow_restarts(&mut self) {
        let mut hosts = self.begin_slow(&[1, 2, 3, 3]);
        hosts.truncate(self.dice.within(1, hosts.len() as u64) as usize);
        for host in hosts {
            self.fleet.restart(host, self.dice.roll(20));
        }
        self.require_recovery("restarts");
    }

    /// The longest pause outlasts the permit.
    fn slow_pauses(&mut self) {
        let mut hosts = self.begin_slow(&[1, 2, 3, 3]);
        hosts.truncate(self.dice.within(1, hosts.len() as u64) as usize);
        let beats = *self.dice.pick(&[5, 15, 40, 170]);
        for host in hosts {
            self.fleet.pause(host, beats);
        }
        self.wait(beats, beats);
        self.require_recovery("a pause");
    }

    /// The disks then return to the limit, and the connections and the store stay as they are.
    fn too_slow_disks(&mut self) {
        let hosts = self.begin_slow(&[1, 2, 3, 3]);
        let longest = STEP_MAX / *self.dice.pick(&[1, 1, 2, 4]);
        self.slow_down_disks(longest);
        self.wait(20, 100);
        match self.dice.roll(3) {
            0 => self.fleet.remove(hosts[0], End::Kill),
            1 => self.fleet.shut_down(hosts[0]),
            _ => self.fleet.restart(hosts[0], 0),
        }
        self.add(1);
        self.wait(50, 200);
        self.slow_down_disks(SYNC_MAX);
        self.require_recovery("disks that were too slow");
    }
}

/// The parts of the plots, and the check.
impl Run {
    fn use_defaults(&mut self) {
        self.work().permit = PERMIT;
        self.work().ttl = TTL;
        self.work().holds = u64::MAX;
    }

    /// Starts a group with one of these sizes, which then becomes slow. Returns its hosts in a
    /// random order.
    fn begin_slow(&mut self, sizes: &[usize]) -> Vec<HostId> {
        // A closed anchor spares the first wait.
        let first = self.found(1);
        self.shut_down(&first);
        self.use_defaults();
        let count = *self.dice.pick(sizes);
        let mut hosts = self.found(count);
        self.slow_down();
        self.wait(5, 25);
        self.dice.shuffle(&mut hosts);
        hosts
    }

    /// In half of the runs all three parts are slow.
    fn slow_down(&mut self) {
        let parts = if self.dice.percent(50) { 0b111 } else { self.dice.within(1, 6) };
        if parts & 0b001 != 0 {
            let delay = self.choose_delay("connections", STEP_MAX);
            self.fleet.net.slow_down_opening(delay);
        }
        if parts & 0b010 != 0 {
            self.store().delay = Some(self.choose_delay("the store", STEP_MAX));
        }
        if parts & 0b100 != 0 {
            self.slow_down_disks(SYNC_MAX);
        }
    }

    fn slow_down_disks(&mut self, longest: Duration) {
        let delay = self.choose_delay("the disks", longest);
        self.fleet.traps.state().slow_disk = Some((delay, self.dice.fork("disks")));
    }

    fn choose_delay(&mut self, part: &str, longest: Duration) -> Delay {
        let delay = match self.dice.roll(3) {
            0 => Delay::Always(longest),
            1 => Delay::Always(Delay::UpTo(longest).draw(&mut self.dice)),
            _ => Delay::UpTo(longest),
        };
        self.fleet.book.say(|| format!("the delay of {part}: {delay:?}"));
        delay
    }

    fn has_new_group(&self, before: &BTreeSet<u128>) -> bool {
        self.fleet.groups(Moment::ZERO) != *before
    }

    fn tally(&self, name: String) {
        *self.fleet.traps.state().counts.entry(name).or_default() += 1;
    }

    fn require_recovery(&mut self, after: &str) {
        let done = Arc::clone(&self.work().done);
        let began = self.fleet.now;
        let mut token = 0;
        let mut since = began;
        let has_recovered = |fleet: &Fleet| {
            let (held, worked) = done.lock().unwrap().held;
            if held != token || worked + HEARTBEAT * 3 < fleet.now {
                token = held;
                since = fleet.now;
            }
            fleet.now >= since + STEADY && fleet.all_stay() && fleet.all_write(since)
        };
        self.fleet.require(RECOVERY_BEATS, &format!("no recovery after {after}"), has_recovered);
        let seconds = (self.fleet.now - began).saturating_sub(STEADY).as_secs();
        self.tally(format!("recoveries within {:3} s", (seconds / 15 + 1) * 15));
    }
}
