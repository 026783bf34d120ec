//! Tests with a single caller, a paused clock, and a follower that answers at once.

use super::*;
use crate::mvcc::LogPosition;
use crate::raft::format::log_id;
use crate::raft::{Entry, EntryPayload, Vote};
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::stream::BoxStream;
use tokio::time::sleep;

/// An append request with `entries` blank entries. If `entries` is 0, the request carries only the commit index.
pub(crate) fn append(entries: u64) -> Append {
    let id = |index| log_id(LogPosition { term: 1, node: 1, index });
    Append {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(id(0)),
        entries: (1..=entries).map(|it| Entry::new(id(it), EntryPayload::Blank)).collect(),
        leader_commit: Some(id(0)),
    }
}

/// A fake replication stream to one follower: the test sends as openraft, and reads what `delaying_commits` passes on.
struct Replication {
    of_openraft: UnboundedSender<Append>,
    sent: BoxStream<'static, Append>,
}

impl Replication {
    fn new() -> Self {
        let (of_openraft, appends) = unbounded();
        Self { of_openraft, sent: delaying_commits(GroupCommit::default(), appends).boxed() }
    }

    /// Commits a write. The caller writes again at once. Returns whether the commit needed a message of its own.
    async fn commit_and_write(&mut self) -> bool {
        self.of_openraft.unbounded_send(append(0)).unwrap();
        self.of_openraft.unbounded_send(append(1)).unwrap();
        let is_commit = self.sent.next().await.unwrap().entries.is_empty();
        if is_commit {
            assert_eq!(self.sent.next().await.unwrap().entries.len(), 1);
        }
        is_commit
    }

    /// Commits a write. The caller writes again `pause` after the commit has reached the follower. Returns for how long
    /// the commit was delayed.
    async fn commit_and_wait(&mut self, pause: Duration) -> Duration {
        let began = Instant::now();
        self.of_openraft.unbounded_send(append(0)).unwrap();
        assert!(self.sent.next().await.unwrap().entries.is_empty());
        let delay = began.elapsed();
        let write = async {
            sleep(pause).await;
            self.of_openraft.unbounded_send(append(1)).unwrap();
        };
        assert_eq!(futures::join!(self.sent.next(), write).0.unwrap().entries.len(), 1);
        delay
    }
}

#[tokio::test(start_paused = true)]
async fn commit_messages_merge_with_the_next_entries_once_a_caller_writes_in_a_loop() {
    let mut replication = Replication::new();
    for write in 0..1000 {
        assert_eq!(replication.commit_and_write().await, write < NEEDED_MIN, "write {write}");
    }
    assert_eq!(replication.commit_and_wait(Duration::ZERO).await, COMMIT_DELAY);
    assert_eq!(replication.commit_and_wait(Duration::ZERO).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn commit_messages_are_never_delayed_if_the_caller_pauses_between_writes() {
    let mut replication = Replication::new();
    for _ in 0..100 {
        assert_eq!(replication.commit_and_wait(2 * CLOSELY).await, Duration::ZERO);
    }
}

/// After every few writes, the caller reads at the follower, and so cannot write again until the commit arrives there.
#[tokio::test(start_paused = true)]
async fn commit_messages_are_rarely_delayed_if_the_caller_often_reads_at_the_follower() {
    for writes_between in [0, 1, 4, NEEDED_MIN] {
        let (mut replication, mut delays) = (Replication::new(), 0);
        for _ in 0..4000 / (writes_between + 1) {
            for _ in 0..writes_between {
                replication.commit_and_write().await;
            }
            delays += u32::from(!replication.commit_and_wait(Duration::ZERO).await.is_zero());
        }
        assert!((1..=12).contains(&delays), "{delays} delays with {writes_between} writes between");
    }
}

#[tokio::test(start_paused = true)]
async fn the_back_off_from_delaying_commit_messages_is_reset_after_an_idle_second() {
    let mut replication = Replication::new();
    for _ in 0..2 * NEEDED_MAX {
        replication.commit_and_wait(Duration::ZERO).await;
    }
    replication.commit_and_wait(FORGOTTEN_AFTER).await;
    for write in 0..2 * NEEDED_MIN {
        assert_eq!(replication.commit_and_write().await, write < NEEDED_MIN, "write {write}");
    }
}
