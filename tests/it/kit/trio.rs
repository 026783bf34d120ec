//! Groups of three nodes in this process, each with its own data folder and address.

use super::{CALM, HEARTBEAT, PATIENCE, addresses, is_thorough};
use futures::future::join_all;
use quorate::{Client, ErrorKind, Node, NodeBuilder, NodeId, Result};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// A group of three. Some of its members may be down.
pub(crate) struct Trio {
    folder: TempDir,
    /// Sorted, so that member 0 is the founder that writes the founding record.
    pub(crate) addresses: Vec<String>,
    pub(crate) nodes: [Option<Node>; 3],
    heartbeat: Duration,
    detects_exits: bool,
}

impl Trio {
    /// Starts a group, and waits until all members are ready.
    pub(crate) async fn start() -> Self {
        Self::start_at(sorted(), HEARTBEAT).await
    }

    /// The same with a longer heartbeat, so that the group keeps its leader on a busy machine.
    pub(crate) async fn calm() -> Self {
        Self::start_at(sorted(), CALM).await
    }

    /// Like [`Self::calm`], with `detect_exits(true)`.
    pub(crate) async fn detecting_exits() -> Self {
        Self::start_with(sorted(), CALM, true).await
    }

    pub(crate) async fn start_at(addresses: Vec<String>, heartbeat: Duration) -> Self {
        Self::start_with(addresses, heartbeat, false).await
    }

    async fn start_with(addresses: Vec<String>, heartbeat: Duration, detects_exits: bool) -> Self {
        let (folder, nodes) = (tempfile::tempdir().unwrap(), [const { None }; 3]);
        let mut trio = Self { folder, addresses, nodes, heartbeat, detects_exits };
        trio.start_all().await;
        trio
    }

    /// Starts all members that are down, and waits until all are ready.
    pub(crate) async fn start_all(&mut self) {
        let down = (0..3).filter(|member| self.nodes[*member].is_none()).collect();
        self.start_these(down).await;
    }

    /// The same, except for a member that was replaced.
    pub(crate) async fn start_all_but(&mut self, gone: usize) {
        let down = |member: &usize| self.nodes[*member].is_none() && *member != gone;
        self.start_these((0..3).filter(down).collect()).await;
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

    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.folder.path().join(format!("node-{member}"))
    }

    /// The builder of a member. The list of founders is still missing.
    pub(crate) fn builder(&self, member: usize) -> NodeBuilder {
        let builder = Node::builder(self.data(member)).heartbeat(self.heartbeat);
        let builder = if self.detects_exits { builder.detect_exits(true) } else { builder };
        builder.listen(&self.addresses[member])
    }

    pub(crate) async fn try_start(&self, member: usize) -> Result<Node> {
        self.builder(member).form(self.addresses.clone()).await
    }

    pub(crate) fn node(&self, member: usize) -> &Node {
        self.nodes[member].as_ref().expect("the member runs")
    }

    pub(crate) fn client(&self, member: usize) -> Client {
        self.node(member).client()
    }

    /// The group id. Checks that all running members have the same one.
    pub(crate) fn group(&self) -> u128 {
        let mut groups = self.nodes.iter().flatten().map(|node| node.status().group);
        let first = groups.next().expect("a member runs");
        assert!(groups.all(|group| group == first), "the members are of different groups");
        first
    }

    /// The leader and the term, once all running members agree on them.
    pub(crate) async fn leader_and_term(&self) -> (NodeId, u64) {
        let started = Instant::now();
        loop {
            let mut views = self.nodes.iter().flatten().map(|node| node.status());
            let first = views.next().expect("a member runs");
            if let Some(leader) = first.leader
                && views.all(|view| (view.leader, view.term) == (first.leader, first.term))
            {
                return (leader, first.term);
            }
            assert!(started.elapsed() < PATIENCE, "still waiting for a leader that all know");
            sleep(HEARTBEAT / 5).await;
        }
    }

    pub(crate) async fn stop(&mut self, member: usize) {
        self.nodes[member].take().expect("the member runs").shutdown().await.unwrap();
    }

    pub(crate) async fn shutdown(self) {
        for node in self.nodes.into_iter().flatten() {
            node.shutdown().await.unwrap();
        }
    }

    /// Deletes the data folder of a member that is down.
    pub(crate) fn wipe(&self, member: usize) {
        std::fs::remove_dir_all(self.data(member)).unwrap();
    }
}

/// Writers in the background. None of their writes may fail.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    writers: JoinSet<()>,
}

impl Load {
    pub(crate) fn start(clients: impl IntoIterator<Item = Client>) -> Self {
        let (stop, written) = (Arc::default(), Arc::default());
        let mut writers = JoinSet::new();
        for (writer, client) in clients.into_iter().enumerate() {
            writers.spawn(write(client, writer, Arc::clone(&stop), Arc::clone(&written)));
        }
        Self { stop, written, writers }
    }

    /// Waits until so many more writes are acknowledged.
    pub(crate) async fn wait_for_writes(&self, more: u64) {
        let target = self.written.load(Ordering::SeqCst) + more;
        let started = Instant::now();
        while self.written.load(Ordering::SeqCst) < target {
            assert!(started.elapsed() < PATIENCE, "writes have stopped");
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Stops the writers, and checks that no write has failed and that all are there.
    pub(crate) async fn end(mut self, reader: &Client) {
        self.stop.store(true, Ordering::SeqCst);
        while let Some(writer) = self.writers.join_next().await {
            writer.unwrap();
        }
        let found = reader.range(quorate::KeyRange::prefix("load/")).count_only().await.unwrap();
        assert_eq!(found.count, self.written.load(Ordering::SeqCst), "a write is lost");
    }
}

async fn write(client: Client, writer: usize, stop: Arc<AtomicBool>, written: Arc<AtomicU64>) {
    // Most tests with a load wait for timers meanwhile, so the rate decides how much processor time they take.
    let pause = Duration::from_millis(if is_thorough() { 5 } else { 40 });
    let mut number = 0;
    while !stop.load(Ordering::SeqCst) {
        let result = client.put(format!("load/{writer}/{number}"), "v").await;
        if let Err(error) = result {
            assert_ne!(error.kind(), ErrorKind::Closed, "the test has ended before its load");
            panic!("a write has failed: {error}");
        }
        written.fetch_add(1, Ordering::SeqCst);
        number += 1;
        sleep(pause).await;
    }
}

fn sorted() -> Vec<String> {
    let mut addresses = addresses(3);
    addresses.sort();
    addresses
}
