//! Tests of a group without free space, because of the quota or of a full disk.

use super::*;
use crate::lmdb::DiskSpace;
use futures::future::try_join_all;
use tokio::io::AsyncReadExt;

/// Makes the node see only `mebibytes` MiB of free space on its disk.
fn pretend(node: &Node, mebibytes: u64) {
    let space = DiskSpace { all: 1 << 40, left: mebibytes << 20 };
    *node.shared().state.pretended.lock().unwrap() = Some(space);
}

/// The size of the log's files.
fn bytes_of_log(dir: &Path) -> u64 {
    let files = std::fs::read_dir(log_directory(dir)).unwrap().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|data| data.len()).sum()
}

/// Retries a write until it fails for lack of space (if `refused` is true) or succeeds (if `refused` is false).
async fn until_it_is(client: &Client, refused: bool) {
    let put = async {
        loop {
            match client.put("k", vec![7; 100]).await {
                Ok(_) if !refused => return,
                Err(error) if refused => return assert_eq!(error.kind(), ErrorKind::NoSpace),
                Ok(_) | Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(LONG, put).await.expect("it stays as it was");
}

/// The group refuses writes before the disk is full, and accepts them when there is space again. Meanwhile it compacts
/// the log if the log lacks space, and the history if only the state's tables lack space.
#[tokio::test]
async fn a_nearly_full_disk_stops_writes_until_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut builder = Node::builder(dir.path()).heartbeat(HEARTBEAT).snapshot_every(1000);
    builder.0.code.retention.bytes = 16 << 20;
    // A group that begins at the clock purges its log once, whatever its free space is.
    let node =
        timeout(LONG, builder.revisions_without_clock().solo()).await.expect("it hangs").unwrap();
    let client = node.client();
    let first = client.put("first", "1").await.unwrap();
    for _ in 0..40 {
        client.put("large", vec![7; 100 << 10]).await.unwrap();
    }
    assert_eq!(node.shared().purged(), None, "the log has enough space");

    // Leave less free disk space than the log needs. Compacting the log frees disk space; compacting history does not.
    pretend(&node, 100);
    until_it_is(&client, true).await;
    assert!(node.status().is_short_of_room);
    until("the log is never cut", || node.shared().purged() >= Some(20)).await;
    // Wait until the files of the compacted part are deleted.
    until("files of the log stay", || bytes_of_log(dir.path()) < 3 << 20).await;
    assert_eq!(client.delete("large").await.unwrap(), 1, "a delete is accepted");
    assert!(client.get("first").at(first).await.unwrap().is_some());

    // Leave enough free disk space for the log, but not for the state's tables. Now compacting history helps.
    pretend(&node, 200);
    let history_goes = async {
        loop {
            match client.get("first").at(first).await {
                Ok(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                Err(error) => return error,
            }
        }
    };
    let gone = timeout(LONG, history_goes).await.expect("history stays");
    assert!(matches!(gone.reason(), Reason::Compacted { .. }), "{gone}");
    until_it_is(&client, true).await;

    pretend(&node, 400);
    until_it_is(&client, false).await;
    assert!(!node.status().is_short_of_room);
    node.shutdown().await.unwrap();
}

/// The state's file cannot reuse its old pages while a backup reads them, so every write makes the file grow.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_cancelled_when_the_state_file_grows_too_much() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    client.put("k", vec![7; 10_000]).await.unwrap();
    pretend(&node, 0);
    let (mut writer, mut reader) = tokio::io::duplex(100);
    let mut backup = Box::pin(node.backup(&mut writer));
    let begun = async { reader.read_u8().await.unwrap() };
    tokio::select! {
        biased;
        ended = &mut backup => panic!("{ended:?}"),
        _ = begun => {}
    }
    pretend(&node, 1000);
    until_it_is(&client, false).await;
    let is_given_up = async {
        while node.shared().state.backups_for_test() > 0 {
            client.put("large", vec![7; 100 << 10]).await.unwrap();
        }
    };
    timeout(LONG, is_given_up).await.expect("it goes on for ever");
    let mut rest = Vec::new();
    let error = tokio::select! {
        biased;
        ended = backup => ended.unwrap_err(),
        _ = reader.read_to_end(&mut rest) => panic!("the writer is still open"),
    };
    assert_eq!(error.kind(), ErrorKind::Storage);
    assert!(error.to_string().contains("grown too much"), "{error}");
    let info = node.backup(&mut Vec::new()).await.unwrap();
    assert_eq!(info.keys, 2, "the next backup succeeds");
    node.shutdown().await.unwrap();
}

pub(super) async fn three(dir: &Path, edit: impl Fn(NodeBuilder) -> NodeBuilder) -> Vec<Node> {
    let addresses = free_addresses(3);
    let start = |index: usize| {
        let builder = Node::builder(dir.join(index.to_string())).heartbeat(HEARTBEAT);
        edit(builder.listen(&*addresses[index])).form(addresses.clone())
    };
    let nodes = timeout(LONG, try_join_all((0..3).map(start))).await.expect("it hangs").unwrap();
    timeout(LONG, try_join_all(nodes.iter().map(Node::ready))).await.expect("it hangs").unwrap();
    nodes
}

pub(super) fn is_leader(node: &Node) -> bool {
    node.status().leader == Some(node.id())
}

/// The log must not grow without limit for the sake of a slow but reachable follower. That follower gets a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_compacted_although_a_slow_member_needs_it() {
    let small = |_, mut builder: NodeBuilder| {
        builder.0.code.retention.bytes = 8 << 20;
        builder.snapshot_rate(200 << 20)
    };
    let mut group = Group::start_with(3, small).await;
    let slow = group.follower();
    disk(&group.data(slow)).set(Disk::Slow(Duration::from_millis(150)));
    let leader = group.node(group.leader().await);
    let (client, value) = (leader.client(), vec![7; 512 << 10]);
    let put = |number| client.put(format!("k{number}"), value.clone()).timeout(3 * LONG);
    let applied = |node: &Node| node.status().applied_index.unwrap_or(0);
    // A snapshot is installed as a new state, which the file `CURRENT` then names.
    let current_state = || std::fs::read(group.data(slow).join("CURRENT")).unwrap();
    let first_state = current_state();
    // On a busy machine the leader can be so slow that the member keeps up with it. Write until it has fallen behind.
    let falls_behind = async {
        while current_state() == first_state {
            try_join_all((0..64).map(|number| put(number).into_future())).await.unwrap();
            let last = applied(leader);
            until("the slow member catches up", || applied(group.node(slow)) >= last).await;
        }
    };
    timeout(3 * LONG, falls_behind).await.expect("the slow member gets no snapshot");
    group.shutdown().await;
}

/// A member without disk space for a snapshot must keep its state and vote, and catch up once it has space again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_disk_space_for_a_snapshot_keeps_running_and_catches_up_later() {
    let mut group = Group::start_with(3, |_, builder| builder.snapshot_every(50)).await;
    let follower = group.follower();
    let (away, disk) = (group.node(follower), disk(&group.data(follower)));
    pretend(away, 90);
    disk.set(Disk::Holds);
    let leader = group.node(group.leader().await);
    for number in 0..300 {
        leader.client().put(format!("k{number}"), "v").await.unwrap();
    }
    let last = leader.status().applied_index;
    until("the log is cut", || leader.shared().purged() > Some(20)).await;
    disk.set(Disk::Works);
    // During this wait the leader offers the member snapshots that do not fit on its disk. The member must not fail.
    let failed = timeout(HEARTBEAT * 20, away.failed()).await;
    assert!(failed.is_err(), "{failed:?}");
    assert!(away.status().applied_index < last);
    pretend(away, 900);
    until("it comes as far", || away.status().applied_index >= last).await;
    group.shutdown().await;
}

/// While the quota is used up, only writes that need space are refused. Reads and deletes still work.
#[tokio::test]
async fn a_used_up_quota_stops_writes_until_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Node::builder(dir.path()).heartbeat(HEARTBEAT).quota(4 << 20);
    let node = timeout(LONG, builder.keep_revisions(5).solo()).await.expect("it hangs").unwrap();
    let client = node.client();
    let value = "v".repeat(64 << 10);
    let mut written = 0;
    let refused = loop {
        match client.put(format!("k{written}"), value.clone()).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        assert!(written < 2000, "nothing stops it");
    };
    assert_eq!((refused.kind(), refused.may_have_applied()), (ErrorKind::NoSpace, false));
    let status = node.status();
    assert!(status.is_short_of_room && status.bytes_in_use >= status.quota, "{status:?}");
    assert!(status.bytes_in_use <= status.bytes_on_disk, "{status:?}");
    let lease = client.lease_grant(Duration::from_secs(60)).await.unwrap_err();
    assert_eq!(lease.kind(), ErrorKind::NoSpace);
    assert_eq!(client.get("k0").await.unwrap().unwrap().value, value);

    assert_eq!(client.delete(KeyRange::prefix("k")).await.unwrap(), written);
    // Deleted data is history now, which is compacted automatically.
    let writes = async {
        while client.put("again", "1").await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, writes).await.expect("there is space");
    assert!(!node.status().is_short_of_room);
    node.shutdown().await.unwrap();
    let error = Node::builder(dir.path()).quota(4096).solo().await.unwrap_err();
    assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_gives_way_before_a_write_is_refused() {
    let (dir, hour) = (tempfile::tempdir().unwrap(), Duration::from_secs(3600));
    let builder = |name| Node::builder(dir.path().join(name)).heartbeat(HEARTBEAT).quota(4 << 20);
    for builder in [builder("default"), builder("explicit").keep_history(hour)] {
        let node = timeout(LONG, builder.solo()).await.expect("it hangs").unwrap();
        let (client, value) = (node.client(), "v".repeat(64 << 10));
        let first = client.put("k", "").await.unwrap();
        // All values but the last are history, and together they are five times the quota.
        for _ in 0..40 {
            let puts = (0..8).map(|_| client.put("k", value.clone()).into_future());
            try_join_all(puts).await.unwrap();
            assert!(node.status().bytes_in_use < 6 << 20);
        }
        assert_eq!(client.get("k").at(first).await.unwrap_err().kind(), ErrorKind::Compacted);
        node.shutdown().await.unwrap();
    }
}

/// An application may compact history itself, for example up to the revision of its slowest reader. The leader must
/// still compact the later history automatically.
#[tokio::test]
async fn history_is_compacted_automatically_although_the_application_compacts_too() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Node::builder(dir.path()).heartbeat(HEARTBEAT);
    let node = builder.keep_history(Duration::from_secs(1)).solo();
    let node = timeout(LONG, node).await.expect("it hangs").unwrap();
    let client = node.client();
    try_join_all((0..1000).map(|_| client.put("k", "v").into_future())).await.unwrap();
    for revision in 2.. {
        assert!(revision < 500, "the rest stays");
        tokio::time::sleep(Duration::from_millis(20)).await;
        // The call fails once the automatic compaction has passed the revision that the application asks for.
        if client.compact(Revision::from(revision)).await.is_err() {
            break;
        }
    }
    node.shutdown().await.unwrap();
}

/// Only the leader measures the time by which history ages. A member that loses the leadership keeps the time that it
/// has measured, and continues from there when it leads again. So short terms add up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_is_compacted_although_the_leader_changes_often() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = three(dir.path(), |it| it.keep_history(Duration::from_secs(2))).await;
    let client = nodes[0].client();
    let first = client.put("k", "old").await.unwrap();
    client.put("k", "new").await.unwrap();
    let is_gone = async {
        for next in nodes.iter().cycle() {
            // The leader updates the age of the history each time it has led for 200 ms, a tenth of the retention time.
            // Change the leader every 150 ms, so that no single term is long enough for an update.
            tokio::time::sleep(Duration::from_millis(150)).await;
            if let Some(leader) = nodes.iter().find(|it| is_leader(it)) {
                let _ = leader.shared().raft.trigger().transfer_leader(next.id().get()).await;
            }
            if client.get("k").at(first).await.is_err_and(|it| it.kind() == ErrorKind::Compacted) {
                return;
            }
        }
    };
    timeout(3 * LONG, is_gone).await.expect("history stays for ever");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_nearly_full_disk_hands_over_only_when_a_majority_has_space() {
    // A long heartbeat keeps a busy machine from causing an election.
    let heartbeat = Duration::from_millis(500);
    let mut group = Group::start(3, heartbeat).await;
    let first = group.leader().await;
    let [leader, second, third] = [0, 1, 2].map(|it| group.node((first + it) % 3));
    let term = leader.status().term;
    // This is enough to raise no alarm, but too little to end one.
    pretend(second, 300);
    pretend(third, 1000);
    pretend(leader, 100);
    until_it_is(&third.client(), true).await;
    tokio::time::sleep(heartbeat * 10).await;
    assert!(!leader.shared().leader.was_handed_over(term));

    pretend(second, 1000);
    until_it_is(&third.client(), false).await;
    until_it_is(&leader.client(), false).await;
    assert!(!is_leader(leader));
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_used_up_quota_causes_no_hand_over() {
    let mut group = Group::start_with(3, |_, it| it.quota(4 << 20)).await;
    group.running().for_each(|node| pretend(node, 1000));
    let client = group.node(0).client();
    for key in 0.. {
        let put = client.put(format!("k{key}"), vec![7; 512 << 10]).await;
        if put.is_err_and(|error| error.kind() == ErrorKind::NoSpace) {
            break;
        }
    }
    let leader = group.node(group.leader().await);
    let term = leader.status().term;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(!leader.shared().leader.was_handed_over(term));
    group.shutdown().await;
}
