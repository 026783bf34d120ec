//! `fleet`: measures a group with thousands of clients that do almost nothing.
//!
//! Each client has a connection of its own, a session, and a watch on the same key. Each side and each number of
//! clients gets a fresh group.
//!
//! ```text
//! clients connect ─▶ idle: memory, processor ─▶ writes: until the last client has each
//!    ─▶ for each member: kill it, write, wait for the last client, start it again ─▶ count the sessions
//! ```

mod clients;
pub(crate) mod overload;

use crate::common::{Common, settings};
use crate::etcd::{self, Etcd};
use crate::group::{Group, Settings, Side};
use crate::ours::Quorate;
use crate::store::{Result, Store};
use crate::table::digits;
use bytes::Bytes;
use clap::Args;
use clients::{Fleet, KEY, SESSION_KEYS, TTL};
use quorate::Client;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The number of writes whose median time is reported.
const WRITES: usize = 9;
/// The timeout of one attempt to write. etcd does not answer a write that it has forwarded to a killed leader.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a write may take to reach all clients.
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The numbers of clients.
    #[arg(long, value_delimiter = ',', default_value = "1000,10000", value_parser = clap::value_parser!(u32).range(1..))]
    clients: Vec<u32>,
    /// The system to compare quorate with.
    #[arg(long, default_value = "etcd", value_parser = ["etcd", "none"])]
    peers: String,
    /// For how many seconds the idle members are measured.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    idle: u64,
    /// The seconds to wait after the clients have connected, and after each restart of a member.
    #[arg(long, default_value_t = 15)]
    settle: u64,
}

/// The titles of the figures that [`measure`] returns. Less is better for each.
const ROWS: [&str; 7] = [
    "own memory of an idle member, MB",
    "processor time of an idle member, %",
    "write to the last client, ms",
    "member killed, to the last client, ms",
    "descriptors of all members for each client",
    "share of the fullest member after the restarts, %",
    "lost sessions",
];

pub(crate) async fn fleet(options: Options) -> Result {
    if options.common.members < 3 {
        return Err("a member is killed, so --members must be at least 3".into());
    }
    raise_open_files(options.clients.iter().copied().max().unwrap_or(0).into())?;
    let program = (options.peers == "etcd").then(etcd::server::find).transpose()?;
    if let Some(program) = &program {
        println!("etcd {}", etcd::server::version(program)?);
    }
    let settings = settings(&options.common, program);
    let (mut lost, mut first) = (0.0, None);
    for &count in &options.clients {
        let ours = measure(Side::Quorate, count as usize, &settings, &options).await?;
        lost += ours[ROWS.len() - 1];
        let theirs = match settings.etcd {
            Some(_) => Some(measure(Side::Etcd, count as usize, &settings, &options).await?),
            None => None,
        };
        println!(
            "{:<52}{:>10}{:>10}{:>10}{:>10}",
            format!("{count} clients"),
            "etcd",
            "quorate",
            "ratio",
            "growth"
        );
        for (row, title) in ROWS.iter().enumerate() {
            let theirs = theirs.map(|figures| figures[row]);
            let ratio_to = |base: Option<f64>| {
                base.filter(|it| *it > 0.0).map(|it| digits(ours[row] / it) + "x")
            };
            let growth = ratio_to(first.map(|figures: [f64; ROWS.len()]| figures[row]));
            let [theirs, ratio, growth] =
                [theirs.map(digits), ratio_to(theirs), growth].map(Option::unwrap_or_default);
            println!("  {title:<50}{theirs:>10}{:>10}{ratio:>10}{growth:>10}", digits(ours[row]));
        }
        first.get_or_insert(ours);
    }
    if lost > 0.0 { Err(format!("quorate has lost {lost} sessions").into()) } else { Ok(()) }
}

/// Raises the soft limit of open files to the hard limit, for this process and the members that it starts.
fn raise_open_files(clients: u64) -> Result {
    let maximum = getrlimit(Resource::Nofile).maximum;
    // A client that changes its member has two connections for a moment.
    let needed = clients * 3 / 2 + 512;
    if maximum.is_some_and(|maximum| maximum < needed) {
        return Err(format!("{clients} clients need {needed} open files: raise ulimit -Hn").into());
    }
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

async fn measure(
    side: Side,
    count: usize,
    settings: &Settings,
    options: &Options,
) -> Result<[f64; ROWS.len()]> {
    let mut group = Group::start(side, settings).await?;
    let addresses = group.addresses();
    let settle = Duration::from_secs(options.settle);
    let without_clients: u64 = group.descriptors().iter().sum();
    let fleet = Fleet::connect(side, &addresses, count).await?;
    sleep(settle).await;

    eprintln!("{side:?}, {count} clients: idle ({})", group.processes());
    let (began, before) = (Instant::now(), group.processor_ns());
    sleep(Duration::from_secs(options.idle)).await;
    let used = group.processor_ns().saturating_sub(before) as f64 / group.size() as f64;
    let processor = 100.0 * used / began.elapsed().as_nanos() as f64;
    let memory = group.memory().anonymous as f64 / 1e6;
    let descriptors = group.descriptors().iter().sum::<u64>().saturating_sub(without_clients);

    eprintln!("{side:?}, {count} clients: {memory:.0} MB and {processor:.1} % for each member");
    let writer = Writer::connect(side, &addresses[group.find_leader().await?]).await?;
    let mut writes = Vec::new();
    for _ in 0..WRITES {
        writes.push(writer.reach(&fleet, PATIENCE).await?);
        sleep(settle / 10).await;
    }
    writes.sort_unstable();
    eprintln!("{side:?}, {count} clients: writes took {writes:.0?}");

    let mut longest = Duration::ZERO;
    for member in 0..group.size() {
        let writer = Writer::connect(side, &addresses[(member + 1) % group.size()]).await?;
        let role = if group.find_leader().await? == member { "the leader" } else { "a follower" };
        let killed = Instant::now();
        group.kill(member).await?;
        let took = killed.elapsed() + writer.reach(&fleet, WRITE_TIMEOUT).await?;
        longest = longest.max(took);
        eprintln!("{side:?}, {count} clients: served {took:.2?} after {role} was killed");
        group.start_again(&[member]).await?;
        sleep(settle).await;
    }
    // A session that is no longer renewed keeps its key for this long.
    sleep(TTL).await;
    let spread = group.descriptors();
    let fullest = spread.iter().copied().max().unwrap_or(0) as f64;
    let (reader, began) = (Writer::connect(side, &addresses[0]).await?, Instant::now());
    let alive = loop {
        match reader.count_sessions().await {
            // etcd fails a read if its leader changes meanwhile.
            Err(_) if began.elapsed() < PATIENCE => sleep(WRITE_TIMEOUT).await,
            counted => break counted?,
        }
    };
    let lost = count.saturating_sub(alive as usize).max(fleet.lost_sessions());
    fleet.end().await;
    group.end().await?;
    Ok([
        memory,
        processor,
        writes[WRITES / 2].as_secs_f64() * 1e3,
        longest.as_secs_f64() * 1e3,
        descriptors as f64 / count as f64,
        100.0 * fullest / spread.iter().sum::<u64>() as f64,
        lost as f64,
    ])
}

/// A client outside the fleet, which changes the watched key.
enum Writer {
    Quorate(Quorate),
    Etcd(Etcd),
}

impl Writer {
    async fn connect(side: Side, address: &str) -> Result<Self> {
        Ok(match side {
            Side::Quorate => {
                let builder = Client::builder().endpoints([address]).only_endpoints();
                Self::Quorate(Quorate(builder.connect().await?))
            }
            _ => Self::Etcd(Etcd::connect(address).await?),
        })
    }

    /// Writes a new value, and returns the time until all clients have it. Repeats a write that fails or takes longer
    /// than `attempt`, unless a client has received it.
    async fn reach(&self, fleet: &Fleet, attempt: Duration) -> Result<Duration> {
        let (value, began) = (fleet.next_value(), Instant::now());
        let reached = async {
            while !matches!(timeout(attempt, self.put(&value)).await, Ok(Ok(())))
                && fleet.reached() == 0
            {
                sleep(Duration::from_millis(20)).await;
            }
            fleet.all_reached().await
        };
        let late = |_| format!("a write has reached only {} clients", fleet.reached());
        Ok(timeout(PATIENCE, reached).await.map_err(late)?? - began)
    }

    async fn put(&self, value: &Bytes) -> Result {
        match self {
            Self::Quorate(store) => store.put(&KEY.into(), value).await,
            Self::Etcd(store) => store.put(&KEY.into(), value).await,
        }
    }

    async fn count_sessions(&self) -> Result<u64> {
        match self {
            Self::Quorate(store) => store.count(&SESSION_KEYS.into()).await,
            Self::Etcd(store) => store.count(&SESSION_KEYS.into()).await,
        }
    }
}
