//! A program as users of quorate write it. The upgrade tests run it beside the same program of a
//! release, so its arguments and lines have to stay as they are.
//!
//! ```text
//! member NAME SEEN DIR ADDRESS OTHERS…      a member, which writes and watches through its own node
//! replica NAME SEEN DIR ADDRESS OTHERS…     the same as a replica
//! client NAME SEEN ADDRESSES…               a remote client, which does the same
//! write DIR                                 makes the data that later versions have to open
//! write-replicas DIR                        adds the data of replicas, users and recipes
//! write-anchors DIR                         adds the records and backups of anchors
//! write-changes DIR                         adds an anchor with changes
//! write-sealed DIR                          adds an encrypted anchor with changes
//! write-raised DIR                          adds a group that has stopped during a rise of its level
//! write-recovered DIR                       adds a backup of format 2
//! write-typed DIR                           adds edited values and a paused task
//! forms                                     prints the serialized forms of the public types
//! level DIR                                 prints the newest format level of this version
//! rolled …, outside …                       the processes of a rolling update: see rollout.rs
//! app …                                     the same with an `App`: see app.rs
//! secure …, limited …                       a member and a client with certificates: see permissions.rs
//! recipes …                                 a member that uses an election and a service: see recipes.rs
//! work …                                    a member with jobs, shards and more: see work.rs
//!
//! in:   stop                           out:  began VERSION             the version of its key NAME
//!       end                                  ack VERSION REVISION PAUSE_US
//!                                            event REVISION NAME VERSION   every revision after SEEN
//!                                            level LEVEL               the group's format level
//!                                            stopped, ended, failed TEXT
//! ```
//!
//! Each line is written at once, so that a kill cannot cut it.

#![allow(clippy::disallowed_methods, reason = "the tasks of this program end with its process")]

mod anchor;
mod anchor_data;
mod app;
mod data;
mod forms;
mod level;
mod lines;
mod permissions;
mod recipes;
mod replica_data;
mod rollout;
mod work;
mod write;
mod write_anchors;
mod write_raised;
mod write_recovered;
mod write_replicas;
mod write_typed;

use lines::{orders, say};
use quorate::{Client, Event, KeyRange, Node, Result, Revision};
use std::error::Error;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The time between two writes. It leaves the processors time for the other processes.
const REST: Duration = Duration::from_millis(2);

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match arguments[..] {
        ["member", name, seen, dir, address, ..] => {
            run_member(name, seen, dir, address, &arguments[4..]).await
        }
        ["replica", name, seen, dir, address, ..] => {
            run_replica(name, seen, dir, address, &arguments[4..]).await
        }
        ["client", name, seen, ..] => run_client(name, seen, &arguments[3..]).await,
        ["secure", tls, dir, address, ..] => {
            permissions::run_member(tls, dir, address, &arguments[3..]).await
        }
        ["limited", tls, address] => permissions::run_client(tls, address).await,
        ["recipes", shared, dir, address, ..] => {
            recipes::run_member(shared, dir, address, &arguments[3..]).await
        }
        ["work", _, dir, address, ..] => work::run_member(dir, address, &arguments[3..]).await,
        ["write", dir] => write::write(Path::new(dir)).await,
        ["write-replicas", dir] => write_replicas::write(Path::new(dir)).await,
        ["rolled", shared, name, address] => {
            rollout::run_replica(Path::new(shared), name, address).await
        }
        ["outside", name, ..] => rollout::run_client(name, &arguments[2..]).await,
        ["write-anchors", dir] => write_anchors::write(Path::new(dir)).await,
        ["write-changes", dir] => {
            write_anchors::write_killed(&Path::new(dir).join(anchor_data::WITH_CHANGES)).await
        }
        ["write-sealed", dir] => {
            write_anchors::write_killed(&Path::new(dir).join(anchor_data::SEALED)).await
        }
        ["write-raised", dir] => write_raised::write(Path::new(dir)).await,
        ["write-recovered", dir] => write_recovered::write(Path::new(dir)).await,
        ["write-typed", dir] => write_typed::write(Path::new(dir)).await,
        ["forms"] => return forms::print_forms(),
        ["app", shared, name] => app::run(Path::new(shared), name).await,
        ["level", dir] => level::say_newest(dir).await,
        _ => panic!("this build has no mode for {arguments:?}"),
    };
    match done {
        Ok(()) => say("ended"),
        Err(error) => {
            say(&format!("failed {error}"));
            std::process::exit(1);
        }
    }
}

async fn run_member(
    name: &str,
    seen: &str,
    dir: &str,
    address: &str,
    members: &[&str],
) -> Result<(), Box<dyn Error>> {
    // The tests count the revisions of a group from 1.
    let builder = Node::builder(dir).listen(address).revisions_without_clock();
    let builder = if std::env::var_os("HOLD_LEVEL").is_some() {
        builder.hold_format_level()
    } else {
        builder
    };
    let node = builder.form(members.iter().copied()).await?;
    node.ready().await?;
    let client = node.client();
    tokio::select! {
        done = serve(&client, name, seen) => done?,
        cause = node.failed() => return Err(cause.into()),
        never = level::report(&node) => never,
    }
    Ok(node.shutdown().await?)
}

async fn run_replica(
    name: &str,
    seen: &str,
    dir: &str,
    address: &str,
    replicas: &[&str],
) -> Result<(), Box<dyn Error>> {
    let listed: Vec<String> = replicas.iter().map(ToString::to_string).collect();
    let list = move || std::future::ready(Ok::<_, String>(listed.clone()));
    let autopilot = quorate::Autopilot::from_fn(list, 3).durable_folder();
    let builder = Node::builder(dir).listen(address).group_name("converted");
    let replica = builder.autopilot(autopilot).await?;
    replica.ready().await?;
    let client = replica.client();
    tokio::select! {
        done = serve(&client, name, seen) => done?,
        cause = replica.failed() => return Err(cause.into()),
    }
    Ok(replica.shutdown().await?)
}

async fn run_client(name: &str, seen: &str, addresses: &[&str]) -> Result<(), Box<dyn Error>> {
    let client = Client::connect(addresses.iter().copied()).await?;
    serve(&client, name, seen).await
}

/// Writes until the order `stop`, and watches until the order `end`.
async fn serve(client: &Client, name: &str, seen: &str) -> Result<(), Box<dyn Error>> {
    let (stop, is_stopped) = watch::channel(false);
    let mut orders = orders();
    let obey = async {
        while let Some(order) = orders.recv().await {
            stop.send_replace(true);
            if order == "end" {
                break;
            }
        }
        Ok(())
    };
    tokio::select! {
        done = async { tokio::try_join!(write_key(client, name, is_stopped), obey) } => done.map(drop)?,
        Err(error) = report_events(client, seen.parse()?) => return Err(error.into()),
    }
    Ok(())
}

/// Writes the key `name` again and again. Each write returns the version before it, which shows whether another write
/// was lost or applied twice.
async fn write_key(client: &Client, name: &str, is_stopped: watch::Receiver<bool>) -> Result<()> {
    let mut version = client.get(name).await?.map_or(0, |kv| kv.version);
    say(&format!("began {version}"));
    let mut last = Instant::now();
    while !*is_stopped.borrow() {
        let (revision, before) = client.put(name, "v").prev().await?;
        assert_eq!(before.map_or(0, |kv| kv.version), version, "a write is lost or was repeated");
        version += 1;
        say(&format!("ack {version} {revision} {}", last.elapsed().as_micros()));
        last = Instant::now();
        sleep(REST).await;
    }
    say("stopped");
    Ok(())
}

async fn report_events(client: &Client, seen: u64) -> Result<()> {
    let mut watch = client.watch(KeyRange::all()).from(Revision::from(seen + 1)).await?;
    loop {
        let changes = watch.recv().await?;
        let [Event::Put { kv, .. }] = &changes.events[..] else {
            panic!("each revision is one put: {changes:?}")
        };
        let name = String::from_utf8_lossy(&kv.key);
        say(&format!("event {} {name} {}", changes.revision, kv.version));
    }
}
