//! Tests of members that have not applied all committed entries.

use super::reports::is_alone;
use super::*;
use crate::logging::tests::process_log;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_clients_of_a_member_that_is_behind_are_served_by_the_others() {
    let mut group = Group::start(3, HEARTBEAT).await;
    let (healthy, behind) = (group.node(group.leader().await).client(), group.follower());
    let ttl = Duration::from_secs(20);
    let remote = Client::connect([&group.addresses[behind]]).await.unwrap();
    let mut callers = Vec::new();
    for client in [group.node(behind).client(), group.node(behind).client(), remote] {
        let session = client.session(ttl).await.unwrap();
        callers.push((client.watch("key").await.unwrap(), session, client));
    }
    let holder = healthy.session(ttl).await.unwrap();

    let mut stalled = Some(stall(group.node(behind)).await);
    // The last round shows that the watches miss nothing when they return to their member.
    for value in ["1", "2", "3"] {
        let written = healthy.put("key", value).await.unwrap();
        for (watch, session, client) in &mut callers {
            assert_eq!(timeout(LONG, watch.recv()).await.unwrap().unwrap().revision, written);
            assert_eq!(client.get("key").await.unwrap().unwrap().value, value);
            let held = holder.lock("payment").await.unwrap();
            let release = sleep(HEARTBEAT).then(|()| held.release());
            let both = futures::future::join(session.lock("payment").into_future(), release);
            let (lock, released) = timeout(LONG, both).await.expect("the waiter is not woken");
            released.unwrap();
            lock.unwrap().release().await.unwrap();
        }
        if value == "2" {
            assert!(group.node(behind).status().revision < written);
            stalled.take();
            let vitals = &group.node(behind).shared().observation.vitals;
            until("it catches up", || !*vitals.is_behind.borrow()).await;
        }
    }
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_watch_of_a_member_that_is_behind_gets_the_steps_that_the_leader_pushes() {
    let mut group = Group::start(3, HEARTBEAT).await;
    let (healthy, behind) = (group.node(group.leader().await).client(), group.follower());
    let mut watch = group.node(behind).client().watch("key").await.unwrap();
    let stalled = stall(group.node(behind)).await;
    let first = healthy.put("key", "").await.unwrap();
    assert_eq!(timeout(LONG, watch.recv()).await.unwrap().unwrap().revision, first);

    for _ in 0..3 {
        sleep(crate::tuning::tuning().watch_quiet_time * 3).await;
        let written = healthy.put("key", "").await.unwrap();
        // A lost push is sent again after the long poll, which lasts at least 10 s.
        let received = timeout(Duration::from_secs(8), watch.recv()).await;
        assert_eq!(received.expect("the push is lost").unwrap().revision, written);
    }
    drop(stalled);
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_stays_at_its_member_when_the_other_calls_of_its_client_leave() {
    use tokio::io::AsyncReadExt;
    let mut group = Group::start(3, HEARTBEAT).await;
    let (healthy, behind) = (group.node(group.leader().await).client(), group.follower());
    let remote = Client::connect([&group.addresses[behind]]).await.unwrap();
    healthy.put("saved", "").await.unwrap();
    remote.get("saved").await.unwrap().unwrap();

    // The backup waits in its first chunk until the pipe is read.
    let (writer, mut reader) = tokio::io::duplex(1);
    let leave_and_read = async {
        reader.read_u8().await.unwrap();
        let stalled = stall(group.node(behind)).await;
        healthy.put("later", "").await.unwrap();
        remote.get("later").await.unwrap().unwrap();
        reader.read_to_end(&mut Vec::new()).await.unwrap();
        drop(stalled);
    };
    let (backup, ()) = futures::future::join(remote.backup(writer), leave_and_read).await;
    assert_eq!(backup.unwrap().keys, 1);
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_kept_for_an_absent_member_while_it_is_smaller_than_the_state() {
    let short_log = |_, mut builder: NodeBuilder| {
        (builder.0.code.retention.snapshot_every, builder.0.code.retention.kept) = (40, 20);
        builder.heartbeat(HEARTBEAT).keep_revisions(1)
    };
    let mut group = Group::start_with(3, short_log).await;
    let absent = group.follower();
    let client = group.node(group.leader().await).client();
    let overwrite = async |bytes: usize| {
        for _ in 0..200 {
            client.put("key", vec![7; bytes]).await.unwrap();
        }
    };
    client.put("large", vec![7; 1 << 20]).await.unwrap();
    overwrite(1).await;
    // A snapshot is installed as a new state, which the file `CURRENT` then names.
    let current = group.data(absent).join("CURRENT");
    for (bytes, needs_snapshot) in [(1, false), (200 << 10, true)] {
        let before = std::fs::read(&current).unwrap();
        group.stop(absent).await;
        overwrite(bytes).await;
        // The history of the large values has made the state large too.
        let state = Arc::clone(&group.node(group.leader().await).shared().state);
        until("the history is gone", || state.used() < 4 << 20).await;
        overwrite(1).await;
        let last = client.put("key", "").await.unwrap();
        group.restart(absent).await;
        until("it catches up", || group.node(absent).status().revision >= last).await;
        assert_eq!(std::fs::read(&current).unwrap() != before, needs_snapshot);
    }
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_warns_if_its_log_does_not_outlast_a_snapshot() {
    if !is_alone("backlogs::the_leader_warns_if_its_log_does_not_outlast_a_snapshot") {
        return;
    }
    let records = process_log();
    let slow_snapshots = |_, mut builder: NodeBuilder| {
        builder.0.code.retention.bytes = 1 << 20;
        builder.heartbeat(HEARTBEAT).keep_revisions(1).snapshot_every(40).snapshot_rate(1 << 20)
    };
    let mut group = Group::start_with(3, slow_snapshots).await;
    let (client, absent) = (group.node(group.leader().await).client(), group.follower());
    group.stop(absent).await;
    // A snapshot of these takes three seconds.
    for number in 0..100 {
        client.put(format!("k{number}"), vec![7; 30 << 10]).await.unwrap();
    }
    group.restart(absent).await;
    let warnings = || records.containing(&["needs another snapshot", "`snapshot_rate`"]);
    let write = async {
        while warnings().is_empty() {
            // One burst exceeds the log's entries and bytes, so a slow disk does not matter.
            let burst = (0..50).map(|_| client.put("busy", vec![7; 30 << 10]).into_future());
            futures::future::try_join_all(burst).await.unwrap();
            sleep(Duration::from_millis(300)).await;
        }
    };
    timeout(LONG, write).await.expect("there is no warning");
    let last = client.put("busy", "").await.unwrap();
    until("it catches up without the writes", || group.node(absent).status().revision >= last)
        .await;
    group.shutdown().await;
}
