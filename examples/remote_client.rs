//! A worker that is not a member of the group connects from outside, and continues when members fail.
//!
//! `cargo run --example remote_client` starts a group of three in a temporary directory, and a worker that knows the
//! address of one member. Then it shuts down and restarts each member in turn.
//!
//! What it shows: no write of the worker is lost, and none happens twice, although some have to be sent again. Its
//! watch yields each write once. Its reads never go back to an older state.

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::{Client, Consistency, Event, Node, Result};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// Shorter than the default, so that the example is quick: a new Raft leader is elected after nine to ten lost
/// heartbeats.
const HEARTBEAT: Duration = Duration::from_millis(50);
/// The timeout of each request. It is longer than the group needs to elect a leader.
const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let addresses = (0..3).map(|_| free_address().expect("a port is free")).collect::<Vec<_>>();
    let start = |at: usize| member(dir.path(), &addresses, at);
    let members = futures::future::try_join3(start(0), start(1), start(2)).await?;
    let mut members = [Some(members.0), Some(members.1), Some(members.2)];

    // One address is enough: the client learns the others from the group.
    let worker = Client::connect([addresses[0].clone()]).await?;
    let mut seen = worker.watch("ticket").await?;
    let stop = Arc::new(AtomicBool::new(false));
    let mut work_under_way = JoinSet::new();
    work_under_way.spawn(work(worker.clone(), Arc::clone(&stop)));
    for (at, slot) in members.iter_mut().enumerate() {
        if let Some(member) = slot.take() {
            println!("member {} is shut down", member.id());
            member.shutdown().await?;
        }
        // Wait until the worker has made twenty more writes without this member.
        let now = worker.get("ticket").timeout(PATIENCE).await?.map_or(0, |kv| kv.version);
        while worker.get("ticket").timeout(PATIENCE).await?.map_or(0, |kv| kv.version) < now + 20 {}
        *slot = Some(start(at).await?);
    }
    stop.store(true, Ordering::Relaxed);
    let ended = work_under_way.join_next().await.expect("there is one");
    let count = ended.expect("the worker does not panic")?;

    let ticket = worker.get("ticket").await?.expect("it was written");
    assert_eq!(ticket.version, count, "as many writes as were asked for");
    let mut expected = 1;
    while expected <= count {
        for event in seen.recv().await?.events {
            let Event::Put { kv, .. } = event else { panic!("the key is not deleted") };
            assert_eq!(kv.version, expected, "each of them once, in order");
            expected += 1;
        }
    }
    println!("{count} tickets were written, each once, and each was seen");
    for member in members.into_iter().flatten() {
        member.shutdown().await?;
    }
    Ok(())
}

/// Counts up. Each write returns the value before it, which would show a lost or repeated write.
async fn work(client: Client, stop: Arc<AtomicBool>) -> Result<u64> {
    let mut count = 0;
    let mut newest = 0.into();
    while !stop.load(Ordering::Relaxed) {
        let put = client.put("ticket", format!("{}", count + 1)).prev().timeout(PATIENCE);
        let (revision, before) = put.await?;
        assert_eq!(before.map_or(0, |kv| kv.version), count);
        count += 1;
        // Any member may answer this, even one that lags behind. But the client never accepts an older state than it
        // has seen.
        let read = client.get("ticket").consistency(Consistency::Serializable).timeout(PATIENCE);
        let read = read.await?.expect("it was just written").mod_revision;
        assert!(read >= revision && read >= newest);
        newest = read;
    }
    Ok(count)
}

async fn member(dir: &Path, addresses: &[String], at: usize) -> Result<Node> {
    let node = Node::builder(dir.join(at.to_string()))
        .listen(&addresses[at])
        .heartbeat(HEARTBEAT)
        .form(addresses)
        .await?;
    node.ready().await?;
    Ok(node)
}

/// A free address on this machine. The closed connection leaves the port in TIME_WAIT: for a minute the system does not choose it for
/// another socket, but a member can listen on it.
fn free_address() -> std::io::Result<String> {
    let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    Ok(port.accept()?.0.local_addr()?.to_string())
}
