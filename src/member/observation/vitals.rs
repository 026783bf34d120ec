//! What a member records about itself for its health report. The report must be available at any time, so it cannot ask
//! the member's tasks, its disk or other members, which may all hang.

use crate::raft::config::Timing;
use crate::util::poison::IgnorePoison;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The counters and times from which a member's health and status are computed.
#[derive(Debug)]
pub(crate) struct Vitals {
    /// The highest commit index that a leader has sent, plus 1; 0 if none was sent. openraft's own commit index
    /// is not enough, because it does not advance while openraft waits for the disk or installs a snapshot.
    committed_end: AtomicU64,
    /// The number of requests that clients have sent.
    requests: AtomicU64,
    /// When the monitor task has last run. That task runs once per heartbeat, so an old time here means that the
    /// member's runtime is blocked.
    monitored: Mutex<Instant>,
    progress: Mutex<CatchUp>,
    /// The term of a leader that is *in doubt* (it fell silent and no quorum has confirmed it), and when that began.
    doubt: Mutex<Option<(u64, Instant)>>,
    /// Whether this member follows a leader, but lacks entries that were committed a while ago.
    pub(crate) is_behind: watch::Sender<bool>,
}

/// Measures how far this member's state lags behind, in time. The number of unapplied entries is a poor measure,
/// because under load there are always some. So `is_current` notes the commit index and the time. Once that index is
/// applied, the state is known to be current as of that time.
#[derive(Debug, Default)]
struct CatchUp {
    /// The latest time as of which the state is current: all entries then known to be committed are applied now.
    current_at: Option<Instant>,
    /// A commit index that this member has not applied yet, and the time at which `is_current` recorded it.
    target: Option<(u64, Instant)>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().ignore_poison()
}

impl Vitals {
    pub(crate) fn new() -> Self {
        Self {
            committed_end: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            monitored: Mutex::new(Instant::now()),
            progress: Mutex::default(),
            doubt: Mutex::default(),
            is_behind: watch::Sender::new(false),
        }
    }

    /// Records the commit index in a message of a leader.
    pub(crate) fn note_committed(&self, index: u64) {
        self.committed_end.fetch_max(index.saturating_add(1), Ordering::Relaxed);
    }

    /// The highest commit index that a leader has sent.
    pub(crate) fn committed(&self) -> Option<u64> {
        self.committed_end.load(Ordering::Relaxed).checked_sub(1)
    }

    pub(crate) fn count_requests(&self, count: usize) {
        self.requests.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Records the current time as that of the monitor task's latest run.
    pub(crate) fn note_monitored(&self) {
        *lock(&self.monitored) = Instant::now();
    }

    /// The time since the monitor task has last run.
    pub(crate) fn unmonitored_for(&self) -> Duration {
        lock(&self.monitored).elapsed()
    }

    /// Records that the state is current now. Call this after this member has applied the log up to a new read index.
    pub(crate) fn note_caught_up(&self) {
        lock(&self.progress).current_at = Some(Instant::now());
        *lock(&self.doubt) = None;
    }

    /// Whether the state has been current at least once since the start.
    pub(crate) fn has_caught_up(&self) -> bool {
        lock(&self.progress).current_at.is_some()
    }

    /// Marks the leader of `term` as *in doubt*, because it has fallen silent. Only `end_doubt` clears the mark. The
    /// leader's later messages do not: a leader without a majority alternates between silence and heartbeats.
    pub(crate) fn doubt(&self, term: u64) {
        if self.doubted_since(term).is_none() {
            *lock(&self.doubt) = Some((term, Instant::now()));
        }
    }

    /// Since when the leader of `term` has been in doubt, if it is.
    pub(crate) fn doubted_since(&self, term: u64) -> Option<Instant> {
        lock(&self.doubt).filter(|(doubted, _)| *doubted == term).map(|(_, since)| since)
    }

    /// Whether the leader of `term` counts as lost: it has been in doubt for six heartbeats, or this member has reported
    /// "no leader" during the doubt. Without the second rule, a heartbeat that arrives just after that report would make
    /// this member ready until the six heartbeats are over.
    ///
    /// `changed_at` is when the reported leader last changed. Within a term it changes only to "no leader" and back.
    pub(crate) fn is_leader_lost(&self, term: u64, changed_at: Instant, timing: Timing) -> bool {
        self.doubted_since(term)
            .is_some_and(|since| since.elapsed() >= timing.heartbeat * 6 || changed_at > since)
    }

    /// Records that a quorum has confirmed the leader of `term`. A silent leader of a later term stays in doubt.
    pub(crate) fn end_doubt(&self, term: u64) {
        lock(&self.doubt).take_if(|(doubted, _)| *doubted <= term);
    }

    /// Whether this member has applied all entries that were committed ten heartbeats ago. `committed` is the present
    /// commit index of the group, or `None` if this member cannot know it yet.
    pub(crate) fn is_current(
        &self,
        applied: Option<u64>,
        committed: Option<u64>,
        timing: Timing,
    ) -> bool {
        let (mut progress, now) = (lock(&self.progress), Instant::now());
        if let Some(committed) = committed {
            progress.update(applied, committed, now);
        }
        progress.current_at.is_some_and(|at| now - at < timing.patience())
    }
}

impl CatchUp {
    fn update(&mut self, applied: Option<u64>, committed: u64, now: Instant) {
        match self.target {
            _ if applied >= Some(committed) => {
                *self = Self { current_at: Some(now), target: None };
            }
            Some((target, noted)) if applied >= Some(target) => {
                let current_at = self.current_at.max(Some(noted));
                *self = Self { current_at, target: Some((committed, now)) };
            }
            Some(_) => {}
            None => self.target = Some((committed, now)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[test]
    fn confirming_an_earlier_leader_does_not_confirm_the_silent_leader_of_a_later_term() {
        let vitals = Vitals::new();
        vitals.doubt(5);
        vitals.end_doubt(4);
        assert!(vitals.doubted_since(5).is_some());
        vitals.end_doubt(5);
        assert_eq!(vitals.doubted_since(5), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_leader_counts_as_lost_despite_new_heartbeats_until_a_quorum_confirms_it() {
        let (vitals, timing, elected) = (Vitals::new(), Timing::default(), Instant::now());
        advance(timing.election_max()).await;
        vitals.doubt(5);
        advance(timing.heartbeat * 5).await;
        assert!(!vitals.is_leader_lost(5, elected, timing));
        let heard_again = Instant::now();
        assert!(vitals.is_leader_lost(5, heard_again, timing));
        assert!(!vitals.is_leader_lost(6, heard_again, timing));
        advance(timing.heartbeat).await;
        assert!(vitals.is_leader_lost(5, elected, timing));
        vitals.end_doubt(5);
        assert!(!vitals.is_leader_lost(5, heard_again, timing));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_counts_as_caught_up_under_load_but_not_after_it_stops_applying() {
        let (vitals, timing) = (Vitals::new(), Timing::default());
        assert!(!vitals.is_current(None, Some(100), timing), "it has just started");
        assert!(
            !vitals.is_current(Some(100), None, timing),
            "the leader has committed nothing yet"
        );
        assert!(!vitals.is_current(Some(99), Some(100), timing));
        for applied in (100..5000).step_by(100) {
            advance(timing.heartbeat).await;
            assert!(vitals.is_current(Some(applied), Some(applied + 100), timing));
        }
        advance(timing.patience()).await;
        assert!(!vitals.is_current(Some(4900), Some(9000), timing));
        assert!(
            !vitals.is_current(Some(8000), Some(9000), timing),
            "index 5000 was committed too long ago"
        );
        assert!(vitals.is_current(Some(9000), Some(9000), timing));
    }
}
