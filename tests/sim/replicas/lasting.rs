//! `SCENARIO=lasting`: replicas with an anchor are judged *during* faults that do not end.
//!
//! Each plot states how soon work resumes. At its end, each replica that reports good health has to
//! take a lock. Then the faults end, and the checks of `anchor` follow.

use super::anchored::PERMIT;
use super::anchored_work::Done;
use super::fleet::{End, Fleet};
use super::process::HEARTBEAT;
use super::store::StoreFault;
use super::{Plot, Run};
use crate::net::HostId;
use quorate::admin::Alarm;
use quorate::{Problem, Replica};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// The time to live of `App`'s sessions.
const TTL: Duration = Duration::from_secs(5);

pub const PLOTS: [(&str, Plot); 12] = [
    ("random lasting faults", Run::lasting_faults),
    ("one of two vanishes", Run::one_of_two_vanishes),
    ("only the leader lacks the store", Run::leader_without_store),
    ("random lasting faults", Run::lasting_faults),
    ("a bad disk", Run::bad_disk),
    ("crashing canaries", Run::canaries),
    ("a pause before the store's last answer", Run::pause_before_answer),
    ("short starts beside a hidden group", Run::short_starts),
    ("a follower on a promoted standby", Run::two_stores),
    ("one of two is cut off", Run::cut_off),
    ("the only replica restarts", Run::only_replica_restarts),
    ("a voter dies in an outage of the store", Run::loss_in_outage),
];

fn beats(time: Duration) -> u64 {
    time.div_duration_f64(HEARTBEAT).ceil() as u64
}

/// The plots.
impl Run {
    /// One replica keeps its disk and the store.
    fn lasting_faults(&mut self) {
        let count = *self.dice.pick(&[2, 2, 3, 3, 4]);
        let hosts = self.begin(count, PERMIT);
        let mut beyond_cut = Vec::new();
        if self.dice.percent(40) {
            let (some, others) = self.parts();
            self.fleet.cut(&some, &others);
            beyond_cut = if some.contains(&hosts[0]) { others } else { some };
        }
        for &host in &hosts[1..] {
            match self.dice.roll(6) {
                0 => self.fleet.remove(host, *self.dice.pick(&[End::Kill, End::PowerLoss])),
                1 => _ = self.fleet.traps.state().stalled.insert(host),
                2 => _ = self.fleet.traps.state().full.insert(host),
                3 | 4 => self.lose_store(&[host]),
                _ => {}
            }
            self.wait(0, 5);
        }
        // A group can work for a permit without the store, so earlier work proves nothing.
        self.pass(PERMIT * 2);
        let since = self.fleet.now;
        let done = Arc::clone(&self.work().done);
        let works =
            |it: &Fleet| !it.groups(since).is_empty() && done.lock().unwrap().held.1 > since;
        if !self.fleet.until(beats(PERMIT * 3 + TTL), works)
            && !self.serves_without_space(&beyond_cut)
        {
            self.fleet.violation("liveness: no work during the faults");
        }
        self.check_health();
    }

    /// Whether one of `hosts` leads and reports that the group refuses writes, and none of them has a disk with space.
    /// Such a leader stays, because it still serves reads and deletions, and reaches no replica that could do more.
    fn serves_without_space(&self, hosts: &[HostId]) -> bool {
        let mut alive = self.fleet.hosts();
        alive.retain(|host| hosts.contains(host));
        let lacks_disk = |host: &HostId| {
            let traps = self.fleet.traps.state();
            traps.full.contains(host) || traps.stalled.contains(host)
        };
        let is_short = |replica: &Replica| replica.status().is_some_and(|own| own.is_short_of_room);
        alive.iter().all(lacks_disk)
            && alive.iter().any(|&host| {
                self.fleet.leads(host) && self.fleet.look(host, is_short) == Some(true)
            })
    }

    fn one_of_two_vanishes(&mut self) {
        let victim = self.begin(2, PERMIT)[0];
        let (end, seconds) = *self.dice.pick(&[(End::Kill, 7), (End::PowerLoss, 9)]);
        self.lose_replica(victim, end, SECOND * seconds);
        self.require_alarm(Alarm::ReplicaLost);
    }

    fn loss_in_outage(&mut self) {
        let hosts = self.begin(3, SECOND * 300);
        self.lose_store(&hosts);
        self.wait(0, 100);
        self.lose_replica(hosts[0], End::Kill, SECOND * 7);
    }

    fn leader_without_store(&mut self) {
        let count = self.dice.within(2, 3) as usize;
        let permit = PERMIT * 3;
        let mut hosts = self.begin(count, permit);
        hosts.retain(|it| self.fleet.leads(*it));
        self.lose_store(&hosts);
        self.keep_holder(permit + SECOND);
    }

    fn bad_disk(&mut self) {
        let count = *self.dice.pick(&[2, 2, 3]);
        let hosts = self.begin(count, PERMIT * 5);
        match self.dice.percent(60) {
            true => self.fleet.traps.state().stalled.insert(hosts[0]),
            false => self.fleet.traps.state().full.insert(hosts[0]),
        };
        let since = self.fleet.now + SECOND;
        let all_write = |it: &Fleet| hosts.iter().all(|host| it.has_written(*host, since));
        self.fleet.require(beats(SECOND * 15), "a bad disk stops writes", all_write);
        self.check_health();
        self.fleet.heal();
        let has_copy = |it: &Fleet| it.look(hosts[0], Replica::member_id).flatten().is_some();
        self.fleet.require(beats(SECOND * 30), "a good disk stays unused", has_copy);
    }

    /// As in Kubernetes, the first restart comes at once, and later ones after a pause.
    fn canaries(&mut self) {
        let hosts = self.begin(3, PERMIT * 5);
        let canaries = &hosts[1..];
        if self.dice.percent(20) {
            self.fleet.restart(hosts[0], 0);
            self.pass(SECOND * 13);
        }
        for pause in [SECOND, SECOND * 14] {
            canaries.iter().for_each(|host| self.fleet.restart(*host, beats(pause)));
            self.pass(pause + SECOND * 6);
        }
        self.check_gap(SECOND * 10);
        self.check_health();
    }

    /// No new process lives for a permit. The hidden holder makes an early claim visible.
    fn short_starts(&mut self) {
        let old = self.begin(1, PERMIT * 2);
        let token = self.done().held.0;
        let returns_after = self.dice.roll(2);
        for start in 0..10 {
            if start == 1 && returns_after == 1 {
                self.store().faults.clear();
                self.wait(5, 8);
            }
            self.break_store(&old, StoreFault::Refuses);
            let count = self.dice.within(1, 2) as usize;
            let new = self.add(count);
            self.fleet.cut(&old, &new);
            self.wait(25, 30);
            if self.store().phases.get("records: \"claimed\"") > Some(&2) {
                let done = Arc::clone(&self.work().done);
                let has_holder = |_: &Fleet| done.lock().unwrap().held.0 > token;
                return self.fleet.require(
                    beats(TTL),
                    "the recovered group has no holder",
                    has_holder,
                );
            }
            new.iter().for_each(|host| self.fleet.remove(*host, End::Kill));
        }
        self.fleet.violation("liveness: the waits do not add up");
    }

    fn pause_before_answer(&mut self) {
        let old = self.begin(1, PERMIT);
        let new = self.add(1);
        self.fleet.cut(&old, &new);
        self.break_store(&old, StoreFault::LastAnswerIsSlow);
        let store = Arc::clone(&self.work().store);
        let is_sent =
            |_: &Fleet| store.lock().unwrap().faults[&old[0]] == StoreFault::AnswersSlowly;
        self.fleet.require(beats(PERMIT), "the leader does not renew", is_sent);
        self.fleet.pause(old[0], self.dice.within(8, 12));
        self.pass(PERMIT * 2);
        self.check_gap(PERMIT);
        self.check_health();
    }

    fn two_stores(&mut self) {
        let count = self.dice.within(2, 3) as usize;
        let mut hosts = self.begin(count, PERMIT);
        hosts.retain(|it| !self.fleet.leads(*it));
        let standby = self.store().standby.clone();
        self.store().copy_to(&standby);
        self.break_store(&hosts[..1], StoreFault::UsesStandby);
        self.keep_holder(PERMIT * 2);
        self.require_alarm(Alarm::StoresDiffer);
    }

    fn cut_off(&mut self) {
        let hosts = self.begin(2, PERMIT);
        self.fleet.cut(&hosts[..1], &hosts[1..]);
        self.pass(SECOND * 10);
        self.check_gap(SECOND * 9);
        let says_so = |it: &Replica| it.health().problems.contains(&Problem::CutOff);
        if hosts.iter().filter(|it| self.fleet.look(**it, says_so) == Some(true)).count() != 1 {
            self.fleet.violation("health: not exactly one replica says that it is cut off");
        }
        self.require_alarm(Alarm::ReplicaLost);
        self.check_health();
    }

    fn only_replica_restarts(&mut self) {
        let host = self.begin(1, PERMIT)[0];
        self.fleet.restart(host, 0);
        self.pass(SECOND * 3);
        // The holder works once in a heartbeat, and the restart takes another one.
        self.check_gap(SECOND + HEARTBEAT * 2);
        self.check_health();
    }
}

/// The parts of the plots, and the checks.
impl Run {
    fn done(&mut self) -> MutexGuard<'_, Done> {
        self.work().done.lock().unwrap()
    }

    fn pass(&mut self, time: Duration) {
        self.fleet.until(beats(time), |_| false);
    }

    /// Starts a group whose holder keeps its lock, and returns the hosts in a random order.
    fn begin(&mut self, count: usize, permit: Duration) -> Vec<HostId> {
        self.work().ttl = TTL;
        self.work().holds = u64::MAX;
        if permit > PERMIT {
            // A closed anchor spares the first wait.
            let first = self.found(1);
            self.shut_down(&first);
            self.work().permit = permit;
        }
        let mut hosts = self.found(count);
        self.wait(10, 20);
        self.dice.shuffle(&mut hosts);
        self.done().longest_gap = Duration::ZERO;
        hosts
    }

    fn lose_store(&mut self, hosts: &[HostId]) {
        let faults = [StoreFault::Refuses, StoreFault::Silent, StoreFault::ReadOnly];
        let fault = *self.dice.pick(&faults);
        self.break_store(hosts, fault);
    }

    /// Work may pause for `limit` if `victim` holds the lock, and otherwise not at all.
    fn lose_replica(&mut self, victim: HostId, end: End, limit: Duration) {
        self.fleet.remove(victim, end);
        if self.done().holder != Some(victim) {
            return self.keep_holder(TTL + SECOND);
        }
        self.pass(limit + SECOND);
        self.check_gap(limit + HEARTBEAT);
        self.check_health();
    }

    fn keep_holder(&mut self, time: Duration) {
        let token = self.done().held.0;
        self.pass(time);
        if self.done().held.0 != token {
            self.fleet.violation("liveness: a healthy holder has lost its lock");
        }
        self.check_gap(SECOND);
        self.check_health();
    }

    fn check_gap(&mut self, limit: Duration) {
        let open = self.fleet.now.saturating_sub(self.done().held.1);
        let gap = self.done().longest_gap.max(open);
        if gap > limit {
            self.fleet.violation(&format!("liveness: no holder has worked for {gap:?}"));
        }
    }

    fn require_alarm(&mut self, alarm: Alarm) {
        let has_it = |it: &Replica| it.status().is_some_and(|it| it.alarms.contains(&alarm));
        if !self.fleet.hosts().into_iter().any(|it| self.fleet.look(it, has_it) == Some(true)) {
            self.fleet.violation(&format!("health: no replica has raised {alarm:?}"));
        }
    }

    /// A replica whose health stays good has to get a lock.
    fn check_health(&mut self) {
        let is_good = |it: &Replica| {
            it.health().is_ready && it.status().is_none_or(|it| !it.is_short_of_room)
        };
        for host in self.fleet.hosts() {
            let lock = |replica: &Replica| {
                let client = replica.client();
                tokio::spawn(async move {
                    while async { client.session(TTL).await?.lock(format!("of {host}")).await }
                        .await
                        .is_err()
                    {
                        tokio::time::sleep(HEARTBEAT).await;
                    }
                })
            };
            let Some(task) = self.fleet.look(host, lock) else { continue };
            let is_truthful =
                |it: &Fleet| task.is_finished() || it.look(host, is_good) != Some(true);
            let claim = format!("h{host} reports good health, and gets no lock");
            self.fleet.require(beats(SECOND * 10), &claim, is_truthful);
        }
    }
}
