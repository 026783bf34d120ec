//! Records, for each term, the last *sign* of its leader: the last time at which this member may have confirmed that
//! leader, for example by answering a heartbeat.
//!
//! A new leader uses these times to set the deadlines of leases. A leader renews a lease only after a quorum has
//! confirmed its leadership. Any two quorums share a member. So no earlier leader has renewed a lease after the latest
//! sign that the members of any quorum report.

use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of recorded terms. If there are more, the records of the two lowest terms are merged.
const TERMS_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct LastSigns {
    /// When this member started. Signs are not kept across a restart, so the member must assume that it has confirmed a
    /// leader just before this time.
    started: Instant,
    terms: Mutex<VecMap<u64, Instant>>,
}

impl LastSigns {
    pub(crate) fn new() -> Self {
        Self { started: Instant::now(), terms: Mutex::default() }
    }

    /// Records the current time as the last sign of the leader of `term`.
    pub(crate) fn note(&self, term: u64) {
        let now = Instant::now();
        let mut terms = self.terms.lock().ignore_poison();
        terms.insert(term, now);
        if terms.len() > TERMS_MAX
            && let (Some((lowest, one)), Some((_, other))) = (terms.pop_first(), terms.pop_first())
        {
            // Keep the later time under the lower term. The merge can then only shorten the result of `silence_before`.
            // That is safe: a new leader assumes a more recent renewal, so no lease expires early.
            terms.insert(lowest, one.max(other));
        }
    }

    /// The time since the last sign of a leader of a term before `term`.
    pub(crate) fn silence_before(&self, term: u64) -> Duration {
        let terms = self.terms.lock().ignore_poison();
        let last = terms.before(&term).map(|(_, at)| *at).max();
        last.unwrap_or(self.started).elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_since_a_leader_was_heard_counts_only_earlier_terms_and_old_terms_are_merged() {
        let signs = LastSigns::new();
        let second = Duration::from_secs(1);
        tokio::time::advance(second).await;
        assert_eq!(signs.silence_before(9), second, "since the start");
        signs.note(3);
        tokio::time::advance(second).await;
        signs.note(9);
        tokio::time::advance(second).await;
        assert_eq!(signs.silence_before(9), second * 2);
        assert_eq!(signs.silence_before(10), second);
        (10..100).for_each(|term| signs.note(term));
        assert_eq!(signs.terms.lock().unwrap().len(), TERMS_MAX);
        assert_eq!(signs.silence_before(9), Duration::ZERO, "rather too short than too long");
        tokio::time::advance(second).await;
        assert_eq!(signs.silence_before(100), second);
    }
}
