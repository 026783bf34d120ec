//! `locks`: measures lock and unlock as a service does it, beside the locks of PostgreSQL.
//!
//! quorate runs as three replicas of `App` with a secret and an anchor, and with all defaults. In
//! each round, each kind of lock gets the same load in turn. All callers are in one process.

use crate::child::{Child, answer_parent};
use crate::pair::quartiles;
use crate::proc::tcp_packets;
use crate::store::Result;
use crate::table::digits;
use clap::Args;
use quorate::App;
use quorate_test_kit::{Postgres, free_address};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::{NoTls, Statement};

const REPLICAS: usize = 3;
const START_LIMIT: Duration = Duration::from_secs(120);
/// A row has no queue, so a caller that finds it taken tries again after this pause.
const ROW_PAUSE: Duration = Duration::from_millis(5);

const TABLE: &str = "CREATE TABLE locks (id bigint PRIMARY KEY, token bigint, until timestamptz)";
/// The statements that take and release a row with a fencing token and a deadline.
const ROW: [&str; 2] = [
    "INSERT INTO locks VALUES ($1, 1, now() + '5s') ON CONFLICT (id) DO UPDATE \
     SET token = locks.token + 1, until = excluded.until WHERE locks.until < now() RETURNING token",
    "UPDATE locks SET until = '-infinity' WHERE id = $1",
];
const ADVISORY: [&str; 2] = ["SELECT pg_advisory_lock($1)", "SELECT pg_advisory_unlock($1)"];

#[derive(Args)]
pub(crate) struct Options {
    /// The folder for the files of all sides. Under root, the user nobody must be able to enter it.
    #[arg(long, default_value = "target/bench")]
    data: PathBuf,
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// For how many milliseconds each kind of lock runs, for each load and round.
    #[arg(long, default_value_t = 1000)]
    run_ms: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct LockLoad {
    callers: i64,
    names: i64,
    run_ms: u64,
}

/// The figures of one load. An operation is a lock with its release.
#[derive(Default, Serialize, Deserialize)]
struct LockFigures {
    per_second: f64,
    median_ms: f64,
    p99_ms: f64,
    /// For a replica: the log entries for each operation.
    entries: Option<f64>,
    /// The TCP packets with data for each operation. A round trip has two.
    packets: Option<f64>,
    is_at_leader: bool,
}

enum Caller {
    App(App),
    Database {
        client: tokio_postgres::Client,
        take: Statement,
        release: Statement,
        _io: JoinSet<()>,
    },
}

impl Caller {
    async fn connect(server: &Postgres, [take, release]: [&str; 2]) -> Result<Self> {
        let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await?;
        let mut _io = JoinSet::new();
        _io.spawn(async { drop(connection.await) });
        let take = client.prepare(take).await?;
        let release = client.prepare(release).await?;
        Ok(Self::Database { client, take, release, _io })
    }

    async fn lock_and_release(&self, name: i64) -> Result {
        match self {
            Self::App(app) => app.lock(format!("customer/{name}")).await?.release().await?,
            Self::Database { client, take, release, .. } => {
                while client.execute(take, &[&name]).await? == 0 {
                    sleep(ROW_PAUSE).await;
                }
                client.execute(release, &[&name]).await?;
            }
        }
        Ok(())
    }
}

/// Returns the figures, and the number of operations.
async fn measure(callers: Vec<Caller>, load: LockLoad) -> Result<(LockFigures, usize)> {
    let sent_before = tcp_packets();
    let began = Instant::now();
    let mut tasks = JoinSet::<Result<Vec<f64>>>::new();
    for (index, caller) in (0..).zip(callers) {
        tasks.spawn(async move {
            let mut times = Vec::new();
            while times.is_empty() || began.elapsed() < Duration::from_millis(load.run_ms) {
                let start = Instant::now();
                caller.lock_and_release(index % load.names).await?;
                times.push(start.elapsed().as_secs_f64() * 1e3);
            }
            Ok(times)
        });
    }
    let mut times = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    let per_second = times.len() as f64 / began.elapsed().as_secs_f64();
    let sent = tcp_packets().zip(sent_before).map(|(now, before)| now - before);
    let packets = sent.map(|it| it as f64 / times.len() as f64);
    times.sort_by(f64::total_cmp);
    let [median_ms, p99_ms] = [50, 99].map(|percent| times[times.len() * percent / 100]);
    Ok((
        LockFigures { per_second, median_ms, p99_ms, packets, ..LockFigures::default() },
        times.len(),
    ))
}

async fn in_database(server: &Postgres, lock: [&str; 2], load: LockLoad) -> Result<LockFigures> {
    let mut callers = Vec::new();
    for _ in 0..load.callers {
        let caller = Caller::connect(server, lock).await?;
        // The first statements of a connection fill its caches, which a pool has done before.
        caller.lock_and_release(0).await?;
        callers.push(caller);
    }
    Ok(measure(callers, load).await?.0)
}

/// The process of a replica. It measures each load that its parent sends.
pub(crate) async fn replica() -> Result {
    let app = App::from_env("locks")?.anchors(quorate_anchors::open).start().await?;
    let votes = async {
        while app.status().is_none_or(|it| it.voters.len() < REPLICAS) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(START_LIMIT, votes).await.map_err(|_| format!("no group: {:?}", app.health()))?;
    let status = || app.status().ok_or("the replica is no longer a member");
    answer_parent(async |load: LockLoad| {
        let before = status()?;
        let callers = (0..load.callers).map(|_| Caller::App(app.clone())).collect();
        let (figures, operations) = measure(callers, load).await?;
        let indexes = status()?.applied_index.zip(before.applied_index);
        let entries = indexes.map(|(last, first)| (last - first) as f64 / operations as f64);
        Ok(LockFigures { entries, is_at_leader: before.leader == Some(before.id), ..figures })
    })
    .await
}

/// Starts the replicas, and returns them with Raft's leader last.
async fn start_replicas(folder: &Path, anchor: &Postgres) -> Result<Vec<Child>> {
    let secret = format!("{:032x}", fastrand::u128(..));
    let spawn = |index| {
        Child::spawn(|it| {
            it.arg("locks-replica")
                .env_clear()
                .env("QUORATE_ANCHOR", anchor.url())
                .env("QUORATE_SECRET", &secret)
                .env("QUORATE_LISTEN", free_address())
                .env("QUORATE_DATA_DIR", folder.join(format!("replica-{index}")))
        })
    };
    let mut replicas = Vec::new();
    for mut replica in (0..REPLICAS).map(spawn).collect::<Result<Vec<_>>>()? {
        let warm_up = LockLoad { callers: 1, names: 1, run_ms: 500 };
        replicas.push((replica.ask::<LockFigures>(warm_up).await?.is_at_leader, replica));
    }
    replicas.sort_by_key(|(leads, _)| *leads);
    Ok(replicas.into_iter().map(|(_, replica)| replica).collect())
}

/// The kinds of locks, in the order of the figures of a round. Ratios are to the first.
const KINDS: [&str; 5] = [
    "a row, with a synchronous standby",
    "app.lock at a follower",
    "app.lock at Raft's leader",
    "a row, without a standby",
    "an advisory lock",
];

pub(crate) async fn locks(options: Options) -> Result {
    std::fs::create_dir_all(&options.data)?;
    let folder = tempfile::tempdir_in(&options.data)?;
    let mut anchor = Postgres::durable_in(&options.data).await;
    let mut alone = Postgres::durable_in(&options.data).await;
    let mut primary = Postgres::durable_in(&options.data).await;
    let mut standby = primary.add_synchronous_standby().await;
    alone.execute(TABLE);
    primary.execute(TABLE);
    // Otherwise the kernel would write the new databases to the disk during the rounds.
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(std::fs::File::open(&options.data)?)?;
    let mut replicas = start_replicas(folder.path(), &anchor).await?;
    println!("PostgreSQL {}", alone.value("SHOW server_version"));
    for (callers, names) in [(1, 1), (64, 64), (16, 1)] {
        let load = LockLoad { callers, names, run_ms: options.run_ms };
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            rounds.push([
                in_database(&primary, ROW, load).await?,
                replicas[0].ask(load).await?,
                replicas[REPLICAS - 1].ask(load).await?,
                in_database(&alone, ROW, load).await?,
                in_database(&alone, ADVISORY, load).await?,
            ]);
        }
        if rounds.iter().any(|it| it[1].is_at_leader || !it[2].is_at_leader) {
            eprintln!("NOTE: Raft's leader has changed, so the next rows name the wrong roles");
        }
        print_rows(load, &rounds);
    }
    for replica in replicas {
        replica.kill().await?;
    }
    for server in [&mut anchor, &mut alone, &mut primary, &mut standby] {
        server.stop().await;
    }
    Ok(())
}

fn print_rows(load: LockLoad, rounds: &[[LockFigures; KINDS.len()]]) {
    let title = format!("callers: {}, names: {}", load.callers, load.names);
    let compared = |it: &LockFigures| if load.callers == 1 { it.median_ms } else { it.per_second };
    let what = if load.callers == 1 { "time" } else { "rate" };
    println!(
        "{title:<38}      /s  p50 ms  p99 ms packets entries  ratio of the {what} (quartiles)"
    );
    for (kind, title) in KINDS.iter().enumerate() {
        let median = |figure: fn(&LockFigures) -> Option<f64>| {
            let all: Option<Vec<_>> = rounds.iter().map(|it| figure(&it[kind])).collect();
            format!("{:>8}", all.map(|it| digits(quartiles(it)[1])).unwrap_or_default())
        };
        let cells = [
            median(|it| Some(it.per_second)),
            median(|it| Some(it.median_ms)),
            median(|it| Some(it.p99_ms)),
            median(|it| it.packets),
            median(|it| it.entries),
        ];
        let ratios = rounds.iter().map(|it| compared(&it[kind]) / compared(&it[0]));
        let [low, ratio, high] = quartiles(ratios.collect());
        println!("  {title:<36}{}  {ratio:.2}x ({low:.2} - {high:.2})", cells.concat());
    }
}
