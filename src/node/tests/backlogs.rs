//! Tests of members that have not applied all committed entries.

use super::*;
use std::sync::mpsc;
use tokio::time::sleep;

/// Keeps the node from applying entries, as a backlog would, until the result is dropped.
async fn stall(node: &Node) -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel();
    let (began, has_begun) = tokio::sync::oneshot::channel();
    let blocks = node.shared().state.in_order(move |_| {
        _ = began.send(());
        _ = released.recv();
        Ok(())
    });
    tokio::select! {
        _ = blocks => panic!("the apply thread goes on"),
        _ = has_begun => release,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_at_the_leader_ends_no_session_and_hides_no_revocation() {
    let mut group = Group::start(3, HEARTBEAT).await;
    let (leader, follower) = (group.node(group.leader().await), group.node(group.follower()));
    let (client, ttl) = (follower.client(), Duration::from_secs(2));
    let session = client.session(ttl).await.unwrap();
    let kept = client.lease_grant(ttl * 10).await.unwrap().id;
    let lease = client.lease_grant(ttl * 10).await.unwrap().id;

    let stalled = stall(leader).await;
    client.put("backlog", "").timeout(HEARTBEAT * 4).await.unwrap_err();
    client.lease_revoke(lease).timeout(HEARTBEAT * 4).await.unwrap_err();
    sleep(ttl * 2).await;
    client.lease_keep_alive(kept).await.unwrap();
    client.lease_keep_alive(lease).timeout(HEARTBEAT * 4).await.unwrap_err();
    drop(stalled);

    client.put("key", "").lease(session.lease_id()).await.unwrap();
    assert!(session.is_alive());
    group.shutdown().await;
}
