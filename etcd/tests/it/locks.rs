//! Tests of the services `Lock` and `Election`.

use crate::kit::*;
use futures::StreamExt;
use quorate_etcd::messages::*;
use quorate_test_kit::needs;
use std::sync::atomic::{AtomicBool, Ordering};

fn lock(lease: i64) -> LockRequest {
    LockRequest { name: bytes("lock"), lease }
}

/// Begins a call that waits for the lock, and returns when its key is in the queue.
async fn waiter(
    etcd: &Etcd,
    lease: i64,
) -> tokio::task::JoinHandle<Result<LockResponse, tonic::Status>> {
    let (before, caller) = (etcd.list("lock/").await.len(), etcd.clone());
    let call = tokio::spawn(async move { caller.lock(lock(lease)).await });
    eventually("it waits", async || etcd.list("lock/").await.len() > before).await;
    call
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_hold_a_lock_one_at_a_time() {
    let (server, is_held) = (Embedded::start().await, AtomicBool::new(false));
    let work = async |_| {
        let etcd = server.client().await;
        let lease = etcd.lease(600).await;
        for _ in 0..10 {
            let key = etcd.lock(lock(lease)).await.unwrap().key;
            assert!(!is_held.swap(true, Ordering::SeqCst));
            etcd.set("work", "v").await;
            is_held.store(false, Ordering::SeqCst);
            etcd.unlock(UnlockRequest { key }).await.unwrap();
        }
    };
    futures::future::join_all((0..8).map(work)).await;
    assert_eq!(server.client().await.list("work").await[0].version, 80);
}

#[tokio::test]
async fn a_waiter_that_gives_up_or_loses_its_lease_leaves_the_queue_and_frees_no_lock() {
    let server = Embedded::start().await;
    let etcd = server.client().await;
    let leases = [
        etcd.lease(600).await,
        etcd.lease(600).await,
        etcd.lease(600).await,
        etcd.lease(600).await,
    ];
    let held = etcd.lock(lock(leases[0])).await.unwrap().key;
    let (gives_up, expires) = (waiter(&etcd, leases[1]).await, waiter(&etcd, leases[2]).await);
    let last = waiter(&etcd, leases[3]).await;
    gives_up.abort();
    etcd.revoke(LeaseRevokeRequest { id: leases[2] }).await.unwrap();
    assert_eq!(expires.await.unwrap().unwrap_err().message(), "mutex: session is expired");
    eventually("two keys are left", async || etcd.list("lock/").await.len() == 2).await;
    assert_eq!(etcd.lock(lock(leases[0])).await.unwrap().key, held, "the holder may ask again");
    assert!(!last.is_finished());
    etcd.revoke(LeaseRevokeRequest { id: leases[0] }).await.unwrap();
    assert_eq!(last.await.unwrap().unwrap().key, format!("lock/{:x}", leases[3]));
    let unknown = etcd.lock(lock(4711)).await.unwrap_err();
    assert_eq!(unknown.message(), "etcdserver: requested lease not found");
}

/// `etcdctl lock` does not call the service. It uses keys, transactions and watches itself.
#[needs(etcdctl)]
#[tokio::test]
async fn the_service_and_etcdctl_exclude_each_other() {
    let server = Embedded::start().await;
    let (etcd, endpoint) = (server.client().await, format!("127.0.0.1:{}", server.port));
    let key = etcd.lock(lock(0)).await.unwrap().key;
    let theirs =
        tokio::spawn(async move { etcdctl(&endpoint, &["lock", "lock", "echo", "held"]).await });
    eventually("etcdctl waits", async || etcd.list("lock/").await.len() == 2).await;
    assert!(!theirs.is_finished());
    etcd.unlock(UnlockRequest { key }).await.unwrap();
    assert_eq!(succeeded(theirs.await.unwrap()), "held\n");
}

#[tokio::test]
async fn an_observer_sees_each_leader_and_each_proclamation() {
    let server = Embedded::start().await;
    let (etcd, name) = (server.client().await, bytes("vote"));
    let campaign = async |value| {
        let request = CampaignRequest {
            name: name.clone(),
            lease: etcd.lease(600).await,
            value: bytes(value),
        };
        etcd.campaign(request).await.unwrap().leader
    };
    let first = campaign("first").await;
    let request = futures::stream::iter([LeaderRequest { name: name.clone() }]);
    let mut observed =
        etcd.0.stream::<LeaderResponse>("/v3electionpb.Election/Observe", request).await.unwrap();
    let mut next = async || {
        tokio::time::timeout(LONG, observed.next())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
            .kv
            .unwrap()
            .value
    };
    assert_eq!(next().await, "first");
    let proclaim = ProclaimRequest { leader: first.clone(), value: bytes("proclaimed") };
    let resign = async {
        eventually("the second one waits", async || etcd.list("vote/").await.len() == 2).await;
        etcd.proclaim(proclaim.clone()).await.unwrap();
        etcd.resign(ResignRequest { leader: first.clone() }).await.unwrap();
    };
    let (second, ()) = tokio::join!(campaign("second"), resign);
    assert_eq!([next().await, next().await], ["proclaimed", "second"]);
    assert_eq!(etcd.proclaim(proclaim).await.unwrap_err().message(), "election: not leader");
    assert_eq!(
        etcd.leader(LeaderRequest { name }).await.unwrap().kv.unwrap().key,
        second.unwrap().key
    );
}
