//! Sessions whose connections close while their process runs.

use crate::kit::group::Nodes;
use crate::kit::proxy::{Line, Proxy};
use crate::kit::{CALM, addresses, is_thorough};
use futures::future::join_all;
use quorate::{Client, LeaseId, Node, Session};
use std::time::Duration;
use tokio::time::sleep;

/// Longer than any test.
const TTL: Duration = Duration::from_secs(600);
/// Long enough for each member to notice that a connection has closed.
const GRACE: Duration = Duration::from_millis(1200);

async fn exists(client: &Client, lease: LeaseId) -> bool {
    client.lease_time_to_live(lease).await.unwrap().is_some()
}

async fn assert_alive(session: &Session) {
    assert!(session.is_alive() && exists(session.client(), session.lease_id()).await);
}

/// Members and clients reach each other only through proxies, which accept connections also for a member that is down.
#[tokio::test]
async fn sessions_survive_a_rolling_restart_behind_proxies_that_close_idle_connections() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), addresses(3));
    let proxies = join_all(ports.iter().map(|port| Proxy::to(port))).await;
    proxies.iter().for_each(|proxy| proxy.set(Line::ClosesIdle(CALM * 5)));
    let advertised: Vec<_> = proxies.iter().map(|proxy| proxy.address.clone()).collect();
    let start = async |member: usize| {
        let builder = Node::builder(dir.path().join(member.to_string())).heartbeat(CALM);
        let builder = builder.listen(&ports[member]).advertise(&advertised[member]);
        let node = builder.form(&advertised).await.unwrap();
        node.ready().await.unwrap();
        let session = node.client().session(TTL).await.unwrap();
        (node, session)
    };
    let mut members = join_all((0..3).map(&start)).await;
    let remote = Client::connect(&advertised).await.unwrap().session(TTL).await.unwrap();
    sleep(CALM * 5 + GRACE).await;
    for member in 0..3 {
        join_all(members.iter().map(|(_, session)| assert_alive(session))).await;
        members.remove(0).0.shutdown().await.unwrap();
        members.push(start(member).await);
    }
    sleep(GRACE).await;
    assert_alive(&remote).await;
    join_all(members.iter().map(|(_, session)| assert_alive(session))).await;
}

#[tokio::test]
async fn a_client_keeps_its_sessions_when_its_connections_close_or_members_restart() {
    let mut group = Nodes::calm().await;
    let proxy = Proxy::to(&group.addresses[1]).await;
    let client = Client::connect([&proxy.address]).await.unwrap();
    let session = client.session(TTL).await.unwrap();
    let lock = session.lock("job").await.unwrap();
    for _ in 0..3 {
        sleep(GRACE / 4).await;
        proxy.cut();
    }
    sleep(GRACE).await;
    assert!(session.is_alive());
    for member in if is_thorough() { 0..3 } else { 1..2 } {
        group.stop(member).await;
        group.start_all().await;
    }
    sleep(GRACE).await;
    assert_alive(&session).await;
    lock.release().await.unwrap();
    group.shutdown().await;
}
