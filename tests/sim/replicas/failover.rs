//! `SCENARIO=failover`: a standby of the store is promoted, and may lack the latest writes. The
//! checks of [`anchored`](super::anchored) hold, but a standby that lags excuses lost writes.
//!
//! | the old primary | the replicas |
//! |---|---|
//! | is stopped | may be cut off from each other, and get new addresses |
//! | stays writable | reach each other, at addresses that both records have |

use super::fleet::{End, Fleet};
use super::store::StoreFault;
use super::{Plot, Run};
use crate::net::HostId;
use quorate::anchor::StoreTimeline;
use quorate::testing::MemoryAnchor;

pub(super) const PLOTS: [(&str, Plot); 6] = [
    ("a lost claim", Run::lost_claim),
    ("two primaries", Run::two_primaries),
    ("a replaced group returns", Run::returning_group),
    ("a watcher misses a claim", Run::blind_waiter),
    ("a majority returns on the old primary", Run::returning_majority),
    ("a standby that lacks nothing", Run::synchronous_standby),
];

/// The plots.
impl Run {
    /// The standby has the record of a group that has ended, and lacks that of the recovered group.
    fn lost_claim(&mut self) {
        let hosts = self.found_with_timeline();
        if self.dice.percent(50) {
            self.shut_down(&hosts);
        } else {
            self.vanish();
        }
        // A replica notes in the record how long it has waited for the permit to expire.
        let has_notes = self.dice.percent(50);
        let mut recovered = self.add(usize::from(has_notes));
        self.wait(0, if has_notes { 30 } else { 0 });
        let standby = self.lagging_standby();
        recovered.extend(self.found(1));
        self.wait(0, 10);
        self.store().promote(standby, &[]);
        let count = self.dice.within(1, 2) as usize;
        let new = self.add(count);
        self.hide_group(&recovered, &new);
    }

    /// The standby names a group whose replicas restart, after a recovered group has given higher
    /// tokens.
    fn returning_group(&mut self) {
        let old = self.found_with_timeline();
        let standby = self.lagging_standby();
        let mut dirs =
            Vec::from_iter(old.iter().map(|host| (*host, self.fleet.take_directory(*host))));
        let recovered = vec![self.fleet.new_host()];
        let empty = self.fleet.new_directory();
        self.fleet.start(recovered[0], empty);
        self.await_ready();
        self.wait(3, 10);
        self.store().promote(standby, &[]);
        self.dice.shuffle(&mut dirs);
        dirs.into_iter().for_each(|(host, dir)| self.fleet.start(host, dir));
        if self.dice.percent(30) {
            self.wait(5, 25);
            old.iter().for_each(|host| self.fleet.shut_down(*host));
            let new = self.add(1);
            self.fleet.cut(&recovered, &new);
        }
        self.hide_group(&recovered, &old);
    }

    /// A replica waits for the permit of one nonce to expire before the claim, and finds that nonce
    /// again after the failover.
    fn blind_waiter(&mut self) {
        self.found_with_timeline();
        self.vanish();
        let watcher = self.add(1);
        self.wait(15, 28);
        let standby = self.lagging_standby();
        self.break_store(&watcher, StoreFault::Refuses);
        let recovered = self.add(1);
        self.fleet.cut(&watcher, &recovered);
        let since = self.fleet.now;
        self.fleet
            .require(100, "no recovered group", |fleet| fleet.has_written(recovered[0], since));
        self.wait(0, 10);
        self.store().faults.clear();
        self.store().promote(standby, &[]);
        self.hide_group(&recovered, &watcher);
    }

    /// The replicas move to the new primary at different times. Some or all are replaced meanwhile.
    fn two_primaries(&mut self) {
        self.begin_timeline();
        // A replica that has crashed gets no vote, and only as a learner is it in the record.
        self.fleet.learners = 4;
        let hosts = self.found(3);
        self.await_voters();
        self.wait(6, 10);
        let standby = self.lagging_standby();
        let replaces_early = self.dice.percent(30);
        if replaces_early {
            self.replace_in_place(&hosts);
            self.wait(0, 45);
            // The record of a new group has to get all addresses, or it would lead to no replica.
            if self.store().has_new_group(&standby) {
                self.await_ready();
                self.wait(10, 10);
            }
        }
        let (some, others) = self.parts();
        let mut left = if self.dice.percent(50) { some } else { others };
        self.store().promote(standby, &left);
        self.wait(0, 12);
        let replaced =
            if self.dice.percent(50) && !replaces_early { hosts } else { self.parts().0 };
        self.replace_in_place(&replaced[..if replaces_early { 1 } else { replaced.len() }]);
        self.wait(35, 75);
        while let Some(host) = left.pop() {
            self.store().on_old_primary.remove(&host);
            self.wait(0, 35);
        }
    }

    /// Two of three voters are down while the third moves to the new primary, and founds a recovered
    /// group there. They then restart on the old primary, whose record still names their group.
    fn returning_majority(&mut self) {
        self.begin_timeline();
        self.fleet.learners = 4;
        let mut away = self.found(3);
        self.await_voters();
        self.wait(6, 10);
        let standby = self.lagging_standby();
        self.dice.shuffle(&mut away);
        let moved = away.split_off(2);
        let dirs =
            Vec::from_iter(away.iter().map(|host| (*host, self.fleet.take_directory(*host))));
        self.store().promote(standby, &away);
        self.replace_in_place(&moved);
        self.wait(35, 75);
        dirs.into_iter().for_each(|(host, dir)| self.fleet.start(host, dir));
        self.wait(10, 35);
        self.store().on_old_primary.clear();
        self.wait(0, 35);
    }

    /// An outage of any length precedes the promotion. No write is lost.
    fn synchronous_standby(&mut self) {
        let hosts = self.found_with_timeline();
        self.break_store(&hosts, StoreFault::Refuses);
        self.wait(1, 45);
        let standby = MemoryAnchor::default();
        self.store().copy_to(&standby);
        self.store().promote(standby, &[]);
        self.store().faults.clear();
        let since = self.fleet.now;
        // A permit has 30 heartbeats. The rest is for its margin, the founding and the next write.
        let writes = |fleet: &Fleet| hosts.iter().any(|host| fleet.has_written(*host, since));
        self.fleet.require(45, "a failover costs more than a permit", writes);
    }
}

/// The parts of the plots.
impl Run {
    fn begin_timeline(&mut self) {
        self.store().timeline = Some(StoreTimeline { system: 1, number: 1 });
    }

    fn found_with_timeline(&mut self) -> Vec<HostId> {
        self.begin_timeline();
        let count = self.dice.within(1, 3) as usize;
        let hosts = self.found(count);
        self.wait(3, 10);
        hosts
    }

    /// A standby that gets no further writes.
    fn lagging_standby(&mut self) -> MemoryAnchor {
        let standby = MemoryAnchor::default();
        self.store().copy_to(&standby);
        self.store().has_lost_data = true;
        self.work().done.lock().unwrap().is_wiped = true;
        standby
    }

    /// Mostly, `group` goes on with its permit alone, and the `others` do not hear of it.
    fn hide_group(&mut self, group: &[HostId], others: &[HostId]) {
        if self.dice.percent(80) {
            self.break_store(group, StoreFault::Refuses);
        }
        if self.dice.percent(80) {
            self.fleet.cut(group, others);
        }
        self.wait(35, 70);
    }

    /// Each of `hosts` restarts after a while, or is replaced at once by an empty replica.
    fn replace_in_place(&mut self, hosts: &[HostId]) {
        for host in hosts {
            if self.dice.percent(40) {
                self.fleet.restart(*host, self.dice.roll(45));
                continue;
            }
            self.fleet.remove(*host, End::Kill);
            let dir = self.fleet.new_directory();
            self.fleet.start(*host, dir);
        }
    }
}
