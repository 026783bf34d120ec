//! A session ends early only if its process says so, and a fault of the network costs none.

use crate::kit::group::Nodes;
use crate::kit::proxy::{Line, Proxy};
use crate::kit::{CALM, PATIENCE, addresses};
use futures::future::join_all;
use quorate::{Client, KeyRange, Node, Reason, Session};
use std::future::pending;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// Longer than any test, so that no lock passes on because its lease expires.
const TTL: Duration = Duration::from_secs(600);
/// Long enough for each member to notice that a connection has closed.
const GRACE: Duration = Duration::from_millis(1500);

async fn leases(client: &Client) -> usize {
    client.lease_list().await.unwrap().len()
}

async fn assert_alive(session: &Session, asked: &Client) {
    assert!(session.is_alive());
    assert!(asked.lease_time_to_live(session.lease_id()).await.unwrap().is_some());
}

/// Three members that reach each other only through a proxy before each port.
struct Proxied {
    nodes: Vec<Node>,
    proxies: Vec<Option<Proxy>>,
    _dir: tempfile::TempDir,
}

impl Proxied {
    async fn start() -> Self {
        let (dir, ports) = (tempfile::tempdir().unwrap(), addresses(3));
        let advertised = addresses(3);
        let proxies = advertised.iter().zip(&ports).map(|(address, port)| Proxy::at(address, port));
        let proxies = join_all(proxies).await;
        let start = async |member: usize| {
            let builder = Node::builder(dir.path().join(member.to_string())).heartbeat(CALM);
            let builder = builder.listen(&ports[member]).advertise(&advertised[member]);
            let node = builder.form(&advertised).await.unwrap();
            node.ready().await.unwrap();
            node
        };
        let nodes = join_all((0..3).map(start)).await;
        nodes[0].client().admin().move_leader(nodes[0].id()).await.unwrap();
        Self { nodes, proxies: proxies.into_iter().map(Some).collect(), _dir: dir }
    }

    fn proxy(&self, member: usize) -> &Proxy {
        self.proxies[member].as_ref().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shutting_down_or_dropping_a_node_releases_the_locks_of_its_sessions() {
    let mut group = Nodes::calm().await;
    for (member, is_dropped) in [(0, false), (0, true), (1, true), (2, true)] {
        let holder = group.client(member).session(TTL).await.unwrap();
        let _held = holder.lock("job").await.unwrap();
        let next = group.client((member + 1) % 3).session(TTL).await.unwrap();
        let node = group.nodes[member].take().unwrap();
        let end = async {
            match is_dropped {
                true => spawn_blocking(move || drop(node)).await.unwrap(),
                false => node.shutdown().await.unwrap(),
            }
        };
        let take = async {
            let lock = timeout(PATIENCE, next.lock("job")).await.expect("the lock is kept");
            assert!(!holder.is_alive(), "two holders");
            lock.unwrap().release().await.unwrap();
        };
        futures::join!(end, take);
        group.start_all().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_node_shutdown_still_revokes_the_leases_of_its_sessions() {
    let mut group = Nodes::calm().await;
    let session = group.client(0).session(TTL).await.unwrap();
    let shutdown = Box::pin(group.nodes[0].take().unwrap().shutdown());
    drop(futures::future::select(shutdown, Box::pin(session.lost())).await);
    until_no_lease_is_left(&group.client(1)).await;
}

/// Runs `main` as `#[tokio::main]` does, on a thread of its own, and returns whether it has panicked.
async fn run_process<F: Future>(
    runtime: std::io::Result<Runtime>,
    main: impl FnOnce() -> F + Send + 'static,
) -> bool {
    let process = std::thread::spawn(move || drop(runtime.unwrap().block_on(main())));
    spawn_blocking(move || process.join().is_err()).await.unwrap()
}

/// Stands for the work of a leader. Its destructor reports whether the leader's key still exists.
struct Work(Client, Sender<bool>);

impl Drop for Work {
    fn drop(&mut self) {
        // Give a premature revocation time to be applied.
        std::thread::sleep(CALM);
        let keys = self.0.range(KeyRange::prefix("quorate/election/")).into_future();
        self.1.send(futures::executor::block_on(keys).unwrap().count == 1).unwrap();
    }
}

#[tokio::test]
async fn when_main_returns_or_panics_a_remote_client_drops_its_work_and_then_resigns() {
    let group = Nodes::calm().await;
    for (has_threads, panics) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut runtime =
            if has_threads { Builder::new_multi_thread() } else { Builder::new_current_thread() };
        let (endpoints, (report, still_led)) = (group.addresses.clone(), channel());
        let mut work = Some(Work(group.client(0), report));
        let main = async move || {
            let client = Client::connect(endpoints).await.unwrap();
            let (own, spawned) = (client.session(TTL).await, client.session(TTL).await.unwrap());
            let _lock = own.unwrap().lock("job").await.unwrap();
            let (leads, mut has_begun) = tokio::sync::mpsc::unbounded_channel();
            tokio::spawn(async move {
                let lead = async move |_| {
                    let _work = work.take();
                    leads.send(()).unwrap();
                    pending::<quorate::Result<()>>().await
                };
                spawned.election("scheduler").run_as_leader("remote", lead).await
            });
            has_begun.recv().await;
            assert!(!panics, "this panic is part of the test");
        };
        assert_eq!(run_process(runtime.enable_all().build(), main).await, panics);
        assert_eq!(still_led.try_recv(), Ok(true));
        until_no_lease_is_left(&group.client(0)).await;
    }
}

async fn until_no_lease_is_left(client: &Client) {
    let ended = async {
        while leases(client).await > 0 {
            sleep(CALM / 4).await;
        }
    };
    timeout(PATIENCE, ended).await.expect("a session outlives its process");
}

/// The revocations fit into one call. A second call follows only after the answer to the first, and on a busy machine
/// that can take longer than the half second for which destructors wait.
#[tokio::test]
async fn dropping_the_runtime_of_a_client_revokes_the_sessions_of_all_its_tasks() {
    let group = Nodes::calm().await;
    let endpoints = group.addresses.clone();
    let main = async move || {
        let client = Client::connect(endpoints).await.unwrap();
        for session in join_all((0..200).map(|_| client.session(TTL))).await {
            tokio::spawn(async move { session.unwrap().run(pending::<()>()).await });
        }
    };
    assert!(!run_process(Runtime::new(), main).await);
    until_no_lease_is_left(&group.client(0)).await;
}

#[tokio::test]
async fn a_process_exits_even_if_the_revocation_of_its_session_gets_no_answer() {
    let group = Nodes::calm().await;
    let proxy = std::sync::Arc::new(Proxy::to(&group.addresses[0]).await);
    let line = proxy.clone();
    let main = async move || {
        let builder = Client::builder().endpoints([&line.address]).only_endpoints();
        let _session = builder.connect().await.unwrap().session(TTL).await.unwrap();
        line.set(Line::Dead);
    };
    assert_eq!(timeout(PATIENCE, run_process(Runtime::new(), main)).await, Ok(false));
    assert_eq!(leases(&group.client(0)).await, 1);
}

#[tokio::test]
async fn a_remote_session_outlives_a_proxy_that_closes_its_connection_and_refuses_new_ones() {
    let group = Proxied::start().await;
    let sidecar = Proxy::to(&group.proxy(0).address).await;
    let client = Client::builder().endpoints([&sidecar.address]).only_endpoints().connect();
    let session = client.await.unwrap().session(TTL).await.unwrap();
    drop(sidecar);
    sleep(GRACE).await;
    assert_alive(&session, &group.nodes[0].client()).await;
}

#[tokio::test]
async fn a_member_keeps_its_session_when_its_port_refuses_connections() {
    let mut group = Proxied::start().await;
    let session = group.nodes[2].client().session(TTL).await.unwrap();
    group.proxies[2] = None;
    group.proxy(0).cut();
    sleep(GRACE).await;
    assert_alive(&session, &group.nodes[0].client()).await;
}

/// To the leader, both followers seem to have ended. They cannot tell it that they live, because its port refuses too.
#[tokio::test]
async fn a_leader_ends_no_session_while_it_reaches_no_majority() {
    let mut group = Proxied::start().await;
    let open = async |node: &Node| node.client().session(TTL).await.unwrap();
    let sessions = join_all(group.nodes.iter().map(open)).await;
    let advertised: Vec<_> = group.proxies.drain(..).map(|it| it.unwrap().address).collect();
    sleep(GRACE).await;
    for (node, address) in group.nodes.iter().zip(advertised) {
        let port = node.local_address().unwrap().to_string();
        group.proxies.push(Some(Proxy::at(&address, &port).await));
    }
    group.nodes[0].ready().await.unwrap();
    let client = group.nodes[0].client();
    client.put("after", "the outage").await.unwrap();
    join_all(sessions.iter().map(|session| assert_alive(session, &client))).await;
}

/// The old leader hears of no new one, so its own renewals have to go through another member.
#[tokio::test]
async fn a_leader_whose_port_refuses_connections_is_replaced_and_no_session_is_lost() {
    let (mut group, ttl) = (Proxied::start().await, CALM * 25);
    let open = async |node: &Node| node.client().session(ttl).await.unwrap();
    let sessions = join_all(group.nodes.iter().map(open)).await;
    group.proxies[0] = None;
    sleep(ttl + GRACE).await;
    let follower = group.nodes[1].client();
    join_all(sessions.iter().map(|session| assert_alive(session, &follower))).await;
    assert_ne!(follower.status().await.unwrap().leader, Some(group.nodes[0].id()));
}

#[tokio::test]
async fn leases_and_registrations_survive_a_loss_of_quorum_longer_than_their_ttl() {
    let (group, ttl) = (Proxied::start().await, CALM * 20);
    let client = group.nodes[0].client();
    let session = client.session(ttl).await.unwrap();
    let _registration = session.register("billing", &"instance").await.unwrap();
    // The second outage takes the session that the registration has opened after the first.
    for _ in 0..2 {
        let plain = client.lease_grant(ttl).await.unwrap().id;
        let before = client.range(KeyRange::prefix("quorate/service/")).await.unwrap().entries;
        (0..3).for_each(|member| group.proxy(member).set(Line::Dead));
        sleep(ttl + CALM).await;
        (0..3).for_each(|member| group.proxy(member).set(Line::Good));
        assert_eq!(client.lease_keep_alive(plain).await.unwrap(), ttl);
        let changes = client.watch(&before[0].key).from(before[0].mod_revision.next());
        let changes = timeout(PATIENCE, async { changes.await?.recv().await }).await;
        let event = changes.unwrap().unwrap().events.remove(0);
        assert!(matches!(event, quorate::Event::Put { .. }), "{event:?}");
    }
}

#[tokio::test]
async fn the_minimum_ttl_is_one_second_for_a_session_and_three_for_a_plain_lease() {
    let (group, second) = (Nodes::calm().await, Duration::from_secs(1));
    let remote = Client::connect(&group.addresses).await.unwrap();
    for client in [group.client(0), group.client(1), group.client(2), remote] {
        assert_eq!(client.session(second).await.unwrap().ttl(), second);
        let shorter = client.session(second - Duration::from_millis(1)).await.unwrap_err();
        assert_eq!(*shorter.reason(), Reason::TtlTooSmall { floor: second });
        for plain in [client.lease_grant(second), client.lease_grant(second).id((1 << 62).into())] {
            let refused = plain.await.unwrap_err();
            assert_eq!(*refused.reason(), Reason::TtlTooSmall { floor: second * 3 });
        }
    }
}
