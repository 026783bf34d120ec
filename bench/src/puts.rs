//! `puts`: measures writes that wait for the anchor, beside PostgreSQL and etcd.
//!
//! quorate runs as in [`locks`](crate::locks): three replicas of `App` with a secret and an anchor.
//! Callers overwrite random keys of the state, first of a small one and then of one that nearly
//! fills the anchor. In each round, each row gets its load in turn. A ratio is that of a row to the
//! first row of its section, in the same round.
//!
//! A second group has no anchor. It shows Raft's share of a put, and whether saves slow locks,
//! reads and watches.

use crate::child::Child;
use crate::etcd::server as etcd;
use crate::group::{self, Column, Group, Settings, Side};
use crate::job::{Act, Job, Load};
use crate::locks::{AppFigures, AppLoad, Caller, REPLICAS, Replicas, connect, measure};
use crate::orders::{PREFIX, VALUE_BYTES, key, value};
use crate::pair::quartiles;
use crate::store::Result;
use crate::table::digits;
use clap::Args;
use futures::future::try_join_all;
use quorate::admin::StoredGroup;
use quorate::{Client, KeyRange, Op};
use quorate_test_kit::{Postgres, SECRET};
use std::path::{Path, PathBuf};

/// What a key takes in the saved state, with its name and its revisions.
const KEY_BYTES: usize = VALUE_BYTES + 125;
const MANY_CALLERS: i64 = 64;
const FOLLOWER: usize = 0;
const LEADER: usize = REPLICAS - 1;

#[derive(Args)]
pub(crate) struct Options {
    /// The directory for the files of all sides. Under root, the user nobody must be able to enter
    /// it.
    #[arg(long, default_value = "target/bench")]
    data: PathBuf,
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// For how many milliseconds each row runs in each round.
    #[arg(long, default_value_t = 2000)]
    run_ms: u64,
    /// Over how many puts the WAL is measured. The default spans two whole saves of any state.
    #[arg(long, default_value_t = 33_000)]
    wal_puts: usize,
    /// An anchor that no service uses, such as kubernetes:default/bench, in place of PostgreSQL.
    #[arg(long)]
    anchor: Option<String>,
    /// Another build of `quorate-bench`. Its replicas, with an anchor, are then the second group.
    #[arg(long, conflicts_with = "anchor")]
    other: Option<PathBuf>,
}

/// All that takes part in the rounds.
struct Sides {
    anchored: Replicas,
    second: Replicas,
    second_name: &'static str,
    /// The anchor's store, unless the options name another one.
    store: Option<Postgres>,
    etcd: Option<Group>,
}

/// One figure for each round.
struct Row {
    section: &'static str,
    name: String,
    rounds: Vec<AppFigures>,
}

#[derive(Default)]
struct Rows(Vec<Row>);

impl Rows {
    fn add(&mut self, section: &'static str, name: &str, figures: AppFigures) {
        match self.0.iter_mut().find(|row| row.section == section && row.name == name) {
            Some(row) => row.rounds.push(figures),
            None => self.0.push(Row { section, name: name.to_owned(), rounds: vec![figures] }),
        }
    }

    /// The mean time of a caller counts, so that the pauses for whole saves count too.
    fn print(&self) {
        for rows in self.0.chunk_by(|one, next| one.section == next.section) {
            let has_many = rows[0].section == MANY;
            let what = if has_many { "rate" } else { "mean time" };
            println!("{:<40}      /s  p50 ms  p99 ms  ratio of the {what}", rows[0].section);
            for row in rows {
                let median = |figure: fn(&AppFigures) -> f64| {
                    let median = quartiles(row.rounds.iter().map(figure).collect())[1];
                    format!("{:>8}", if median > 0.0 { digits(median) } else { String::new() })
                };
                let cells = median(|figures| figures.per_second)
                    + &median(|figures| figures.median_ms)
                    + &median(|figures| figures.p99_ms);
                let ratios = row.rounds.iter().zip(&rows[0].rounds).map(|(own, first)| {
                    let of_rates = own.per_second / first.per_second;
                    if has_many { of_rates } else { 1.0 / of_rates }
                });
                let [low, ratio, high] = quartiles(ratios.collect());
                println!("  {:<38}{cells}  {ratio:.2}x ({low:.2} - {high:.2})", row.name);
            }
        }
    }
}

const ONE: &str = "one caller";
const MANY: &str = "64 callers, spread over the members";
const UNANCHORED: &str = "without an anchor";
const LOCK: &str = "a lock and its release";
const BUSY_LOCK: &str = "the same beside a busy writer";
const READ: &str = "a remote read of a saved key";
const EVENT: &str = "from a remote put to its event";

impl Sides {
    async fn round(&mut self, rows: &mut Rows, keys: i64, run_ms: u64) -> Result {
        let put = AppLoad { callers: 1, names: keys, run_ms, puts: true };
        if let Some(store) = &self.store {
            rows.add(ONE, "an UPDATE in PostgreSQL", update(store, put).await?);
        }
        rows.add(ONE, "a put at the Raft leader", self.anchored.children[LEADER].ask(put).await?);
        rows.add(ONE, "a put at a follower", self.anchored.children[FOLLOWER].ask(put).await?);
        let figures = self.second.children[LEADER].ask(put).await?;
        rows.add(ONE, &format!("{}, at the Raft leader", self.second_name), figures);

        if let Some(etcd) = &mut self.etcd {
            let usual = group::load(Act::Put, MANY_CALLERS as usize);
            let load = Load { keys: keys as u64, value_bytes: VALUE_BYTES, run_ms, ..usual };
            let sample = etcd.work(Column::Etcd, &Job::Load(load)).await?;
            sample.first_error.clone().map_or(Ok(()), Err)?;
            let figures = AppFigures { per_second: sample.per_second(), ..AppFigures::default() };
            rows.add(MANY, "puts of etcd", figures);
        }
        rows.add(MANY, "puts", spread(&mut self.anchored.children, put).await?);
        if self.second_name != UNANCHORED {
            rows.add(MANY, self.second_name, spread(&mut self.second.children, put).await?);
        }

        let lock = AppLoad { callers: 1, names: 1, run_ms: run_ms / 2, puts: false };
        let mut groups = [(self.second_name, &mut self.second), ("with saves", &mut self.anchored)];
        for (name, group) in &mut groups {
            rows.add(LOCK, name, group.children[FOLLOWER].ask(lock).await?);
        }
        for (name, group) in &mut groups {
            let figures = tokio::select! {
                figures = group.children[FOLLOWER].ask(lock) => figures?,
                error = keep_writing(&group.client) => return Err(error.into()),
            };
            rows.add(BUSY_LOCK, name, figures);
        }
        for (name, group) in &groups {
            let get = Caller::Get(group.at_follower.clone());
            rows.add(READ, name, measure(vec![get], lock).await?);
        }
        for (name, group) in &groups {
            let client = group.at_follower.clone();
            let event = Caller::Event { watch: client.watch(key(0)).await?, client };
            rows.add(EVENT, name, measure(vec![event], lock).await?);
        }
        Ok(())
    }

    async fn fill(&mut self, keys: i64) -> Result {
        for group in [&self.anchored, &self.second] {
            for first in (0..keys).step_by(100) {
                let puts = (first..keys.min(first + 100)).map(|it| Op::put(key(it), value()));
                _ = puts.fold(group.client.txn(), |txn, put| txn.then(put)).await?;
            }
        }
        if let Some(etcd) = &mut self.etcd {
            let fill = Job::Fill { from: 0, to: keys as u64, value_bytes: VALUE_BYTES };
            etcd.work(Column::Etcd, &fill).await?;
        }
        Ok(())
    }

    /// Prints the WAL of one caller's puts, with their share of the whole saves.
    async fn print_wal(&mut self, keys: i64, options: &Options) -> Result {
        let Some(store) = &self.store else { return Ok(()) };
        let before = store.value("SELECT pg_current_wal_lsn()");
        let load = AppLoad { callers: 1, names: keys, run_ms: options.run_ms, puts: true };
        let mut puts = 0;
        while puts < options.wal_puts {
            puts += self.anchored.children[LEADER].ask::<AppFigures>(load).await?.operations;
        }
        let bytes =
            store.value(&format!("SELECT round((pg_current_wal_lsn() - '{before}') / {puts})"));
        println!("WAL for a put of one caller: {bytes} bytes, over {puts} puts");
        Ok(())
    }
}

/// Runs as many callers as etcd gets, divided among the replicas.
async fn spread(replicas: &mut [Child], load: AppLoad) -> Result<AppFigures> {
    let shares = (0..).zip(replicas).map(|(index, replica)| {
        let callers = (MANY_CALLERS + index) / REPLICAS as i64;
        replica.ask::<AppFigures>(AppLoad { callers, ..load })
    });
    let per_second = try_join_all(shares).await?.iter().map(|share| share.per_second).sum();
    Ok(AppFigures { per_second, ..AppFigures::default() })
}

async fn keep_writing(client: &Client) -> quorate::Error {
    loop {
        if let Err(error) = client.put(key(0), value()).await {
            return error;
        }
    }
}

/// A prepared statement overwrites one row with as many bytes as a put.
async fn update(store: &Postgres, load: AppLoad) -> Result<AppFigures> {
    let (client, _io) = connect(store).await?;
    let statement = client.prepare("UPDATE plain SET value = $1 WHERE id = 1").await?;
    measure(vec![Caller::Update { client, statement, _io }], load).await
}

async fn start_etcd(data: &Path) -> Result<Option<Group>> {
    let program = match etcd::find() {
        Ok(program) => program,
        Err(reason) => {
            eprintln!("NOTE: etcd is absent, so there is no ratio to it: {reason}");
            return Ok(None);
        }
    };
    println!("etcd {}", etcd::version(&program)?);
    let settings = Settings {
        members: REPLICAS,
        heartbeat_ms: 100,
        election_ms: 1000,
        data: data.to_owned(),
        agent: None,
        etcd: Some(program),
        quorate_etcd: None,
        connections: 2,
        history: None,
        has_replicas: false,
    };
    Ok(Some(Group::start(Side::Etcd, &settings).await?))
}

pub(crate) async fn puts(options: Options) -> Result {
    std::fs::create_dir_all(&options.data)?;
    let dir = tempfile::tempdir_in(&options.data)?;
    let (store, address) = match &options.anchor {
        Some(address) => (None, address.clone()),
        None => {
            let store = Postgres::durable_in(&options.data).await;
            store.execute("CREATE TABLE plain (id int PRIMARY KEY, value bytea)");
            store.execute("INSERT INTO plain VALUES (1, '')");
            println!("PostgreSQL {}", store.value("SHOW server_version"));
            let address = store.url();
            (Some(store), address)
        }
    };
    let anchor = quorate_anchors::open(&address, Replicas::NAME)?;
    // Growing puts are refused above 15/16 of the anchor's size.
    let sizes = [64 << 10, anchor.backup_bytes_max() / 32 * 29];
    StoredGroup::new(anchor, Replicas::NAME).key(SECRET)?.end_wait().await?;
    let anchored = Replicas::start(None, &dir.path().join("anchored"), Some(&address)).await?;
    anchored.client.delete(KeyRange::prefix(PREFIX)).await?;

    // The other build gets a server of its own, so that the first one has only this build's WAL.
    let mut other_store = None;
    let mut second_name = UNANCHORED;
    if options.other.is_some() {
        other_store = Some(Postgres::durable_in(&options.data).await);
        second_name = "the other build";
    }
    let other_address = other_store.as_ref().map(Postgres::url);
    let second_directory = dir.path().join("second");
    let second =
        Replicas::start(options.other.as_deref(), &second_directory, other_address.as_deref())
            .await?;
    let etcd = start_etcd(&options.data).await?;
    let mut sides = Sides { anchored, second, second_name, store, etcd };

    for bytes in sizes {
        let keys = (bytes / KEY_BYTES) as i64;
        sides.fill(keys).await?;
        // Otherwise the kernel would write the new files to the disk during the rounds.
        #[cfg(target_os = "linux")]
        rustix::fs::syncfs(std::fs::File::open(&options.data)?)?;
        let mut rows = Rows::default();
        for _ in 0..options.rounds {
            sides.round(&mut rows, keys, options.run_ms).await?;
        }
        let usage = sides.anchored.client.anchor_status().await?.and_then(|status| status.usage);
        let kib = usage.ok_or("the group does not tell the size of its state")?.bytes >> 10;
        println!("\na state of {kib} KiB in {keys} keys");
        let at_leader = rows.0.iter().filter(|row| row.name.ends_with("Raft leader"));
        if at_leader.flat_map(|row| &row.rounds).any(|figures| !figures.is_at_leader) {
            eprintln!("NOTE: Raft's leader has changed, so the next rows name the wrong roles");
        }
        rows.print();
        sides.print_wal(keys, &options).await?;
    }

    sides.anchored.kill().await?;
    sides.second.kill().await?;
    if let Some(etcd) = sides.etcd {
        etcd.end().await?;
    }
    for server in sides.store.iter_mut().chain(&mut other_store) {
        server.stop().await;
    }
    Ok(())
}
