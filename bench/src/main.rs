//! Compares quorate with its peers: the same work in the same run. `bench/README.md` describes the commands and
//! results.
//!
//! ```text
//! compare ─▶ plan (rows) ─▶ group (processes) ─▶ agent (a process of callers) ─▶ work ─▶ Store: quorate, etcd
//!    │                        └─ proc: memory, processor, disk
//!    └─▶ report (JSON) ─▶ table, chart
//! ```

mod agent;
mod allocations;
mod calm;
mod cgroup;
mod chart;
mod child;
mod churn;
mod common;
mod compare;
mod etcd;
mod expiry;
mod fleet;
mod floors;
mod group;
mod job;
mod limit;
mod locks;
mod maps;
mod measure;
mod orders;
mod ours;
mod pair;
mod plan;
mod proc;
mod puts;
mod recorder;
mod report;
mod role;
mod scale;
mod size;
mod soak;
mod store;
mod table;
mod work;

use clap::{Args, Parser, Subcommand};
use common::{Common, settings};
use compare::Run;
use group::{Column, Group, Side};
use job::{Job, Load};
use plan::{Scale, Task};
use report::Report;
use size::{endurance, readers, recovery, steady};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use store::Result;
use tokio::runtime::Builder;

#[derive(Parser)]
#[command(version, about = "Compares quorate with its peers: the same work in the same run")]
struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run all workloads on fresh groups of quorate and its peers, taking turns, and print the ratios.
    Compare(Compare),
    /// Run one workload while the number of keys, watches or members or the size of values grows.
    Scale(scale::Options),
    /// Run a group for a long time, and fail if its use of resources grows.
    Soak(soak::Options),
    /// Let sessions, locks, clients and replicas come and go, and fail if a replica's memory grows.
    Churn(churn::Options),
    /// Measure puts during a compaction and while a follower gets a snapshot, and fail if they become much slower.
    Calm(calm::Options),
    /// Hold thousands of clients with a session and a watch each, beside etcd, and fail if quorate loses a session.
    Fleet(fleet::Options),
    /// Send a crowd of new clients to a full group, and fail if earlier clients lose sessions.
    Overload(fleet::overload::Options),
    /// Lock and unlock through `App` with an anchor, beside locks in PostgreSQL.
    Locks(locks::Options),
    /// Put through `App` with an anchor, beside an UPDATE in PostgreSQL and the puts of etcd.
    Puts(puts::Options),
    /// Overwrite random keys in a small and a large table for minutes, beside etcd.
    Steady(steady::Options),
    /// Time a restart, a restore and a new member with a million keys, beside etcd.
    Recovery(recovery::Options),
    /// Measure the memory of each way to read a million keys, and reads from a cold disk.
    Readers(readers::Options),
    /// Run a large group under a memory limit through its maintenance, and fail if a caller notices.
    Endurance(endurance::Options),
    /// Measure pages, mirrors and typed changes of maps of several sizes.
    Maps(maps::Options),
    /// Measure puts with a deadline, and how soon keys expire.
    Expiry(expiry::Options),
    /// Time each feature beside the raw requests that it needs, and print the worst ratio first.
    Floors(floors::Options),
    /// Run workloads on this build of quorate and on another one, taking turns, and print the ratios.
    Pair(pair::Options),
    /// Run one workload steadily, for a profiler.
    Profile(Profile),
    /// Measure the physical limits of this machine.
    Limit {
        #[arg(long, default_value = "target/bench")]
        data: PathBuf,
    },
    /// Print the table of a report.
    Show {
        report: PathBuf,
        /// As Markdown.
        #[arg(long)]
        markdown: bool,
        /// Also write the chart of the ratios, `ratios.svg`, into this directory.
        #[arg(long)]
        plots: Option<PathBuf>,
    },
    /// Print the ratios of two reports whose spreads do not overlap, and fail if there are any.
    Agree { one: PathBuf, other: PathBuf },
    /// A process with callers, which other commands start.
    #[command(hide = true)]
    Agent { role: String },
    /// A replica, which `churn` starts.
    #[command(hide = true)]
    ChurnReplica(churn::ReplicaOptions),
    /// A replica, which `locks` and `puts` start.
    #[command(hide = true)]
    LocksReplica,
    /// A member or a remote client, which `floors` starts.
    #[command(hide = true)]
    FloorsProcess,
    /// A member with a reader, which `readers` starts.
    #[command(hide = true)]
    ReadersProcess,
    /// A member, which `endurance` starts.
    #[command(hide = true)]
    EnduranceMember,
    /// The new clients, which `overload` starts.
    #[command(hide = true)]
    Arrivals { count: u32, addresses: Vec<String> },
}

#[derive(Args)]
struct Compare {
    #[command(flatten)]
    common: Common,
    /// The peers to run: etcd, quorate-etcd, or `none`.
    #[arg(long, value_delimiter = ',', default_value = "etcd")]
    peers: Vec<String>,
    /// Only rows whose names begin with one of these.
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<String>,
    /// Short rounds and few keys: about seven minutes. The default.
    #[arg(long, conflicts_with = "full")]
    quick: bool,
    /// Long rounds and a million keys: under forty minutes.
    #[arg(long)]
    full: bool,
    /// The number of rounds, instead of the default of the scale.
    #[arg(long)]
    rounds: Option<u32>,
    /// The measured time for each row, column and round, instead of the default of the scale.
    #[arg(long)]
    run_ms: Option<u64>,
    /// The file for the report.
    #[arg(long, default_value = "target/bench/report.json")]
    json: PathBuf,
    /// The directory for the chart of the ratios, `ratios.svg`.
    #[arg(long, default_value = "target/bench/plots")]
    plots: PathBuf,
}

#[derive(Args)]
struct Profile {
    #[command(flatten)]
    common: Common,
    /// The name of a row of `compare`, such as `put/256`.
    workload: String,
    /// Where the callers are: etcd, etcd-leader, quorate-etcd, embedded, embedded-leader or remote.
    #[arg(long, default_value = "embedded")]
    column: String,
    #[arg(long, default_value_t = 30)]
    seconds: u64,
}

fn main() -> ExitCode {
    let done = match Options::parse().command {
        Command::Compare(options) => in_runtime(compare(options)),
        Command::Scale(options) => in_runtime(scale::run(options)),
        Command::Soak(options) => in_runtime(soak::soak(options)),
        Command::Churn(options) => in_runtime(churn::churn(options)),
        Command::ChurnReplica(options) => in_runtime(churn::replica(options)),
        Command::Calm(options) => in_runtime(calm::calm(options)),
        // The clients are tasks of this process, so they get all processors.
        Command::Fleet(options) => run(Builder::new_multi_thread(), fleet::fleet(options)),
        Command::Overload(options) => {
            run(Builder::new_multi_thread(), fleet::overload::overload(options))
        }
        Command::Arrivals { count, addresses } => {
            in_runtime(fleet::overload::arrivals(count, addresses))
        }
        // Both sides get the runtime of `#[tokio::main]`, which a service has.
        Command::Locks(options) => run(Builder::new_multi_thread(), locks::locks(options)),
        Command::Steady(options) => run(Builder::new_multi_thread(), steady::steady(options)),
        Command::Recovery(options) => in_runtime(recovery::recovery(options)),
        Command::Readers(options) => in_runtime(readers::readers(options)),
        Command::ReadersProcess => run(Builder::new_multi_thread(), readers::serve()),
        Command::Endurance(options) => in_runtime(endurance::endurance(options)),
        Command::EnduranceMember => run(Builder::new_multi_thread(), size::member::serve()),
        Command::Puts(options) => run(Builder::new_multi_thread(), puts::puts(options)),
        Command::Expiry(options) => run(Builder::new_multi_thread(), expiry::expiry(options)),
        Command::Maps(options) => run(Builder::new_multi_thread(), maps::maps(options)),
        Command::Floors(options) => in_runtime(floors::floors(options)),
        Command::FloorsProcess => run(Builder::new_multi_thread(), floors::process::serve()),
        Command::LocksReplica => run(Builder::new_multi_thread(), locks::replica()),
        Command::Pair(options) => in_runtime(pair::pair(options)),
        Command::Profile(options) => in_runtime(profile(options)),
        Command::Limit { data } => limits(&data),
        Command::Show { report, markdown, plots } => show(&report, markdown, plots.as_deref()),
        Command::Agree { one, other } => agree(&one, &other),
        Command::Agent { role } => agent::run(&role),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quorate-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn in_runtime(work: impl Future<Output = Result>) -> Result {
    run(Builder::new_current_thread(), work)
}

fn run(mut runtime: Builder, work: impl Future<Output = Result>) -> Result {
    runtime.enable_all().build()?.block_on(async {
        tokio::select! {
            done = work => done,
            // Dropping the future ends all processes that it has started.
            _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
        }
    })
}

async fn compare(options: Compare) -> Result {
    let mut scale = if options.full { Scale::FULL } else { Scale::QUICK };
    scale.rounds = options.rounds.unwrap_or(scale.rounds);
    scale.run_ms = options.run_ms.unwrap_or(scale.run_ms);
    let mut versions = BTreeMap::new();
    versions.insert("quorate".to_owned(), env!("CARGO_PKG_VERSION").to_owned());
    let (mut sides, mut absent, mut program) = (vec![Side::Quorate], BTreeMap::new(), None);
    for peer in &options.peers {
        match peer.as_str() {
            "etcd" => match etcd::server::find() {
                Ok(found) => {
                    versions.insert(peer.clone(), etcd::server::version(&found)?);
                    sides.push(Side::Etcd);
                    program = Some(found);
                }
                Err(reason) => {
                    eprintln!("NOTE: etcd is absent, so there are no ratios to it: {reason}");
                    absent.insert(peer.clone(), reason);
                }
            },
            "quorate-etcd" => {
                etcd::server::find_quorate_etcd()?;
                sides.push(Side::QuorateEtcd);
            }
            "" | "none" => {}
            "hiqlite" => {
                let reason = "the bench has no adapter for it".to_owned();
                eprintln!("NOTE: {peer} is absent: {reason}");
                absent.insert(peer.clone(), reason);
            }
            other => return Err(format!("no peer is called {other}").into()),
        }
    }
    let run = Run::new(scale, settings(&options.common, program), sides, &options.workloads);
    if run.plans.is_empty() {
        return Err("no workload has such a name".into());
    }
    eprintln!("about {:.0} s", run.estimate().as_secs_f64());
    let (began, date) = (tokio::time::Instant::now(), format!("{:.0}", jiff::Timestamp::now()));
    std::fs::create_dir_all(&options.common.data)?;
    let limits = limit::measure(&options.common.data, !options.full)?;
    let rows = run.carry_out().await?;
    let report = Report {
        schema: report::SCHEMA,
        command: std::env::args().skip(1).collect::<Vec<_>>().join(" "),
        scale: run.scale.name.to_owned(),
        date,
        seconds: began.elapsed().as_secs_f64(),
        machine: limit::machine(&options.common.data),
        durability: "fsync on a majority before a write is acknowledged".to_owned(),
        members: options.common.members as u32,
        heartbeat_ms: options.common.heartbeat_ms,
        election_ms: run.settings.election_ms,
        rounds: run.scale.rounds,
        versions,
        absent,
        limits,
        rows,
    };
    print!("{}", table::text(&report)?);
    limit::print(&report.limits);
    if let Some(dir) = options.json.parent() {
        std::fs::create_dir_all(dir)?;
    }
    std::fs::write(&options.json, serde_json::to_vec_pretty(&report)?)?;
    eprintln!("the report is in {}", options.json.display());
    draw(&report, &options.plots)
}

fn draw(report: &Report, dir: &Path) -> Result {
    match chart::write(report, dir)? {
        Some(file) => eprintln!("the chart is in {}", file.display()),
        None => eprintln!("there is no chart: ratios need etcd as a peer, and two rounds or more"),
    }
    Ok(())
}

async fn profile(options: Profile) -> Result {
    let scale = Scale { run_ms: 2000, ..Scale::QUICK };
    let columns = [
        Column::Etcd,
        Column::EtcdLeader,
        Column::QuorateEtcd,
        Column::Embedded,
        Column::EmbeddedLeader,
        Column::Remote,
    ];
    let column = columns.into_iter().find(|column| column.name() == options.column);
    let column = column.ok_or("no column has such a name")?;
    let plans = plan::plans(&scale);
    let plan = plans.iter().find(|plan| plan.name == options.workload);
    let plan = plan.ok_or("no workload has such a name")?;
    let program = match column.side() {
        Side::Etcd => Some(etcd::server::find()?),
        Side::Quorate | Side::QuorateEtcd => None,
    };
    let settings = plan.station.settings(&settings(&options.common, program));
    let mut group = Group::start(column.side(), &settings).await?;
    measure::prepare(&mut group, plan.station).await?;
    // Run it once before, so that all processes exist when their ids are printed.
    measure::measure(&mut group, column, plan, &scale).await?;
    eprintln!("{}", group.processes());
    if let Task::Load { act, callers, value_bytes } = plan.task {
        let usual = group::load(act, callers);
        let run_ms = options.seconds * 1000;
        let load = Load { value_bytes, warm_ms: 0, run_ms, ..usual };
        let sample = group.work(column, &Job::Load(load)).await?;
        eprintln!("{:.0} per second, {} errors", sample.per_second(), sample.errors);
    } else {
        let until = tokio::time::Instant::now() + Duration::from_secs(options.seconds);
        while tokio::time::Instant::now() < until {
            let outcome = measure::measure(&mut group, column, plan, &scale).await?;
            eprintln!("{:?}: {:.3}", plan.figure, outcome.figure);
        }
    }
    group.end().await
}

fn limits(data: &PathBuf) -> Result {
    std::fs::create_dir_all(data)?;
    limit::print(&limit::measure(data, false)?);
    Ok(())
}

fn read(path: &PathBuf) -> Result<Report> {
    let mut report: Report = serde_json::from_slice(&std::fs::read(path)?)?;
    // Compute the ratios from the rounds again, in case the rule has changed since the report was written.
    report.rows.iter_mut().for_each(compare::compare_columns);
    Ok(report)
}

fn show(path: &PathBuf, markdown: bool, plots: Option<&Path>) -> Result {
    let report = read(path)?;
    print!("{}", if markdown { table::markdown(&report)? } else { table::text(&report)? });
    plots.map_or(Ok(()), |dir| draw(&report, dir))
}

fn agree(one: &PathBuf, other: &PathBuf) -> Result {
    let (compared, lines) = table::disagreements(&read(one)?, &read(other)?);
    lines.iter().for_each(|line| println!("{line}"));
    println!("{} of {compared} ratios agree", compared - lines.len());
    if lines.is_empty() { Ok(()) } else { Err("the others do not".into()) }
}
