//! Remembers when this member has applied which revision, so that a tool can tell the age of a
//! lock. The state has no times, and these marks are only in memory.
//!
//! Invariants
//! - A reported age is never too high: a revision was committed before this member applied it.
//! - The number of marks grows with the logarithm of the member's age, to about 1,000 in a year.

use crate::types::{Revision, RevisionMark};
use crate::util::poison::IgnorePoison;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A mark is dropped when the time between its neighbours is this part of their age.
const THINNING_PART: u32 = 32;
/// A mark is exact if the time that it covers is this part of its age.
const EXACT_PART: u32 = 16;

#[derive(Debug)]
pub(crate) struct RevisionTimes {
    /// How far a ready member can lag behind its group.
    patience: Duration,
    seen: Mutex<SeenRevisions>,
}

#[derive(Debug, Default)]
struct SeenRevisions {
    spans: Vec<RevisionSpan>,
    noted_at: Option<Instant>,
    /// When the member was last known to have all revisions of its group.
    current_at: Option<Instant>,
    /// After a pause of its process, a member counts as ready until it notices what it has missed.
    doubted_until: Option<Instant>,
}

/// The revisions after the previous span, up to `revision`, were made between two times.
#[derive(Clone, Copy, Debug)]
struct RevisionSpan {
    revision: Revision,
    after: Option<Instant>,
    before: Instant,
}

impl RevisionTimes {
    pub(crate) fn new(patience: Duration) -> Self {
        Self { patience, seen: Mutex::default() }
    }

    /// Records that the member has applied `revision` by now.
    pub(crate) fn note(&self, revision: Revision, is_ready: bool) {
        let mut seen = self.seen.lock().ignore_poison();
        let now = Instant::now();
        if seen.noted_at.replace(now).is_some_and(|last| now - last > self.patience) {
            seen.doubted_until = Some(now + self.patience);
        }
        if seen.spans.last().is_none_or(|last| last.revision < revision) {
            let after = seen.current_at;
            seen.spans.push(RevisionSpan { revision, after, before: now });
            thin_out(&mut seen.spans, now);
        }
        if is_ready && seen.doubted_until.is_none_or(|until| until <= now) {
            seen.current_at = Some(now);
        }
    }

    /// The oldest mark comes first.
    pub(crate) fn marks(&self) -> Vec<RevisionMark> {
        let seen = self.seen.lock().ignore_poison();
        let now = Instant::now();
        let mark = |span: &RevisionSpan| {
            let age = now - span.before;
            let tolerance = self.patience.max(age / EXACT_PART);
            let is_exact = span.after.is_some_and(|after| span.before - after <= tolerance);
            RevisionMark { revision: span.revision, age, is_exact }
        };
        seen.spans.iter().map(mark).collect()
    }
}

/// Joins at most one span with the next. That suffices, because each call follows one new span.
fn thin_out(spans: &mut Vec<RevisionSpan>, now: Instant) {
    let is_dense = |three: &[RevisionSpan]| {
        three[2].before - three[0].before <= (now - three[2].before) / THINNING_PART
    };
    if let Some(first) = spans.windows(3).position(is_dense) {
        let dropped = spans.remove(first + 1);
        spans[first + 1].after = dropped.after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const SECOND: Duration = Duration::from_secs(1);

    fn mark_of(times: &RevisionTimes, revision: u64) -> RevisionMark {
        times.marks().into_iter().find(|mark| mark.revision.get() >= revision).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn few_marks_tell_the_age_of_each_revision_of_a_busy_group() {
        let times = RevisionTimes::new(SECOND * 2);
        for revision in 0..20_000 {
            times.note(revision.into(), true);
            advance(SECOND).await;
        }
        assert!(times.marks().len() < 500, "{}", times.marks().len());
        for revision in (1..20_000).step_by(7) {
            let age = SECOND * (20_000 - revision);
            let mark = mark_of(&times, revision.into());
            assert!(mark.is_exact && mark.age <= age && age - mark.age <= age / 16, "{mark:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn revisions_from_before_a_start_an_outage_or_a_pause_have_only_a_lower_bound() {
        let times = RevisionTimes::new(SECOND * 2);
        let pass = async |seconds, revision: u64, is_ready| {
            for _ in 0..seconds {
                advance(SECOND).await;
                times.note(revision.into(), is_ready);
            }
        };
        pass(1, 1, false).await;
        pass(1, 2, true).await;
        pass(1, 3, true).await;
        pass(5, 3, false).await;
        pass(1, 4, true).await;
        advance(SECOND * 5).await;
        pass(1, 4, true).await;
        pass(3, 5, true).await;
        pass(1, 6, true).await;
        let exact = [1, 2, 3, 4, 5, 6].map(|revision| mark_of(&times, revision).is_exact);
        assert_eq!(exact, [false, false, true, false, false, true]);
    }
}
