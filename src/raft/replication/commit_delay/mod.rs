//! Delays a commit notification to a follower if new entries are expected soon, so that one message carries both.
//!
//! openraft tells a follower of each commit in a message without entries, here called a *commit message*. The leader
//! has one message in flight to each follower, so the next entries wait until the commit message is answered. A caller
//! that writes in a loop then waits for two round trips per write.
//!
//! ```text
//! without   ├─ entries ─┼─ commit ─┼─ entries ─┼─ commit ─┤
//! with      ├─ entries ─┼─ commit and entries ─┼─ commit and entries ─┤
//! ```
//!
//! The leader expects entries in two cases: [`GroupCommit`] is waiting for several clients to send their next writes,
//! or entries have closely followed many consecutive commit messages, up to the latest one (a [`Streak`]).
//!
//! Invariant: a commit message waits for [`COMMIT_DELAY`] at most, which the timer may round up by a millisecond. It is
//! dropped only when replaced by the next message, which begins at the same entry and carries the commit index too.

use super::group_commit::GroupCommit;
use crate::raft::Types;
use futures::stream::{Stream, StreamExt, unfold};
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// For how long a commit message waits for the next message.
pub(crate) const COMMIT_DELAY: Duration = Duration::from_millis(2);
/// Entries follow a commit message *closely* if they come at most this long after the follower's answer to it.
const CLOSELY: Duration = Duration::from_micros(500);
/// After this long without a message, `Streak::needed` is reset, because the next writes are probably another client's.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(1);
/// The bounds of [`Streak::needed`]. On a fast network, one delay that times out without new entries costs about as
/// much time as `NEEDED_MIN` successful delays save.
const NEEDED_MIN: u32 = 16;
const NEEDED_MAX: u32 = 1024;

type Append = AppendEntriesRequest<Types>;

/// Predicts whether entries will follow the next commit message.
///
/// The prediction fails if a client reads or watches at this follower, and writes again only after it sees its last
/// write there. So each wait that times out doubles `needed`, and each wait that ends with a message lowers it by one.
#[derive(Debug)]
struct Streak {
    /// The number of consecutive commit messages that were sent and then closely followed by entries.
    length: u32,
    /// Commit messages are delayed once `length` has reached this value.
    needed: u32,
    /// Whether the latest message that was sent is a commit message.
    is_after_commit: bool,
}

impl Streak {
    fn expects_entries(&self) -> bool {
        self.length >= self.needed
    }

    /// Records openraft's next message. `after` is the time since the follower answered the previous one.
    fn note_message(&mut self, has_entries: bool, after: Duration) {
        if after >= FORGOTTEN_AFTER {
            self.needed = NEEDED_MIN;
        }
        if self.is_after_commit {
            let is_close = has_entries && after <= CLOSELY;
            self.length = if is_close { self.length.saturating_add(1) } else { 0 };
        }
    }

    /// Records how the delay of a commit message ended. `was_replaced` is true if the next message came in time.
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
    commits: GroupCommit,
    appends: impl Stream<Item = Append> + Send + Unpin,
) -> impl Stream<Item = Append> + Send {
    let streak = Streak { length: 0, needed: NEEDED_MIN, is_after_commit: false };
    unfold((commits, appends.fuse(), streak), |(commits, mut appends, mut streak)| async move {
        let answered = Instant::now();
        let mut append = appends.next().await?;
        streak.note_message(!append.entries.is_empty(), answered.elapsed());
        if append.entries.is_empty() && (streak.expects_entries() || commits.expects_another()) {
            let next = timeout(COMMIT_DELAY, appends.next()).await.ok().flatten();
            streak.note_wait(next.is_some());
            append = next.unwrap_or(append);
        }
        streak.is_after_commit = append.entries.is_empty();
        Some((append, (commits, appends, streak)))
    })
}

#[cfg(test)]
pub(crate) mod tests;
