//! The rules that all ways to a new group share: its first revision, what it takes from the end of
//! an old log, and how long its leases last. DESIGN.md has a table of those ways.

use super::level::Level;
use super::locate::LastEntry;
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};

/// The distance between the revision of a backup and that of its restored state. A group begins
/// there only if it reads no clock, or if its clock is behind the backup.
pub(crate) const REVISION_GAP: u64 = 1_000_000_000;

/// The first revision of a group whose predecessor has reached `last`, and may have gone on.
///
/// It is the `clock`, in microseconds since 1970. A group makes less than one revision in a
/// microsecond, so the clock is also above the revisions that the founder has never seen.
pub(crate) fn first_revision(last: u64, clock: u64) -> Result<u64, Error> {
    if clock > last {
        return Ok(clock);
    }
    let detail = format!(
        "fencing tokens would go back: the revision is {last}, and the clock has only {clock} \
         microseconds since 1970. Correct the clock"
    );
    Err(Reason::BadOption { detail }.into())
}

/// Whether every majority of each set of `voters` includes the member `own`, as with one or two
/// voters. Its log then has every committed write.
pub(crate) fn is_needed(own: u64, voters: &[Vec<u64>]) -> bool {
    if mutant(Mutant::AnyVoterClaims) {
        return !voters.is_empty() && voters.iter().all(|set| set.contains(&own));
    }
    !voters.is_empty() && voters.iter().all(|set| set.len() <= 2 && set.contains(&own))
}

/// What an anchor's record or an operator's restore says about the revisions of earlier groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EarlierRevisions {
    /// The first revision has to be above this one.
    pub(crate) last: u64,
    /// The first revision if the clock is not above `last`.
    pub(crate) fallback: u64,
}

impl EarlierRevisions {
    /// Keeps the first revision above `last` too.
    pub(crate) fn and_up_to(self, last: u64) -> Self {
        Self { last: self.last.max(last), fallback: self.fallback.max(last.saturating_add(1)) }
    }

    pub(crate) fn first_revision(self, clock: u64) -> u64 {
        first_revision(self.last, clock).unwrap_or(self.fallback)
    }
}

/// What a new group does with the *tail* of a log: the entries that the member did not know to be
/// committed. The lost leader may have acknowledged them. But a later leader may also have
/// acknowledged other writes with the same revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tail {
    /// Only for a log that has every acknowledged write.
    Keep,
    /// Keeps the writes, and gives their keys revisions just below the first one of the new group.
    Renumber,
    /// Drops the tail, except for the entries up to this one. They are in a saved state that a leader
    /// has written, so they are committed.
    DropAfter(Option<LastEntry>),
}

impl Tail {
    /// The rule without an anchor. No saved state has the tail then, so it is never dropped.
    pub(crate) fn of_log(has_every_write: bool) -> Self {
        if has_every_write { Self::Keep } else { Self::Renumber }
    }

    pub(crate) fn takes(self, entry: LastEntry) -> bool {
        match self {
            Self::Keep | Self::Renumber => true,
            Self::DropAfter(saved) => Some(entry) <= saved,
        }
    }
}

/// Whether a new group goes on with the logged deadlines of leases. It may only if its data has
/// each acknowledged renewal that has moved one. Otherwise a lease could expire early.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LeaseDeadlines {
    /// Each lease gets its full time to live.
    #[default]
    Restart,
    /// For data that has all saved writes.
    KeepIfSaved,
    /// For data that has every write.
    Keep,
}

impl LeaseDeadlines {
    /// Whether they stay in a state of `level`.
    pub(crate) fn are_kept(self, level: Level) -> bool {
        match self {
            Self::Restart => false,
            Self::KeepIfSaved => level >= Level::SAVED_WRITES,
            Self::Keep => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_data_has_all_renewals_only_from_the_level_at_which_they_wait_for_their_save() {
        let rules = [LeaseDeadlines::Restart, LeaseDeadlines::KeepIfSaved, LeaseDeadlines::Keep];
        assert_eq!(rules.map(|rule| rule.are_kept(Level::new(5))), [false, false, true]);
        assert_eq!(rules.map(|rule| rule.are_kept(Level::new(6))), [false, true, true]);
    }
}
