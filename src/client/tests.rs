//! Tests of client requests: what they send, what they return, and whether a failed write may have been applied.

use crate::client::fake::{Fake, Fault, Kind};
use crate::client::fixtures::group_with_client;
use crate::client::{Client, RangeRead};
use crate::error::{ErrorKind, Reason};
use crate::types::{Compare, Consistency, KeyRange, Op, OpResult, Revision, SortBy, limits};
use futures::{StreamExt, TryStreamExt};
use std::time::Duration;

/// A new group, and a client that has its client id because it has written `value` to the key `k`.
async fn registered_client(value: &'static str) -> (Fake, Client) {
    let (fake, client) = group_with_client();
    client.put("k", value).await.unwrap();
    (fake, client)
}

#[tokio::test(start_paused = true)]
async fn a_write_returns_its_revision_and_optionally_the_previous_entry() {
    let client = Fake::new().client();
    let first = client.put("k", "a").await.unwrap();
    let (second, prev) = client.put("k", "b").prev().await.unwrap();
    assert_eq!((first.get(), second.get()), (2, 3));
    assert_eq!(prev.unwrap().value, "a");
    assert_eq!(client.get("k").await.unwrap().unwrap().value, "b");
    assert_eq!(client.get("k").at(first).await.unwrap().unwrap().value, "a");
    let gone = client.delete("k").prev().await.unwrap();
    assert_eq!(gone[0].mod_revision, second);
    assert_eq!(client.delete("k").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_conditional_write_tells_whether_its_condition_held() {
    let client = Fake::new().client();
    let made = client.put_if_absent("k", "a").await.unwrap().unwrap();
    assert_eq!(client.put_if_absent("k", "b").await.unwrap(), None);
    let moved = client.update_if("k", made, "c").await.unwrap().unwrap();
    assert_eq!(client.update_if("k", made, "d").await.unwrap(), None);
    assert!(!client.delete_if("k", made).await.unwrap());
    assert!(client.delete_if("k", moved).await.unwrap());
    assert!(!client.delete_if("k", Revision::from(0)).await.unwrap(), "nothing was there");
}

#[tokio::test(start_paused = true)]
async fn a_read_only_transaction_does_not_enter_the_log() {
    let (fake, client) = group_with_client();
    fake.put("a", "1");
    let read = client.txn().when(Compare::exists("a")).then(Op::get("a")).await.unwrap();
    assert!(matches!(&read.results[..], [OpResult::Get(Some(_))]));
    assert_eq!((fake.count(Kind::Propose), fake.count(Kind::Query)), (0, 1));
    _ = client.txn().then(Op::get("a")).otherwise(Op::put("b", "2")).await.unwrap();
    assert_eq!((fake.count(Kind::Propose), fake.count(Kind::Query)), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn the_client_refuses_an_invalid_request_without_sending_it() {
    let (fake, client) = group_with_client();
    let error = client.put("", "v").await.unwrap_err();
    assert_eq!(error.reason(), &Reason::EmptyKey);
    let error = client.put("k", "v").ignore_value().await.unwrap_err();
    assert_eq!(error.reason(), &Reason::ValueProvided);
    assert_eq!(client.watch("b".."a").await.unwrap_err().reason(), &Reason::EmptyRange);
    assert!(fake.world().calls.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_timeout_error_reports_an_unknown_outcome_for_a_write_but_not_for_a_read() {
    let (fake, client) = group_with_client();
    (0..10).for_each(|_| fake.next(Kind::Propose, Fault::Hang));
    fake.next(Kind::Query, Fault::Hang);
    let began = tokio::time::Instant::now();
    let write = client.put("k", "v").await.unwrap_err();
    assert_eq!(began.elapsed(), Duration::from_secs(10), "the usual timeout");
    assert_eq!(write.reason(), &Reason::DeadlinePassed { waited: Duration::from_secs(10) });
    assert!(write.is_retryable() && write.may_have_applied());
    let read = client.get("k").timeout(Duration::from_secs(1)).await.unwrap_err();
    assert_eq!(read.reason(), &Reason::DeadlinePassed { waited: Duration::from_secs(1) });
    assert!(read.is_retryable() && !read.may_have_applied());
    assert_eq!(began.elapsed(), Duration::from_secs(11));
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_answer_is_lost_is_retried_and_applied_once() {
    let (fake, client) = group_with_client();
    (0..3).for_each(|_| fake.next(Kind::Propose, Fault::LoseAnswer));
    let written = client.put("k", "v").await.unwrap();
    assert_eq!(fake.count(Kind::Propose), 4);
    let found = client.get("k").await.unwrap().unwrap();
    assert_eq!((found.mod_revision, found.version, found.value.as_ref()), (written, 1, &b"v"[..]));
    // The retry gets the stored result of the first attempt. If the retry were applied anew, it would find that the key
    // exists, and return `None`.
    fake.next(Kind::Propose, Fault::LoseAnswer);
    let made = client.put_if_absent("new", "v").await.unwrap();
    assert!(made.is_some(), "the first try made it");
    assert_eq!(fake.count(Kind::Register), 1);
}

/// The group needs the client id to deduplicate retries. If the group drops the id after a write's answer was lost,
/// that write fails with an unknown outcome. Other writes get a new client id and succeed.
#[tokio::test(start_paused = true)]
async fn a_client_registers_again_after_the_group_has_dropped_its_id() {
    let (fake, client) = registered_client("1").await;
    fake.world().forgotten = 1;
    client.put("k", "2").await.unwrap();
    assert_eq!(fake.count(Kind::Register), 2);
    let lost = async {
        fake.next(Kind::Propose, Fault::LoseAnswer);
        client.put("k", "3").await
    };
    let forget = async {
        while fake.count(Kind::Propose) < 4 {
            tokio::task::yield_now().await;
        }
        fake.world().forgotten = 2;
    };
    let error = futures::join!(lost, forget).0.unwrap_err();
    assert_eq!(*error.reason(), Reason::ClientForgotten);
    assert!(error.may_have_applied());
    client.put("k", "4").await.unwrap();
    assert_eq!(client.get("k").await.unwrap().unwrap().version, 4);
}

/// One write is started and then not polled, so it stays unanswered. A client may be at most `OUTSTANDING_MAX` writes
/// ahead of its oldest unanswered write, so later writes block. After two seconds they continue with a new client id.
/// The write that was not polled is still applied only once.
#[tokio::test(start_paused = true)]
async fn a_write_that_is_no_longer_polled_blocks_later_writes_for_only_two_seconds() {
    let (fake, client) = registered_client("0").await;
    fake.next(Kind::Propose, Fault::Hang);
    let mut begun = Box::pin(client.put("begun", "v").into_future());
    assert!(futures::poll!(&mut begun).is_pending());
    let began = tokio::time::Instant::now();
    for _ in 0..limits::OUTSTANDING_MAX + 10 {
        client.put("k", "v").await.unwrap();
    }
    assert_eq!(began.elapsed(), Duration::from_secs(2));
    assert_eq!(fake.count(Kind::Register), 2);
    begun.await.unwrap();
    assert_eq!(client.get("begun").await.unwrap().unwrap().version, 1);
}

/// After a write's deadline the client lets the group drop the stored result, so a retry could be applied twice.
#[tokio::test(start_paused = true)]
async fn a_write_is_not_sent_again_after_its_deadline() {
    let (fake, client) = registered_client("0").await;
    fake.next(Kind::Propose, Fault::Hang);
    let mut begun = Box::pin(client.put("begun", "v").into_future());
    assert!(futures::poll!(&mut begun).is_pending());
    tokio::time::advance(Duration::from_secs(11)).await;
    for _ in 0..limits::OUTSTANDING_MAX + 10 {
        client.put("k", "v").await.unwrap();
    }
    let calls = fake.count(Kind::Propose);
    assert!(begun.await.unwrap_err().may_have_applied());
    assert_eq!((fake.count(Kind::Propose), fake.count(Kind::Register)), (calls, 1));
}

/// Without a client id the group cannot deduplicate retries, so the client must not resend a write whose answer was
/// lost.
#[tokio::test(start_paused = true)]
async fn a_client_that_gets_no_client_id_does_not_retry_a_write_whose_answer_is_lost() {
    let (fake, client) = group_with_client();
    let refused = || Fault::Refuse(Reason::TooManyClients { limit: 1 });
    fake.next(Kind::Register, refused());
    let began = tokio::time::Instant::now();
    client.put("k", "1").await.unwrap();
    client.put("k", "2").await.unwrap();
    assert_eq!((fake.count(Kind::Register), began.elapsed()), (1, Duration::ZERO));
    fake.next(Kind::Propose, Fault::LoseAnswer);
    assert!(client.put("k", "3").await.unwrap_err().may_have_applied());
    tokio::time::advance(Duration::from_secs(601)).await;
    fake.next(Kind::Propose, Fault::LoseAnswer);
    client.put("k", "4").await.unwrap();
    assert_eq!(fake.count(Kind::Register), 2);
    assert_eq!(client.get("k").await.unwrap().unwrap().version, 4);
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_share_one_new_registration_after_the_group_drops_the_client_id() {
    let (fake, client) = registered_client("0").await;
    fake.world().forgotten = 1;
    let writes = (0..limits::OUTSTANDING_MAX + 10).map(|_| client.put("k", "v").into_future());
    futures::future::try_join_all(writes).await.unwrap();
    assert_eq!(fake.count(Kind::Register), 2);
}

/// The test starts far more writes than a client may have in flight under one client id. As long as answers arrive, the
/// excess writes must wait instead of getting a new id: the group would keep the answers of each old id for an hour.
#[tokio::test(start_paused = true)]
async fn many_concurrent_writes_use_one_client_id() {
    let (fake, client) = group_with_client();
    let write = async |_| {
        fake.next(Kind::Propose, Fault::DelayAnswer(Duration::from_millis(1500)));
        client.put("k", "v").timeout(Duration::from_secs(60)).await
    };
    futures::future::try_join_all((0..limits::OUTSTANDING_MAX * 2 + 100).map(write)).await.unwrap();
    assert_eq!(fake.count(Kind::Register), 1);
}

/// Each write needs a sequence number, and only `OUTSTANDING_MAX` numbers can be in use at a time. A task that writes
/// in a loop must not take each free number ahead of the writes that are waiting.
#[tokio::test(start_paused = true)]
async fn waiting_writes_get_free_sequence_numbers_before_new_writes() {
    let (fake, client) = registered_client("v").await;
    let second = Duration::from_secs(1);
    let began = tokio::time::Instant::now();
    let write = async |_| {
        let mut first = None;
        for _ in 0..3 {
            fake.next(Kind::Propose, Fault::DelayAnswer(second));
            client.put("k", "v").await.unwrap();
            first.get_or_insert(began.elapsed());
        }
        first
    };
    let first = futures::future::join_all((0..limits::OUTSTANDING_MAX + 100).map(write)).await;
    assert!(first.iter().max().unwrap().unwrap() <= second * 2, "{:?}", first.iter().max());
}

/// The client has never written, so it has no client id yet. It must not keep asking for an id forever.
#[test]
fn the_first_write_of_a_client_whose_runtime_has_ended_fails_instead_of_hanging() {
    let build = || tokio::runtime::Builder::new_multi_thread().enable_time().build().unwrap();
    let (one, other) = (build(), build());
    let client = one.block_on(async { Fake::new().client() });
    drop(one);
    let error = other.block_on(client.put("k", "v").into_future()).unwrap_err();
    assert_eq!(error.kind(), crate::error::ErrorKind::Closed);
    assert!(!error.may_have_applied());
}

/// The answer to a write is lost, and its retries are refused, for example with `NoLeader`. The client must not
/// conclude that the write has failed, because the first attempt may have been applied.
#[tokio::test(start_paused = true)]
async fn a_write_with_unknown_outcome_is_retried_until_its_deadline() {
    let (fake, client) = registered_client("1").await;
    fake.next(Kind::Propose, Fault::LoseAnswer);
    fake.next(Kind::Propose, Fault::Refuse(Reason::NoLeader));
    fake.next(Kind::Propose, Fault::Refuse(Reason::TooManyRequests));
    assert_eq!(client.put("k", "2").prev().await.unwrap().1.unwrap().value, "1");
    fake.next(Kind::Propose, Fault::LoseAnswer);
    fake.next(Kind::Propose, Fault::Refuse(Reason::Closed));
    let error = client.put("k", "3").await.unwrap_err();
    assert_eq!(*error.reason(), Reason::Closed);
    assert!(error.may_have_applied());
    (0..100).for_each(|_| fake.next(Kind::Propose, Fault::Refuse(Reason::NoLeader)));
    let began = tokio::time::Instant::now();
    let error = client.put("k", "4").timeout(Duration::from_secs(3)).await.unwrap_err();
    assert_eq!(*error.reason(), Reason::NoLeader);
    assert!(!error.may_have_applied(), "it was in no log");
    assert!(began.elapsed() <= Duration::from_secs(3));
    let late = || Reason::DeadlinePassed { waited: Duration::ZERO };
    (0..100).for_each(|_| fake.next(Kind::Propose, Fault::Refuse(late())));
    let error = client.put("k", "5").timeout(Duration::from_secs(3)).await.unwrap_err();
    assert!(!error.may_have_applied(), "so it is when time was up before it was appended");
}

#[tokio::test(start_paused = true)]
async fn a_request_with_a_longer_timeout_times_out_after_one_minute() {
    let (fake, client) = group_with_client();
    fake.next(Kind::Query, Fault::Hang);
    let error = client.get("k").timeout(Duration::MAX).await.unwrap_err();
    assert_eq!(error.reason(), &Reason::DeadlinePassed { waited: Duration::from_secs(60) });
}

#[tokio::test(start_paused = true)]
async fn a_range_stream_reads_all_pages_at_the_revision_of_its_first_page() {
    let (fake, client) = group_with_client();
    for index in 0..7 {
        fake.put(&format!("k{index}"), "old");
    }
    fake.world().page = 2;
    let mut stream = client.range(KeyRange::prefix("k")).stream();
    let first = stream.next().await.unwrap().unwrap();
    assert_eq!(first.key, "k0");
    fake.put("k5", "new");
    fake.delete("k6");
    let rest: Vec<_> = stream.try_collect().await.unwrap();
    assert_eq!(rest.len(), 6);
    assert!(rest.iter().all(|kv| kv.value == "old"));
}

#[tokio::test(start_paused = true)]
async fn a_range_stream_supports_descending_order_limits_and_sorting() {
    let (fake, client) = group_with_client();
    for (key, value) in [("a", "3"), ("b", "1"), ("c", "2"), ("d", "1"), ("e", "5")] {
        fake.put(key, value);
    }
    fake.world().page = 2;
    let all = |read: RangeRead<'_>| {
        let keys = read.stream().map_ok(|kv| String::from_utf8_lossy(&kv.key).into_owned());
        keys.try_fold(String::new(), async |all, key| Ok(all + &key))
    };
    assert_eq!(all(client.range(..).descending()).await.unwrap(), "edcba");
    assert_eq!(all(client.range(..).limit(3)).await.unwrap(), "abc");
    assert_eq!(all(client.range(..).sort(SortBy::Value)).await.unwrap(), "bdcae");
    let top = client.range(..).sort(SortBy::Value).descending().limit(2).keys_only();
    let top: Vec<_> = top.stream().try_collect().await.unwrap();
    assert_eq!((&top[0].key[..], &top[1].key[..]), (&b"e"[..], &b"a"[..]));
    assert!(top.iter().all(|kv| kv.value.is_empty()));
    assert_eq!(all(client.range(..).count_only()).await.unwrap(), "");
    assert_eq!(client.range(..).count_only().await.unwrap().count, 5);
}

#[tokio::test(start_paused = true)]
async fn a_serializable_read_is_not_older_than_what_the_client_has_seen() {
    let (fake, client) = group_with_client();
    let written = client.put("k", "v").await.unwrap();
    let read = client.get("k").consistency(Consistency::Serializable).await.unwrap();
    assert_eq!(read.unwrap().mod_revision, written);
    assert_eq!(fake.world().revision_min, Some(written));
}

/// A streamed range is sorted by the client, and a single page by the member. Both must break ties in the same way.
#[tokio::test(start_paused = true)]
async fn a_sorted_range_has_the_same_order_whether_streamed_or_read_as_one_page() {
    let (fake, client) = group_with_client();
    fake.commit(vec![Op::put("a", "1"), Op::put("b", "1"), Op::put("c", "0")]);
    for by in [SortBy::Value, SortBy::Version, SortBy::CreateRevision, SortBy::ModRevision] {
        let down = || client.range(..).sort(by).descending().limit(2);
        let page = down().await.unwrap().entries;
        let stream: Vec<_> = down().stream().try_collect().await.unwrap();
        assert_eq!(page, stream, "{by:?}");
    }
}

/// The test compacts the revision of the first page before the second page is read.
#[tokio::test(start_paused = true)]
async fn read_all_starts_again_if_its_revision_is_compacted_between_two_pages() {
    let (fake, client) = group_with_client();
    for n in 0..4 {
        fake.put(&format!("k{n}"), "v");
    }
    fake.world().page = 2;
    let compacted = async {
        // Compact after the first page was answered, while the request for the second page is delayed.
        fake.settle().await;
        let last = fake.put("k9", "v");
        fake.compact(last);
        last
    };
    fake.next(Kind::Query, Fault::DelayAnswer(Duration::ZERO));
    fake.next(Kind::Query, Fault::Delay(Duration::from_secs(1)));
    let read = client.range(KeyRange::prefix("k")).read_all();
    let (read, last) = futures::future::join(read, compacted).await;
    let (entries, revision) = read.unwrap();
    assert_eq!((entries.len(), revision), (5, last));
    // A read that asks for a specific past revision must fail, because it cannot be retried at a newer revision.
    let past = client.range(KeyRange::prefix("k")).at(Revision::from(3)).await.unwrap_err();
    assert_eq!(past.kind(), ErrorKind::Compacted);
}

/// Adding `Duration::MAX` to the current time would overflow.
#[tokio::test(start_paused = true)]
async fn a_timeout_of_duration_max_causes_no_panic() {
    let fake = Fake::new();
    let client = fake.client_within(Duration::MAX);
    fake.put("k", "v");
    let longest = Duration::MAX;
    client.get("k").timeout(longest).await.unwrap();
    client.put("k", "w").timeout(longest).await.unwrap();
    let read = client.range(..).timeout(longest).sort(SortBy::Version).stream();
    assert_eq!(read.try_collect::<Vec<_>>().await.unwrap().len(), 1);
    let mut watch = client.watch("k").with_existing().timeout(longest).await.unwrap();
    watch.recv().await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    client.put("k", "x").await.unwrap();
    watch.recv().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_can_grant_renew_inspect_and_revoke_a_lease_without_a_session() {
    let (fake, client) = group_with_client();
    let ttl = Duration::from_secs(30);
    let lease = client.lease_grant(ttl).await.unwrap();
    client.put("k", "v").lease(lease.id).await.unwrap();
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(client.lease_keep_alive(lease.id).await.unwrap(), ttl);
    let status = client.lease_time_to_live(lease.id).await.unwrap().unwrap();
    assert_eq!((status.remaining, status.keys.len()), (ttl, 1));
    assert_eq!(client.lease_list().await.unwrap(), [status]);
    client.lease_revoke(lease.id).await.unwrap();
    assert!(fake.keys().is_empty());
    assert_eq!(client.lease_time_to_live(lease.id).await.unwrap(), None);
    let error = client.lease_keep_alive(lease.id).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

#[tokio::test(start_paused = true)]
async fn a_map_stores_json_and_concurrent_updates_are_not_lost() {
    let (fake, client) = group_with_client();
    let map = client.map::<u64>("n/");
    map.put("a", &1).await.unwrap();
    fake.put("n/a", "41");
    assert_eq!(map.update("a", |n| n.map(|n| n + 1)).await.unwrap(), Some(42));
    assert_eq!(map.update("b", |n| Some(n.unwrap_or(7))).await.unwrap(), Some(7));
    assert_eq!(map.entries().await.unwrap(), [("a".to_owned(), 42), ("b".to_owned(), 7)]);
    assert_eq!(map.update("b", |_| None).await.unwrap(), None);
    assert!(!map.delete("b").await.unwrap());
    // Another client changes the key between the read and the write of `update`, in its first two attempts.
    let (other, mut races) = (fake.clone(), 0);
    let edit = |n: Option<u64>| {
        if races < 2 {
            races += 1;
            other.put("n/a", &format!("{races}00"));
        }
        n.map(|n| n + 1)
    };
    assert_eq!(map.update("a", edit).await.unwrap(), Some(201));
    fake.put("n/a", "no number");
    let error = map.get("a").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Codec);
    assert!(error.to_string().contains("n/a"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn connecting_without_endpoints_fails() {
    let error = Client::builder().connect().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
}

/// The retry budget limits retries to a fraction of the requests, so that clients do not flood an unavailable group.
#[tokio::test(start_paused = true)]
async fn a_retry_budget_limits_the_retries_of_writes_during_an_outage() {
    let (fake, client) = registered_client("v").await;
    fake.outage(Some(Reason::NoLeader));
    let before = fake.count(Kind::Propose);
    let puts = (0..200).map(|n| client.put(format!("n/{n}"), "v").into_future());
    let puts = futures::future::join_all(puts);
    let hour = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        fake.outage(None);
    };
    let (puts, ()) = futures::future::join(puts, hour).await;
    assert!(puts.iter().all(Result::is_ok));
    let tries = fake.count(Kind::Propose) - before;
    // Without a budget each write would be sent about a dozen times in five seconds.
    assert!((400..2000).contains(&tries), "{tries}");
}

#[tokio::test(start_paused = true)]
async fn a_new_group_does_not_repeat_the_lease_ids_of_an_earlier_group() {
    let mut ids = std::collections::BTreeSet::new();
    for client in [Fake::new().client(), Fake::new().client()] {
        let grant = || client.lease_grant(Duration::from_secs(30));
        for lease in [grant().await.unwrap(), grant().id(0.into()).await.unwrap()] {
            assert!((1 << 52..1 << 53).contains(&lease.id.get()) && ids.insert(lease.id));
        }
    }
}
