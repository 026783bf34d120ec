//! Twelve shards are spread over workers that come and go.
//!
//! `cargo run --example shards` starts a group with one member in a temporary directory, and workers that connect over
//! TCP, as separate processes would.
//!
//! What it shows: a shard never has two owners, the shares follow the weights, only the shards of a worker that leaves
//! move, and any client can look the owners up.

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::recipes::{Shard, ShardOwners};
use quorate::{Client, Node, Result};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

const SHARDS: u32 = 12;
/// Stands for resources that only one worker may use at a time.
static IN_USE: [AtomicBool; SHARDS as usize] = [const { AtomicBool::new(false) }; _];

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let node = Node::builder(dir.path()).listen("127.0.0.1:0").solo().await?;
    let address = node.local_address().expect("it listens").to_string();
    let mut owners = node.client().shard_owners("orders").await?;
    let [(stop_a, a), (stop_b, b), (stop_c, c)] = [(); 3].map(|()| oneshot::channel());

    let observer = async {
        let before = until_shares(&mut owners, &[("a", 3), ("b", 3), ("c", 6)]).await?;
        println!("customer-17 is served by {:?}; now a drains", owners.owner_of("customer-17"));
        drop(stop_a);
        let after = until_shares(&mut owners, &[("b", 4), ("c", 8)]).await?;
        assert!(
            before.iter().zip(&after).all(|(old, new)| old == new || old == "a"),
            "no other shard moves"
        );
        drop((stop_b, stop_c));
        Ok(())
    };
    tokio::try_join!(
        worker(&address, "a", 1, a),
        worker(&address, "b", 1, b),
        worker(&address, "c", 2, c),
        observer
    )?;
    node.shutdown().await
}

/// Each replica of a service runs this. There, `drain` is the arrival of SIGTERM.
async fn worker(
    address: &str,
    name: &str,
    weight: u32,
    drain: oneshot::Receiver<()>,
) -> Result<()> {
    let session = Client::connect([address]).await?.session(Duration::from_secs(10)).await?;
    let shards =
        session.shards("orders", SHARDS).weight(weight).settle_after(Duration::from_millis(500));
    shards.own_until(name, drain, async |shard| consume(&shard).await).await
}

async fn consume(shard: &Shard) -> Result<()> {
    let in_use = &IN_USE[shard.index() as usize];
    assert!(!in_use.swap(true, Ordering::SeqCst), "the previous owner has stopped");
    while !shard.is_stop_requested() {
        tokio::time::sleep(Duration::from_millis(100)).await; // one batch of orders, written with `shard.token()`
    }
    in_use.store(false, Ordering::SeqCst);
    Ok(())
}

/// Waits until the workers have these numbers of shards, and returns the owner of each shard.
async fn until_shares(owners: &mut ShardOwners, shares: &[(&str, usize)]) -> Result<Vec<String>> {
    loop {
        let all: Vec<_> = (0..SHARDS).filter_map(|index| owners.owner(index)).collect();
        if shares.iter().all(|(name, count)| all.iter().filter(|it| it == name).count() == *count) {
            println!("the owners are {}", all.join(" "));
            return Ok(all);
        }
        owners.changed().await?;
    }
}
