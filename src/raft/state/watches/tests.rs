//! Tests watch streams against a real `State`: no event is lost, however the calls and the commits interleave.
//!
//! A cursor is the key range of one watch, with a position in the history. A stream is one caller's set of cursors. The
//! caller polls the stream with numbered calls, and a call is outdated once a later call has arrived.

use super::*;
use crate::api::Command;
use crate::raft::state::State;
use crate::raft::state::tests::{empty_state, entry_of, op_entry, submit_entries};
use crate::types::Op;
use std::time::Duration;

/// Opens an empty state in a new directory, and the watch streams for one caller.
fn open() -> (tempfile::TempDir, Arc<State>, WatchStreams) {
    let (dir, state) = empty_state();
    let watch_streams = state.watch_streams();
    (dir, state, watch_streams)
}

/// Commits one put for each index, each in its own batch.
fn commit(state: &Arc<State>, indexes: std::ops::Range<u64>, key: impl Fn(u64) -> String) {
    for index in indexes {
        state.apply_for_test(&[op_entry(index, Op::put(key(index), "v"))]);
    }
}

fn cursor(range: impl Into<KeyRange>, next: u64) -> Cursor {
    let next = Position::start_of(Revision::from(next));
    Cursor { range: range.into(), next, puts: true, deletes: true, prev: false }
}

/// Builds the next call for stream 1. `after` is the number of the last answer that the caller has received.
fn step(after: u64, added: Vec<(CursorId, Cursor)>, wait: Duration) -> WatchRequest {
    static CALLS: AtomicU64 = AtomicU64::new(1);
    let call = CALLS.fetch_add(1, Ordering::Relaxed);
    WatchRequest {
        stream: 1,
        call,
        after,
        added,
        removed: vec![],
        wait,
        bytes_max: 1 << 20,
        pushes: None,
    }
}

/// Splits an answer into its number, the revision that all cursors have read up to, and the revisions of its events.
fn taken(followed: WatchResponse) -> (u64, u64, Vec<u64>) {
    let WatchResponse::Step { number, progress, updates } = followed else {
        panic!("{followed:?}")
    };
    let revisions = updates.into_iter().flat_map(|(_, updates)| match updates {
        CursorUpdate::Changes { changes, .. } => changes.into_iter().map(|it| it.revision.get()),
        CursorUpdate::Ended(reason) => panic!("{reason}"),
    });
    (number, progress.get(), revisions.collect())
}

/// Makes the first call of stream 1, which adds cursor 1 for `key` at revision 2. Splits the answer like `taken`.
async fn begin_watching(streams: &WatchStreams, key: &str) -> (u64, u64, Vec<u64>) {
    taken(streams.follow(step(0, vec![(CursorId(1), cursor(key, 2))], NOW)).await.unwrap())
}

/// Makes a call that adds no cursor. Splits the answer like `taken`.
async fn next_answer(streams: &WatchStreams, after: u64, wait: Duration) -> (u64, u64, Vec<u64>) {
    taken(streams.follow(step(after, vec![], wait)).await.unwrap())
}

const NOW: Duration = Duration::ZERO;
const LONG: Duration = Duration::from_secs(60);

/// A commit marks the cursors that watch its keys as ready. A call must first take the ready cursors, which clears
/// their marks, and then open its view of the state. In the opposite order a commit between the two steps would be
/// lost: the view would not contain the commit, and the call would clear the mark that the commit has set.
#[test]
fn no_event_is_lost_or_repeated_under_concurrent_commits() {
    let commits = if std::env::var_os("THOROUGH").is_some() { 20_000 } else { 5000 };
    let (_dir, state) = empty_state();
    let follower = std::thread::spawn({
        let state = Arc::clone(&state);
        move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            runtime.unwrap().block_on(async {
                let watch_streams = state.watch_streams();
                let (mut next, mut after) = (2, 0);
                let mut added = vec![(CursorId(1), cursor(KeyRange::prefix("k"), 2))];
                while next < commits + 2 {
                    let follow = step(after, std::mem::take(&mut added), LONG);
                    let (number, _, revisions) = taken(watch_streams.follow(follow).await.unwrap());
                    after = number;
                    for revision in revisions {
                        assert_eq!(revision, next, "an event is lost, or comes twice");
                        next += 1;
                    }
                }
            });
        }
    });
    commit(&state, 0..commits, |index| format!("k{}", index % 7));
    follower.join().unwrap();
}

/// The member limits the memory that one caller's key ranges use. Removing a cursor frees its share of the limit.
#[tokio::test]
async fn adding_cursors_beyond_the_memory_limit_for_key_ranges_is_refused() {
    let (_dir, _state, watch_streams) = open();
    let long = |number: u64| (CursorId(number), cursor(KeyRange::prefix([7; 1000]), 2));
    let few = |first: u64| (first..first + 500).map(long).collect();
    let (number, ..) = taken(watch_streams.follow(step(0, few(1), NOW)).await.unwrap());
    let refused = watch_streams.follow(step(number, few(501), NOW)).await.unwrap_err();
    assert_eq!(*refused.reason(), Reason::TooManyRequests);
    // After a refusal the caller begins a new stream, which has its own limit.
    let (number, ..) = taken(watch_streams.follow(step(0, few(1001), NOW)).await.unwrap());
    let mut instead = step(number, few(1501), NOW);
    instead.removed = (1001..=1500).map(CursorId).collect();
    taken(watch_streams.follow(instead).await.unwrap());
}

/// A watch reads the state in memory, and does not wait for a flush.
#[tokio::test]
async fn a_cursor_receives_events_before_the_state_is_flushed() {
    let (_dir, state, watch_streams) = open();
    state.flush().await.unwrap();
    let added = vec![(CursorId(1), cursor(KeyRange::prefix("k"), 2))];
    let mut step = Box::pin(watch_streams.follow(step(0, added, LONG)));
    assert!(futures::poll!(&mut step).is_pending());
    let before = state.store().unwrap().commits();
    let submit = async |index, key: &str| {
        submit_entries(&state, vec![op_entry(index, Op::put(key, "v"))]).await;
    };
    submit(0, "other").await;
    assert!(futures::poll!(&mut step).is_pending());
    submit(1, "k1").await;
    let (number, progress, revisions) = taken(step.await.unwrap());
    assert_eq!((number, revisions), (1, vec![3]));
    // `progress` may still be below the event's revision: it advances only after the commit has woken all its cursors.
    assert!(progress <= 3, "{progress}");

    // A cursor also gets events that were committed before it was added.
    submit(2, "l1").await;
    let added = vec![(CursorId(2), cursor("l1", 4))];
    let answer = watch_streams.follow(self::step(1, added, LONG)).await.unwrap();
    let (number, progress, revisions) = taken(answer);
    assert_eq!((number, revisions), (2, vec![4]));
    assert!(progress <= 4, "{progress}");
    assert_eq!(state.store().unwrap().commits(), before);
}

#[tokio::test]
async fn a_lost_answer_is_sent_again_when_the_caller_retries() {
    let (_dir, state, watch_streams) = open();
    commit(&state, 0..3, |_| "k".into());
    assert_eq!(begin_watching(&watch_streams, "k").await, (1, 4, vec![2, 3, 4]));
    commit(&state, 3..5, |_| "k".into());
    let answer = next_answer(&watch_streams, 1, NOW).await;
    assert_eq!(answer, (2, 6, vec![5, 6]));
    // Simulate the loss of answer 2: the caller again reports answer 1 as the last answer that it has received.
    assert_eq!(next_answer(&watch_streams, 1, NOW).await, answer);
    assert_eq!(next_answer(&watch_streams, 2, NOW).await, (3, 6, vec![]));
    // A caller that is two answers behind cannot be served.
    assert_eq!(
        watch_streams.follow(step(1, vec![], NOW)).await.unwrap(),
        WatchResponse::UnknownStream
    );
}

/// The member can run calls out of order. Here the caller cancels the call `late`, retries, and receives answer 2. Only
/// then does `late` run. It reports answer 1 as the last answer received, as if answer 2 had been lost. The member must
/// refuse `late`. If it sent a new answer 2 with more events, the caller would never see those events.
#[tokio::test]
async fn an_outdated_call_is_refused_and_does_not_replace_a_received_answer() {
    let (_dir, state, watch_streams) = open();
    assert_eq!(begin_watching(&watch_streams, "k").await, (1, 1, vec![]));
    let late = step(1, vec![], LONG);
    commit(&state, 0..1, |_| "k".into());
    assert_eq!(next_answer(&watch_streams, 1, NOW).await, (2, 2, vec![2]));
    commit(&state, 1..2, |_| "k".into());
    assert_eq!(watch_streams.follow(late).await.unwrap(), WatchResponse::UnknownStream);
    assert_eq!(next_answer(&watch_streams, 2, NOW).await, (3, 3, vec![3]));
}

/// A call with `after` = 0 resets the stream. An outdated call must not do so: the caller's current cursors would be
/// replaced by the cursors in that call.
#[tokio::test]
async fn an_outdated_first_call_does_not_reset_the_cursors_of_the_stream() {
    let (_dir, state, watch_streams) = open();
    let late = step(0, vec![(CursorId(1), cursor("k", 2))], NOW);
    let first = step(0, vec![(CursorId(2), cursor("k", 2))], NOW);
    assert_eq!(taken(watch_streams.follow(first).await.unwrap()), (1, 1, vec![]));
    assert_eq!(watch_streams.follow(late).await.unwrap(), WatchResponse::UnknownStream);
    commit(&state, 0..1, |_| "k".into());
    let answer = watch_streams.follow(step(1, vec![], NOW)).await.unwrap();
    let WatchResponse::Step { number: 2, updates, .. } = answer else { panic!("{answer:?}") };
    assert!(matches!(updates[..], [(CursorId(2), _)]), "{updates:?}");
}

/// A wake-up reaches only one waiting call of a stream. An outdated call must pass the wake-up on to the newer call.
#[tokio::test]
async fn an_outdated_call_that_is_woken_wakes_the_current_call() {
    let (_dir, state, watch_streams) = open();
    begin_watching(&watch_streams, "k").await;
    let mut old = std::pin::pin!(watch_streams.follow(step(1, vec![], LONG)));
    let moment = Duration::from_millis(1);
    assert!(tokio::time::timeout(moment, old.as_mut()).await.is_err());
    let mut new = std::pin::pin!(watch_streams.follow(step(1, vec![], LONG)));
    assert!(tokio::time::timeout(moment, new.as_mut()).await.is_err());
    commit(&state, 0..1, |_| "k".into());
    let new = tokio::time::timeout(LONG / 10, new);
    let (old, new) = futures::join!(old, new);
    assert_eq!(old.unwrap(), WatchResponse::UnknownStream);
    assert_eq!(taken(new.expect("woken at once").unwrap()), (2, 2, vec![2]));
}

/// A caller begins a new stream if it cannot tell whether the member still knows the old stream. The member must remove
/// such abandoned streams.
#[tokio::test]
async fn abandoned_streams_are_removed_when_a_caller_opens_new_ones() {
    let (_dir, state, watch_streams) = open();
    for stream in 0..1000 {
        let mut follow = step(0, vec![(CursorId(1), cursor("k", 2))], NOW);
        follow.stream = stream;
        taken(watch_streams.follow(follow).await.unwrap());
    }
    let held = || {
        let ranges = state.watches.ranges();
        (ranges.streams.len(), ranges.index.largest())
    };
    assert!(held().0 < 10 && held().1 < 10, "{:?}", held());
    // A second call on a stream shows that the caller no longer uses its earlier streams, so they are removed.
    let mut follow = step(1, vec![], NOW);
    follow.stream = 999;
    taken(watch_streams.follow(follow).await.unwrap());
    assert_eq!(held(), (1, 1));
}

/// One commit can wake all cursors. A call takes only some of them at a time, so that it does not delay the next
/// commit. Every cursor must still be read in the end.
#[tokio::test]
async fn cursors_woken_by_one_commit_are_read_in_batches_and_all_get_the_event() {
    const CURSORS: u64 = 3 * CURSORS_AT_ONCE as u64;
    let (_dir, state, watch_streams) = open();
    commit(&state, 0..1, |_| "k".into());
    let added = (0..CURSORS).map(|id| (CursorId(id), cursor("k", 3))).collect();
    let (mut after, ..) = taken(watch_streams.follow(step(0, added, NOW)).await.unwrap());
    loop {
        let (number, progress, _) = next_answer(&watch_streams, after, NOW).await;
        after = number;
        if progress == 2 {
            break;
        }
    }
    commit(&state, 1..2, |_| "k".into());
    {
        let stream = Arc::clone(&watch_streams.streams.lock().unwrap()[&1].1);
        let mut cursors = stream.cursors();
        let call = cursors.last_call;
        assert_eq!(cursors.take_ready(call).unwrap().len(), CURSORS_AT_ONCE);
        cursors.abandon_reading();
    }
    let mut seen = 0;
    while seen < CURSORS as usize {
        let (number, _, revisions) = next_answer(&watch_streams, after, LONG).await;
        (after, seen) = (number, seen + revisions.len());
        assert!(revisions.iter().all(|revision| *revision == 3));
    }
    let (_, progress, revisions) = next_answer(&watch_streams, after, NOW).await;
    assert_eq!((progress, revisions.len(), seen as u64), (3, 0, CURSORS));
}

#[tokio::test]
async fn a_cursor_without_events_advances_and_so_survives_a_compaction() {
    let (_dir, state, watch_streams) = open();
    begin_watching(&watch_streams, "quiet").await;
    commit(&state, 0..10, |_| "loud".into());
    state.apply_for_test(&[entry_of(10, Command::Compact(Revision::from(8)))]);
    let (number, progress, _) = next_answer(&watch_streams, 1, NOW).await;
    assert_eq!((number, progress), (2, 11));
    commit(&state, 11..12, |_| "quiet".into());
    let (_, _, revisions) = next_answer(&watch_streams, 2, LONG).await;
    assert_eq!(revisions, [12]);
}

#[tokio::test]
async fn cursors_on_every_kind_of_range_get_events_and_are_removed_with_their_stream() {
    let (_dir, state, watch_streams) = open();
    let ranges = [
        KeyRange::key("b"),
        KeyRange::prefix("b"),
        KeyRange::from("a".."c"),
        KeyRange::from("b"..),
        KeyRange::all(),
    ];
    let added = ranges.into_iter().enumerate();
    let added = added.map(|(id, range)| (CursorId(id as u64), cursor(range, 2))).collect();
    taken(watch_streams.follow(step(0, added, NOW)).await.unwrap());
    commit(&state, 0..1, |_| "b".into());
    let (_, _, revisions) = next_answer(&watch_streams, 1, LONG).await;
    assert_eq!(revisions, [2; 5]);
    drop(watch_streams);
    let ranges = state.watches.ranges();
    assert!(ranges.streams.is_empty() && ranges.index.is_empty());
}

/// Thousands of cursors read a long history at once. The reading task must yield, or it would block the other tasks of
/// its thread, for seconds in a debug build.
#[tokio::test]
async fn reading_a_long_history_yields_to_other_tasks() {
    const CURSORS: u64 = 2000;
    let (_dir, state, watch_streams) = open();
    commit(&state, 0..2000, |_| "busy".into());
    let quiet = |id| cursor(KeyRange::prefix(format!("quiet/{id:04}")), 2);
    let added = (0..CURSORS).map(|id| (CursorId(id), quiet(id))).collect();
    let mut follow = std::pin::pin!(watch_streams.follow(step(0, added, LONG)));
    // Count the polls of other tasks rather than measure the time, which varies on a busy machine.
    let turns = std::cell::Cell::new(0);
    let others = std::pin::pin!(async {
        loop {
            turns.set(turns.get() + 1);
            tokio::task::yield_now().await;
        }
    });
    let committed = std::pin::pin!(async {
        commit(&state, 2000..2001, |_| format!("quiet/{:04}", CURSORS - 1));
        std::future::pending::<()>().await;
    });
    let mut background = futures::future::join(others, committed);
    let answer = futures::future::select(follow.as_mut(), &mut background).await;
    let futures::future::Either::Left((answer, _)) = answer;
    let (_, progress, revisions) = taken(answer.unwrap());
    assert_eq!(revisions, [2002]);
    assert!(progress <= 2002);
    assert!(turns.get() > 8, "the others had {} turns while it was read", turns.get());
}

#[tokio::test]
async fn a_shutdown_fails_waiting_and_new_watch_calls_with_closed() {
    let (_dir, state, watch_streams) = open();
    begin_watching(&watch_streams, "k").await;
    let mut waiting = std::pin::pin!(watch_streams.follow(step(1, vec![], LONG)));
    let moment = Duration::from_millis(1);
    assert!(tokio::time::timeout(moment, waiting.as_mut()).await.is_err());
    state.watches.close();
    let ended = tokio::time::timeout(LONG / 10, waiting).await.expect("the call ends at once");
    assert_eq!(*ended.unwrap_err().reason(), Reason::Closed);
    let next = watch_streams.follow(step(1, vec![], LONG)).await;
    assert_eq!(*next.unwrap_err().reason(), Reason::Closed);
}

/// A failed member applies no more entries, so it answers calls with an error, which sends the callers to another
/// member. Each caller first receives the events that it has not read yet.
#[tokio::test]
async fn a_failed_member_delivers_the_remaining_events_and_then_returns_its_error() {
    let (_dir, state, watch_streams) = open();
    commit(&state, 1..4, |_| "k".to_owned());
    let added = vec![(CursorId(1), cursor(KeyRange::key("other"), 5))];
    let (number, ..) = taken(watch_streams.follow(step(0, added, NOW)).await.unwrap());
    let mut waits = std::pin::pin!(watch_streams.follow(step(number, vec![], LONG)));
    assert!(futures::poll!(&mut waits).is_pending());
    let cause = Reason::MemberRemoved { node: 7.into() };
    state.watches.end(cause.clone().into());
    let ended = tokio::time::timeout(LONG / 3, waits).await.expect("the call ends").unwrap_err();
    assert_eq!(*ended.reason(), cause);

    let behind = state.watch_streams();
    let added = vec![(CursorId(1), cursor(KeyRange::key("k"), 2))];
    let (number, _, revisions) = taken(behind.follow(step(0, added, LONG)).await.unwrap());
    assert_eq!(revisions, [2, 3, 4], "existing events are still delivered");
    let ended = behind.follow(step(number, vec![], LONG)).await.unwrap_err();
    assert_eq!(*ended.reason(), cause);
    state.watches.close();
    let ended = behind.follow(step(0, vec![], LONG)).await.unwrap_err();
    assert_eq!(*ended.reason(), cause, "the first cause is kept after a shutdown");
}

/// Many cursors can end at once, for example if a snapshot lacks the history that they need. An update reports each
/// ended cursor. If these updates exceed an answer's size limit, they must be spread over several answers.
#[tokio::test]
async fn reports_of_ended_cursors_count_towards_the_size_limit_of_an_answer() {
    let (_dir, state, watch_streams) = open();
    commit(&state, 0..10, |_| "k".into());
    state.apply_for_test(&[entry_of(10, Command::Compact(Revision::from(8)))]);
    let added = (0..100).map(|id| (CursorId(id), cursor("k", 2))).collect();
    let mut follow = step(0, added, NOW);
    let mut ended = BTreeSet::new();
    for number in 1..100 {
        follow.bytes_max = 1000;
        let answer = watch_streams.follow(follow).await.unwrap();
        let WatchResponse::Step { updates, .. } = answer else { panic!("{answer:?}") };
        assert!(updates.len() < 50, "{} ends in one answer", updates.len());
        for (id, updates) in updates {
            assert!(matches!(updates, CursorUpdate::Ended(Reason::Compacted { .. })));
            assert!(ended.insert(id), "{id:?} ended twice");
        }
        follow = step(number, vec![], NOW);
    }
    assert_eq!(ended.len(), 100);
}

#[tokio::test]
async fn an_answer_at_its_size_limit_reports_no_progress_past_unread_events() {
    let (_dir, state, watch_streams) = open();
    commit(&state, 0..100, |index| format!("k{}", index % 2));
    let added =
        (0..2).map(|id| (CursorId(id), cursor(KeyRange::key(format!("k{id}")), 2))).collect();
    let mut follow = step(0, added, NOW);
    let mut seen = 0;
    for _ in 0..1000 {
        follow.bytes_max = 200;
        let (number, progress, revisions) = taken(watch_streams.follow(follow).await.unwrap());
        seen += revisions.len();
        assert!(progress == 101 || seen < 100, "progress {progress} after {seen} events");
        follow = step(number, vec![], NOW);
        if seen == 100 {
            break;
        }
    }
    assert_eq!(seen, 100);
}

/// Begins a stream, and lets one call push the revisions 2 to 4 as the steps 2 to 4. Then drops that call.
async fn push_three_steps(state: &Arc<State>, streams: &WatchStreams) {
    begin_watching(streams, "k").await;
    let mut pushed = Vec::new();
    let mut push = |step: &WatchResponse| {
        pushed.push(taken(step.clone()));
        true
    };
    let mut call = Box::pin(streams.follow_and_push(step(1, vec![], LONG), &mut push));
    for index in 0..3 {
        commit(state, index..index + 1, |_| "k".into());
        assert!(futures::poll!(&mut call).is_pending());
    }
    drop(call);
    assert_eq!(pushed, [2, 3, 4].map(|number| (number, number, vec![number])));
}

#[tokio::test]
async fn the_next_call_gets_exactly_the_events_of_the_pushes_that_were_missed() {
    for received in 1..=4 {
        let (_dir, state, streams) = open();
        push_three_steps(&state, &streams).await;
        let missed = (received + 1..=4).collect();
        assert_eq!(next_answer(&streams, received, NOW).await, (received + 1, 4, missed));
    }
}

#[tokio::test]
async fn missed_pushes_are_undone_while_their_call_reads_on_another_thread() {
    let (_dir, state, streams) = open();
    push_three_steps(&state, &streams).await;
    commit(&state, 3..4, |_| "k".into());
    let stream = streams.streams.lock().unwrap()[&1].1.clone();
    let call = stream.cursors().last_call;
    assert_eq!(stream.cursors().take_ready(call).unwrap().len(), 1);
    assert_eq!(next_answer(&streams, 2, NOW).await, (3, 5, vec![3, 4, 5]));
    let forgotten = streams.follow(step(1, vec![], NOW)).await.unwrap();
    assert_eq!(forgotten, WatchResponse::UnknownStream, "step 2 was received");
}

#[tokio::test]
async fn a_stale_member_pushes_nothing() {
    let (_dir, state, streams) = open();
    begin_watching(&streams, "k").await;
    commit(&state, 0..1, |_| "k".into());
    state.watches.set_stale(true);
    let answer = streams.follow_and_push(step(1, vec![], LONG), &mut |_| true).await;
    assert_eq!(taken(answer.unwrap()), (2, 2, vec![2]));
}
