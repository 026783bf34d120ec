//! An operator changes the limits of a service while it runs.
//!
//! `cargo run --example config_reload` runs a service alone, in a temporary directory, and also
//! plays its operator. It ends after three valid and three invalid changes.
//!
//! What it shows: each change reaches the service without a restart, a read of the settings does not wait, an invalid
//! value has no effect even at a restart, and a rollback brings an earlier value back.

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::recipes::Config;
use quorate::{App, NodeOptions, Result};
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
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    // A real service calls `App::from_env`, so that its deployment chooses these options.
    let mut options = NodeOptions::default();
    options.solo = true;
    options.data_dir = Some(dir.path().into());
    App::from_options("api", options)?.run(service).await
}

async fn service(app: App) -> Result<()> {
    let mut limits = open(&app).await?;
    assert_eq!(*limits.get(), FALLBACK);
    println!("the service begins with {:?}", limits.get());

    // An operator would write these values with the command `quorate`.
    let operator = app.client();
    for (wanted, mistake) in [(200, r#""many""#), (300, "0"), (400, "400,")] {
        assert!(!is_served(&limits, wanted));
        let good = format!(r#"{{"requests_per_second":{wanted}}}"#);
        let written = operator.put(KEY, good).await?;
        let changed = limits.changed().await?;
        assert_eq!((changed.requests_per_second, limits.revision()), (wanted, written));
        assert!(is_served(&limits, wanted));
        println!("a change reaches it:    {changed:?}");

        operator.put(KEY, format!(r#"{{"requests_per_second":{mistake}}}"#)).await?;
        // The running service keeps its last known good value, and a process that starts now takes the same one.
        let newcomer = open(&app).await?;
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
    Ok(())
}

async fn open(app: &App) -> Result<Config<Limits>> {
    let check = |limits: &Limits| match limits.requests_per_second {
        0 => Err("no request would be served"),
        _ => Ok(()),
    };
    app.config(KEY, FALLBACK).validate(check).await
}

/// Called for each request: it reads the current settings, without waiting.
fn is_served(limits: &Config<Limits>, requests: u32) -> bool {
    requests <= limits.get().requests_per_second
}
