//! A group of nodes in this process, of any size.

use super::{CALM, HEARTBEAT, addresses};
use futures::future::join_all;
use quorate::admin::Status;
use quorate::{Client, Node, NodeBuilder, NodeId, Result};
use quorate_test_kit::{eventually, until};
use std::path::PathBuf;
use std::time::Duration;

/// Nodes on loopback addresses, with their data directories.
pub(crate) struct Nodes {
    dir: tempfile::TempDir,
    pub(crate) addresses: Vec<String>,
    pub(crate) nodes: Vec<Option<Node>>,
    snapshot_every: u64,
    heartbeat: Duration,
}

impl Nodes {
    pub(crate) async fn start(count: usize) -> Self {
        Self::start_with(count, 20_000).await
    }

    /// Starts a group that purges its log after `snapshot_every` entries.
    pub(crate) async fn start_with(count: usize, snapshot_every: u64) -> Self {
        Self::with(count, snapshot_every, HEARTBEAT).await
    }

    /// Starts a group with a longer heartbeat, which keeps its leader on a busy machine.
    pub(crate) async fn start_steady(count: usize) -> Self {
        Self::with(count, 20_000, HEARTBEAT * 4).await
    }

    pub(crate) async fn with(count: usize, snapshot_every: u64, heartbeat: Duration) -> Self {
        Self { snapshot_every, ..Self::at(sorted(count), heartbeat) }.started().await
    }

    /// Starts a group of three with the heartbeat [`CALM`].
    pub(crate) async fn calm() -> Self {
        Self::at(sorted(3), CALM).started().await
    }

    pub(crate) async fn start_at(addresses: Vec<String>, heartbeat: Duration) -> Self {
        Self::at(addresses, heartbeat).started().await
    }

    fn at(addresses: Vec<String>, heartbeat: Duration) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let nodes = addresses.iter().map(|_| None).collect();
        Self { dir, addresses, nodes, snapshot_every: 20_000, heartbeat }
    }

    async fn started(mut self) -> Self {
        self.start_all().await;
        self
    }

    /// Starts all members that are down, and waits until all are ready.
    pub(crate) async fn start_all(&mut self) {
        let down = (0..self.nodes.len()).filter(|member| self.nodes[*member].is_none()).collect();
        self.start_these(down).await;
    }

    /// The same, except for a member that was replaced.
    pub(crate) async fn start_all_but(&mut self, gone: usize) {
        let down = |member: &usize| self.nodes[*member].is_none() && *member != gone;
        self.start_these((0..self.nodes.len()).filter(down).collect()).await;
    }

    async fn start_these(&mut self, down: Vec<usize>) {
        let started = join_all(down.iter().map(|member| self.try_start(*member))).await;
        for (member, node) in down.into_iter().zip(started) {
            self.nodes[member] = Some(node.unwrap());
        }
        for node in self.nodes.iter().flatten() {
            node.ready().await.unwrap();
        }
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    pub(crate) fn builder(&self, node: usize) -> NodeBuilder {
        let builder = Node::builder(self.data(node));
        builder
            .listen(&self.addresses[node])
            .heartbeat(self.heartbeat)
            .snapshot_every(self.snapshot_every)
    }

    pub(crate) fn node(&self, node: usize) -> &Node {
        self.nodes[node].as_ref().unwrap()
    }

    pub(crate) fn client(&self, node: usize) -> Client {
        self.node(node).client()
    }

    /// Waits for a node that leads in the highest term that a running node knows, and returns its index. A deposed
    /// leader may not have heard of that term yet.
    pub(crate) async fn leader(&self) -> usize {
        until("there is a leader", || {
            let all: Vec<_> = self.nodes.iter().map(|it| it.as_ref().map(Node::status)).collect();
            let term = all.iter().flatten().map(|status| status.term).max()?;
            let leads = |it: &Status| it.leader == Some(it.id) && it.term == term;
            all.iter().position(|status| status.as_ref().is_some_and(leads))
        })
        .await
    }

    /// Drops a node without a shutdown, like a crash.
    pub(crate) fn drop_node(&mut self, node: usize) {
        drop(self.nodes[node].take().unwrap());
    }

    pub(crate) async fn stop(&mut self, node: usize) {
        self.nodes[node].take().unwrap().shutdown().await.unwrap();
    }

    /// Restarts a node as soon as its directory and port are free.
    pub(crate) async fn restart(&mut self, node: usize) {
        self.nodes[node] =
            Some(eventually("the restart", async || self.try_start(node).await).await);
    }

    pub(crate) async fn try_start(&self, member: usize) -> Result<Node> {
        self.builder(member).form(self.addresses.clone()).await
    }

    /// The group id. Checks that all running members have the same one.
    pub(crate) fn group(&self) -> u128 {
        let mut groups = self.nodes.iter().flatten().map(|node| node.status().group);
        let first = groups.next().expect("a member runs");
        assert!(groups.all(|group| group == first), "the members are of different groups");
        first
    }

    /// Deletes the data directory of a member that is down.
    pub(crate) fn wipe(&self, member: usize) {
        std::fs::remove_dir_all(self.data(member)).unwrap();
    }

    /// The leader and the term, once all running members agree on them.
    pub(crate) async fn leader_and_term(&self) -> (NodeId, u64) {
        until("all know one leader", || {
            let mut views = self.nodes.iter().flatten().map(Node::status);
            let first = views.next().expect("a member runs");
            let is_agreed = views.all(|it| (it.leader, it.term) == (first.leader, first.term));
            is_agreed.then_some((first.leader?, first.term))
        })
        .await
    }

    /// Waits until all running nodes have applied the same index. Returns whether their state hashes are equal.
    pub(crate) async fn are_equal(&self) -> bool {
        until("all have applied the same", || {
            let all: Vec<_> = self.nodes.iter().flatten().map(Node::status).collect();
            let same = all.iter().all(|it| it.applied_index == all[0].applied_index);
            same.then(|| all.iter().all(|it| it.state_hash == all[0].state_hash))
        })
        .await
    }

    pub(crate) async fn shutdown(mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_some() {
                self.stop(node).await;
            }
        }
    }
}

/// Sorted, so that member 0 is the founder that writes the founding record.
fn sorted(count: usize) -> Vec<String> {
    let mut addresses = addresses(count);
    addresses.sort();
    addresses
}
