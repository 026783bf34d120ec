//! Tests of ranges that are larger than one page of quorate.

use crate::kit::*;
use quorate_etcd::messages::range_request::{SortOrder, SortTarget};
use quorate_etcd::messages::request_op::Request;
use quorate_etcd::messages::response_op::Response;
use quorate_etcd::messages::*;
use std::sync::atomic::{AtomicBool, Ordering};

/// The last byte of each key, and whether there are more.
fn keys(answer: &RangeResponse) -> (String, bool) {
    (answer.kvs.iter().map(|kv| char::from(kv.key[1])).collect(), answer.more)
}

#[tokio::test]
async fn a_range_comes_whole_unless_it_is_between_two_writes_of_a_transaction() {
    let server = Embedded::start().await;
    let etcd = server.client().await;
    for key in ["k3", "k1", "k6", "k2", "k5", "k4"] {
        etcd.set(key, vec![0; 1_000_000]).await;
    }
    let sorted = |target: SortTarget, order: SortOrder, limit| RangeRequest {
        sort_target: target.into(),
        sort_order: order.into(),
        limit,
        ..with_prefix("k")
    };
    for (request, expected, more) in [
        (with_prefix("k"), "123456", false),
        (sorted(SortTarget::Key, SortOrder::None, 5), "12345", true),
        (sorted(SortTarget::Key, SortOrder::Ascend, 6), "123456", false),
        (sorted(SortTarget::Key, SortOrder::Descend, 5), "65432", true),
        (
            RangeRequest {
                min_mod_revision: 3,
                ..sorted(SortTarget::Create, SortOrder::Ascend, 0)
            },
            "16254",
            false,
        ),
        (RangeRequest { revision: 6, ..with_prefix("k") }, "12356", false),
    ] {
        assert_eq!(keys(&etcd.range(request).await.unwrap()), (expected.to_owned(), more));
    }

    let read = || Request::RequestRange(with_prefix("k"));
    let put = |key: &str| Request::RequestPut(PutRequest { key: bytes(key), ..Default::default() });
    for (operations, expected) in [
        (vec![read()], "123456"),
        (vec![read(), put("k7")], "123456"),
        (vec![put("k8"), read()], "12345678"),
    ] {
        let success = operations.into_iter().map(operation).collect();
        let answers =
            etcd.txn(TxnRequest { success, ..Default::default() }).await.unwrap().responses;
        let range = answers.iter().find_map(|answer| match &answer.response {
            Some(Response::ResponseRange(range)) => Some(keys(range)),
            _ => None,
        });
        assert_eq!(range, Some((expected.to_owned(), false)));
    }
    let success = [put("k9"), read(), put("k0")].map(operation).into();
    let error = etcd.txn(TxnRequest { success, ..Default::default() }).await.unwrap_err();
    assert!(error.message().contains("was applied at revision 10"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_does_not_read_its_ranges_gets_no_further_ones() {
    let server = Embedded::start().await;
    let (greedy, other) = (server.client().await, server.client().await);
    for key in ["k1", "k2", "k3", "k4", "k5", "k6"] {
        other.set(key, vec![0; 1_000_000]).await;
    }
    let open = async |_| {
        let request = futures::stream::iter([with_prefix("k")]);
        greedy.0.stream::<RangeResponse>("/etcdserverpb.KV/Range", request).await
    };
    let unread = futures::future::join_all((0..20).map(open)).await;
    let refused: Vec<_> = unread.iter().filter_map(|it| it.as_ref().err()).collect();
    assert!(
        refused.len() >= 12
            && refused.iter().all(|it| it.message() == "etcdserver: too many requests")
    );
    assert_eq!(other.list("k").await.len(), 6);
    drop(unread);
    assert_eq!(greedy.list("k").await.len(), 6);
}

#[test]
fn only_a_large_range_leaves_the_executor_of_the_host() {
    static HAS_THREAD: AtomicBool = AtomicBool::new(false);
    let dir = tempfile::tempdir().unwrap();
    let starter = tokio::runtime::Runtime::new().unwrap();
    let node = starter.block_on(quorate::Node::builder(dir.path()).solo()).unwrap();
    let mut host = tokio::runtime::Builder::new_current_thread();
    host.enable_all().on_thread_start(|| HAS_THREAD.store(true, Ordering::SeqCst));
    host.build().unwrap().block_on(async {
        let server = Embedded::serve(node, dir).await;
        let etcd = server.client().await;
        for (length, is_large) in [(1000, false), (1_000_000, true)] {
            etcd.set("k", vec![1; length]).await;
            assert_eq!(etcd.list("k").await[0].value, vec![1; length]);
            assert_eq!(HAS_THREAD.load(Ordering::SeqCst), is_large);
        }
    });
}

#[tokio::test]
async fn the_answers_of_all_connections_share_a_limited_memory() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--answer-memory-bytes=24000000".to_owned()];
    let member = Process::start(PROGRAM, dir.path(), "a", (free_port(), free_port()), &flags);
    member.ready().await;
    let etcd = Etcd::connect(member.port).await;
    for key in 0..14 {
        etcd.set(&format!("k{key}"), vec![0; 1_000_000]).await;
    }
    let descending = RangeRequest { sort_order: SortOrder::Descend.into(), ..with_prefix("k") };
    assert!(etcd.range(descending).await.unwrap_err().message().contains("--answer-memory-bytes"));
    let json = http(member.port, "POST /v3/kv/range", r#"{"key":"aw==","range_end":"bA=="}"#).await;
    assert_eq!(json.0, 429);

    let greedy = Etcd::connect(member.port).await;
    let request = futures::stream::iter([with_prefix("k")]);
    let unread = greedy.0.stream::<RangeResponse>("/etcdserverpb.KV/Range", request).await.unwrap();
    assert_eq!(
        etcd.range(with_prefix("k")).await.unwrap_err().code(),
        tonic::Code::ResourceExhausted
    );
    drop(unread);
    eventually("the memory is free", async || {
        etcd.range(with_prefix("k")).await.is_ok_and(|it| it.count == 14)
    })
    .await;
}
