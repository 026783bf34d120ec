//! Tests of what is special about watches: progress, fragments, and members without a leader.

use crate::kit::*;
use futures::StreamExt;
use quorate_etcd::messages::request_op::Request;
use quorate_etcd::messages::watch_request::RequestUnion;
use quorate_etcd::messages::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_follows_all_events_up_to_its_revision_and_no_later_one() {
    let server = Embedded::start().await;
    let (writer, reader) = (server.client().await, server.client().await);
    let keys = ["a", "b", "unwatched"];
    for index in 0..300 {
        writer.set(keys[index % 3], vec![0; 2000]).await;
    }
    // The first watch has to catch up with the history, in several answers.
    let mut watches = reader.watch(WatchCreateRequest { start_revision: 2, ..watch_of("a") }).await;
    watches.send(RequestUnion::CreateRequest(WatchCreateRequest {
        start_revision: 290,
        ..watch_of("b")
    }));
    let write = async {
        for index in 0..600 {
            writer.set(keys[index % 3], "v").await;
        }
    };
    let read = async {
        // The revision of the next event of each watch. Every third revision has one.
        let (mut next, mut answered) = ([2, 291], 0);
        watches.ask_for_progress();
        while answered < 901 {
            let answer = watches.next().await;
            for event in &answer.events {
                assert_eq!(event.kv.as_ref().unwrap().mod_revision, next[answer.watch_id as usize]);
                next[answer.watch_id as usize] += 3;
            }
            if answer.watch_id == -1 {
                answered = answer.header.unwrap().revision;
                assert!(
                    answered >= 301
                        && next.iter().all(|next| (next - 3..*next).contains(&answered)),
                    "{next:?} {answered}"
                );
                watches.ask_for_progress();
            }
        }
    };
    tokio::join!(write, read);
}

#[tokio::test]
async fn a_quiet_watch_is_told_the_revision_unless_it_begins_in_the_future() {
    let server = Embedded::start().await;
    let etcd = server.client().await;
    let notified = WatchCreateRequest { progress_notify: true, ..watch_of("quiet") };
    let mut watches =
        etcd.watch(WatchCreateRequest { start_revision: 1000, ..notified.clone() }).await;
    watches.send(RequestUnion::CreateRequest(notified));
    assert!(watches.next().await.created && watches.next().await.created);
    let written = etcd.set("other", "v").await;
    watches.ask_for_progress();
    for _ in 0..2 {
        let answer = watches.next().await;
        assert_eq!((answer.watch_id, answer.events.len()), (1, 0));
        if answer.header.unwrap().revision == written {
            return;
        }
    }
    panic!("the revision {written} was not reported");
}

#[tokio::test]
async fn a_large_revision_comes_in_fragments_if_the_client_asks_for_them() {
    let server = Embedded::start().await;
    let etcd = server.client().await;
    for key in ["k1", "k2", "k3"] {
        etcd.set(key, vec![0; 700_000]).await;
    }
    let all = WatchCreateRequest { range_end: bytes("l"), prev_kv: true, ..watch_of("k") };
    let (mut whole, mut split) = (
        etcd.watch(all.clone()).await,
        etcd.watch(WatchCreateRequest { fragment: true, ..all }).await,
    );
    assert!(whole.next().await.created && split.next().await.created);
    let delete = DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), prev_kv: false };
    etcd.txn(TxnRequest {
        success: vec![operation(Request::RequestDeleteRange(delete))],
        ..Default::default()
    })
    .await
    .unwrap();
    let answers = [whole.next().await, split.next().await, split.next().await];
    assert_eq!(
        answers.map(|it| (it.events.len(), it.fragment)),
        [(3, false), (2, true), (1, false)]
    );
}

#[tokio::test]
async fn without_a_majority_streams_that_require_a_leader_end_and_the_others_lose_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let ports = [0; 2].map(|_| (free_port(), free_port()));
    let cluster = [format!(
        "--initial-cluster=a=http://127.0.0.1:{},b=http://127.0.0.1:{}",
        ports[0].1, ports[1].1
    )];
    let start = |index: usize| {
        Process::start(PROGRAM, dir.path(), ["a", "b"][index], ports[index], &cluster)
    };
    let (left, other) = (start(0), start(1));
    left.ready().await;
    let plain = Etcd::connect(left.port).await;
    let mut strict = plain.clone();
    strict.0.requires_leader = true;
    eventually("the member has a leader", async || strict.range(with_prefix("k")).await.is_ok())
        .await;
    let (mut ended, mut kept) =
        (strict.watch(watch_of("k")).await, plain.watch(watch_of("k")).await);
    assert!(ended.next().await.created && kept.next().await.created);

    let lost = tokio::time::Instant::now();
    drop(other);
    let error =
        tokio::time::timeout(LONG, ended.answers.next()).await.unwrap().unwrap().unwrap_err();
    assert_eq!(
        (error.code(), error.message()),
        (tonic::Code::Unavailable, "etcdserver: no leader")
    );
    // Load can only lengthen this time.
    assert!(lost.elapsed().as_secs() >= 3, "the stream has not waited for three elections");
    // etcd's alert for failed requests would ignore the code `Canceled`.
    let patience = std::time::Duration::from_secs(1);
    tokio::time::timeout(patience, plain.range(with_prefix("k"))).await.unwrap_err();
    eventually("the abandoned call is counted as failed", async || {
        let page = http(left.port, "GET /metrics", "").await.1;
        page.lines().any(|it| {
            it.contains(r#""DeadlineExceeded",grpc_method="Range""#) && it.ends_with(" 1")
        })
    })
    .await;
    for (path, code) in
        [("/health", 503), ("/readyz", 503), ("/livez", 200), ("/health?serializable=true", 200)]
    {
        assert_eq!(http(left.port, &format!("GET {path}"), "").await.0, code, "{path}");
    }
    plain.range(RangeRequest { serializable: true, ..with_prefix("k") }).await.unwrap();
    assert_eq!(plain.members(MemberListRequest::default()).await.unwrap().members.len(), 2);

    let other = start(1);
    other.ready().await;
    let written = Etcd::connect(other.port).await.set("k", "v").await;
    assert_eq!(kept.next().await.events[0].kv.as_ref().unwrap().mod_revision, written);
}

#[tokio::test]
async fn a_header_from_the_history_has_the_members_revision_once_no_event_is_left() {
    let server = Embedded::start().await;
    let etcd = server.client().await;
    for (key, length) in [("large", 200_000), ("large", 200_000), ("small", 1), ("other", 1)] {
        etcd.set(key, vec![0; length]).await;
    }
    for (key, revision) in [("large", 2), ("small", 5)] {
        let mut watch = etcd.watch(WatchCreateRequest { start_revision: 1, ..watch_of(key) }).await;
        assert!(watch.next().await.created);
        let answer = watch.next().await;
        assert_eq!((answer.events.len(), answer.header.unwrap().revision), (1, revision));
    }
}
