//! Tests of the watch steps that a member pushes to remote clients.

use super::*;
use crate::api::{Cursor, CursorId, Position, PushSink, WatchRequest, WatchResponse};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::sleep;

/// Well above the pause after which a member pushes a step.
const PAUSE: Duration = Duration::from_millis(500);

/// Makes one waiting call, and writes values of this size until the call is answered. Returns the
/// number of pushes before the answer.
async fn pushes_of_one_call(group: &Group, bytes: usize) -> u64 {
    let writer = group.node(0).client();
    let next = Position::start_of(writer.put("k", "").await.unwrap().next());
    let caller = Endpoint::client();
    let stub =
        RpcClient::new(group.addresses[0].clone(), caller, Security::Loopback, Handle::current());
    let (sink, mut pushed) = unbounded_channel();
    let pushes = Some(PushSink::new(move |step| sink.send(step).is_ok()));
    let call = |after, added, wait| {
        let (call, removed, pushes) = (after + 1, Vec::new(), pushes.clone());
        let watch = WatchRequest {
            stream: 1,
            call,
            after,
            added,
            removed,
            wait,
            bytes_max: 1 << 20,
            pushes,
        };
        stub.call(Call { request: Request::Watch(watch), timeout: LONG })
    };
    let cursor = Cursor { range: "k".into(), next, puts: true, deletes: true, prev: false };
    call(0, vec![(CursorId(1), cursor)], Duration::ZERO).await.unwrap();
    let mut count = 0;
    let write = async {
        loop {
            sleep(PAUSE).await;
            writer.put("k", vec![0; bytes]).await.unwrap();
            pushed.recv().await.unwrap();
            count += 1;
        }
    };
    let answer = tokio::select! {
        answer = call(1, Vec::new(), LONG) => answer,
        never = write => never,
    };
    let Ok(Response::Watch(WatchResponse::Step { number, updates, .. })) = answer else {
        panic!("{answer:?}")
    };
    assert_eq!((number, updates.len()), (count + 2, 1));
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_pushes_up_to_16_kib_to_one_call() {
    let group = Group::start(1, PAUSE).await;
    group.node(0).ready().await.unwrap();
    assert_eq!(pushes_of_one_call(&group, 6000).await, 2);
    assert_eq!(pushes_of_one_call(&group, 20_000).await, 0);
}

/// Each dropped watch interrupts the waiting call, at about the time of a push. The watch `slow` fills its buffer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pushes_that_cross_a_new_call_or_fill_a_buffer_lose_and_repeat_no_event() {
    let group = Group::start(1, PAUSE).await;
    let (writer, client) =
        (group.node(0).client(), Client::connect(&group.addresses).await.unwrap());
    let mut fast = client.watch("k").await.unwrap();
    let mut slow = client.watch(KeyRange::prefix("k")).await.unwrap();
    let mut revisions = Vec::new();
    for round in 0..20 {
        let other = client.watch(format!("other/{round}")).await.unwrap();
        sleep(PAUSE / 4).await;
        revisions.push(writer.put("k", vec![0; 5000]).await.unwrap());
        drop(other);
        assert_eq!(timeout(LONG, fast.recv()).await.unwrap().unwrap().revision, revisions[round]);
    }
    for revision in revisions {
        assert_eq!(timeout(LONG, slow.recv()).await.unwrap().unwrap().revision, revision);
    }
}
