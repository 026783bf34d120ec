//! Plots after which the replicas have to work again without an operator.

use super::fleet::End;
use super::process::HEARTBEAT;
use super::{READY_BEATS, Run};
use std::time::Duration;

impl Run {
    /// Two of three voters shut down while no leader can be elected, for half of `leave_within`.
    pub(super) fn stalled_shutdowns(&mut self) {
        self.fleet.leave_within = HEARTBEAT * 100;
        let mut hosts = self.found(3);
        self.await_voters();
        self.dice.shuffle(&mut hosts);
        let beats = self.dice.within(35, 50);
        self.fleet.cut(&hosts[..1], &hosts[1..]);
        match self.dice.percent(50) {
            true => self.fleet.cut(&hosts[1..2], &hosts[2..]),
            false => self.fleet.pause(hosts[2], beats),
        }
        hosts[..2].iter().for_each(|host| self.fleet.shut_down(*host));
        self.wait(beats, beats);
        self.fleet.net.mend();
        self.fleet.require(READY_BEATS, "a shutdown does not end", |it| it.hosts().len() == 1);
        self.await_ready();
    }

    /// A learner dies, and no leader stays for as long as it takes to remove a silent learner.
    pub(super) fn dead_learner(&mut self) {
        self.fleet.learners = 1;
        let voter = self.found(3)[0];
        let learner = self.found(1)[0];
        self.fleet.remove(learner, *self.dice.pick(&[End::Kill, End::PowerLoss]));
        let mut count = None;
        for _ in 0..4 {
            self.wait(85, 95);
            count = self.fleet.request(voter, |client| async move {
                let members = client.members().await?;
                let next = members.iter().find(|it| it.is_voter && !it.is_leader);
                client.admin().move_leader(next.expect("three replicas vote").id).await?;
                Ok(members.len())
            });
        }
        if count != Some(3) {
            self.fleet.violation("liveness: a dead learner is still a member");
        }
    }

    /// All members are lost while a client replica holds a session. A short session is opened in
    /// the last moment, so that the leader cannot report it. Some lookups of the holder fail.
    pub(super) fn no_copy_left(&mut self) {
        self.fleet.learners = 0;
        let members = self.found(3);
        let holder = self.found(1)[0];
        let is_long = self.dice.percent(50);
        let ttl = Duration::from_secs(if is_long { 60 } else { 30 });
        let session = self.fleet.request(holder, |client| async move { client.session(ttl).await });
        if is_long {
            self.wait(10, 15);
        }
        members.iter().for_each(|host| self.fleet.remove(*host, End::Kill));
        self.may_found_again = true;
        let lost = self.fleet.now;
        self.fleet.timed_out_starts = 0;
        self.fleet.shared().failing.insert(holder, lost);
        self.add(2);
        // No renewal has succeeded since the loss, so the holder relies on it for at most `ttl`.
        self.fleet.require(2 * READY_BEATS, "no new group works", |it| !it.groups(lost).is_empty());
        if self.fleet.now - lost < ttl {
            self.fleet.violation("two holders: a new group works within a time to live");
        }
        if self.fleet.timed_out_starts > 0 {
            self.fleet.violation("liveness: a start has timed out during the wait for sessions");
        }
        self.fleet.request(holder, |_| async move { Ok(session.map(drop)) });
    }

    /// A member returns with its directory after other replicas have founded a new group.
    pub(super) fn late_member(&mut self) {
        let hosts = self.found(3);
        let dir = self.fleet.take_directory(hosts[0]);
        hosts[1..].iter().for_each(|host| self.fleet.remove(*host, End::Kill));
        self.may_found_again = true;
        self.found(3);
        let late = self.fleet.new_host();
        self.fleet.start(late, dir);
        self.await_ready();
        if self.fleet.retired_directories(late) != 1 {
            self.fleet.violation("lost writes: the last copy of the old group is not kept");
        }
    }
}
