//! A group of members in one process, for tests that stop and restart members.

use super::*;
use futures::future::try_join_all;

/// Sets the options of the member with the given index.
type Options = dyn Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync;

/// A test group in which each member has its own directory and address. A stopped member is `None` in `nodes`.
pub(super) struct Group {
    pub(super) dir: tempfile::TempDir,
    pub(super) addresses: Vec<String>,
    pub(super) options: Box<Options>,
    pub(super) nodes: Vec<Option<Node>>,
}

impl Group {
    pub(super) async fn start(count: usize, heartbeat: Duration) -> Self {
        // Turn off the warnings about slow requests. A busy machine would cause them, and the tests of logging expect
        // none.
        Self::start_with(count, move |_, it| it.heartbeat(heartbeat).slow_request(Duration::MAX))
            .await
    }

    pub(super) async fn start_with(
        count: usize,
        options: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        let addresses = free_addresses(count);
        let dir = tempfile::tempdir().unwrap();
        let mut group = Self { dir, addresses, options: Box::new(options), nodes: Vec::new() };
        group.start_all().await;
        group
    }

    /// Starts all members, and waits until they are ready.
    pub(super) async fn start_all(&mut self) {
        let starts = (0..self.addresses.len()).map(|index| self.starting(index));
        let nodes = timeout(LONG, try_join_all(starts)).await.expect("it hangs").unwrap();
        self.nodes = nodes.into_iter().map(Some).collect();
        for node in self.running() {
            timeout(LONG, node.ready()).await.expect("it hangs").unwrap();
        }
    }

    pub(super) fn data(&self, index: usize) -> PathBuf {
        self.dir.path().join(index.to_string())
    }

    pub(super) fn builder(&self, index: usize) -> NodeBuilder {
        let builder = Node::builder(self.data(index)).listen(&*self.addresses[index]);
        (self.options)(index, builder.heartbeat(HEARTBEAT))
    }

    pub(super) fn starting(&self, index: usize) -> impl Future<Output = Result<Node>> + use<> {
        self.builder(index).form(self.addresses.clone())
    }

    pub(super) async fn restart(&mut self, index: usize) {
        let started = timeout(LONG, self.starting(index)).await.expect("it hangs");
        self.nodes[index] = Some(started.unwrap());
    }

    pub(super) async fn stop(&mut self, index: usize) {
        self.nodes[index].take().expect("it runs").shutdown().await.unwrap();
    }

    /// Stops all members that run. Their directories stay until the group is dropped.
    pub(super) async fn shutdown(&mut self) {
        for node in self.nodes.iter_mut().filter_map(Option::take) {
            node.shutdown().await.unwrap();
        }
    }

    pub(super) fn node(&self, index: usize) -> &Node {
        self.nodes[index].as_ref().expect("it runs")
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    pub(super) fn follower(&self) -> usize {
        self.running().position(|node| !is_leader(node)).expect("not all of them lead")
    }

    /// Waits until a member leads, and returns its index.
    pub(super) async fn leader(&self) -> usize {
        let mut leader = None;
        until("one leads", || {
            leader = self.nodes.iter().position(|node| node.as_ref().is_some_and(is_leader));
            leader.is_some()
        })
        .await;
        leader.unwrap()
    }
}
