//! Writes in the background of a test.

use super::{is_thorough, until};
use quorate::{Client, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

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
        until("writes go on", || self.written.load(Ordering::SeqCst) >= target).await;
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
