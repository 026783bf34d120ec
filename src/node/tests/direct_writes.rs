//! Tests of remote clients that write often, and so send their writes directly to the leader.

use super::*;
use futures::future::try_join_all;
use tokio::time::Instant;

/// The number of puts that are sent at once.
const PUTS: u64 = 8;

/// Sends [`PUTS`] puts of the key `k` at once. Returns whether the member `endpoint` has received none of them.
async fn puts_avoid(client: &Client, endpoint: &Node) -> bool {
    // A member counts the requests of clients, and not those that another member has forwarded.
    let before = endpoint.shared().observation.vitals.requests();
    let puts = (0..PUTS).map(|_| client.put("k", "v").timeout(LONG).into_future());
    try_join_all(puts).await.unwrap();
    endpoint.shared().observation.vitals.requests() == before
}

/// Puts the key `k` until the puts no longer reach the member `endpoint`. Returns their number.
async fn put_until_direct(client: &Client, endpoint: &Node) -> u64 {
    let (began, mut puts) = (Instant::now(), PUTS);
    while !puts_avoid(client, endpoint).await {
        assert!(began.elapsed() < LONG, "the puts still go to the endpoint");
        puts += PUTS;
    }
    puts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn direct_writes_follow_the_leader_and_none_fails_when_it_ends() {
    let mut group = Group::start(3, Duration::from_millis(500)).await;
    let leader = group.leader().await;
    let (endpoint, successor) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = Client::connect([&group.addresses[endpoint]]).await.unwrap();
    let mut puts = put_until_direct(&client, group.node(endpoint)).await;

    client.admin().move_leader(group.node(successor).id()).timeout(LONG).await.unwrap();
    let at_successor = || group.node(successor).shared().observation.vitals.requests();
    let (began, before) = (Instant::now(), at_successor());
    while at_successor() == before {
        assert!(began.elapsed() < LONG, "the puts do not follow the leader");
        puts += put_until_direct(&client, group.node(endpoint)).await;
    }

    let ending = group.nodes[successor].take();
    let end = async {
        tokio::task::yield_now().await;
        drop(ending);
    };
    futures::join!(puts_avoid(&client, group.node(endpoint)), end);
    puts_avoid(&client, group.node(endpoint)).await;
    let version = client.get("k").timeout(LONG).await.unwrap().unwrap().version;
    assert_eq!(version, puts + 2 * PUTS);
}

/// The client cannot tell another name of a member from a proxy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_only_endpoints_or_behind_a_proxy_never_writes_directly() {
    let group = Group::start(3, Duration::from_millis(500)).await;
    let endpoint = (group.leader().await + 1) % 3;
    let address = &group.addresses[endpoint];
    for builder in [
        Client::builder().endpoints([address]).only_endpoints(),
        Client::builder().endpoints([address.replace("127.0.0.1", "localhost")]),
    ] {
        let (client, began) = (builder.connect().await.unwrap(), Instant::now());
        while began.elapsed() < Duration::from_millis(600) {
            assert!(!puts_avoid(&client, group.node(endpoint)).await);
        }
    }
}
