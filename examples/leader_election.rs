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

use futures::future::try_join_all;
use quorate::recipes::Leadership;
use quorate::{App, AppBuilder, NodeOptions, Op, Owner, Reason, Result};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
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
            let dir = std::env::temp_dir().join("quorate-leader-election").join(number);
            println!("{address}: data in {}", dir.display());
            Ok(one_of_three(&dir, address).await?)
        }
        Some(_) => {
            Err("say which of the three this is: 1, 2 or 3; or nothing, for all in one".into())
        }
    }
}

// ---------------------------------------------------------------------------------------- one of three processes

/// Runs a member of the group, which is also a candidate, until Ctrl-C.
async fn one_of_three(dir: &Path, address: &str) -> Result<()> {
    let service = async |app: App| -> Result<()> {
        println!("{address}: waits for the others");
        app.ready().await?;
        println!("{address}: waits for the leadership");
        app.spawn_leader("scheduler", app.clone(), schedule);
        app.stopping().await;
        Ok(())
    };
    member(dir, address, &ADDRESSES.map(String::from))?.stop_on_signals().run(service).await
}

/// Runs in one process at a time. If it fails, another process takes over.
async fn schedule(app: App, leadership: Arc<Leadership>) -> Result<()> {
    let address = app.address();
    println!("{address}: leads with token {}", leadership.token());
    while !leadership.is_stop_requested() {
        match run_a_job(&app, &leadership).await {
            Ok(true) => println!("{address}: ran a job"),
            // This process has lost the leadership, and `App` will soon end the work.
            Ok(false) => println!("{address}: was refused"),
            // For example, the group is electing a new Raft leader.
            Err(error) if error.is_retryable() => println!("{address}: goes on after {error}"),
            Err(error) => return Err(error),
        }
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// The group accepts this write only from the current leader.
async fn run_a_job(app: &App, leadership: &Leadership) -> Result<bool> {
    let mark = Op::put("scheduler/last-run-by", app.address().to_owned());
    Ok(app.client().txn().when(leadership.held()).then(mark).await?.succeeded)
}

/// A real service calls `App::from_env`, so that its deployment chooses these options.
fn member(dir: &Path, address: &str, founders: &[String]) -> Result<AppBuilder> {
    let mut options = NodeOptions::default();
    options.data_dir = Some(dir.into());
    options.listen = Some(address.into());
    options.form = founders.into();
    Ok(App::from_options("scheduler", options)?.address(address).time_to_live(TTL))
}

// --------------------------------------------------------------------------------- three members in this process

async fn all_in_one() -> Result<()> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let apps = three_members(dir.path()).await?;
    let last = AtomicU64::new(0);
    try_join_all(apps.iter().map(|app| lead_once(app, &last))).await?;
    // The whole group stops here, so the sessions end first, while it has a majority.
    for app in &apps {
        app.session().await?.close().await?;
    }
    try_join_all(apps.iter().map(App::shutdown)).await?;
    println!("three leaders, one after the other");
    Ok(())
}

/// Waits until it leads, writes, and resigns. `last` is the token of the previous leader.
async fn lead_once(app: &App, last: &AtomicU64) -> Result<()> {
    let name = app.address();
    // Unlike `spawn_leader`, `campaign` leaves the work to its caller.
    let leadership = app.campaign("scheduler").await?;
    let token = leadership.token();
    println!("{name}: leads with token {token}");
    let before = last.swap(token.get(), Ordering::SeqCst);
    assert!(before < token.get(), "every leader has a larger token than all before it");
    assert!(run_a_job(app, &leadership).await?, "it leads, so it may write");
    assert!(matches!(app.find_leader("scheduler").await?, Owner::Here(_)));

    let stale = leadership.held();
    drop(leadership); // resigns in the background
    let client = app.client();
    while client.election_leader("scheduler").await?.is_some_and(|it| it.token == token) {
        sleep(Duration::from_millis(10)).await;
    }
    let late = client.txn().when(stale).then(Op::put("scheduler/late", name.to_owned())).await?;
    assert!(!late.succeeded, "it led, so it may not write any more");
    println!("{name}: has resigned, and a late write of it was refused");
    Ok(())
}

/// Starts three members on free ports, and waits for their group.
async fn three_members(dir: &Path) -> Result<Vec<App>> {
    loop {
        let addresses = [(); 3].map(|()| free_address().expect("a port is free"));
        let mut apps = Vec::new();
        for address in &addresses {
            let data = dir.join(address.replace(':', "-"));
            apps.push(member(&data, address, &addresses)?.start().await?);
        }
        if try_join_all(apps.iter().map(App::ready)).await.is_ok() {
            return Ok(apps);
        }
        for app in apps {
            match app.shutdown().await {
                // Another process has taken the port, so all members start again.
                Err(error) if matches!(error.reason(), Reason::BadAddress { .. }) => {}
                stopped => stopped?,
            }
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
