//! Tests of what a member reports: the leader in its status, its log messages, and the error after a panic.

use super::*;
use crate::logging::tests::{process_log, warnings};
use std::io::Write;
use std::process::Command as Process;
use tokio::time::{Instant, sleep};

/// The environment variable that marks the child process in which `is_alone` runs a single test.
const ALONE: &str = "QUORATE_TEST_ALONE";

impl Group {
    /// The leader that the member with this index reports in its status.
    fn named(&self, index: usize) -> Option<NodeId> {
        self.node(index).status().leader
    }
}

/// If the status kept naming the last known leader, a readiness probe that reads the status would succeed during a
/// whole outage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_has_no_leader_while_there_is_no_majority() {
    let mut group = Group::start(3, HEARTBEAT).await;
    let leader = group.leader().await;
    let (second, third) = ((leader + 1) % 3, (leader + 2) % 3);
    group.stop(second).await;
    group.stop(third).await;
    until("a leader that no majority answers", || group.named(leader).is_none()).await;
    let refused = group.node(leader).client().put("k", "v").timeout(HEARTBEAT * 4).await;
    refused.unwrap_err();

    group.restart(second).await;
    let both = [leader, second];
    let mut again = None;
    until("the two name the same", || {
        again = group.named(leader);
        again.is_some() && again == group.named(second)
    })
    .await;
    group.node(second).client().put("k", "v").await.unwrap();

    // Drop the leader. The remaining follower must stop reporting a leader.
    let gone = both.into_iter().find(|index| Some(group.node(*index).id()) == again).unwrap();
    let left = both.into_iter().find(|index| *index != gone).unwrap();
    drop(group.nodes[gone].take());
    until("a follower without a leader", || group.named(left).is_none()).await;

    // A restarted member remembers the leader of the last term, possibly itself, but must not report it as the current
    // leader.
    group.stop(left).await;
    for index in [left, gone] {
        // The directory and port of a dropped node are free after a moment.
        until("its directory is free", || DirectoryLock::take(&group.data(index)).is_ok()).await;
        group.restart(index).await;
        assert_eq!(group.named(index), None, "it was just started, and alone");
        group.stop(index).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_keeps_the_leader_while_the_group_is_idle() {
    let mut group = Group::start(3, HEARTBEAT * 2).await;
    let dir = group.dir.path().join("learner");
    let learner = Node::builder(dir).listen(free_addresses(1).remove(0));
    let learner = learner.heartbeat(HEARTBEAT * 2);
    group.nodes.push(Some(learner.join(group.addresses.clone()).await.unwrap()));
    let alone = tempfile::tempdir().unwrap();
    let alone = solo(alone.path()).await.unwrap();
    // Stay idle for much longer than the election timeout. Without writes, the leader sends only heartbeats.
    sleep(3 * group.node(0).shared().timing.patience()).await;
    let all_name_one = || {
        let named: Vec<_> = (0..4).map(|index| group.named(index)).collect();
        named[0].is_some() && named.iter().all(|it| *it == named[0])
    };
    until("all name the same, the learner too", all_name_one).await;
    assert_eq!(alone.status().leader, Some(alone.id()));
    alone.shutdown().await.unwrap();
}

/// Runs `test` again in a child process, where no other test writes log records. Returns `true` in the child, and
/// `false` in the parent after the child has passed.
pub(super) fn is_alone(test: &str) -> bool {
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let test = format!("node::tests::{test}");
    let mut process = Process::new(std::env::current_exe().unwrap());
    let process = process.args(["--exact", &test, "--nocapture"]).env(ALONE, "1");
    let output = process.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(text.contains("1 passed"), "{text}");
    false
}

async fn first_message_of_a_client() -> Vec<u8> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, mut message) = (listener.local_addr().unwrap().to_string(), Vec::new());
    let receive = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        tokio::io::AsyncReadExt::read_buf(&mut socket, &mut message).await.unwrap();
    };
    tokio::select! {
        () = receive => {}
        _ = async { Client::connect([address]).await } => panic!("the client has not called"),
    }
    message
}

/// Uses a group like an application does, through a member and through a remote client.
async fn work(group: &Group) {
    let local = group.node((group.leader().await + 1) % 3).client();
    let remote = Client::connect(group.addresses.clone()).await.unwrap();
    for client in [local, remote] {
        let mut watch = client.watch("k").await.unwrap();
        let session = client.session(Duration::from_secs(60)).await.unwrap();
        let begun = Instant::now();
        let mut number = 0;
        while begun.elapsed() < Duration::from_secs(2) {
            number += 1;
            let written = client.put("k", number.to_string()).await.unwrap();
            assert_eq!(watch.recv().await.unwrap().revision, written);
            client.get("k").await.unwrap();
            client.get("k").consistency(Consistency::Serializable).await.unwrap();
            // Drop a request before it is answered.
            let _ = timeout(Duration::from_micros(50), client.put("given up", "v")).await;
            sleep(Duration::from_millis(50)).await;
        }
        session.close().await.unwrap();
    }
    // Callers give up before their first message is answered.
    let greeting = first_message_of_a_client().await;
    for _ in 0..50 {
        std::net::TcpStream::connect(&group.addresses[0]).unwrap().write_all(&greeting).unwrap();
    }
    Client::connect([group.addresses[0].clone()]).await.unwrap().get("k").await.unwrap();
    // Open many connections that do not speak quorate's protocol.
    for _ in 0..50 {
        let mut stranger = std::net::TcpStream::connect(&group.addresses[0]).unwrap();
        stranger.write_all(b"GET / HTTP/1.1\r\nHost: a port scanner\r\n\r\n").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_group_logs_nothing_after_its_start() {
    if !is_alone("reports::a_healthy_group_logs_nothing_after_its_start") {
        return;
    }
    let records = process_log();
    // Use a long heartbeat, so that the members log nothing if the test machine stalls for a second.
    let group = Group::start(3, Duration::from_secs(1)).await;
    let know_leader = || records.containing(&["the group has a leader"]).len() == 3;
    until("each has logged its leader", know_leader).await;
    let others = |line: &String| !line.contains(" quorate::");
    let started = records.take();
    assert!(!started.iter().any(others), "{started:#?}");
    work(&group).await;
    assert_eq!(records.take(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_down_is_logged_once_and_once_when_it_is_back() {
    if !is_alone("reports::a_member_that_is_down_is_logged_once_and_once_when_it_is_back") {
        return;
    }
    let records = process_log();
    let mut group = Group::start(3, Duration::from_millis(100)).await;
    let down = (group.leader().await + 1) % 3;
    let address = group.addresses[down].clone();
    let others = [(down + 1) % 3, (down + 2) % 3].map(|index| group.node(index).id());
    let of = |text: &str| {
        let of = |node: NodeId| records.containing(&[text, &address, &format!(" node={node} ")]);
        others.map(|node| of(node).len())
    };
    records.take();
    group.stop(down).await;
    until("both miss it", || of("a member is not reached") == [1, 1]).await;
    // The leader calls the stopped member ten times a second. These failed calls must add no log records.
    sleep(Duration::from_secs(3)).await;
    assert_eq!(of("reached"), [1, 1]);
    group.restart(down).await;
    until("both have it again", || of("a member is reached again") == [1, 1]).await;
    assert_eq!(of("reached"), [2, 2]);
    let refused = records.containing(&["a member is not reached", "unreachable: ", "refused"]);
    assert_eq!(refused.len(), 2, "each says why");
    let all = records.take();
    let is_wrong = |line: &String| line.contains("Corrupt") || !line.contains(" quorate::");
    assert!(!all.iter().any(is_wrong), "{all:#?}");
}

#[tokio::test]
async fn a_slow_disk_and_its_recovery_are_both_logged_with_the_directory_name() {
    let dir = tempfile::tempdir().unwrap();
    let name = dir.path().file_name().unwrap().to_str().unwrap().to_owned();
    let logged = |text: &str| warnings().containing(&[text, &name]).len();
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    client.put("k", "fast").await.unwrap();
    disk(dir.path()).set(Disk::Holds);
    let write = client.put("k", "slow").timeout(3 * LONG).into_future();
    let release = async {
        until("it is logged", || logged("the disk is slow") > 0).await;
        disk(dir.path()).set(Disk::Works);
    };
    futures::join!(write, release).0.unwrap();
    until("its end, too", || logged("the disk is fast enough again") > 0).await;
    assert!(
        !warnings().containing(&["writes wait for it", &name]).is_empty(),
        "what follows from it"
    );
    node.shutdown().await.unwrap();
}

/// After a panic in one of its tasks, openraft reports only a closed channel. If the member reported this error as
/// damage, an operator would replace an intact directory.
#[tokio::test]
async fn a_panic_in_a_task_of_openraft_is_reported_as_a_bug_and_not_as_damage() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let raft = node.shared().raft.clone();
    let panics = raft.external_state_machine_request(|_| panic!("this panic is part of the test"));
    panics.await.unwrap();
    let cause = timeout(LONG, node.failed()).await.expect("it hangs");
    assert!(matches!(cause.reason(), Reason::AssertionFailed { .. }), "{cause:?}");
    let text = cause.to_string();
    assert!(text.contains("this panic is part of the test"), "{text}");
    assert!(text.contains("start this member again"), "{text}");
    node.shutdown().await.unwrap();
    let node = solo(dir.path()).await.unwrap();
    node.client().put("k", "v").await.unwrap();
    node.shutdown().await.unwrap();
}
