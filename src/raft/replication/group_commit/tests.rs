//! Tests of the decisions to hold writes back, with a paused clock and without openraft.

use super::*;
use crate::api::{Command, Proposal};
use crate::raft::replication::commit_delay::tests::append;
use crate::raft::replication::commit_delay::{COMMIT_DELAY, delaying_commits};
use futures::StreamExt;
use futures::channel::mpsc::unbounded;
use tokio::time::advance;

const COMMIT_TIME: Duration = Duration::from_millis(3);

type Held = oneshot::Receiver<(WriteAnswers, InGroupCommit)>;

fn call(owner: &GroupCommit, writes: usize) -> Result<Held, Option<InGroupCommit>> {
    let payload = Payload::from(Proposal::from(Command::Register));
    owner.hold(&vec![&payload; writes])
}

fn at_once(owner: &GroupCommit, writes: usize) -> Option<InGroupCommit> {
    call(owner, writes).err().expect("the call must not be held")
}

fn held(owner: &GroupCommit, writes: usize) -> Held {
    call(owner, writes).ok().expect("the call must be held")
}

/// Runs a group commit of one call to its end. A second call arrives meanwhile and is held; returns the receiver of
/// that call.
async fn two_callers(owner: &GroupCommit) -> Held {
    let first = at_once(owner, 1).expect("it begins a commit");
    let second = held(owner, 1);
    advance(COMMIT_TIME).await;
    drop(first);
    second
}

#[tokio::test(start_paused = true)]
async fn the_writes_of_a_single_caller_are_never_delayed() {
    let owner = GroupCommit::default();
    let _open = Open::new(&owner);
    for _ in 0..10 {
        let commit = at_once(&owner, 1);
        advance(COMMIT_TIME).await;
        assert!(!owner.expects_another());
        drop(commit);
    }
}

#[tokio::test(start_paused = true)]
async fn delayed_writes_are_released_once_all_callers_of_the_last_group_commit_write_again() {
    let owner = GroupCommit::default();
    let _open = Open::new(&owner);
    let _second = two_callers(&owner).await;
    assert!(owner.try_next_commit().is_err());
    let (_first, began) = (held(&owner, 1), Instant::now());
    assert_eq!((owner.next_commit().await.len(), began.elapsed()), (2, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn the_leader_backs_off_exponentially_from_batching_if_callers_do_not_write_again() {
    let owner = GroupCommit::default();
    let _open = Open::new(&owner);
    for skips in [0, 1, 3, 7, 15, 31, 63, 127, 255, SKIPS_MAX, SKIPS_MAX] {
        let (_second, began) = (two_callers(&owner).await, Instant::now());
        assert_eq!((owner.next_commit().await.len(), began.elapsed()), (1, 2 * COMMIT_TIME));
        assert!((0..skips).all(|_| at_once(&owner, 1).is_none()));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_group_commit_delays_only_the_next_one_and_only_briefly() {
    let owner = GroupCommit::default();
    let _open = Open::new(&owner);
    let (_never_polled, began) = (at_once(&owner, 1), Instant::now());
    let _held = held(&owner, 1);
    drop(owner.next_commit().await);
    assert_eq!(began.elapsed(), COMMIT_WAIT_MAX);
    assert!(at_once(&owner, 1).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_full_batch_of_writes_does_not_wait_for_the_running_group_commit() {
    let owner = GroupCommit::default();
    let _open = Open::new(&owner);
    let _running = (at_once(&owner, 1), at_once(&owner, ENOUGH_WRITES));
    let _held = (held(&owner, ENOUGH_WRITES - 1), held(&owner, 1));
    assert!(at_once(&owner, 1).is_none(), "the held calls must not grow beyond a commit");
    assert_eq!(owner.try_next_commit().ok().map(|calls| calls.len()), Some(2));
}

#[tokio::test(start_paused = true)]
async fn delayed_writes_fail_and_new_ones_are_not_delayed_after_the_append_task_ends() {
    let owner = GroupCommit::default();
    let open = Open::new(&owner);
    let second = two_callers(&owner).await;
    drop(open);
    assert!(second.await.is_err() && at_once(&owner, 1).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_commit_message_is_delayed_only_briefly_and_only_if_more_writes_are_expected() {
    let (owner, (sender, appends)) = (GroupCommit::default(), unbounded());
    let _open = Open::new(&owner);
    let mut joined = Box::pin(delaying_commits(owner.clone(), appends));
    let mut first_of = async |entries: &[u64]| {
        entries.iter().for_each(|count| sender.unbounded_send(append(*count)).unwrap());
        let began = Instant::now();
        (joined.next().await.unwrap().entries.len(), began.elapsed())
    };
    assert_eq!(first_of(&[0]).await, (0, Duration::ZERO));
    let _second = two_callers(&owner).await;
    assert_eq!(first_of(&[0, 2]).await, (2, Duration::ZERO));
    assert_eq!(first_of(&[0]).await, (0, COMMIT_DELAY));
    assert_eq!(first_of(&[1, 2]).await, (1, Duration::ZERO), "entries are never left out");
    assert_eq!(first_of(&[]).await, (2, Duration::ZERO));
}
