//! Lets test groups take turns if the program may not open enough files for all of them.
//!
//! `cargo test` runs a test on each core, and macOS allows a program 256 file descriptors. A member
//! holds about twelve: four for its runtime, four for LMDB, three for its log and one for its lock.
//! The runtime's four cannot be avoided, because a test may use real sockets.
//!
//! Invariants
//! - A group waits only before its start, and only while other groups run.
//! - A thread that has a group does not wait for another one, because it might wait for itself.
//! - A group that never ends delays other groups, and does not block them.

use crate::util::poison::IgnorePoison;
use futures::channel::oneshot;
use std::io;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread::{self, ThreadId};
use std::time::Duration;

/// The file descriptors of one process, with a margin for an anchor, a snapshot and macOS.
const DESCRIPTORS_OF_PROCESS: u64 = 16;

/// The turns of all groups of this program.
pub(super) static TURNS: GroupTurns = GroupTurns::new(Duration::from_secs(60));

#[derive(Debug)]
pub(super) struct GroupTurns {
    running: Mutex<RunningGroups>,
    changed: Condvar,
    /// If no group starts or ends for this time, one further group starts.
    patience: Duration,
}

#[derive(Debug)]
struct RunningGroups {
    claims: Vec<DescriptorClaim>,
    /// Counts the starts and the ends of groups.
    changes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DescriptorClaim {
    thread: ThreadId,
    descriptors: u64,
}

/// Counts a group as running until it is dropped.
#[derive(Debug)]
pub(super) struct GroupTurn {
    turns: &'static GroupTurns,
    claim: DescriptorClaim,
}

impl RunningGroups {
    fn admits(&self, claim: DescriptorClaim, limit: u64) -> bool {
        let claimed = self.claims.iter().map(|other| other.descriptors);
        let needed = claimed.fold(claim.descriptors, u64::saturating_add);
        // The last quarter is for the tests' own runtimes and files.
        needed <= limit / 4 * 3
            || self.claims.is_empty()
            || self.claims.iter().any(|other| other.thread == claim.thread)
    }
}

impl GroupTurns {
    const fn new(patience: Duration) -> Self {
        let running = Mutex::new(RunningGroups { claims: Vec::new(), changes: 0 });
        Self { running, changed: Condvar::new(), patience }
    }

    /// Waits until a group of this size fits into `limit` file descriptors.
    ///
    /// # Cancel safety
    /// If the future is dropped, its turn ends as soon as it begins.
    pub(super) async fn take(&'static self, members: usize, limit: u64) -> io::Result<GroupTurn> {
        // A rolling update runs one further process.
        let processes = (members as u64).saturating_add(1);
        let descriptors = processes.saturating_mul(DESCRIPTORS_OF_PROCESS);
        let claim = DescriptorClaim { thread: thread::current().id(), descriptors };
        {
            let running = self.running.lock().ignore_poison();
            if running.admits(claim, limit) {
                return Ok(self.begin(running, claim));
            }
        }
        // The test's runtime may have no timer, or a paused one.
        let (sender, turn) = oneshot::channel();
        let wait = move || drop(sender.send(self.wait(claim, limit)));
        thread::Builder::new().name("quorate-testing".to_owned()).spawn(wait)?;
        turn.await.map_err(io::Error::other)
    }

    fn wait(&'static self, claim: DescriptorClaim, limit: u64) -> GroupTurn {
        let mut running = self.running.lock().ignore_poison();
        while !running.admits(claim, limit) {
            let before = running.changes;
            let is_unchanged = |running: &mut RunningGroups| running.changes == before;
            let waited = self.changed.wait_timeout_while(running, self.patience, is_unchanged);
            running = waited.ignore_poison().0;
            if running.changes == before {
                break;
            }
        }
        self.begin(running, claim)
    }

    fn begin(
        &'static self,
        mut running: MutexGuard<'_, RunningGroups>,
        claim: DescriptorClaim,
    ) -> GroupTurn {
        running.claims.push(claim);
        running.changes += 1;
        self.changed.notify_all();
        GroupTurn { turns: self, claim }
    }
}

impl Drop for GroupTurn {
    fn drop(&mut self) {
        let mut running = self.turns.running.lock().ignore_poison();
        if let Some(position) = running.claims.iter().position(|claim| *claim == self.claim) {
            running.claims.swap_remove(position);
        }
        running.changes += 1;
        self.turns.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    /// Enough for one group of three.
    const LIMIT: u64 = 100;
    const NEVER: Duration = Duration::from_secs(3600);

    fn take_on_another_thread(turns: &'static GroupTurns) -> GroupTurn {
        let take = || turns.take(3, LIMIT).now_or_never().unwrap().unwrap();
        thread::spawn(take).join().unwrap()
    }

    #[tokio::test]
    async fn a_group_waits_for_the_end_of_another_one_only_if_both_do_not_fit() {
        static TURNS: GroupTurns = GroupTurns::new(NEVER);
        let other = take_on_another_thread(&TURNS);
        assert!(TURNS.take(3, 2 * LIMIT).now_or_never().is_some());
        let mut waiting = Box::pin(TURNS.take(3, LIMIT));
        assert!((&mut waiting).now_or_never().is_none());
        drop(other);
        waiting.await.unwrap();
    }

    #[test]
    fn a_single_large_group_and_further_groups_of_its_thread_do_not_wait() {
        static TURNS: GroupTurns = GroupTurns::new(NEVER);
        let _large = TURNS.take(50, LIMIT).now_or_never().unwrap();
        assert!(TURNS.take(3, LIMIT).now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_group_that_never_ends_does_not_block_other_groups() {
        static TURNS: GroupTurns = GroupTurns::new(Duration::from_millis(10));
        let _other = take_on_another_thread(&TURNS);
        TURNS.take(3, LIMIT).await.unwrap();
    }
}
