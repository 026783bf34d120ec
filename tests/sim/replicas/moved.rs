//! Replicas with an anchor that return with their folders, at addresses that the record lacks.

use super::Run;
use super::store::StoreFault;

impl Run {
    /// All replicas are killed, one of them earlier. They return one after the other, among empty
    /// ones. With a majority of the folders, the old group has to resume.
    pub(super) fn all_move(&mut self) {
        let mut hosts = self.found(3);
        self.await_voters();
        let group = self.fleet.groups(crate::history::Moment::ZERO);
        self.dice.shuffle(&mut hosts);
        let mut folders = vec![self.fleet.take_folder(hosts[0])];
        self.wait(0, 12);
        if self.dice.percent(50) {
            self.break_store(&hosts[1..], StoreFault::Refuses);
            self.wait(0, 6);
        }
        folders.extend(hosts[1..].iter().map(|host| self.fleet.take_folder(*host)));
        self.store().faults.clear();
        self.dice.shuffle(&mut folders);
        folders.truncate(self.dice.within(1, 3) as usize);
        let has_majority = folders.len() > 1;
        for _ in 0..self.dice.roll(4) {
            let host = self.fleet.new_host();
            let empty = self.fleet.new_folder();
            self.fleet.start(host, empty);
        }
        for folder in folders {
            self.wait(0, 6);
            let host = self.fleet.new_host();
            self.fleet.start(host, folder);
        }
        let since = self.fleet.now;
        self.await_ready();
        if has_majority && self.fleet.groups(since) != group {
            self.fleet.violation("lost writes: a group with a majority of its folders is replaced");
        }
    }
}
