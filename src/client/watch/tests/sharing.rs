//! Tests of shared cursors. A *cursor* is the range and position from which the member sends changes. The member serves
//! all cursors of a client on one *stream*. Watches with the same *plan* (range and options) share a cursor, unless
//! sharing would delay one of them.

use super::*;
use futures::future::try_join_all;

/// Many watches of the same key cost the member only one cursor.
#[tokio::test(start_paused = true)]
async fn watches_with_the_same_range_and_options_share_a_cursor() {
    let (fake, client) = group_with_client();
    let added = || {
        let world = fake.world();
        let calls = world.calls.iter().filter(|it| it.0 == Kind::Watch);
        calls.map(|it| it.1).sum::<usize>()
    };
    let mut first = client.watch("k").await.unwrap();
    fake.put("k", "1");
    fake.settle().await;
    let mut all = try_join_all((0..1000).map(|_| client.watch("k").into_future())).await.unwrap();
    fake.settle().await;
    assert_eq!(added(), 1);
    let second = fake.put("k", "2");
    for watch in &mut all {
        assert_eq!(watch.recv().await.unwrap().revision, second, "and nothing from before it");
    }
    assert_eq!(revisions(&mut first, second).await, [2, 3], "which the first has seen");
    // Watches with other options, or with an earlier position, need their own cursors.
    let mut puts = client.watch("k").puts_only().await.unwrap();
    let mut past = client.watch("k").from(Revision::from(2)).await.unwrap();
    assert_eq!(revisions(&mut past, second).await, [2, 3]);
    fake.settle().await;
    assert_eq!(added(), 3);
    // A watch that begins in the future shares a cursor, and yields no earlier changes.
    let mut future = client.watch("k").from(Revision::from(5)).await.unwrap();
    fake.delete("k");
    let last = fake.put("k", "3");
    assert_eq!(revisions(&mut future, last).await, [5]);
    assert_eq!(revisions(&mut puts, last).await, [5]);
    assert_eq!(revisions(&mut past, last).await, [4, 5]);
    // Drop all but one watch of the first cursor, and let the member forget the stream. That watch must miss no change.
    drop(first);
    let mut one = all.pop().unwrap();
    drop(all);
    fake.next(Kind::Watch, Fault::Forget);
    let newest = fake.put("k", "4");
    assert_eq!(revisions(&mut one, newest).await, [4, 5, 6]);
    assert_eq!(one.position(), newest.next());
}

/// The test does not call `recv` on `slow` until its buffer is full.
#[tokio::test(start_paused = true)]
async fn a_slow_watch_leaves_the_shared_cursor_and_loses_no_changes() {
    let (fake, client, mut quick) = watching("k").await;
    let mut slow = client.watch("k").await.unwrap();
    let large = "x".repeat(20_000);
    let mut last = Revision::from(0);
    for _ in 0..50 {
        last = fake.put("k", &large);
        assert_eq!(quick.recv().await.unwrap().revision, last);
    }
    assert!(slow.held().0 < 10, "it holds no more than a buffer");
    let expected: Vec<u64> = (2..=last.get()).collect();
    assert_eq!(revisions(&mut slow, last).await, expected);
    let newest = fake.put("k", "v");
    assert_eq!(quick.recv().await.unwrap().revision, newest);
    assert_eq!(slow.recv().await.unwrap().revision, newest);
}

/// The watches `past` and `future` share a cursor, whose position is then compacted. Only `past` needs the compacted
/// history, so `future` must go on.
#[tokio::test(start_paused = true)]
async fn a_compaction_ends_only_watches_that_need_the_compacted_history() {
    let (fake, client) = group_with_client();
    put_often(&fake, "k", 5);
    fake.down();
    let mut past = client.watch("k").from(Revision::from(2)).await.unwrap();
    let mut future = client.watch("k").from(Revision::from(9)).await.unwrap();
    fake.compact(Revision::from(6));
    fake.outage(None);
    let end = past.recv().await.unwrap_err();
    assert_eq!(end.kind(), ErrorKind::Compacted);
    put_often(&fake, "k", 3);
    assert_eq!(future.recv().await.unwrap().revision.get(), 9);
}

/// With a shared cursor, `now` would have to wait until `_past` has caught up with 5,000 revisions.
#[tokio::test(start_paused = true)]
async fn a_watch_does_not_share_a_cursor_that_is_far_behind() {
    let (fake, client) = group_with_client();
    let last = put_often(&fake, "k", 5000);
    fake.world().fragment = 10;
    fake.world().byte_takes = Duration::from_nanos(1);
    let _past = client.watch("k").from(Revision::from(2)).await.unwrap();
    let mut now = client.watch("k").from(last.next()).await.unwrap();
    let news = fake.put("k", "news");
    let began = Instant::now();
    assert_eq!(now.recv().await.unwrap().revision, news);
    assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
}

/// The large change fills every buffer, so all watches leave their cursor. Each rejoins when its buffer is emptied.
#[tokio::test(start_paused = true)]
async fn watches_share_a_cursor_again_after_a_large_change_has_filled_their_buffers() {
    let (fake, client) = group_with_client();
    let mut all = try_join_all((0..10).map(|_| client.watch("k").into_future())).await.unwrap();
    fake.settle().await;
    let large = fake.put("k", &"x".repeat(100_000));
    for watch in &mut all {
        assert_eq!(watch.recv().await.unwrap().revision, large);
        // Advance the revision after each watch rejoins, while the remaining watches still have full buffers.
        fake.put("x", "v");
        fake.settle().await;
    }
    let cursors = fake.world().streams.values().map(Stream::cursors).sum::<usize>();
    assert_eq!(cursors, 1);
    let next = fake.put("k", "v");
    for watch in &mut all {
        assert_eq!(watch.recv().await.unwrap().revision, next);
    }
}

/// A revision is split into fragments, and the stream is lost between two of them. At that point all watches have
/// received the same fragments.
#[tokio::test(start_paused = true)]
async fn watches_share_a_cursor_again_after_the_stream_is_lost_in_the_middle_of_a_revision() {
    let (fake, client) = group_with_client();
    let mut all =
        try_join_all((0..10).map(|_| client.watch(KeyRange::all()).into_future())).await.unwrap();
    fake.settle().await;
    fake.world().fragment = 2;
    let put = |index| Op::put(format!("k{index}"), "v");
    fake.next(Kind::Watch, Fault::DelayAnswer(Duration::from_millis(1)));
    fake.next(Kind::Watch, Fault::Forget);
    let revision = fake.commit((0..7).map(put).collect());
    for watch in &mut all {
        let changes = watch.recv().await.unwrap();
        assert_eq!((changes.revision, changes.events.len()), (revision, 7));
    }
    fake.settle().await;
    let cursors = fake.world().streams.values().map(Stream::cursors).max();
    assert_eq!(cursors, Some(1));
}

/// A new watch begins at a past revision, and shares the cursor of `_other`. That cursor has reached the newest
/// revision without finding a change of the key, so the new watch can skip to the cursor's position.
#[tokio::test(start_paused = true)]
async fn a_watch_from_a_past_revision_skips_ahead_if_it_shares_an_idle_cursor() {
    let (fake, client, _other) = watching("k").await;
    let last = put_often(&fake, "x", 20);
    tokio::time::sleep(Duration::from_secs(30)).await;
    let watch = client.watch("k").from(Revision::from(5)).await.unwrap();
    fake.settle().await;
    assert_eq!(watch.position(), last.next());
}
