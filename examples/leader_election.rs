//! Three members elect a leader. When the leader's process ends, another member takes over.
//!
//! ```text
//! cargo run --example leader_election           all three in this process: each leads once, and resigns
//!
//! cargo run --example leader_election -- 1      each in a terminal of its own: kill the leader,
//! cargo run --example leader_election -- 2      watch the next one take over, and start the first again
//! cargo run --example leader_election -- 3
//! ```
//!
//! What it shows: the group has at most one leader, and each leader has a larger token than all before it. A process
//! that has lost the leadership cannot write any more, even if it does not know that yet.

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::recipes::Leadership;
use quorate::{Client, Node, Op, Reason, Result};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

const ADDRESSES: [&str; 3] = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"];
/// The next candidate leads after this time if the leader is killed or cut off from the others. With a shorter time a
/// short pause is enough to lose the leadership.
const TTL: Duration = Duration::from_secs(4);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    match std::env::args().nth(1).as_deref() {
        None | Some("--once") => Ok(all_in_one().await?),
        Some(number @ ("1" | "2" | "3")) => {
            let address = ADDRESSES[number.parse::<usize>()? - 1];
            let folder = std::env::temp_dir().join("quorate-leader-election").join(number);
            println!("{address}: data in {}", folder.display());
            Ok(one_of_three(&folder, address).await?)
        }
        Some(_) => {
            Err("say which of the three this is: 1, 2 or 3; or nothing, for all in one".into())
        }
    }
}

// ---------------------------------------------------------------------------------------- one of three processes

/// Runs a member of the group, which is also a candidate.
async fn one_of_three(folder: &Path, address: &str) -> Result<()> {
    println!("{address}: waits for the others");
    let node = Node::builder(folder).listen(address).form(ADDRESSES).await?;
    node.ready().await?;
    println!("{address}: waits for the leadership");
    let client = node.client();
    let session = client.session(TTL).await?;
    let election = session.election("scheduler");
    let leading = election.run_as_leader(address, async |leadership| {
        println!("{address}: leads with token {}", leadership.token());
        loop {
            match run_a_job(&client, &leadership, address).await {
                Ok(true) => println!("{address}: ran a job"),
                Ok(false) => println!("{address}: was refused"), // it has lost the leadership, and will be told soon
                // For example, the group is electing a new Raft leader.
                Err(error) if error.is_retryable() => println!("{address}: goes on after {error}"),
                Err(error) => return Err(error),
            }
            sleep(Duration::from_secs(1)).await;
        }
    });
    leading.await
}

/// The group accepts this write only from the current leader.
async fn run_a_job(client: &Client, leadership: &Leadership, name: &str) -> Result<bool> {
    let mark = Op::put("scheduler/last-run-by", name.to_owned());
    Ok(client.txn().when(leadership.held()).then(mark).await?.succeeded)
}

// --------------------------------------------------------------------------------- three members in this process

async fn all_in_one() -> Result<()> {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let nodes = three_members(folder.path()).await?;
    let last = Arc::new(AtomicU64::new(0));
    let mut candidates = JoinSet::new();
    for node in &nodes {
        candidates.spawn(lead_once(
            node.client(),
            format!("node-{}", node.id()),
            Arc::clone(&last),
        ));
    }
    while let Some(result) = candidates.join_next().await {
        result.expect("no candidate panics")?;
    }
    for node in nodes {
        node.shutdown().await?;
    }
    println!("three leaders, one after the other");
    Ok(())
}

/// Waits until it leads, writes, and resigns. `last` is the token of the previous leader.
async fn lead_once(client: Client, name: String, last: Arc<AtomicU64>) -> Result<()> {
    let session = client.session(TTL).await?;
    let election = session.election("scheduler");
    let leadership = election.campaign(&name).await?;
    let token = leadership.token();
    println!("{name}: leads with token {token}");
    let before = last.swap(token.get(), Ordering::SeqCst);
    assert!(before < token.get(), "every leader has a larger token than all before it");
    assert!(run_a_job(&client, &leadership, &name).await?, "it leads, so it may write");
    let leader = election.leader().await?.expect("this candidate leads");
    assert_eq!((&leader.name, leader.token), (&name, token));
    let stale = leadership.held();
    leadership.resign().await?;
    let late = client.txn().when(stale).then(Op::put("scheduler/late", name.clone())).await?;
    assert!(!late.succeeded, "it led, so it may not write any more");
    println!("{name}: has resigned, and a late write of it was refused");
    Ok(())
}

/// Starts three members on free ports.
async fn three_members(folder: &Path) -> Result<Vec<Node>> {
    loop {
        let addresses = (0..3).map(|_| free_address().expect("a port is free")).collect::<Vec<_>>();
        let mut founding = JoinSet::new();
        for address in &addresses {
            let data = folder.join(address.replace(':', "-"));
            let builder = Node::builder(data).listen(address).heartbeat(Duration::from_millis(50));
            founding.spawn(builder.form(addresses.clone()));
        }
        let mut nodes = Vec::new();
        while let Some(formed) = founding.join_next().await {
            match formed.expect("no founder panics") {
                // Another process has taken the port. Start all members again, because the other two wait for this one.
                Err(error) if matches!(error.reason(), Reason::BadAddress { .. }) => break,
                formed => nodes.push(formed?),
            }
        }
        if nodes.len() == addresses.len() {
            return Ok(nodes);
        }
    }
}

/// A free address on this machine. The closed connection leaves the port in TIME_WAIT: for a minute the system does not choose it for
/// another socket, but a member can listen on it.
fn free_address() -> std::io::Result<String> {
    let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    Ok(port.accept()?.0.local_addr()?.to_string())
}
