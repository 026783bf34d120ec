//! Tests of the connections of many remote clients: their number, their limit, and how they spread over the members.

use super::*;
use crate::client::{Session, Watch};
use futures::future::join_all;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const STEADY: Duration = Duration::from_millis(500);

fn connections(node: &Node) -> usize {
    node.shared().observation.loads.slots.used()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_client_has_one_connection_and_opens_another_for_a_large_write() {
    let group = Group::start(1, STEADY).await;
    let client = Client::connect(&group.addresses).await.unwrap();
    let mut watch = client.watch("k").await.unwrap();
    client.get("k").await.unwrap();
    let session = client.session(LONG).await.unwrap();
    client.lease_keep_alive(session.lease_id()).await.unwrap();
    client.put("k", "v").await.unwrap();
    watch.recv().await.unwrap();
    assert_eq!(connections(group.node(0)), 1);
    client.put("large", vec![0; 100_000]).await.unwrap();
    assert_eq!(connections(group.node(0)), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_beyond_the_limit_is_told_the_reason_and_uses_another_member() {
    let group = Group::start_with(2, |_, it| it.heartbeat(STEADY).max_client_connections(16)).await;
    let at_first = || Client::builder().endpoints([&group.addresses[0]]);
    let admitted = join_all((0..16).map(|_| at_first().connect())).await;
    assert!(admitted.iter().all(Result::is_ok));
    let error = at_first().timeout(Duration::from_secs(2)).connect().await.unwrap_err();
    assert!(
        error.is_retryable() && error.to_string().contains("max_client_connections"),
        "{error}"
    );
    let elsewhere = Client::connect(&group.addresses).await.unwrap();
    assert_eq!(elsewhere.status().await.unwrap().id, group.node(1).id());
    drop(admitted);
    at_first().connect().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_a_crowded_member_move_to_a_learner_and_lose_no_session_and_no_event() {
    const CLIENTS: usize = 90;
    let group = Group::start(1, STEADY).await;
    let learner =
        Node::builder(group.data(1)).listen(free_addresses(1).remove(0)).heartbeat(STEADY);
    let learner = learner.join(group.addresses.clone()).await.unwrap();
    let mut clients = Vec::new();
    for index in 0..CLIENTS {
        let builder = Client::builder().endpoints(&group.addresses);
        let builder = if index < 10 { builder.only_endpoints() } else { builder };
        let client = builder.connect().await.unwrap();
        clients.push((client.session(LONG).await.unwrap(), client.watch("k").await.unwrap()));
    }
    write_until_spread(group.node(0), &learner, &mut clients).await;
    for (session, _) in &clients[..10] {
        assert_eq!(session.client().status().await.unwrap().id, group.node(0).id());
    }
}

/// Changes the key `k` until 20 clients have moved. Checks that each client gets each change, and keeps its session.
async fn write_until_spread(from: &Node, to: &Node, clients: &mut [(Session, Watch)]) {
    let began = tokio::time::Instant::now();
    while connections(to) < 20 || connections(from) > clients.len() - 20 {
        assert!(began.elapsed() < 2 * LONG, "{} and {}", connections(from), connections(to));
        let revision = from.client().put("k", "v").await.unwrap();
        for (_, watch) in &mut *clients {
            assert_eq!(timeout(LONG, watch.recv()).await.unwrap().unwrap().revision, revision);
        }
        tokio::time::sleep(STEADY).await;
    }
    for (session, _) in clients {
        session.client().lease_keep_alive(session.lease_id()).await.unwrap();
        assert!(session.is_alive());
    }
}

/// Forwards the first `first` connections to `members[0]`, and all later ones to `members[1]`.
async fn balance(listener: TcpListener, members: Vec<String>, first: usize) {
    let mut pipes = JoinSet::new();
    for number in 0..usize::MAX {
        let (mut client, _) = listener.accept().await.unwrap();
        let mut member = TcpStream::connect(&members[usize::from(number >= first)]).await.unwrap();
        pipes.spawn(async move { copy_bidirectional(&mut client, &mut member).await });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_a_load_balancer_leave_a_crowded_member_and_lose_no_session_and_no_event() {
    const CLIENTS: usize = 90;
    let group = Group::start(2, STEADY).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, mut balancer) = (listener.local_addr().unwrap().to_string(), JoinSet::new());
    balancer.spawn(balance(listener, group.addresses.clone(), CLIENTS));
    let builder = Client::builder().endpoints([address]).only_endpoints();
    let connected = join_all((0..CLIENTS).map(|_| builder.clone().connect())).await;
    assert!(connections(group.node(0)) >= CLIENTS);
    let mut clients = Vec::new();
    for client in connected.into_iter().map(Result::unwrap) {
        clients.push((client.session(LONG).await.unwrap(), client.watch("k").await.unwrap()));
    }
    write_until_spread(group.node(0), group.node(1), &mut clients).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_the_renewals_that_a_crowded_follower_gathers_gets_its_own_answer() {
    let group = Group::start(2, STEADY).await;
    let follower = group.follower();
    let open = async |_| {
        let builder = Client::builder().endpoints([&group.addresses[follower]]).only_endpoints();
        builder.connect().await.unwrap().session(LONG).await.unwrap()
    };
    let sessions = join_all((0..70).map(open)).await;
    for session in sessions.iter().step_by(7) {
        session.client().lease_revoke(session.lease_id()).await.unwrap();
    }
    let renewals =
        sessions.iter().map(|it| it.client().lease_keep_alive(it.lease_id()).into_future());
    for (index, renewed) in join_all(renewals).await.into_iter().enumerate() {
        let gone = Reason::LeaseNotFound { lease: sessions[index].lease_id() };
        assert_eq!(renewed.err().map(|it| it.reason().clone()), (index % 7 == 0).then_some(gone));
    }
    assert!(group.node(follower).shared().renewals.get().is_some(), "no renewal was gathered");
}
