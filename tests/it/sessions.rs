//! With `detect_exits(true)`: sessions whose connections close because their process has ended or for other reasons.

use crate::kit::group::Nodes;
use crate::kit::proxy::{Line, Proxy};
use crate::kit::{CALM, PATIENCE, addresses, is_thorough};
use futures::future::join_all;
use quorate::{Client, ClientBuilder, LeaseId, Node, Session};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longer than any test.
const TTL: Duration = Duration::from_secs(600);
/// The group has ended the sessions of a closed connection by then, unless they were renewed.
const GRACE: Duration = Duration::from_millis(1200);

/// A client in a runtime of its own. Ending it closes its connections but not its session, as if its process was killed.
struct Holder {
    runtime: tokio::runtime::Runtime,
    session: Session,
}

impl Holder {
    async fn open(builder: ClientBuilder) -> Self {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let session = runtime.spawn(async { builder.connect().await?.session(TTL).await });
        Self { session: session.await.unwrap().unwrap(), runtime }
    }

    async fn end(self) -> LeaseId {
        let runtime = self.runtime;
        tokio::task::spawn_blocking(move || drop(runtime)).await.unwrap();
        abandon(self.session)
    }
}

/// Leaks a session, because its destructor would revoke the lease.
fn abandon(session: Session) -> LeaseId {
    std::mem::ManuallyDrop::new(session).lease_id()
}

fn detecting<A: Into<String>>(endpoints: impl IntoIterator<Item = A>) -> ClientBuilder {
    Client::builder().endpoints(endpoints).detect_exits(true)
}

/// Waits until the members use the newest formats: the first ones do not bind sessions to connections.
async fn level_has_risen(nodes: &[&Node]) {
    let risen = async {
        while nodes.iter().any(|node| node.status().format_level < 2) {
            sleep(CALM / 4).await;
        }
    };
    timeout(PATIENCE, risen).await.expect("the level does not rise");
}

async fn start() -> Nodes {
    let group = Nodes::detecting_exits().await;
    level_has_risen(&[0, 1, 2].map(|member| group.node(member))).await;
    group
}

async fn exists(client: &Client, lease: LeaseId) -> bool {
    client.lease_time_to_live(lease).await.unwrap().is_some()
}

async fn ends(client: &Client, lease: LeaseId) {
    let ended = async {
        while exists(client, lease).await {
            sleep(CALM / 4).await;
        }
    };
    timeout(PATIENCE, ended).await.expect("the session outlives its process");
}

async fn assert_alive(session: &Session) {
    assert!(session.is_alive() && exists(session.client(), session.lease_id()).await);
}

#[tokio::test]
async fn a_remote_session_ends_when_its_process_exits_even_after_a_leader_change() {
    let mut group = start().await;
    let builder = |member: usize| detecting([&group.addresses[member]]);
    let holders = join_all((0..3).map(|member| Holder::open(builder(member)))).await;
    let kept = Holder::open(builder(0).detect_exits(false)).await.end().await;
    let (leader, _) = group.leader_and_term().await;
    group.stop((0..3).find(|member| group.node(*member).id() == leader).unwrap()).await;
    group.start_all().await;
    // The clients learn of the new leader by a ping, and bind their sessions again. The API does not show when.
    sleep(GRACE * 2).await;
    join_all(holders.iter().map(|holder| assert_alive(&holder.session))).await;
    for lease in join_all(holders.into_iter().map(Holder::end)).await {
        ends(&group.client(0), lease).await;
    }
    assert!(exists(&group.client(0), kept).await);
    group.shutdown().await;
}

#[tokio::test]
async fn a_session_ends_if_its_process_exits_right_after_opening_it() {
    let group = start().await;
    let leases = group.addresses.iter().cloned().map(|address| {
        tokio::task::spawn_blocking(move || {
            // This runtime runs no task after `block_on` has returned.
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let session = async { detecting([address]).connect().await?.session(TTL).await };
            abandon(runtime.block_on(session).unwrap())
        })
    });
    for lease in join_all(leases).await {
        ends(&group.client(0), lease.unwrap()).await;
    }
    group.shutdown().await;
}

#[tokio::test]
async fn a_session_survives_the_exit_of_another_client_that_has_renewed_its_lease() {
    let group = start().await;
    let builder = || detecting(&group.addresses);
    let session = builder().connect().await.unwrap().session(TTL).await.unwrap();
    let other = Holder::open(builder()).await;
    other.session.client().lease_keep_alive(session.lease_id()).await.unwrap();
    ends(session.client(), other.end().await).await;
    assert_alive(&session).await;
    group.shutdown().await;
}

/// The client reaches the member only through a load balancer: the advertised address never answers.
#[tokio::test]
async fn a_session_survives_a_load_balancer_reset_but_is_lost_once_connections_are_refused() {
    let (folder, port) = (tempfile::tempdir().unwrap(), addresses(1).remove(0));
    let (advertised, balancer) = (Proxy::to(&port).await, Proxy::to(&port).await);
    let builder = Node::builder(folder.path()).listen(&port).advertise(&advertised.address);
    let node = builder.detect_exits(true).form([&advertised.address]).await.unwrap();
    level_has_risen(&[&node]).await;
    advertised.set(Line::Dead);
    let client = detecting([&balancer.address]).connect().await.unwrap();
    let (session, _watch) =
        (client.session(TTL).await.unwrap(), client.watch("key").await.unwrap());
    balancer.cut();
    sleep(GRACE).await;
    assert_alive(&session).await;
    // Both addresses refuse connections from now on, although the member lives.
    drop((advertised, balancer));
    ends(&node.client(), session.lease_id()).await;
    assert!(!session.is_alive());
    node.shutdown().await.unwrap();
}

/// Members and clients reach each other only through proxies, which accept connections also for a member that is down.
#[tokio::test]
async fn sessions_survive_a_rolling_restart_behind_proxies_that_close_idle_connections() {
    let (folder, ports) = (tempfile::tempdir().unwrap(), addresses(3));
    let proxies = join_all(ports.iter().map(|port| Proxy::to(port))).await;
    proxies.iter().for_each(|proxy| proxy.set(Line::ClosesIdle(CALM * 5)));
    let advertised: Vec<_> = proxies.iter().map(|proxy| proxy.address.clone()).collect();
    let start = async |member: usize| {
        let builder = Node::builder(folder.path().join(member.to_string())).heartbeat(CALM);
        let builder = builder.listen(&ports[member]).advertise(&advertised[member]);
        let node = builder.detect_exits(true).form(&advertised).await.unwrap();
        node.ready().await.unwrap();
        let session = node.client().session(TTL).await.unwrap();
        (node, session)
    };
    let mut members = join_all((0..3).map(&start)).await;
    level_has_risen(&[0, 1, 2].map(|member| &members[member].0)).await;
    let remote = detecting(&advertised).connect().await.unwrap().session(TTL).await.unwrap();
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
    let mut group = start().await;
    let proxy = Proxy::to(&group.addresses[1]).await;
    let client = detecting([proxy.address.clone()]).connect().await.unwrap();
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
