//! Joining, promoting, replacing and removing members of a running group.

use crate::kit::group::Nodes;
use crate::kit::load::Load;
use crate::kit::{HEARTBEAT, PATIENCE, addresses, is_thorough};
use quorate::admin::{Backup, Status};
use quorate::{Client, KeyRange, Node, NodeBuilder, NodeId, Reason};
use std::path::PathBuf;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

/// The directory and address of a node that joins later.
struct Newcomer {
    dir: TempDir,
    address: String,
}

impl Newcomer {
    fn new() -> Self {
        Self::at(addresses(1).remove(0))
    }

    fn at(address: String) -> Self {
        Self { dir: tempfile::tempdir().unwrap(), address }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("node")
    }

    fn builder(&self) -> NodeBuilder {
        Node::builder(self.data()).listen(&self.address).heartbeat(HEARTBEAT).patience(PATIENCE)
    }

    async fn join(&self, seeds: &[String]) -> Node {
        let node = self.builder().join(seeds).await.unwrap();
        node.ready().await.unwrap();
        node
    }
}

/// The ids of the voters, in order.
async fn voters(client: &Client) -> Vec<NodeId> {
    let members = client.members().await.unwrap();
    members.into_iter().filter(|it| it.is_voter).map(|it| it.id).collect()
}

/// Waits until all nodes have applied the same index, and checks that their state hashes are equal.
async fn are_equal(nodes: &[&Node]) {
    let started = Instant::now();
    loop {
        let all: Vec<Status> = nodes.iter().map(|node| node.status()).collect();
        if all.iter().all(|it| it.applied_index == all[0].applied_index) {
            assert!(all.iter().all(|it| it.state_hash == all[0].state_hash), "{all:?}");
            return;
        }
        assert!(started.elapsed() < PATIENCE, "the members do not reach the same index: {all:?}");
        sleep(HEARTBEAT / 5).await;
    }
}

async fn fails(node: &Node) -> Reason {
    timeout(PATIENCE, node.failed()).await.expect("the node ends").reason().clone()
}

/// A client learns the addresses of new members, and keeps working when all members that it first knew are gone. If a
/// change removes the member that was asked and its reply is lost, the client retries the change.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_works_after_all_members_that_it_first_knew_are_replaced() {
    let mut group = Nodes::start(3).await;
    let seeds = group.addresses.clone();
    let client = Client::connect(seeds.clone()).await.unwrap();
    let session = client.session(PATIENCE).await.unwrap();
    let mut watch = client.watch("k").await.unwrap();
    let mut newcomers = Vec::new();
    for old in 0..3 {
        let newcomer = Newcomer::new();
        let node = newcomer.join(&seeds[old..]).await;
        let (id, is_voter) = (group.node(old).id(), node.id());
        client.replace_member(id).with(is_voter).timeout(PATIENCE).await.unwrap();
        assert_eq!(voters(&client).await.len(), 3);
        // The removed member still runs, and reports that it was removed.
        assert!(matches!(fails(group.node(old)).await, Reason::MemberRemoved { .. }));
        client.put("k", format!("{old}")).timeout(PATIENCE).await.unwrap();
        assert_eq!(watch.recv().await.unwrap().events.len(), 1);
        group.drop_node(old);
        newcomers.push((newcomer, node));
    }
    client.put("k", "all").await.unwrap();
    let seen = timeout(PATIENCE, watch.recv()).await.expect("the watch delivers nothing").unwrap();
    assert_eq!(seen.events.len(), 1);
    assert_eq!(client.get("k").await.unwrap().unwrap().version, 4);
    assert!(session.is_alive());
    for (_, node) in newcomers {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_and_is_promoted_to_the_fourth_voter() {
    let trio = Nodes::start(3).await;
    trio.client(0).put("before", "v").await.unwrap();
    let newcomer = Newcomer::new();
    let node = newcomer.join(&trio.addresses).await;
    assert!(node.id().get() > 1023, "{:?}", node.id());
    assert_eq!(node.status().group, trio.group());
    assert_eq!(node.client().get("before").await.unwrap().unwrap().value, "v");

    // The new member has all data, and is not a voter yet.
    let founders = voters(&trio.client(1)).await;
    assert_eq!(founders.len(), 3);
    let members = node.client().members().await.unwrap();
    let new = members.iter().find(|it| it.id == node.id()).unwrap();
    assert!(!new.is_voter && !new.is_leader && new.address == newcomer.address, "{new:?}");
    assert_eq!(members.iter().filter(|it| it.is_leader).count(), 1);

    trio.client(1).promote_member(node.id()).await.unwrap();
    trio.client(2).promote_member(node.id()).await.expect("promoting a voter again fails");
    assert_eq!(voters(&node.client()).await, [&founders[..], &[node.id()]].concat());
    node.client().put("after", "v").await.unwrap();
    are_equal(&[trio.node(0), trio.node(1), trio.node(2), &node]).await;

    // After a restart it is the same member, with any list of addresses.
    let id = node.id();
    node.shutdown().await.unwrap();
    let list = [&trio.addresses[..], std::slice::from_ref(&newcomer.address)].concat();
    let node = newcomer.builder().form(list).await.unwrap();
    assert_eq!(node.id(), id);
    node.ready().await.unwrap();
    node.shutdown().await.unwrap();
    let node =
        newcomer.builder().join(["127.0.0.1:9"]).await.expect("a member contacts its seeds again");
    assert_eq!(node.id(), id);
    node.ready().await.unwrap();
    are_equal(&[trio.node(0), trio.node(1), trio.node(2), &node]).await;
    node.shutdown().await.unwrap();
    trio.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_data_can_be_replaced_while_clients_keep_writing() {
    let mut trio = Nodes::start(3).await;
    let (leader, _) = trio.leader_and_term().await;
    let lost = (0..3).find(|member| trio.node(*member).id() != leader).unwrap();
    let id = trio.node(lost).id();
    let others: Vec<usize> = (0..3).filter(|member| *member != lost).collect();
    let load = Load::start(others.iter().map(|member| trio.client(*member)));
    load.wait_for_writes(20).await;
    trio.stop(lost).await;
    // Keep the old directory, to start it again at the end.
    let attic = tempfile::tempdir().unwrap();
    std::fs::rename(trio.data(lost), attic.path().join("node")).unwrap();

    // With an empty directory it cannot return under its old id.
    let refused = trio.try_start(lost).await.unwrap_err();
    assert_eq!(*refused.reason(), Reason::IncarnationRefused { node: id });
    trio.wipe(lost);

    // It can join as a new member at the same address.
    let newcomer = Newcomer::at(trio.addresses[lost].clone());
    let node = newcomer.join(&trio.addresses).await;
    let client = trio.client(others[0]);
    client.replace_member(id).await.unwrap();
    client.replace_member(id).with(node.id()).await.expect("repeating the replacement fails");
    // Without the new id, the call cannot tell whether the old member was replaced or only removed.
    let again = client.replace_member(id).await.unwrap_err();
    assert_eq!(*again.reason(), Reason::MemberNotFound { node: id });
    let now = voters(&client).await;
    assert!(now.len() == 3 && now.contains(&node.id()) && !now.contains(&id), "{now:?}");
    load.wait_for_writes(20).await;
    load.end(&node.client()).await;
    are_equal(&[trio.node(others[0]), trio.node(others[1]), &node]).await;

    // The new member has a vote: with one of the others it is a majority.
    trio.stop(others[0]).await;
    node.client().put("with the new one", "v").await.unwrap();
    node.shutdown().await.unwrap();
    trio.start_all_but(lost).await;

    // The old directory is started again. Its node fails and reports that it was removed.
    let old = Node::builder(attic.path().join("node")).listen(&trio.addresses[lost]);
    let old = old.heartbeat(HEARTBEAT).form(trio.addresses.clone()).await.unwrap();
    assert_eq!(fails(&old).await, Reason::MemberRemoved { node: id });
    old.shutdown().await.unwrap();
    trio.client(others[0]).put("goes on", "v").await.unwrap();
    trio.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_twice_with_the_same_data_directory_adds_only_one_member() {
    let trio = Nodes::start(3).await;
    let newcomer = Newcomer::new();
    // The first join is cancelled before its reply, in most cases.
    let hurried = newcomer.builder().patience(HEARTBEAT);
    drop(timeout(HEARTBEAT, hurried.join(&trio.addresses)).await);
    // A start that is dropped closes its port in the background.
    crate::kit::wait_for("the port is free", || {
        std::net::TcpListener::bind(&newcomer.address).ok()
    });
    let node = newcomer.join(&trio.addresses).await;
    let members = trio.client(0).members().await.unwrap();
    assert_eq!(
        members.iter().filter(|it| it.address == newcomer.address).count(),
        1,
        "{members:?}"
    );
    assert_eq!(members.len(), 4);

    // A removed member fails. It reports the same after a restart.
    let id = node.id();
    let client = node.client();
    client.put("watched", "before").await.unwrap();
    let mut watch = client.watch(KeyRange::key("watched")).await.unwrap();
    trio.client(0).remove_member(id).await.unwrap();
    let ended = timeout(HEARTBEAT * 200, watch.recv())
        .await
        .expect("the watch of a removed member does not end");
    assert_eq!(*ended.unwrap_err().reason(), Reason::MemberRemoved { node: id });
    trio.client(1).remove_member(id).await.expect("removing a member again fails");
    assert_eq!(fails(&node).await, Reason::MemberRemoved { node: id });
    node.shutdown().await.unwrap();
    let node = newcomer.builder().join(&trio.addresses).await.unwrap();
    assert_eq!(node.id(), id);
    let error = node.ready().await.unwrap_err();
    assert_eq!(*error.reason(), Reason::MemberRemoved { node: id });
    node.shutdown().await.unwrap();

    // An empty directory at the same address becomes a new member.
    std::fs::remove_dir_all(newcomer.data()).unwrap();
    let node = newcomer.join(&trio.addresses).await;
    assert!(node.id() > id, "a node id was used again");
    node.client().put("k", "v").await.unwrap();
    are_equal(&[trio.node(0), trio.node(1), trio.node(2), &node]).await;
    node.shutdown().await.unwrap();
    trio.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_changes_that_risk_the_quorum_are_refused() {
    let mut trio = Nodes::start(3).await;
    let client = trio.client(0);
    let ids = voters(&client).await;
    let missing = client.promote_member(99).await.unwrap_err();
    assert_eq!(*missing.reason(), Reason::MemberNotFound { node: 99.into() });
    let missing = client.remove_member(99).await.unwrap_err();
    assert_eq!(*missing.reason(), Reason::MemberNotFound { node: 99.into() });
    let nobody = client.replace_member(ids[2]).await.unwrap_err();
    assert!(matches!(nobody.reason(), Reason::BadMembers { .. }), "{nobody}");

    // A learner that is down cannot be promoted.
    let newcomer = Newcomer::new();
    let node = newcomer.join(&trio.addresses).await;
    let id = node.id();
    node.shutdown().await.unwrap();
    let is_silent = async || {
        let members = client.members().await.unwrap();
        let learner = members.into_iter().find(|it| it.id == id).unwrap();
        learner.silent_for.is_none_or(|silent| silent > HEARTBEAT * 10)
    };
    let started = Instant::now();
    while !is_silent().await {
        assert!(started.elapsed() < PATIENCE, "the leader still hears from the stopped learner");
        sleep(HEARTBEAT).await;
    }
    // If the deadline passes during an attempt, the error only says that.
    let error = loop {
        let error = client.promote_member(id).timeout(HEARTBEAT * 4).await.unwrap_err();
        if !matches!(error.reason(), Reason::DeadlinePassed { .. }) {
            break error;
        }
        assert!(started.elapsed() < PATIENCE, "the error never names the reason");
    };
    assert_eq!(*error.reason(), Reason::NotCaughtUp { node: id, behind: None });
    assert!(error.is_retryable());

    // With one of three members down, neither of the others can be removed.
    trio.stop(2).await;
    let refused = client.remove_member(ids[1]).await.unwrap_err();
    assert!(matches!(refused.reason(), Reason::QuorumAtRisk { .. }), "{refused}");
    assert!(!refused.is_retryable() && !refused.may_have_applied());
    client.put("k", "v").await.unwrap();
    // The member that is down can be removed.
    client.remove_member(ids[2]).await.unwrap();
    let nobody =
        client.replace_member(ids[2]).await.expect_err("a member was replaced without a successor");
    assert_eq!(*nobody.reason(), Reason::MemberNotFound { node: ids[2] });
    assert_eq!(voters(&client).await, ids[..2]);
    client.put("k", "w").await.unwrap();
    trio.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_leader_stops_and_the_remaining_members_keep_accepting_writes() {
    let mut trio = Nodes::start(3).await;
    let (leader, _) = trio.leader_and_term().await;
    let member = (0..3).find(|member| trio.node(*member).id() == leader).unwrap();
    let others: Vec<usize> = (0..3).filter(|other| *other != member).collect();
    let load = Load::start(others.iter().map(|other| trio.client(*other)));
    load.wait_for_writes(10).await;
    trio.client(member).remove_member(leader).await.unwrap();
    assert_eq!(fails(trio.node(member)).await, Reason::MemberRemoved { node: leader });
    load.wait_for_writes(10).await;
    load.end(&trio.client(others[0])).await;
    assert_eq!(voters(&trio.client(others[1])).await.len(), 2);
    trio.stop(member).await;
    are_equal(&[trio.node(others[0]), trio.node(others[1])]).await;
    trio.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn joins_with_wrong_settings_or_addresses_are_refused() {
    let trio = Nodes::start(3).await;
    let newcomer = Newcomer::new();
    let timing = newcomer.builder().heartbeat(HEARTBEAT * 2).join(&trio.addresses).await;
    assert_eq!(*timing.unwrap_err().reason(), Reason::TimingDiffers);
    let name = newcomer.builder().group_name("another").join(&trio.addresses).await.unwrap_err();
    assert!(matches!(name.reason(), Reason::FoundersDiffer { .. }), "{name}");
    let alone = newcomer.builder().join([&newcomer.address]).await.unwrap_err();
    assert!(matches!(alone.reason(), Reason::BadMembers { .. }), "{alone}");
    // Messages to the new node would reach another member. This holds for any member, whether it leads or not.
    for taken in &trio.addresses {
        let twice = newcomer.builder().advertise(taken).join(&trio.addresses);
        let twice = timeout(PATIENCE, twice).await.expect("the join does not end").unwrap_err();
        assert!(matches!(twice.reason(), Reason::BadMembers { .. }), "{twice}");
        assert!(twice.to_string().contains(&format!("is at {taken} and answers")), "{twice}");
        assert!(!twice.is_retryable(), "{twice}");
    }
    let silent = newcomer.builder().patience(HEARTBEAT).join(["127.0.0.1:9"]).await.unwrap_err();
    assert!(matches!(silent.reason(), Reason::Unreachable { .. }), "{silent}");

    let solo = tempfile::tempdir().unwrap();
    let solo = Node::builder(solo.path()).listen("0.0.0.0:0").plaintext().heartbeat(HEARTBEAT);
    let solo = solo.solo().await.unwrap();
    // This member does not know at which of its addresses others reach it.
    let seed = format!("127.0.0.1:{}", solo.local_address().unwrap().port());
    let refused = newcomer.builder().join([seed]).await.unwrap_err();
    assert!(matches!(refused.reason(), Reason::FoundersDiffer { .. }), "{refused}");
    solo.shutdown().await.unwrap();
    assert_eq!(
        trio.client(0).members().await.unwrap().len(),
        3,
        "a refused node has become a member"
    );

    // A member that restarts with another heartbeat is refused too. It learns the reason although learners do not ask
    // for votes.
    let joined = newcomer.builder().join(&trio.addresses).await.unwrap();
    joined.ready().await.unwrap();
    joined.shutdown().await.unwrap();
    trio.client(0).put("missed", "v").await.unwrap();
    let changed = newcomer.builder().heartbeat(HEARTBEAT * 2).join(&trio.addresses).await.unwrap();
    let refused = timeout(PATIENCE, changed.ready())
        .await
        .expect("the member does not learn the reason")
        .unwrap_err();
    assert_eq!(*refused.reason(), Reason::TimingDiffers);
    changed.shutdown().await.unwrap();

    // The directory of a founder can be started with `join` too, and stays the same member.
    let mut trio = trio;
    let id = trio.node(1).id();
    trio.stop(1).await;
    let node = trio.builder(1).join(&trio.addresses).await.unwrap();
    assert_eq!(node.id(), id);
    trio.nodes[1] = Some(node);
    trio.node(1).ready().await.unwrap();
    trio.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joins_after_the_log_was_purged_gets_a_snapshot() {
    let group = Nodes::start_with(3, 100).await;
    let client = group.client(0);
    for number in 0..if is_thorough() { 400 } else { 200 } {
        client.put(format!("k{}", number % 50), format!("{number}")).await.unwrap();
    }
    let newcomer = Newcomer::new();
    let node = newcomer.builder().snapshot_every(100).join(&group.addresses).await.unwrap();
    node.ready().await.unwrap();
    client.promote_member(node.id()).await.unwrap();
    let read = node.client().range(KeyRange::prefix("k")).await.unwrap();
    assert_eq!(read.count, 50);
    are_equal(&[group.node(0), group.node(1), group.node(2), &node]).await;
    node.shutdown().await.unwrap();
    group.shutdown().await;
}

/// The log of a restored group does not contain the restored state, so a new member needs a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joins_a_restored_group_gets_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let source = Node::builder(dir.path().join("source")).solo().await.unwrap();
    for number in 0..20 {
        source.client().put(format!("k{number}"), "v").await.unwrap();
    }
    let mut backup = Vec::new();
    source.backup(&mut backup).await.unwrap();
    source.shutdown().await.unwrap();
    let path = dir.path().join("backup");
    std::fs::write(&path, backup).unwrap();

    let addresses = addresses(3);
    let start = async |founder: usize| {
        let data = dir.path().join(format!("founder-{founder}"));
        Backup::restore(&path, &data).await.unwrap();
        let builder = Node::builder(data).listen(&addresses[founder]).heartbeat(HEARTBEAT);
        builder.form(addresses.clone()).await.unwrap()
    };
    let (first, second, third) = futures::join!(start(0), start(1), start(2));
    let newcomer = Newcomer::new();
    // The node joins at once, before any member has purged its log.
    let node = newcomer.join(&addresses).await;
    assert_eq!(node.client().range(KeyRange::prefix("k")).await.unwrap().count, 20);
    first.client().put("after", "v").await.unwrap();
    are_equal(&[&first, &second, &third, &node]).await;
    second.client().promote_member(node.id()).await.unwrap();

    // A directory with a restored backup cannot join a group.
    let restored = Newcomer::new();
    Backup::restore(&path, restored.data()).await.unwrap();
    let refused = restored.builder().join(&addresses).await.unwrap_err();
    assert!(matches!(refused.reason(), Reason::BadMembers { .. }), "{refused}");
    for node in [first, second, third, node] {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn idle_clients_follow_when_each_member_is_replaced_and_shut_down() {
    let mut trio = Nodes::start(3).await;
    let mut clients = Vec::new();
    for address in &trio.addresses {
        clients.push(Client::connect([address]).await.unwrap());
    }
    let mut successors = Vec::new();
    for member in (0..3).rev() {
        let old = trio.nodes[member].take().unwrap();
        let newcomer = Newcomer::new();
        let new = newcomer.join(&trio.addresses).await;
        let replace = async || new.client().replace_member(old.id()).with(new.id()).await;
        quorate_test_kit::eventually("the replacement", replace).await;
        let _ = old.shutdown().await;
        successors.push((new, newcomer));
    }
    for client in clients {
        client.put("key", "").await.unwrap();
    }
}

#[tokio::test]
async fn idle_clients_follow_when_their_member_is_killed_before_their_regular_check() {
    let (founder, stays_longer, newcomer) = (Newcomer::new(), Newcomer::new(), Newcomer::new());
    let seeds = [founder.address.clone()];
    let first = founder.builder().form(&seeds).await.unwrap();
    let known = stays_longer.join(&seeds).await;
    first.shutdown().await.unwrap();
    let first = founder.join(std::slice::from_ref(&stays_longer.address)).await;
    let client = Client::connect(&seeds).await.unwrap();
    let new = newcomer.join(&seeds).await;
    let replace = async || new.client().replace_member(first.id()).with(new.id()).await;
    quorate_test_kit::eventually("the replacement", replace).await;
    drop(first);
    // A request would make the client look for members, so the test cannot poll.
    sleep(std::time::Duration::from_secs(3)).await;
    drop(known);
    client.put("key", "").await.unwrap();
}
