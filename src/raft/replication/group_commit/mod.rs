//! Group commit: the leader joins the writes of several calls, so that they are replicated and synced together.
//!
//! Each commit costs every member a sync of its log and several wake-ups of threads, however few writes it carries.
//! Clients that write in a loop tend to split into two sets, A and B, that take turns: each set waits for the other's
//! commit, and then for its own. So the leader *holds* (delays) new writes until the callers of the last group commit
//! have *returned*, that is, have sent their next writes.
//!
//! ```text
//! without   ├─ commit of A ─┼─ commit of B ─┼─ commit of A ─┼─ commit of B ─┤    a write takes two commits
//! with      ├─ commit of A and B ─┤ they return ├─ commit of A and B ─┤          one commit, and the way back
//! ```
//!
//! Holding helps only if the callers return soon. Each time they do not, the leader backs off: it appends a number of
//! calls without holding them, and that number doubles with each such failure.
//!
//! Invariants
//! - A write is held until the latest group commit ends (at most [`COMMIT_WAIT_MAX`]), and then for at most twice as
//!   long as that commit took. If it had a single caller and no other call has arrived, the caller's next write is not
//!   held.
//! - If the future of a call is dropped while its writes are held, those writes are never appended.

use crate::raft::calls;
use crate::raft::state::state_machine::Raft;
use crate::raft::{Payload, Types};
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, select_biased};
use openraft::errors::Fatal;
use openraft::raft::WriteResult;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

/// The longest time for which held writes wait for a running group commit to end.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(20);
/// A group commit with this many writes or bytes is large enough: waiting for more would only leave the members idle.
const ENOUGH_WRITES: usize = 256;
const ENOUGH_BYTES: usize = 128 << 10;
/// The limit of the back-off: at most this many calls are appended at once before the leader tries holding again.
const SKIPS_MAX: u32 = 256;

/// openraft's answers to the writes of a call, in order.
pub(crate) type WriteAnswers = BoxStream<'static, Result<WriteResult<Types>, Fatal<Types>>>;

/// Passes writes to openraft, at once or together with others.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupCommit(Arc<(Mutex<CommitState>, Notify)>);

#[derive(Debug, Default)]
struct CommitState {
    latest: Option<CommitProgress>,
    held: Vec<HeldCall>,
    held_size: CallSize,
    /// The back-off: the next `skips` calls are appended at once. When holding times out, `skips` becomes `next_skips`.
    skips: u32,
    next_skips: u32,
    /// Whether `GroupCommit::run`, the task that appends held writes, is running.
    is_open: bool,
}

#[derive(Clone, Copy, Debug)]
struct CommitProgress {
    number: u64,
    began: Instant,
    /// The time after which the next group commit no longer waits for this one, nor for its callers.
    until: Instant,
    calls: usize,
    /// How many calls of this group commit are still waiting for their answers.
    unanswered: usize,
    /// How many writes the next group commit waits for: those of this group commit, and those that have arrived during
    /// it.
    expected: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct CallSize {
    writes: usize,
    bytes: usize,
}

impl CallSize {
    fn is_enough(self) -> bool {
        self.writes >= ENOUGH_WRITES || self.bytes >= ENOUGH_BYTES
    }

    fn plus(self, other: Self) -> Self {
        Self { writes: self.writes + other.writes, bytes: self.bytes + other.bytes }
    }
}

struct HeldCall {
    payloads: Vec<Payload>,
    appended: oneshot::Sender<(WriteAnswers, InGroupCommit)>,
}

impl std::fmt::Debug for HeldCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} writes", self.payloads.len())
    }
}

/// A guard that counts one call of a group commit as unanswered until the guard is dropped.
pub(crate) struct InGroupCommit {
    owner: GroupCommit,
    number: u64,
}

impl Drop for InGroupCommit {
    fn drop(&mut self) {
        let mut state = self.owner.state();
        let Some(commit) = state.latest.as_mut().filter(|it| it.number == self.number) else {
            return;
        };
        commit.unanswered -= 1;
        if commit.unanswered > 0 {
            return;
        }
        let now = Instant::now();
        if now < commit.until {
            commit.until = now + 2 * (now - commit.began);
        }
        if !state.held.is_empty() {
            self.owner.0.1.notify_one();
        }
    }
}

impl CommitState {
    /// Until when held writes with a total of `size` must wait for more writes. `None` if their group commit can begin
    /// now.
    fn waits_until(&self, size: CallSize) -> Option<Instant> {
        let commit = self.latest?;
        let are_all_back = commit.unanswered == 0 && size.writes >= commit.expected;
        (!size.is_enough() && !are_all_back).then_some(commit.until)
    }

    /// Begins a group commit, and returns its number.
    fn begin(&mut self, calls: usize, writes: usize) -> u64 {
        let (number, began) = (self.latest.map_or(0, |it| it.number + 1), Instant::now());
        let (until, unanswered, expected) = (began + COMMIT_WAIT_MAX, calls, writes);
        self.latest = Some(CommitProgress { number, began, until, calls, unanswered, expected });
        number
    }
}

impl GroupCommit {
    fn state(&self) -> MutexGuard<'_, CommitState> {
        self.0.0.lock().ignore_poison()
    }

    /// Passes writes to openraft. Keep the `InGroupCommit` guard until they are answered. `None` means that openraft
    /// has ended, and that nothing was appended.
    pub(crate) async fn append(
        &self,
        raft: &Raft,
        batch: &[&Payload],
    ) -> Option<(WriteAnswers, Option<InGroupCommit>)> {
        let in_group_commit = match self.hold(batch) {
            Ok(appended) => return appended.await.ok().map(|(answers, it)| (answers, Some(it))),
            Err(in_group_commit) => in_group_commit,
        };
        let payloads = batch.iter().copied().cloned().collect();
        let answers = calls::client_write_many(raft, payloads).await;
        Some((answers.ok()?, in_group_commit))
    }

    /// Queues the writes of a call for the next group commit. Returns `Err` if the caller must instead append them at
    /// once.
    fn hold(
        &self,
        batch: &[&Payload],
    ) -> Result<oneshot::Receiver<(WriteAnswers, InGroupCommit)>, Option<InGroupCommit>> {
        let bytes = batch.iter().map(|payload| payload.proposal.bytes().len()).sum();
        let size = CallSize { writes: batch.len(), bytes };
        let mut state = self.state();
        // A cancelled call stays in `held` until the next group commit. The check of `held_size` keeps `held` from
        // growing without limit if openraft stalls.
        if state.skips > 0 || !state.is_open || state.held_size.is_enough() {
            state.skips = state.skips.saturating_sub(1);
            return Err(None);
        }
        let is_first = state.held.is_empty();
        if is_first && state.waits_until(size).is_none_or(|until| until <= Instant::now()) {
            return Err(Some(InGroupCommit {
                owner: self.clone(),
                number: state.begin(1, size.writes),
            }));
        }
        if let Some(commit) = state.latest.as_mut().filter(|commit| commit.unanswered > 0) {
            commit.expected += size.writes;
        }
        let (appended, receiver) = oneshot::channel();
        state.held.push(HeldCall { payloads: batch.iter().copied().cloned().collect(), appended });
        state.held_size = state.held_size.plus(size);
        if is_first || state.waits_until(state.held_size).is_none() {
            self.0.1.notify_one();
        }
        Ok(receiver)
    }

    /// The task that appends held writes. It passes all calls of a group commit to openraft in one poll, so that
    /// openraft appends them together.
    pub(crate) fn run(self, raft: Raft) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let _open = Open::new(&self);
            loop {
                for (HeldCall { payloads, mut appended }, in_group_commit) in
                    self.next_commit().await
                {
                    let append = calls::client_write_many(&raft, payloads);
                    let answers = select_biased! {
                        () = unconstrained(appended.closed()).fuse() => continue,
                        answers = append.fuse() => answers,
                    };
                    let Ok(answers) = answers else { continue };
                    drop(appended.send((answers, in_group_commit)));
                }
            }
        })
    }

    /// Waits until the next group commit is due, begins it, and returns the held calls that belong to it.
    async fn next_commit(&self) -> Vec<(HeldCall, InGroupCommit)> {
        loop {
            match self.try_next_commit() {
                Ok(calls) => return calls,
                Err(None) => self.0.1.notified().await,
                Err(Some(until)) => drop(timeout_at(until, self.0.1.notified()).await),
            }
        }
    }

    /// Begins the next group commit if it is due. Otherwise `Err` has the time to check again, or `None` if no call is
    /// held.
    fn try_next_commit(&self) -> Result<Vec<(HeldCall, InGroupCommit)>, Option<Instant>> {
        let mut state = self.state();
        if state.held.is_empty() {
            return Err(None);
        }
        let is_late = state.latest.is_some_and(|commit| commit.until <= Instant::now());
        if is_late {
            state.skips = state.next_skips;
            state.next_skips = (2 * state.next_skips + 1).min(SKIPS_MAX);
        } else if let Some(until) = state.waits_until(state.held_size) {
            return Err(Some(until));
        } else {
            state.next_skips = state.next_skips * 3 / 4;
        }
        let (calls, size) = (std::mem::take(&mut state.held), std::mem::take(&mut state.held_size));
        let number = state.begin(calls.len(), size.writes);
        Ok(calls
            .into_iter()
            .map(|call| (call, InGroupCommit { owner: self.clone(), number }))
            .collect())
    }

    /// Whether the next group commit will probably follow the latest one at once.
    pub(crate) fn expects_another(&self) -> bool {
        let state = self.state();
        let has_company = |commit: CommitProgress| commit.calls > 1 || !state.held.is_empty();
        state.skips == 0
            && state.latest.is_some_and(|it| has_company(it) && Instant::now() < it.until)
    }
}

/// Writes may be held only while this guard exists. Dropping it tells the held calls that they were not appended.
struct Open<'a>(&'a GroupCommit);

impl<'a> Open<'a> {
    fn new(owner: &'a GroupCommit) -> Self {
        owner.state().is_open = true;
        Self(owner)
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.is_open = false;
        state.held.clear();
    }
}

#[cfg(test)]
mod tests;
