//! Replicas with an anchor that return with their directories, at addresses that the record lacks.

use super::Run;
use super::store::StoreFault;

impl Run {
    /// All replicas are killed, one of them earlier. They return one after the other, among empty
    /// ones. With a majority of the directories, the old group has to resume.
    pub(super) fn all_move(&mut self) {
        let mut hosts = self.found(3);
        self.await_voters();
        let group = self.fleet.groups(crate::history::Moment::ZERO);
        self.dice.shuffle(&mut hosts);
        let mut dirs = vec![self.fleet.take_directory(hosts[0])];
        self.wait(0, 12);
        if self.dice.percent(50) {
            self.break_store(&hosts[1..], StoreFault::Refuses);
            self.wait(0, 6);
        }
        dirs.extend(hosts[1..].iter().map(|host| self.fleet.take_directory(*host)));
        self.store().faults.clear();
        self.dice.shuffle(&mut dirs);
        dirs.truncate(self.dice.within(1, 3) as usize);
        let has_majority = dirs.len() > 1;
        for _ in 0..self.dice.roll(4) {
            let host = self.fleet.new_host();
            let empty = self.fleet.new_directory();
            self.fleet.start(host, empty);
        }
        for dir in dirs {
            self.wait(0, 6);
            let host = self.fleet.new_host();
            self.fleet.start(host, dir);
        }
        let since = self.fleet.now;
        self.await_ready();
        if has_majority && self.fleet.groups(since) != group {
            self.fleet
                .violation("lost writes: a group with a majority of its directories is replaced");
        }
    }
}
