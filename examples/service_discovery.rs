//! Instances of a service register, and a caller always has the current list of them.
//!
//! `cargo run --example service_discovery` starts a group with one member in a temporary directory, three instances of
//! a service, and a caller that connects over TCP. It ends after the group was shut down and started again.
//!
//! What it shows: the caller finds each registered instance with its description. An instance disappears from the list
//! when it leaves, when its session ends, and while it reports that it cannot serve. If no instance serves, a caller can
//! fall back to all. During an outage of the group the caller keeps the list that it has.

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::recipes::{Mirror, Registration};
use quorate::{Client, Node, Result, Session};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

/// The description of an instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Instance {
    address: String,
    version: String,
    /// Its share of the traffic, relative to the other instances.
    weight: u32,
}

/// Shorter than the default, so that the example is quick.
const HEARTBEAT: Duration = Duration::from_millis(50);
/// A crashed instance stays in the list for about this time.
const TTL: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let address = free_address().expect("a port is free");
    let node = start(dir.path(), &address).await?;

    let caller = Client::connect([address.clone()]).await?;
    let mut billing = caller.discover::<Instance>("billing").await?;
    // In production each instance has a signal of its own, which its health check sets.
    let (health, signal) = watch::channel(true);
    let (first, kept) = instance(&address, "10.0.0.1:80", &signal).await?;
    let (second, leaving) = instance(&address, "10.0.0.2:80", &signal).await?;
    let (third, dying) = instance(&address, "10.0.0.3:80", &signal).await?;
    wait_for_list(&mut billing, &["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"]).await?;

    let own = billing.get(kept.id())?.expect("it is there");
    kept.update(&Instance { weight: 50, ..(*own).clone() }).await?;
    while billing.get(kept.id())?.expect("it stays").weight != 50 {
        billing.changed().await?;
    }
    println!("the first takes more of the traffic now");

    health.send_replace(false);
    wait_for_list(&mut billing, &[]).await?;
    let fallback = caller.discover_or_all::<Instance>("billing").await?;
    assert_eq!(fallback.snapshot().len(), 3);
    println!("no instance serves, and a caller that falls back knows all three");
    health.send_replace(true);

    leaving.leave().await?;
    wait_for_list(&mut billing, &["10.0.0.1:80", "10.0.0.3:80"]).await?;
    // Close the session of the third instance. The same happens when its process is killed and the lease expires.
    third.close().await?;
    wait_for_list(&mut billing, &["10.0.0.1:80"]).await?;

    node.shutdown().await?;
    let unreachable = caller.get("anything").timeout(Duration::from_millis(200)).await;
    assert!(unreachable.is_err(), "the group is down");
    assert_eq!(billing.snapshot().len(), 1, "the caller keeps the old list");
    println!("the group is down, and the caller keeps its list");

    let node = start(dir.path(), &address).await?;
    let (fourth, new) = instance(&address, "10.0.0.4:80", &signal).await?;
    while billing.get(new.id())?.is_none() {
        billing.changed().await?;
    }
    println!("the group is back, and the caller gets changes again");
    drop((first, second, fourth, dying));
    node.shutdown().await
}

async fn start(dir: &Path, address: &str) -> Result<Node> {
    Node::builder(dir).listen(address).heartbeat(HEARTBEAT).solo().await
}

/// Registers an instance. In production each instance is a process with a client of its own. If the session is lost,
/// because the machine was suspended for example, the instance is registered again automatically.
async fn instance(
    group: &str,
    address: &str,
    health: &watch::Receiver<bool>,
) -> Result<(Session, Registration)> {
    let session = Client::connect([group]).await?.session(TTL).await?;
    let version = "1.4.2".to_owned();
    let instance = Instance { address: address.to_owned(), version, weight: 10 };
    let registration = session.register_with_health("billing", &instance, health.clone()).await?;
    Ok((session, registration))
}

/// Waits until the caller's list has exactly these addresses.
async fn wait_for_list(billing: &mut Mirror<Instance>, addresses: &[&str]) -> Result<()> {
    loop {
        let found = billing.snapshot();
        let mut found: Vec<&str> = found.values().map(|it| &*it.address).collect();
        found.sort_unstable();
        if found == addresses {
            println!("the caller knows [{}]", found.join(", "));
            return Ok(());
        }
        billing.changed().await?;
    }
}

/// A free address on this machine. The closed connection leaves the port in TIME_WAIT: for a minute the system does not choose it for
/// another socket, but a member can listen on it.
fn free_address() -> std::io::Result<String> {
    let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    Ok(port.accept()?.0.local_addr()?.to_string())
}
