//! `overload`: sends a crowd of new clients to a group whose earlier clients, the *fleet*, each
//! hold a session and a watch.
//!
//! The new clients are in a process of their own. They all start at once, and each tries again
//! after a failure, as a service does.
//!
//! ```text
//! the fleet connects ─▶ the crowd arrives ─▶ its process is killed ─▶ the group recovers
//! ```

use super::clients::{Fleet, KEY, TTL};
use super::{PATIENCE, Writer, raise_open_files};
use crate::cgroup::Cgroup;
use crate::child::{Child, answer_parent};
use crate::common::{Common, settings};
use crate::group::{Group, Side};
use crate::store::Result;
use clap::Args;
use quorate::{Client, KeyRange};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const CROWD_KEYS: &str = "crowd/";
const RECOVERY_MAX: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The number of earlier clients.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// The number of new clients. The default is half of the earlier ones.
    #[arg(long)]
    arrivals: Option<u32>,
    /// For how many seconds the new clients stay.
    #[arg(long, default_value_t = 40)]
    stay: u64,
    /// The seconds to wait after the earlier clients have connected.
    #[arg(long, default_value_t = 15)]
    settle: u64,
    /// After `--settle`, limit each member to this percentage of a core, so that the members are
    /// the bottleneck, and not the clients. Needs root.
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..=1000))]
    member_cpu: Option<u32>,
}

pub(crate) async fn overload(options: Options) -> Result {
    raise_open_files(options.clients.max(options.arrivals.unwrap_or(0)).into())?;
    let group = Group::start(Side::Quorate, &settings(&options.common, None)).await?;
    let fleet = Fleet::connect(Side::Quorate, &group.addresses(), options.clients as usize).await?;
    sleep(Duration::from_secs(options.settle)).await;
    let limit = |pid| Some(Cgroup::of_cpu(pid, options.member_cpu?));
    let _limits = group.pids().into_iter().filter_map(limit).collect::<Result<Vec<_>>>()?;
    let outcome = send_crowd(&options, &group, &fleet).await;
    group.end().await.and(outcome)
}

async fn send_crowd(options: &Options, group: &Group, fleet: &Fleet) -> Result {
    let count = options.clients as usize;
    let arrivals = options.arrivals.unwrap_or(options.clients / 2);
    let addresses = group.addresses();
    let writer = Writer::connect(Side::Quorate, &addresses[0]).await?;
    let usual = writer.reach(fleet, PATIENCE).await?;
    sleep(TTL / 3).await;
    let before = group.processor_ns();
    sleep(TTL / 3).await;
    let used = Duration::from_nanos(group.processor_ns() - before) / group.size() as u32;
    let percent = 100.0 * used.div_duration_f64(TTL / 3);
    println!("{count} clients: {percent:.1} % of a core for a member, {usual:.2?} for a write");

    let mut crowd =
        Child::spawn(|it| it.args(["arrivals", &arrivals.to_string()]).args(&addresses))?;
    let arrived = Instant::now();
    while arrived.elapsed().as_secs() < options.stay {
        sleep(Duration::from_secs(options.stay.min(5))).await;
        let served: u32 = crowd.ask(()).await?;
        println!(
            "after {:.0?}: {served} of {arrivals} new clients served, {} earlier sessions lost, \
             descriptors {:?}",
            arrived.elapsed(),
            fleet.lost_sessions(),
            group.descriptors()
        );
    }
    crowd.kill().await?;

    let left = Instant::now();
    let recovery = async {
        // Normal also means that a write reaches all earlier clients about as fast as before.
        while !has_room_and_no_crowd(&addresses).await.unwrap_or(false)
            || writer.reach(fleet, PATIENCE).await? > (2 * usual).max(SECOND / 4)
        {
            sleep(SECOND).await;
        }
        Result::Ok(())
    };
    let recovered: Result = timeout(RECOVERY_MAX, recovery).await.unwrap_or_else(|_| {
        Err(format!("the group is not normal {RECOVERY_MAX:?} after the crowd has left").into())
    });
    recovered?;
    println!("normal {:.1?} after the new clients have left", left.elapsed());
    let alive = writer.count_sessions().await? as usize;
    let lost = count.saturating_sub(alive).max(fleet.lost_sessions());
    println!("{lost} of {count} earlier sessions lost");
    if lost * 100 > count { Err("more than 1 % of the sessions are lost".into()) } else { Ok(()) }
}

/// Whether a new client gets a session, and the sessions of the crowd have expired.
async fn has_room_and_no_crowd(addresses: &[String]) -> Result<bool> {
    let client = Client::connect(addresses).await?;
    client.session(TTL).await?.close().await?;
    Ok(client.range(KeyRange::prefix(CROWD_KEYS)).count_only().await?.count == 0)
}

/// The process of the new clients. It tells its parent how many of them have a session.
pub(crate) async fn arrivals(count: u32, addresses: Vec<String>) -> Result {
    let served = Arc::new(AtomicU32::new(0));
    let mut clients = JoinSet::<()>::new();
    for index in 0..count {
        let served = Arc::clone(&served);
        let addresses = addresses.clone();
        clients.spawn(async move {
            loop {
                _ = hold_session(index, &addresses, &served).await;
                sleep(SECOND.mul_f64(1.0 + fastrand::f64())).await;
            }
        });
    }
    answer_parent(async |()| Ok(served.load(Relaxed))).await
}

async fn hold_session(index: u32, addresses: &[String], served: &AtomicU32) -> Result {
    let client = Client::connect(addresses).await?;
    let session = client.session(TTL).await?;
    client.put(format!("{CROWD_KEYS}{index}"), "").lease(session.lease_id()).await?;
    let _watch = client.watch(KEY).await?;
    served.fetch_add(1, Relaxed);
    session.lost().await;
    served.fetch_sub(1, Relaxed);
    Ok(())
}
