//! Lets the commit index travel to a follower with the next entries, if these are about to come.
//!
//! openraft tells a follower of each commit in a message without entries, here called a *commit message*. The leader
//! has one message in flight to each follower, so the next entries wait for the answer to it. A caller that writes in a
//! loop then waits for two round trips each time.
//!
//! ```text
//! without   ├─ entries ─┼─ commit ─┼─ entries ─┼─ commit ─┤
//! with      ├─ entries ─┼─ commit and entries ─┼─ commit and entries ─┤
//! ```
//!
//! The leader expects entries in two cases: [`GroupCommit`] waits for several callers to write again, or entries have
//! closely followed many commit messages in a row, a [`Streak`].
//!
//! Invariant: a commit message waits for [`COMMIT_DELAY`] at most, which the timer may round up by a millisecond. It is
//! left out only in favour of the next message, which begins at the same entry and carries the commit index too.

use crate::raft::Types;
use crate::raft::requests::group_commit::GroupCommit;
use futures::stream::{Stream, StreamExt, unfold};
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// For how long a commit message waits for the next message.
pub(crate) const COMMIT_DELAY: Duration = Duration::from_millis(2);
/// Entries follow a commit message *closely* if they come at most this long after the follower's answer to it.
const CLOSELY: Duration = Duration::from_micros(500);
/// After a pause of this length the next writes probably have another caller, so earlier waits no longer count.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(1);
/// The limits of [`Streak::needed`]. On a fast network, one useless wait costs about as much as `NEEDED_MIN` saved
/// round trips gain.
const NEEDED_MIN: u32 = 16;
const NEEDED_MAX: u32 = 1024;

type Append = AppendEntriesRequest<Types>;

/// Predicts whether entries will follow the next commit message.
///
/// The prediction fails for a caller that writes again only after this follower has applied its last write: it may read
/// or watch there. So each useless wait doubles the streak that is needed, and each useful one lowers it by one.
#[derive(Debug)]
struct Streak {
    /// How many of the commit messages that were sent have been closely followed by entries, in a row.
    length: u32,
    /// The length from which on commit messages wait.
    needed: u32,
    /// Whether the latest message that was sent is a commit message.
    is_after_commit: bool,
}

impl Streak {
    fn expects_entries(&self) -> bool {
        self.length >= self.needed
    }

    /// Notes a message of openraft, which has come `after` the follower's answer to the previous one.
    fn note_message(&mut self, has_entries: bool, after: Duration) {
        if after >= FORGOTTEN_AFTER {
            self.needed = NEEDED_MIN;
        }
        if self.is_after_commit {
            let is_close = has_entries && after <= CLOSELY;
            self.length = if is_close { self.length.saturating_add(1) } else { 0 };
        }
    }

    /// Notes the end of the wait of a commit message.
    fn note_wait(&mut self, was_replaced: bool) {
        if self.expects_entries() {
            let needed = if was_replaced { self.needed - 1 } else { 2 * self.needed };
            self.needed = needed.clamp(NEEDED_MIN, NEEDED_MAX);
        }
        if !was_replaced {
            self.length = 0;
        }
    }
}

/// Passes on openraft's messages to one follower, without the commit messages that the next message can replace. Poll
/// the stream only after the follower has answered the previous message.
pub(crate) fn delaying_commits(
    rounds: GroupCommit,
    appends: impl Stream<Item = Append> + Send + Unpin,
) -> impl Stream<Item = Append> + Send {
    let streak = Streak { length: 0, needed: NEEDED_MIN, is_after_commit: false };
    unfold((rounds, appends.fuse(), streak), |(rounds, mut appends, mut streak)| async move {
        let answered = Instant::now();
        let mut append = appends.next().await?;
        streak.note_message(!append.entries.is_empty(), answered.elapsed());
        if append.entries.is_empty() && (streak.expects_entries() || rounds.expects_round()) {
            let next = timeout(COMMIT_DELAY, appends.next()).await.ok().flatten();
            streak.note_wait(next.is_some());
            append = next.unwrap_or(append);
        }
        streak.is_after_commit = append.entries.is_empty();
        Some((append, (rounds, appends, streak)))
    })
}

#[cfg(test)]
pub(crate) mod tests;
