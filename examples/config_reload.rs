//! An operator changes the limits of a service while it runs.
//!
//! `cargo run --example config_reload` starts a group with one member in a temporary folder, a service in the same
//! process, and an operator that connects over TCP. It ends after three valid and three invalid changes.
//!
//! What it shows: each change reaches the service without a restart, a read of the settings does not wait, an invalid
//! value has no effect even at a restart, and a rollback brings an earlier value back.

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::recipes::Config;
use quorate::{Client, Node, Result};
use serde::{Deserialize, Serialize};

/// Stored as JSON, so that an operator can read and edit it.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Limits {
    requests_per_second: u32,
    /// Added in a later release. With the default, values that were stored before still decode.
    #[serde(default)]
    burst: u32,
}

const KEY: &str = "api/limits";
/// The settings until others are stored.
const FALLBACK: Limits = Limits { requests_per_second: 100, burst: 20 };

#[tokio::main]
async fn main() -> Result<()> {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let node = Node::builder(folder.path()).listen("127.0.0.1:0").solo().await?;
    let mut limits = open(&node.client()).await?;
    assert_eq!(*limits.get(), FALLBACK);
    println!("the service begins with {:?}", limits.get());

    let address = node.local_address().expect("it listens").to_string();
    let operator = Client::connect([address]).await?;
    for (wanted, mistake) in [(200, r#""many""#), (300, "0"), (400, "400,")] {
        assert!(!is_served(&limits, wanted));
        let good = format!(r#"{{"requests_per_second":{wanted}}}"#);
        let written = operator.put(KEY, good).await?;
        let changed = limits.changed().await?;
        assert_eq!((changed.requests_per_second, limits.revision()), (wanted, written));
        assert!(is_served(&limits, wanted));
        println!("a change reaches it:    {changed:?}");

        operator.put(KEY, format!(r#"{{"requests_per_second":{mistake}}}"#)).await?;
        // The running service keeps its last good value, and a process that starts now takes the same one.
        let newcomer = open(&node.client()).await?;
        assert_eq!(newcomer.get(), changed);
        let mistake = newcomer.last_error().expect("it is refused");
        assert_eq!(limits.get(), changed);
        println!("a mistake does not:     {mistake}");
    }

    // A program can store a typed value, which is checked before the write.
    assert!(limits.set(&Limits { requests_per_second: 0, burst: 0 }).await.is_err());
    let history = limits.history().await?;
    assert!(history.iter().map(|it| it.value.requests_per_second).eq([400, 300, 200, 100]));
    limits.rollback(history[3].revision).await?;
    assert_eq!(*limits.changed().await?, FALLBACK);
    assert!(limits.last_error().is_none());
    println!("the service ends with   {:?}", limits.get());
    node.shutdown().await
}

async fn open(client: &Client) -> Result<Config<Limits>> {
    let check = |limits: &Limits| match limits.requests_per_second {
        0 => Err("no request would be served"),
        _ => Ok(()),
    };
    client.config_with(KEY, FALLBACK).validate(check).await
}

/// Called for each request: it reads the current settings, without waiting.
fn is_served(limits: &Config<Limits>, requests: u32) -> bool {
    requests <= limits.get().requests_per_second
}
