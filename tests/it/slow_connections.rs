//! Members and clients whose connections take longer to open than their calls may take. The
//! simulation's scenario `slow` has the same for replicas.

use crate::kit::addresses;
use crate::kit::proxy::{Line, Proxy};
use futures::future::{join_all, try_join_all};
use quorate::{Client, Node};
use quorate_test_kit::{PATIENCE, eventually};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::timeout;

/// Longer than an election, a probe of a replica, and a question of a client's router.
const OPENING: Duration = Duration::from_millis(2200);

/// Three members with default options, which reach each other through proxies.
struct ProxiedGroup {
    nodes: Vec<Node>,
    listening: Vec<String>,
    proxies: Vec<Proxy>,
    dir: TempDir,
}

impl ProxiedGroup {
    async fn start(line: Line) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listening = addresses(3);
        let proxies = join_all(listening.iter().map(|address| Proxy::to(address))).await;
        proxies.iter().for_each(|proxy| proxy.set(line));
        let advertised: Vec<String> = proxies.iter().map(|proxy| proxy.address.clone()).collect();
        let start = |index: usize| {
            let builder = Node::builder(dir.path().join(index.to_string())).patience(PATIENCE);
            builder.listen(&listening[index]).advertise(&advertised[index]).form(advertised.clone())
        };
        let nodes = try_join_all((0..3).map(start)).await.unwrap();
        let ready = try_join_all(nodes.iter().map(Node::ready));
        timeout(PATIENCE, ready).await.expect("no leader is elected").unwrap();
        Self { nodes, listening, proxies, dir }
    }

    async fn follower(&self) -> usize {
        let leader = self.nodes[0].client().status().await.unwrap().leader;
        self.nodes.iter().position(|node| Some(node.id()) != leader).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_elect_a_leader_hand_over_and_add_a_node_over_slow_connections() {
    let group = ProxiedGroup::start(Line::SlowToOpen(OPENING)).await;
    let successor = &group.nodes[group.follower().await];
    successor.client().admin().move_leader(successor.id()).timeout(PATIENCE).await.unwrap();

    let address = addresses(1).remove(0);
    let proxy = Proxy::to(&address).await;
    proxy.set(Line::SlowToOpen(OPENING));
    let builder = Node::builder(group.dir.path().join("new")).patience(PATIENCE);
    let seeds = [group.proxies[0].address.clone()];
    let joined = builder.listen(&address).advertise(&proxy.address).join(seeds).await.unwrap();
    eventually("a write", async || joined.client().put("key", "value").await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_leaves_a_member_without_a_quorum_over_a_slow_connection() {
    let group = ProxiedGroup::start(Line::Good).await;
    let cut_off = group.follower().await;
    let client = Client::connect([group.listening[cut_off].clone()]).await.unwrap();
    let mut watch = client.watch("key").await.unwrap();
    group.proxies.iter().for_each(|proxy| proxy.set(Line::SlowToOpen(OPENING)));
    group.proxies[cut_off].set(Line::Dead);
    let writer = group.nodes[(cut_off + 1) % 3].client();
    writer.put("key", "value").timeout(PATIENCE).await.unwrap();
    timeout(PATIENCE, watch.recv()).await.expect("the watch stays at its member").unwrap();
}
