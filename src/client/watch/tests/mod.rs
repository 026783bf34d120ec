//! Tests of watches: they yield complete revisions in order, once and without a gap, even if answers are lost, repeated
//! or late.
//!
//! A *cursor* is the range and position from which the member sends changes to a watch. The member serves all cursors
//! of a client on one *stream*, and each answer is a *step*. The *progress* of the stream is the revision that all its
//! cursors have reached. A large revision is split into *fragments* over several steps.

mod busy;
mod random;
mod sharing;

use super::buffer::{QueuedChanges, WatchBuffer};
use crate::api::Position;
use crate::client::fake::{Fake, Fault, Kind, Stream};
use crate::client::fixtures::group_with_client;
use crate::client::{Client, Watch};
use crate::error::{ErrorKind, Reason};
use crate::types::{Changes, Consistency, Event, KeyRange, Op, Revision};
use futures::StreamExt;
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// A new group, a client, and a watch of that client on `range`.
async fn watching(range: impl Into<KeyRange>) -> (Fake, Client, Watch) {
    let (fake, client) = group_with_client();
    let watch = client.watch(range).await.unwrap();
    (fake, client, watch)
}

/// Receives from a watch until it yields `last` or stays silent for ten minutes. Returns the received revisions.
async fn revisions(watch: &mut Watch, last: Revision) -> Vec<u64> {
    let mut seen = Vec::new();
    while seen.last() != Some(&last.get()) {
        let next = tokio::time::timeout(Duration::from_secs(600), watch.recv()).await;
        let Ok(changes) = next else { break };
        seen.push(changes.unwrap().revision.get());
    }
    seen
}

/// Writes `key` the given number of times, and returns the revision of the last put.
fn put_often(fake: &Fake, key: &str, times: u64) -> Revision {
    (0..times).fold(Revision::from(1), |_, _| fake.put(key, "v"))
}

/// Writes `key`, and asserts that this write is the next change that the watch yields.
async fn assert_receives_new_put(fake: &Fake, watch: &mut Watch, key: &str, value: &str) {
    let written = fake.put(key, value);
    assert_eq!(watch.recv().await.unwrap().revision, written, "the put of {key} = {value}");
}

/// Whether the watch yields nothing for a long time.
async fn is_quiet(watch: &mut Watch) -> bool {
    tokio::time::timeout(Duration::from_secs(90), watch.recv()).await.is_err()
}

#[tokio::test(start_paused = true)]
async fn a_watch_without_a_start_revision_yields_only_writes_made_after_it_opened() {
    let (fake, client) = group_with_client();
    fake.put("k", "before");
    let mut watch = client.watch("k").prev().await.unwrap();
    let revision = fake.put("k", "after");
    fake.put("other", "v");
    let Changes { revision: seen, events } = watch.recv().await.unwrap();
    assert_eq!(seen, revision);
    let [Event::Put { kv, prev: Some(prev) }] = &events[..] else { panic!("{events:?}") };
    assert_eq!((&kv.value[..], &prev.value[..]), (&b"after"[..], &b"before"[..]));
    assert!(is_quiet(&mut watch).await);
}

#[tokio::test(start_paused = true)]
async fn a_watch_can_begin_in_the_past_or_in_the_future() {
    let (fake, client) = group_with_client();
    let first = fake.put("k", "1");
    let second = fake.put("k", "2");
    let mut past = client.watch("k").from(first).await.unwrap();
    assert_eq!(revisions(&mut past, second).await, [2, 3]);
    let mut future = client.watch("k").from(Revision::from(5)).await.unwrap();
    fake.put("k", "4");
    fake.put("k", "5");
    assert_eq!(future.recv().await.unwrap().revision.get(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_watch_with_existing_yields_the_existing_entries_before_later_changes() {
    let (fake, client) = group_with_client();
    fake.put("k/b", "1");
    fake.put("k/a", "2");
    fake.commit(vec![Op::put("k/c", "3"), Op::put("k/d", "3")]);
    fake.put("x", "4");
    fake.world().page = 3;
    let mut watch = client.watch(KeyRange::prefix("k/")).with_existing().await.unwrap();
    assert_eq!(watch.position().get(), 2);
    let last = fake.delete("k/a");
    let mut seen = Vec::new();
    while seen.last().is_none_or(|changes: &Changes| changes.revision < last) {
        seen.push(watch.recv().await.unwrap());
    }
    let shape: Vec<_> = seen.iter().map(|it| (it.revision.get(), it.events.len())).collect();
    assert_eq!(shape, [(2, 1), (3, 1), (4, 2), (6, 1)]);
    assert!(matches!(seen[3].events[..], [Event::Delete { .. }]));
}

/// The watch `late` is catching up, so the progress of the stream stays below the revision that `live` has just
/// yielded. A read after that must still ask for a state that includes this revision.
#[tokio::test(start_paused = true)]
async fn a_read_is_not_older_than_a_received_event_even_if_another_watch_lags() {
    let (fake, client, mut live) = watching("live").await;
    for _ in 0..20 {
        fake.put("long", "ago");
    }
    fake.world().fragment = 1;
    let late = client.watch("long").from(Revision::from(1)).await.unwrap();
    let shown = fake.put("live", "now");
    // The first step contains the change for `live`, and the first changes for `late`. The next step comes much later.
    fake.next(Kind::Watch, Fault::DelayAnswer(Duration::ZERO));
    fake.next(Kind::Watch, Fault::Delay(Duration::from_secs(5)));
    assert_eq!(live.recv().await.unwrap().revision, shown);
    assert!(late.position() < shown);
    client.get("live").consistency(Consistency::Serializable).await.unwrap();
    assert_eq!(fake.world().revision_min, Some(shown));
}

#[tokio::test(start_paused = true)]
async fn opening_a_watch_fails_when_the_range_bounds_of_all_watches_exceed_the_size_limit() {
    let (_fake, client) = group_with_client();
    let open =
        async |number: u64| client.watch(KeyRange::prefix([7; 1000])).from(number.into()).await;
    let mut open_ones = Vec::new();
    let error = loop {
        match open(open_ones.len() as u64).await {
            Ok(watch) => open_ones.push(watch),
            Err(error) => break error,
        }
    };
    assert_eq!(*error.reason(), Reason::TooManyRequests);
    assert_eq!(open_ones.len(), (1 << 19) / 2000);
    open_ones.pop();
    drop(open(1).await.expect("one was closed"));
}

#[tokio::test(start_paused = true)]
async fn a_watch_with_puts_only_or_deletes_only_skips_the_other_kind_of_event() {
    let (fake, client) = group_with_client();
    let mut puts = client.watch("k").puts_only().await.unwrap();
    let mut deletes = client.watch("k").deletes_only().await.unwrap();
    let (put, delete) = (fake.put("k", "v"), fake.delete("k"));
    assert_eq!(puts.recv().await.unwrap().revision, put);
    assert_eq!(deletes.recv().await.unwrap().revision, delete);
    assert!(is_quiet(&mut puts).await && is_quiet(&mut deletes).await);
}

#[tokio::test(start_paused = true)]
async fn a_watch_neither_loses_nor_repeats_changes_when_its_calls_fail() {
    let lost = Reason::ConnectionLost;
    let faults = [
        Fault::LoseAnswer,
        Fault::Refuse(lost),
        Fault::Forget,
        Fault::Repeat,
        Fault::Skip,
        Fault::Hang,
        Fault::Delay(Duration::from_millis(70)),
        Fault::DelayAnswer(Duration::from_millis(70)),
    ];
    for (index, first) in faults.iter().enumerate() {
        for second in &faults {
            let (fake, client) = group_with_client();
            let mut watches = Vec::new();
            let mut last = Revision::from(1);
            for round in 0..6 {
                if round % 2 == 0 {
                    let watch = client.watch("k").from(Revision::from(2)).await.unwrap();
                    watches.push(watch);
                }
                fake.next(Kind::Watch, first.clone());
                fake.settle().await;
                last = fake.put("k", "v");
                fake.next(Kind::Watch, second.clone());
                last = fake.put("k", "w").max(last);
                if index % 2 == 0 {
                    fake.settle().await;
                }
            }
            let expected: Vec<_> = (2..=last.get()).collect();
            for watch in &mut watches {
                assert_eq!(revisions(watch, last).await, expected, "{first:?}, {second:?}");
            }
            for watch in &mut watches {
                assert!(is_quiet(watch).await, "{first:?}, {second:?}");
                assert_eq!(watch.position(), last.next());
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_survives_an_outage() {
    let (fake, _client, mut watch) = watching("k").await;
    fake.settle().await;
    fake.down();
    assert!(is_quiet(&mut watch).await);
    let calls = fake.count(Kind::Watch);
    assert!(calls < 100, "{calls} calls in 90 seconds");
    let written = fake.put("k", "v");
    fake.outage(None);
    assert_eq!(watch.recv().await.unwrap().revision, written);
}

#[tokio::test(start_paused = true)]
async fn a_revision_split_over_several_answers_is_delivered_in_one_piece() {
    let (fake, client) = group_with_client();
    fake.world().fragment = 2;
    let keys = |count: usize| (0..count).map(|index| Op::put(format!("k{index}"), "v")).collect();
    let mut all = client.watch(KeyRange::prefix("k")).from(Revision::from(2)).await.unwrap();
    let mut some = client.watch("k0".."k3").from(Revision::from(2)).await.unwrap();
    // A large transaction is split into several fragments, and its later fragments contain no key that the watch `some`
    // covers.
    for count in [5, 1, 4, 3, 2, 9] {
        fake.commit(keys(count));
    }
    for count in [5, 1, 4, 3, 2, 9] {
        assert_eq!(all.recv().await.unwrap().events.len(), count);
        assert_eq!(some.recv().await.unwrap().events.len(), count.min(3));
    }
    assert!(is_quiet(&mut all).await && is_quiet(&mut some).await);
}

/// Only the first fragment of a revision has keys in the watched range. The client must deliver the revision as soon as
/// the stream has passed it, and must not wait for the next change in the range.
#[tokio::test(start_paused = true)]
async fn a_split_revision_is_delivered_at_once_if_its_later_parts_have_no_watched_key() {
    let (fake, _client, mut watch) = watching("k0".."k2").await;
    fake.settle().await;
    fake.world().fragment = 2;
    let revision = fake.commit((0..5).map(|index| Op::put(format!("k{index}"), "v")).collect());
    let began = Instant::now();
    let changes = watch.recv().await.unwrap();
    assert_eq!((changes.revision, changes.events.len()), (revision, 2));
    assert!(began.elapsed() < Duration::from_millis(100));
    // No fragment contains a matching event, so nothing is delivered.
    let position = Position { revision, sub: 3 };
    let cursor = WatchBuffer::new(revision);
    let nothing = QueuedChanges::new(Changes { revision, events: Vec::new() }.into());
    assert!(cursor.fill([nothing].into_iter(), position, 1));
    assert_eq!(cursor.held(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn changes_that_the_member_sends_again_are_delivered_only_once() {
    let (fake, client) = group_with_client();
    fake.world().stale = 3;
    let mut watch = client.watch("k").from(Revision::from(4)).await.unwrap();
    let mut last = Revision::from(1);
    for _ in 0..10 {
        last = fake.put("k", "v");
        fake.settle().await;
    }
    assert_eq!(revisions(&mut watch, last).await, (4..=last.get()).collect::<Vec<_>>());
    assert!(is_quiet(&mut watch).await);
}

/// A new watch that begins far in the past lowers the progress of the stream. The other watch must keep its position.
#[tokio::test(start_paused = true)]
async fn the_position_of_a_watch_does_not_decrease_when_another_watch_begins_in_the_past() {
    let (fake, client, mut quiet) = watching("k").await;
    let last = put_often(&fake, "x", 20);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(quiet.position(), last.next());
    fake.world().fragment = 1;
    for _ in 0..20 {
        fake.next(Kind::Watch, Fault::DelayAnswer(Duration::from_millis(5)));
    }
    let mut late = client.watch("x").from(Revision::from(2)).await.unwrap();
    for revision in 2..=last.get() {
        assert_eq!(late.recv().await.unwrap().revision.get(), revision);
        assert!(quiet.position() >= last.next());
    }
    assert_receives_new_put(&fake, &mut quiet, "k", "v").await;
}

#[tokio::test(start_paused = true)]
async fn a_new_watch_gets_its_changes_at_once_while_another_watch_is_idle() {
    let (fake, client, _quiet) = watching("quiet").await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let began = Instant::now();
    let written = fake.put("k", "v");
    let mut watch = client.watch("k").from(written).await.unwrap();
    assert_eq!(watch.recv().await.unwrap().revision, written);
    assert!(began.elapsed() < Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn a_revision_is_delivered_complete_if_the_stream_breaks_between_its_fragments() {
    for fault in [Fault::LoseAnswer, Fault::Forget, Fault::Refuse(Reason::ConnectionLost)] {
        let (fake, _client, mut watch) = watching(KeyRange::prefix("k")).await;
        fake.settle().await;
        fake.world().fragment = 2;
        for _ in 0..3 {
            fake.next(Kind::Watch, fault.clone());
        }
        let keys = (0..7).map(|index| Op::put(format!("k{index}"), "v"));
        let revision = fake.commit(keys.collect());
        let changes = watch.recv().await.unwrap();
        assert_eq!((changes.revision, changes.events.len()), (revision, 7), "{fault:?}");
        assert!(is_quiet(&mut watch).await);
    }
}

/// The test uses large values, so that the buffer of the watch becomes full in the middle of a revision.
#[tokio::test(start_paused = true)]
async fn a_watch_whose_buffer_fills_in_the_middle_of_a_revision_loses_no_events() {
    let (fake, client) = group_with_client();
    fake.world().fragment = 5;
    let mut watch = client.watch(KeyRange::prefix("k")).from(Revision::from(2)).await.unwrap();
    let value = "v".repeat(50_000);
    for _ in 0..20 {
        let keys = (0..3).map(|index| Op::put(format!("k{index}"), value.clone()));
        fake.commit(keys.collect());
    }
    fake.settle().await;
    let (held, bytes) = watch.held();
    assert!(held < 3 && bytes < 400_000, "{held} changes, {bytes} bytes");
    for revision in 2..22 {
        let changes = watch.recv().await.unwrap();
        assert_eq!((changes.revision.get(), changes.events.len()), (revision, 3));
        fake.settle().await;
    }
    assert!(is_quiet(&mut watch).await);
}

/// The member forgets the stream after each answer, so the client must back off between its new streams.
#[tokio::test(start_paused = true)]
async fn the_client_backs_off_if_the_member_forgets_each_watch_stream() {
    let (fake, _client, mut watch) = watching("k").await;
    fake.settle().await;
    let before = fake.count(Kind::Watch);
    fake.world().forgetful = true;
    assert!(is_quiet(&mut watch).await);
    let calls = fake.count(Kind::Watch) - before;
    assert!(calls < 200, "{calls} calls in 90 seconds");
    fake.world().forgetful = false;
    assert_receives_new_put(&fake, &mut watch, "k", "v").await;
}

#[tokio::test(start_paused = true)]
async fn a_watch_from_a_compacted_revision_fails_and_other_watches_continue() {
    let (fake, client) = group_with_client();
    for value in ["1", "2", "3"] {
        fake.put("k", value);
    }
    let mut other = client.watch("k").await.unwrap();
    fake.compact(Revision::from(4));
    let mut watch = client.watch("k").from(Revision::from(3)).await.unwrap();
    for _ in 0..2 {
        let error = watch.recv().await.unwrap_err();
        assert_eq!(error.reason(), &Reason::Compacted { at: Revision::from(4) });
    }
    assert!(watch.next().await.is_some_and(|item| item.is_err()));
    assert!(watch.next().await.is_none(), "the stream ends after the error");
    assert_receives_new_put(&fake, &mut other, "k", "4").await;
    let mut edge = client.watch("k").from(Revision::from(4)).await.unwrap();
    assert_eq!(edge.recv().await.unwrap().revision.get(), 4);
}

#[tokio::test(start_paused = true)]
async fn watches_end_when_the_node_is_shut_down() {
    let (fake, client) = group_with_client();
    let mut watches = [client.watch("a").await.unwrap(), client.watch("b").await.unwrap()];
    fake.settle().await;
    fake.put("a", "last");
    fake.settle().await;
    fake.outage(Some(Reason::Closed));
    watches[0].recv().await.unwrap();
    for watch in &mut watches {
        assert_eq!(watch.recv().await.unwrap_err().kind(), ErrorKind::Closed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_watch_does_not_delay_other_watches_and_loses_no_changes() {
    let (fake, client, mut slow) = watching("k").await;
    let mut quick = client.watch("k").await.unwrap();
    fake.settle().await;
    let value = "v".repeat(1024);
    let mut last = Revision::from(1);
    for _ in 0..2000 {
        last = fake.put("k", &value);
        assert_eq!(quick.recv().await.unwrap().revision, last);
    }
    let (held, bytes) = slow.held();
    assert!(held < 100 && bytes < 128 * 1024, "{held} changes, {bytes} bytes");
    assert_eq!(slow.position().get(), 2, "nothing was taken yet");
    let expected: Vec<_> = (2..=last.get()).collect();
    assert_eq!(revisions(&mut slow, last).await, expected);
    // The slow watch has emptied its buffer, so it receives new changes again.
    last = fake.put("k", "v");
    assert_eq!(slow.recv().await.unwrap().revision, last);
}

#[tokio::test(start_paused = true)]
async fn an_idle_watch_advances_its_position_and_a_new_watch_can_resume_from_it() {
    let (fake, client, mut watch) = watching("k").await;
    let mut other = client.watch("other").await.unwrap();
    assert_eq!(watch.position().get(), 2);
    let last = fake.put("other", "v");
    other.recv().await.unwrap();
    fake.settle().await;
    assert_eq!(watch.position(), last.next());
    drop(client);
    assert_receives_new_put(&fake, &mut watch, "k", "v").await;
    let position = watch.position();
    let mut resumed = fake.client().watch("k").from(position).await.unwrap();
    assert_receives_new_put(&fake, &mut resumed, "k", "w").await;
}

/// The test replaces the member's state by an older one, so the member's revision is below the client's.
#[tokio::test(start_paused = true)]
async fn a_watch_at_a_lagging_member_misses_no_changes() {
    let (fake, client, mut watch) = watching("k").await;
    put_often(&fake, "x", 5);
    let mut other = client.watch("x").from(Revision::from(2)).await.unwrap();
    other.recv().await.unwrap();
    fake.settle().await;
    let before = watch.position();
    let back = Fake::new();
    back.put("x", "v");
    std::mem::swap(&mut *fake.world(), &mut *back.world());
    fake.next(Kind::Watch, Fault::Forget);
    // `late` gets its own cursor: it has other options than `watch`, and begins at an earlier revision.
    let mut late = client.watch("k").puts_only().from(Revision::from(3)).await.unwrap();
    fake.settle().await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!((watch.position(), late.position().get()), (before, 3));
    assert_receives_new_put(&fake, &mut late, "k", "3").await;
    while fake.put("x", "v") < before.get().saturating_sub(1).into() {}
    assert_receives_new_put(&fake, &mut watch, "k", "next").await;
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_watches_share_one_long_poll_to_the_member() {
    let (fake, client) = group_with_client();
    let open = async |index: usize| {
        let range = KeyRange::key(format!("k{index}"));
        client.watch(range).from(Revision::from(2)).await.unwrap()
    };
    let mut watches = join_all((0..10_000).map(open)).await;
    fake.settle().await;
    let calls = fake.count(Kind::Watch);
    assert!(calls <= 5, "{calls} calls");
    let written = fake.put("k9999", "v");
    assert_eq!(watches[9999].recv().await.unwrap().revision, written);
    fake.settle().await;
    assert!(watches.iter().all(|watch| watch.position() == written.next()));
    assert!(fake.count(Kind::Watch) <= calls + 1);
    // Closing the watches must not make the client register any of their cursors again.
    drop(watches);
    let _last = client.watch("k").from(Revision::from(2)).await.unwrap();
    fake.settle().await;
    let added: usize =
        fake.world().calls.iter().filter(|it| it.0 == Kind::Watch).map(|it| it.1).sum();
    assert!(added <= 10_001);
}

/// Each new watch interrupts the call that waits for changes. The test opens watches continuously, and an existing
/// watch must still get its changes.
#[tokio::test(start_paused = true)]
async fn opening_watches_does_not_delay_other_watches() {
    let (fake, client, mut watch) = watching("k").await;
    let opener = client.clone();
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(async move {
        let mut open = Vec::new();
        loop {
            open.push(opener.watch("other").from(Revision::from(2)).await.unwrap());
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
    });
    for _ in 0..20 {
        // Each answer takes longer than the time until the next watch is opened.
        for _ in 0..5 {
            fake.next(Kind::Watch, Fault::DelayAnswer(Duration::from_millis(10)));
        }
        let written = fake.put("k", "v");
        let seen = tokio::time::timeout(Duration::from_secs(1), watch.recv()).await;
        assert_eq!(seen.unwrap().unwrap().revision, written);
    }
}

#[tokio::test(start_paused = true)]
async fn cancelling_the_recv_future_of_a_watch_loses_no_changes() {
    let (fake, _client, mut watch) = watching("k").await;
    for _ in 0..20 {
        let wait = tokio::time::timeout(Duration::from_millis(1), watch.recv()).await;
        assert!(wait.is_err());
        assert_receives_new_put(&fake, &mut watch, "k", "v").await;
    }
}

/// The client must remove the cursor from the member without waiting until another watch has changes.
#[tokio::test(start_paused = true)]
async fn a_dropped_watch_is_unregistered_from_the_member_at_once() {
    let (fake, client) = group_with_client();
    let (one, mut other) = (client.watch("a").await.unwrap(), client.watch("b").await.unwrap());
    fake.settle().await;
    let cursors = || fake.world().streams.values().map(Stream::cursors).sum::<usize>();
    assert_eq!(cursors(), 2);
    drop(one);
    fake.settle().await;
    assert_eq!(cursors(), 1);
    assert_receives_new_put(&fake, &mut other, "b", "v").await;
}

/// The client switches to a second member and back. The first member still holds the client's old stream, whose step
/// numbers match those of the current stream. The two streams must not be confused.
#[tokio::test(start_paused = true)]
async fn a_watch_misses_no_changes_when_it_returns_to_an_earlier_member() {
    let (members, asked) = ([Fake::new(), Fake::new()], Arc::<AtomicUsize>::default());
    let client = Fake::client_of(members.to_vec(), asked.clone());
    let mut watch = client.watch("k").await.unwrap();
    members[0].settle().await;
    let mut others = Vec::new();
    for there in [1, 0] {
        asked.store(there, Ordering::Relaxed);
        // A new watch interrupts the waiting call, so that the next call goes to the other member.
        let other = client.watch(format!("other/{there}")).from(Revision::from(2));
        others.push(other.await.unwrap());
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    let written = members.each_ref().map(|member| member.put("k", "v"))[0];
    let next = tokio::time::timeout(Duration::from_secs(60), watch.recv()).await;
    assert_eq!(next.expect("the change").unwrap().revision, written);
}

#[tokio::test(start_paused = true)]
async fn the_background_task_ends_when_the_last_watch_and_client_are_dropped() {
    let (fake, client, mut watch) = watching("k").await;
    let metrics = tokio::runtime::Handle::current().metrics();
    drop(client);
    assert_receives_new_put(&fake, &mut watch, "k", "v").await;
    assert!(metrics.num_alive_tasks() > 0);
    drop(watch);
    fake.settle().await;
    assert_eq!(metrics.num_alive_tasks(), 0);
}

#[test]
fn a_watch_fails_after_its_runtime_has_ended() {
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
    };
    let (one, other) = (runtime(), runtime());
    let (_fake, client, mut watch) = one.block_on(watching("k"));
    drop(one);
    let error = other.block_on(watch.recv()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed);
    let open = client.watch("k").from(Revision::from(2));
    assert_eq!(other.block_on(open.into_future()).unwrap_err().kind(), ErrorKind::Closed);
}

/// After a timeout the client must ask for a smaller answer, because the same size would time out again.
#[tokio::test(start_paused = true)]
async fn the_client_asks_for_smaller_watch_answers_while_the_network_is_slow() {
    let (fake, client) = group_with_client();
    let last = put_often(&fake, "k", 5);
    // At this speed a megabyte takes half a minute, which is longer than the timeout of a call.
    fake.world().byte_takes = Duration::from_micros(30);
    let mut watch = client.watch("k").from(Revision::from(2)).await.unwrap();
    assert_eq!(revisions(&mut watch, last).await, [2, 3, 4, 5, 6]);
    let small = fake.world().asked_bytes;
    // The answers get larger again when the network is fast.
    fake.world().byte_takes = Duration::ZERO;
    for _ in 0..10 {
        assert_receives_new_put(&fake, &mut watch, "k", "news").await;
    }
    assert!(fake.world().asked_bytes >= small * 4, "{small}");
}

/// The application needs the position of an ended watch to resume watching through another member.
#[tokio::test(start_paused = true)]
async fn a_watch_keeps_its_position_when_it_ends() {
    let (fake, _client, mut quiet) = watching("k").await;
    let last = put_often(&fake, "x", 20);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(quiet.position(), last.next());
    fake.outage(Some(Reason::MemberRemoved { node: 1.into() }));
    assert!(matches!(quiet.recv().await.unwrap_err().reason(), Reason::MemberRemoved { .. }));
    assert_eq!(quiet.position(), last.next());
}

#[tokio::test(start_paused = true)]
async fn a_progress_request_is_answered_at_once_and_advances_all_watches_of_the_client() {
    let (fake, client) = group_with_client();
    let (quiet, mut busy) =
        (client.watch("quiet").await.unwrap(), client.watch("k").await.unwrap());
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let (asked, written) = (Instant::now(), fake.put("other", "v"));
        let answers = join_all([quiet.progress(), quiet.progress()]).await;
        assert!(answers.into_iter().all(|answer| answer.unwrap() == written));
        assert!(asked.elapsed() < Duration::from_millis(5), "{:?}", asked.elapsed());
        assert_eq!([quiet.position(), busy.position()], [written.next(); 2]);
    }
    let changed = fake.put("k", "v");
    assert_eq!(busy.progress().await.unwrap(), changed);
    assert_eq!(busy.position(), changed, "the change has arrived, and was not received");
    assert_eq!(busy.recv().await.unwrap().revision, changed);

    client.compact(changed).await.unwrap();
    let late = client.watch("k").from(Revision::from(2)).await.unwrap();
    assert_eq!(late.progress().await.unwrap_err().kind(), ErrorKind::Compacted);
}
