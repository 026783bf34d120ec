//! `locks`: measures lock and unlock as a service does it, beside the locks of PostgreSQL.
//!
//! quorate runs as three replicas of `App` with a secret and an anchor, and with all defaults. In
//! each round, each kind of lock gets the same load in turn. All callers are in one process.

use crate::child::{Child, answer_parent};
use crate::orders::{key, value};
use crate::pair::quartiles;
use crate::proc::tcp_packets;
use crate::store::Result;
use crate::table::digits;
use clap::Args;
use quorate::{App, Client, Tls, Watch};
use quorate_test_kit::{Postgres, SECRET, free_addresses};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::{NoTls, Statement};

pub(crate) const REPLICAS: usize = 3;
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
    /// The directory for the files of all sides. Under root, the user nobody must be able to enter
    /// it.
    #[arg(long, default_value = "target/bench")]
    data: PathBuf,
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// For how many milliseconds each kind of lock runs, for each load and round.
    #[arg(long, default_value_t = 1000)]
    run_ms: u64,
}

/// `puts --other` sends this to the replicas of another build too, and reads their [`AppFigures`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct AppLoad {
    pub(crate) callers: i64,
    /// The number of locks, or of keys.
    pub(crate) names: i64,
    pub(crate) run_ms: u64,
    /// Whether the callers put random keys, in place of locks.
    pub(crate) puts: bool,
}

/// The figures of one load. An operation is a lock with its release, or a put.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AppFigures {
    pub(crate) operations: usize,
    pub(crate) per_second: f64,
    pub(crate) median_ms: f64,
    pub(crate) p99_ms: f64,
    /// For a replica: the log entries for each operation.
    pub(crate) entries: Option<f64>,
    /// The TCP packets with data for each operation. A round trip has two.
    pub(crate) packets: Option<f64>,
    pub(crate) is_at_leader: bool,
}

pub(crate) enum Caller {
    App(App),
    Put {
        app: App,
        keys: i64,
    },
    Get(Client),
    /// The operation lasts from the start of a put until its event has arrived.
    Event {
        client: Client,
        watch: Watch,
    },
    Database {
        client: tokio_postgres::Client,
        take: Statement,
        release: Statement,
        _io: JoinSet<()>,
    },
    Update {
        client: tokio_postgres::Client,
        statement: Statement,
        _io: JoinSet<()>,
    },
}

/// The connection works until the set with its task is dropped.
pub(crate) async fn connect(server: &Postgres) -> Result<(tokio_postgres::Client, JoinSet<()>)> {
    let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await?;
    let mut io = JoinSet::new();
    io.spawn(async { drop(connection.await) });
    Ok((client, io))
}

impl Caller {
    async fn connect(server: &Postgres, [take, release]: [&str; 2]) -> Result<Self> {
        let (client, _io) = connect(server).await?;
        let take = client.prepare(take).await?;
        let release = client.prepare(release).await?;
        Ok(Self::Database { client, take, release, _io })
    }

    async fn operate(&mut self, name: i64) -> Result<Duration> {
        let start = Instant::now();
        match self {
            Self::App(app) => app.lock(format!("customer/{name}")).await?.release().await?,
            Self::Put { app, keys } => {
                app.client().put(key(fastrand::i64(0..*keys)), value()).await?;
            }
            Self::Get(client) => _ = client.get(key(name)).await?.ok_or("the key is missing")?,
            Self::Event { client, watch } => {
                let event = async { watch.recv().await.map(|_| start.elapsed()) };
                let (took, _) = tokio::try_join!(event, client.put(key(name), value()))?;
                return Ok(took);
            }
            Self::Database { client, take, release, .. } => {
                while client.execute(&*take, &[&name]).await? == 0 {
                    sleep(ROW_PAUSE).await;
                }
                client.execute(&*release, &[&name]).await?;
            }
            Self::Update { client, statement, .. } => {
                client.execute(&*statement, &[&value()]).await?;
            }
        }
        Ok(start.elapsed())
    }
}

pub(crate) async fn measure(callers: Vec<Caller>, load: AppLoad) -> Result<AppFigures> {
    let sent_before = tcp_packets();
    let began = Instant::now();
    let mut tasks = JoinSet::<Result<Vec<f64>>>::new();
    for (index, mut caller) in (0..).zip(callers) {
        tasks.spawn(async move {
            let mut times = Vec::new();
            while times.is_empty() || began.elapsed() < Duration::from_millis(load.run_ms) {
                times.push(caller.operate(index % load.names).await?.as_secs_f64() * 1e3);
            }
            Ok(times)
        });
    }
    let of_callers = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    // Only the measured times count, because the caller of an event also waits for its put.
    let rate = |times: &Vec<f64>| times.len() as f64 * 1e3 / times.iter().sum::<f64>();
    let per_second = of_callers.iter().map(rate).sum();
    let mut times = of_callers.concat();
    let operations = times.len();
    let sent = tcp_packets().zip(sent_before).map(|(now, before)| now - before);
    let packets = sent.map(|it| it as f64 / operations as f64);
    times.sort_by(f64::total_cmp);
    let [median_ms, p99_ms] = [50, 99].map(|percent| times[operations * percent / 100]);
    Ok(AppFigures { operations, per_second, median_ms, p99_ms, packets, ..AppFigures::default() })
}

async fn in_database(server: &Postgres, lock: [&str; 2], load: AppLoad) -> Result<AppFigures> {
    let mut callers = Vec::new();
    for _ in 0..load.callers {
        let mut caller = Caller::connect(server, lock).await?;
        // The first statements of a connection fill its caches, which a pool has done before.
        caller.operate(0).await?;
        callers.push(caller);
    }
    measure(callers, load).await
}

/// The process of a replica. It measures each load that its parent sends.
pub(crate) async fn replica() -> Result {
    let app = App::from_env(Replicas::NAME)?.anchors(quorate_anchors::open).start().await?;
    let votes = async {
        while app.status().is_none_or(|it| it.voters.len() < REPLICAS) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(START_LIMIT, votes).await.map_err(|_| format!("no group: {:?}", app.health()))?;
    let status = || app.status().ok_or("the replica is no longer a member");
    answer_parent(async |load: AppLoad| {
        let before = status()?;
        let caller = |_| match load.puts {
            true => Caller::Put { app: app.clone(), keys: load.names },
            false => Caller::App(app.clone()),
        };
        let figures = measure((0..load.callers).map(caller).collect(), load).await?;
        let operations = figures.operations;
        let indexes = status()?.applied_index.zip(before.applied_index);
        let entries = indexes.map(|(last, first)| (last - first) as f64 / operations as f64);
        Ok(AppFigures { entries, is_at_leader: before.leader == Some(before.id), ..figures })
    })
    .await
}

pub(crate) struct Replicas {
    /// Raft's leader comes last.
    pub(crate) children: Vec<Child>,
    pub(crate) client: Client,
    /// A remote client of the first child.
    pub(crate) at_follower: Client,
}

impl Replicas {
    pub(crate) const NAME: &str = "locks";

    /// The replicas run `program`, or else this one. Without an anchor they get a list of peers.
    pub(crate) async fn start(
        program: Option<&Path>,
        dir: &Path,
        anchor: Option<&str>,
    ) -> Result<Self> {
        let program = program.map_or_else(std::env::current_exe, |path| Ok(path.to_owned()))?;
        let secret = SECRET.to_owned();
        let addresses = free_addresses(REPLICAS);
        let group = match anchor {
            Some(anchor) => ("QUORATE_ANCHOR", anchor.to_owned()),
            None => ("QUORATE_PEERS", addresses.join(",")),
        };
        let spawn = |index: usize| {
            Child::spawn_program(&program, |it| {
                it.arg("locks-replica")
                    .env_clear()
                    .envs(std::env::var_os("KUBECONFIG").map(|file| ("KUBECONFIG", file)))
                    .env(group.0, &group.1)
                    .env("QUORATE_SECRET", &secret)
                    .env("QUORATE_LISTEN", &addresses[index])
                    .env("QUORATE_DATA_DIR", dir.join(format!("replica-{index}")))
            })
        };
        let mut children = (0..REPLICAS).map(spawn).collect::<Result<Vec<_>>>()?;
        let warm_up = AppLoad { callers: 1, names: 1, run_ms: 500, puts: false };
        // Raft's leader can change while the group forms, so only the second pass tells the roles.
        for replica in &mut children {
            replica.ask::<AppFigures>(warm_up).await?;
        }
        let mut replicas = Vec::new();
        for (mut replica, address) in children.into_iter().zip(&addresses) {
            let leads = replica.ask::<AppFigures>(warm_up).await?.is_at_leader;
            replicas.push((leads, replica, address));
        }
        replicas.sort_by_key(|(leads, ..)| *leads);
        let client = || Client::builder().tls(Tls::secret(secret.clone()));
        Ok(Self {
            at_follower: client().endpoints([replicas[0].2]).connect().await?,
            children: replicas.into_iter().map(|(_, replica, _)| replica).collect(),
            client: client().endpoints(&addresses).connect().await?,
        })
    }

    pub(crate) async fn kill(self) -> Result {
        for child in self.children {
            child.kill().await?;
        }
        Ok(())
    }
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
    let dir = tempfile::tempdir_in(&options.data)?;
    let mut anchor = Postgres::durable_in(&options.data).await;
    let mut alone = Postgres::durable_in(&options.data).await;
    let mut primary = Postgres::durable_in(&options.data).await;
    let mut standby = primary.add_synchronous_standby().await;
    alone.execute(TABLE);
    primary.execute(TABLE);
    // Otherwise the kernel would write the new databases to the disk during the rounds.
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(std::fs::File::open(&options.data)?)?;
    let mut replicas = Replicas::start(None, dir.path(), Some(&anchor.url())).await?;
    println!("PostgreSQL {}", alone.value("SHOW server_version"));
    for (callers, names) in [(1, 1), (64, 64), (16, 1)] {
        let load = AppLoad { callers, names, run_ms: options.run_ms, puts: false };
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            rounds.push([
                in_database(&primary, ROW, load).await?,
                replicas.children[0].ask(load).await?,
                replicas.children[REPLICAS - 1].ask(load).await?,
                in_database(&alone, ROW, load).await?,
                in_database(&alone, ADVISORY, load).await?,
            ]);
        }
        if rounds.iter().any(|it| it[1].is_at_leader || !it[2].is_at_leader) {
            eprintln!("NOTE: Raft's leader has changed, so the next rows name the wrong roles");
        }
        print_rows(load, &rounds);
    }
    replicas.kill().await?;
    for server in [&mut anchor, &mut alone, &mut primary, &mut standby] {
        server.stop().await;
    }
    Ok(())
}

fn print_rows(load: AppLoad, rounds: &[[AppFigures; KINDS.len()]]) {
    let title = format!("callers: {}, names: {}", load.callers, load.names);
    let compared = |it: &AppFigures| if load.callers == 1 { it.median_ms } else { it.per_second };
    let what = if load.callers == 1 { "time" } else { "rate" };
    println!(
        "{title:<38}      /s  p50 ms  p99 ms packets entries  ratio of the {what} (quartiles)"
    );
    for (kind, title) in KINDS.iter().enumerate() {
        let median = |figure: fn(&AppFigures) -> Option<f64>| {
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
