//! Wrong lists of founders, and founders whose data directory was wiped.

use super::{Kept, builder, refused, refused_for_now};
use crate::kit::group::Nodes;
use crate::kit::{CALM, PATIENCE, addresses};
use quorate::{Consistency, Error, ErrorKind, Node, NodeId, Reason, Result};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::timeout;

/// How long a founder waits in these tests for founders that are not running.
const SHORT: Duration = Duration::from_millis(200);

async fn form(dir: &Path, own: &str, list: &[&String]) -> Result<Node> {
    builder(dir).listen(own).patience(SHORT).form(list.iter().copied()).await
}

fn is_bad_list(result: Result<Node>, text: &str) {
    let error = refused(result, ErrorKind::InvalidInput, text);
    assert!(matches!(error.reason(), Reason::BadMembers { .. }), "{error:?}");
}

#[tokio::test]
async fn an_invalid_list_of_founders_is_refused_before_the_data_directory_is_created() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut found = addresses(3);
    found.sort();
    let [a, b, c] = &found[..] else { unreachable!() };
    let text = format!("this node's own address {a} is not among the members {b}, {c}");
    is_bad_list(form(&data, a, &[b, c]).await, &text);
    let text = format!("this node's own address {a} is not among the members");
    is_bad_list(form(&data, a, &[]).await, &text);
    is_bad_list(form(&data, a, &[a, b, b]).await, &format!("{b} is listed twice"));
    is_bad_list(form(&data, a, &[a, b, a]).await, &format!("{a} is listed twice"));
    let many: Vec<String> = (1..=1024).map(|port| format!("127.0.0.1:{port}")).collect();
    let many: Vec<&String> = many.iter().chain([a]).collect();
    is_bad_list(form(&data, a, &many).await, "1025 founders are more than 1023");
    // The address that must be in the list is the advertised one, not the one that the node listens on.
    let advertised = builder(&data).listen(a).advertise("127.0.0.1:1").form([a, b]).await;
    is_bad_list(advertised, "own address 127.0.0.1:1 is not among the members");
    for wrong in ["nowhere", "127.0.0.1:", "127.0.0.1:99999", ":1"] {
        let wrong = wrong.to_owned();
        let error = refused(form(&data, a, &[a, &wrong]).await, ErrorKind::InvalidInput, &wrong);
        assert!(matches!(error.reason(), Reason::BadAddress { .. }), "{error:?}");
    }
    assert!(!data.exists(), "the data directory was created");
}

/// One process that is listed with two addresses would have two votes.
#[tokio::test]
async fn a_founder_that_is_listed_with_two_addresses_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let port = crate::kit::free_port();
    let (own, alias) = (format!("127.0.0.1:{port}"), format!("localhost:{port}"));
    let error = form(dir.path(), &own, &[&own, &alias]).await.unwrap_err();
    // If "localhost" resolves to another address first, the founder is only unreachable.
    if error.kind() != ErrorKind::Unavailable {
        let text = "are one and the same node";
        is_bad_list(Err(error), text);
    }
}

/// If founders have different lists or group names, no group forms, and each error shows both lists.
#[tokio::test]
async fn founders_with_different_member_lists_or_group_names_fail_to_form_a_group() {
    let dirs: Vec<TempDir> = (0..2).map(|_| tempfile::tempdir().unwrap()).collect();
    let found = addresses(3);
    let [a, b, c] = &found[..] else { unreachable!() };
    for _ in 0..5 {
        let patient = |dir: &TempDir, own: &String, list: &[&String]| {
            let patience = Duration::from_secs(20);
            let list: Vec<String> = list.iter().map(|address| (*address).clone()).collect();
            builder(dir.path()).listen(own).patience(patience).form(list)
        };
        let (first, second) =
            futures::join!(patient(&dirs[0], a, &[a, b]), patient(&dirs[1], b, &[a, b, c]));
        for error in [first, second] {
            let error = refused(error, ErrorKind::WrongGroup, " would found \"\" with ");
            assert!(matches!(error.reason(), Reason::FoundersDiffer { .. }), "{error:?}");
            found.iter().for_each(|it| assert!(error.to_string().contains(it), "{error}"));
        }
        let named = |dir: &TempDir, own: &String, name: &str| {
            let patience = Duration::from_secs(20);
            let list = [a.clone(), b.clone()];
            builder(dir.path()).group_name(name).listen(own).patience(patience).form(list)
        };
        let (first, second) = futures::join!(named(&dirs[0], a, "x"), named(&dirs[1], b, "y"));
        for error in [first, second] {
            let error = refused(error, ErrorKind::WrongGroup, "\"x\" with ");
            assert!(matches!(error.reason(), Reason::FoundersDiffer { .. }), "{error:?}");
            assert!(error.to_string().contains("\"y\" with "), "{error}");
        }
    }
    // The failed founding has not bound them to a group: with the same list they form one, in any order.
    let (list, turned) = ([a, b], [b, a]);
    let patient =
        |member: usize, own: &str| builder(dirs[member].path()).listen(own).patience(PATIENCE);
    let (first, second) = futures::join!(patient(0, a).form(list), patient(1, b).form(turned));
    let (first, second) = (first.unwrap(), second.unwrap());
    first.ready().await.unwrap();
    Kept::write(&first.client(), "k").await.check(&second.client()).await;
    first.shutdown().await.unwrap();
    second.shutdown().await.unwrap();
}

/// The error names the founders that are unreachable, and the data directory can be used again.
#[tokio::test]
async fn a_founder_that_cannot_reach_other_founders_names_them_in_its_error() {
    let dirs: Vec<TempDir> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut found = addresses(3);
    found.sort();
    let [a, b, c] = &found[..] else { unreachable!() };
    let all = [a, b, c];
    let alone = form(dirs[0].path(), a, &all).await;
    is_unreachable(alone, [b, c]);
    let (first, second) =
        futures::join!(form(dirs[0].path(), a, &all), form(dirs[1].path(), b, &all));
    for error in [first, second] {
        let error = refused_for_now(error, ErrorKind::Unavailable, "the group is not founded");
        assert!(error.to_string().contains(c.as_str()), "{error}");
        assert!(matches!(error.reason(), Reason::Unreachable { .. }));
    }
    let start = |member: usize| {
        let patience = Duration::from_secs(20);
        builder(dirs[member].path()).listen(all[member]).patience(patience).form(all)
    };
    let (first, second, third) = futures::join!(start(0), start(1), start(2));
    let nodes = [first.unwrap(), second.unwrap(), third.unwrap()];
    nodes[2].ready().await.unwrap();
    Kept::write(&nodes[2].client(), "k").await.check(&nodes[0].client()).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// If an address of the list leads to a member of another group, the founder refuses to start.
#[tokio::test]
async fn a_founder_refuses_to_start_if_a_listed_address_belongs_to_another_group() {
    let dir = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let found = addresses(2);
    let solo = builder(other.path()).listen(&found[1]).solo().await.unwrap();
    let kept = Kept::write(&solo.client(), "k").await;
    let started = form(dir.path(), &found[0], &[&found[0], &found[1]]).await;
    let error = refused(started, ErrorKind::WrongGroup, &found[1]);
    assert!(matches!(error.reason(), Reason::FoundersDiffer { .. }), "{error:?}");
    kept.check(&solo.client()).await;
    solo.shutdown().await.unwrap();
}

/// Heartbeat and election timeout are settings of the group: with other ones, leases would expire while their holders
/// still rely on them.
#[tokio::test]
async fn a_member_with_a_different_heartbeat_interval_is_refused() {
    let mut trio = Nodes::calm().await;
    let kept = Kept::write(&trio.client(0), "k").await;
    trio.stop(2).await;
    let leader_and_term = trio.leader_and_term().await;
    // The stopped member has an entry to catch up with.
    kept.check(&trio.client(0)).await;
    let other = trio.builder(2).heartbeat(CALM * 2);
    let other = other.form(trio.addresses.clone()).await.unwrap();
    let told = timeout(PATIENCE, other.ready())
        .await
        .expect("the member does not learn that its timing differs");
    let text = "heartbeat or election timeouts differ between the members";
    let error = refused(told, ErrorKind::WrongGroup, text);
    assert_eq!(*error.reason(), Reason::TimingDiffers);
    other.shutdown().await.unwrap();
    assert_eq!(trio.leader_and_term().await, leader_and_term, "the leader or term has changed");
    trio.start_all().await;
    kept.check(&trio.client(2)).await;
    trio.shutdown().await;
}

fn is_refused_for_its_incarnation(result: Result<Node>, node: u64) {
    let text = format!("node {node} has other data than the member of that id");
    let error = refused(result, ErrorKind::WrongGroup, &text);
    assert_eq!(*error.reason(), Reason::IncarnationRefused { node: NodeId::from(node) });
    assert!(
        error.to_string().contains("join as a new member"),
        "the error gives no advice: {error}"
    );
}

fn is_unreachable(result: Result<Node>, others: [&String; 2]) {
    let error: Error = refused_for_now(result, ErrorKind::Unavailable, "the group is not founded");
    assert!(matches!(error.reason(), Reason::Unreachable { .. }));
    for other in others {
        let text = format!("{other}: Connection refused");
        assert!(error.to_string().contains(&text), "{error}");
    }
}

/// Restarts one founder with a wiped directory: while the others run, while they are down, and after one of them is
/// back. The wiped founder never votes and never founds a second group.
async fn wiped(member: usize) {
    let mut trio = Nodes::calm().await;
    let (group, id) = (trio.group(), member as u64 + 1);
    let kept = Kept::write(&trio.client(0), "k").await;
    let others: Vec<usize> = (0..3).filter(|other| *other != member).collect();
    let wiped = |trio: &Nodes| trio.builder(member).patience(SHORT).form(trio.addresses.clone());

    trio.stop(member).await;
    trio.wipe(member);
    let term = trio.leader_and_term().await;
    is_refused_for_its_incarnation(wiped(&trio).await, id);
    is_refused_for_its_incarnation(wiped(&trio).await, id);
    kept.check(&trio.client(others[0])).await;
    assert_eq!(trio.leader_and_term().await, term, "the leader or term has changed");

    for other in &others {
        trio.stop(*other).await;
    }
    let silent = [&trio.addresses[others[0]], &trio.addresses[others[1]]];
    is_unreachable(wiped(&trio).await, silent);
    // The result is the same whether the directory was wiped again or is left from the previous attempt.
    trio.wipe(member);
    is_unreachable(wiped(&trio).await, silent);

    // One other member is back. It has no majority, but it knows the group. It also answers if it starts while the
    // wiped founder waits.
    let patient = trio.builder(member).patience(Duration::from_secs(30));
    let waiting = patient.form(trio.addresses.clone());
    let (refused, back) = futures::join!(waiting, trio.try_start(others[0]));
    is_refused_for_its_incarnation(refused, id);
    trio.nodes[others[0]] = Some(back.unwrap());
    is_refused_for_its_incarnation(wiped(&trio).await, id);

    // The group is the same as before, with all its data.
    trio.nodes[others[1]] = Some(trio.try_start(others[1]).await.unwrap());
    for other in &others {
        trio.node(*other).ready().await.unwrap();
        kept.check(&trio.client(*other)).await;
    }
    assert_eq!(trio.group(), group);
    is_refused_for_its_incarnation(wiped(&trio).await, id);
    trio.shutdown().await;
}

#[tokio::test]
async fn a_founder_that_restarts_with_a_wiped_data_directory_is_refused() {
    wiped(2).await;
}

/// The first founder is special: it writes the founding record if it finds that all founders are new.
#[tokio::test]
async fn the_first_founder_is_refused_after_a_wipe_and_founds_no_second_group() {
    wiped(0).await;
}

/// Two wiped founders of three are a majority, but must not found a group while the third still has its data.
#[tokio::test]
async fn a_majority_of_founders_with_wiped_data_directories_forms_no_second_group() {
    let mut trio = Nodes::start(3).await;
    let group = trio.group();
    let kept = Kept::write(&trio.client(0), "k").await;
    for member in 0..3 {
        // The third member has applied the write too.
        kept.is_there(&trio.client(member)).await;
    }
    for member in 0..3 {
        trio.stop(member).await;
    }
    trio.wipe(0);
    trio.wipe(1);
    let wiped = |member: usize| trio.builder(member).patience(SHORT).form(trio.addresses.clone());
    let (first, second) = futures::join!(wiped(0), wiped(1));
    for error in [first, second] {
        let error = refused_for_now(error, ErrorKind::Unavailable, &trio.addresses[2]);
        assert!(matches!(error.reason(), Reason::Unreachable { .. }));
    }
    let third = trio.try_start(2).await.unwrap();
    let (first, second) = futures::join!(wiped(0), wiped(1));
    is_refused_for_its_incarnation(first, 1);
    is_refused_for_its_incarnation(second, 2);
    assert_eq!(third.status().group, group);
    let client = third.client();
    let read = client.get(&kept.key).consistency(Consistency::Serializable).await.unwrap();
    assert_eq!(
        read.map(|kv| kv.mod_revision),
        Some(kept.revision),
        "the remaining member has lost the write"
    );
    third.shutdown().await.unwrap();
}
