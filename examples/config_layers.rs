//! A service has its settings in a file, and an operator overrides some of them while it runs.
//!
//! `cargo run --example config_layers` starts a group with one member in a temporary directory. figment merges the live
//! value over the file. The crate `config` can do the same with `Config::try_from`.
//!
//! What it shows: a live field wins over the file, a field that is removed returns to the file's value, and a merged
//! result that is wrong has no effect, also at a restart.

#![allow(clippy::print_stdout)] // an example prints what it does

use figment::Figment;
use figment::providers::{Format, Serialized, Toml};
use quorate::recipes::config::{Config, Derived};
use quorate::{Client, Node};
use serde::Deserialize;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
/// The live value has only the fields that differ from the file.
type Overrides = serde_json::Map<String, serde_json::Value>;

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)] // a misspelled override is refused, and not ignored
struct Settings {
    workers: u32,
    queue: u32,
}

const KEY: &str = "api/overrides";

fn merge(file: &Figment, live: &Overrides) -> Result<Settings> {
    let settings: Settings = file.clone().merge(Serialized::defaults(live)).extract()?;
    if settings.queue < settings.workers {
        return Err("the queue needs a place for each worker".into());
    }
    Ok(settings)
}

/// What the service does when it starts.
async fn start(client: &Client, file: &Figment) -> Result<(Config<Overrides>, Derived<Settings>)> {
    let (for_check, for_map) = (file.clone(), file.clone());
    // With the merge as its check, `set` refuses wrong overrides, and the history has only those that work.
    let check = move |live: &Overrides| merge(&for_check, live).map(drop);
    let live = client.config_with(KEY, Overrides::new()).validate(check).await?;
    let settings = live.map(move |live| merge(&for_map, live)).await?;
    Ok((live, settings))
}

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("app.toml");
    std::fs::write(&path, "workers = 4\nqueue = 100\n")?;
    let node = Node::builder(dir.path().join("data")).solo().await?;
    let client = node.client();

    // This reads the file once. The check and the map run on the client's runtime, and must not wait for a disk.
    let file = Figment::from(Toml::file(&path).search(false));
    let (live, mut settings) = start(&client, &file).await?;
    assert_eq!(*settings.get(), Settings { workers: 4, queue: 100 });
    println!("from the file:      {:?}", settings.get());

    client.put(KEY, r#"{"workers":16}"#).await?; // an operator
    assert_eq!(*settings.changed().await?, Settings { workers: 16, queue: 100 });
    println!("with an override:   {:?}", settings.get());

    for mistake in [r#"{"workers":500}"#, r#"{"wrokers":8}"#] {
        client.put(KEY, mistake).await?;
        let (restarted, its_settings) = start(&client, &file).await?;
        assert_eq!((settings.get().workers, its_settings.get().workers), (16, 16));
        println!("refused:            {}", restarted.last_error().expect("the check fails"));
    }

    let history = live.history().await?;
    assert_eq!(history.len(), 2);
    live.rollback(history[1].revision).await?;
    assert_eq!(*settings.changed().await?, Settings { workers: 4, queue: 100 });
    println!("after the rollback: {:?}", settings.get());
    Ok(node.shutdown().await?)
}
