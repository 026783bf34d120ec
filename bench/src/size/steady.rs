//! `steady`: overwrites of random keys in tables of several sizes, beside etcd.
//!
//! Each row runs long enough to include the work that its writes cause later: flushes, deferred
//! rows and compaction. So both sides keep only a few seconds of history.

use crate::common::{Common, settings};
use crate::etcd::server as etcd;
use crate::group::{self, Column, Group, Settings, Side};
use crate::job::{Act, Job, Load};
use crate::recorder::histogram;
use crate::store::Result;
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

const CALLERS: usize = 256;
const HISTORY: Duration = Duration::from_secs(5);

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The sizes of the tables. Rates are also given as a part of the rate in the first one.
    #[arg(long, value_delimiter = ',', default_value = "10000,1000000")]
    keys: Vec<u64>,
    #[arg(long, default_value_t = 200)]
    value_bytes: usize,
    /// Overwrite only this many of the keys.
    #[arg(long)]
    hot_keys: Option<u64>,
    /// Put new keys in ascending order, in place of overwrites.
    #[arg(long, conflicts_with_all = ["hot_keys", "other"])]
    in_order: bool,
    /// For how many milliseconds each row is measured. Half of that passes before it.
    #[arg(long, default_value_t = 60_000)]
    run_ms: u64,
    /// Another build of `quorate-bench`, which gets a row of its own.
    #[arg(long)]
    other: Option<PathBuf>,
    #[arg(long)]
    without_etcd: bool,
}

struct SteadyFigures {
    per_second: f64,
    p99_ms: f64,
    /// For each put and member.
    written_bytes: f64,
    /// For each put, of all members together.
    processor_us: f64,
    /// The average of the members at the end, without mapped files.
    own_bytes: u64,
}

async fn measure(group: &mut Group, column: Column, load: Load) -> Result<SteadyFigures> {
    group.work(column, &Job::Load(Load { run_ms: load.run_ms / 2, ..load })).await?;
    let (written, processor) = (group.disk_written_bytes()?, group.processor_ns());
    let sample = group.work(column, &Job::Load(load)).await?;
    sample.first_error.clone().map_or(Ok(()), Err)?;
    let mut times = histogram();
    sample.times.iter().for_each(|(time, count)| times.saturating_record_n(*time, *count));
    let puts = sample.operations as f64;
    Ok(SteadyFigures {
        per_second: sample.per_second(),
        p99_ms: times.value_at_quantile(0.99) as f64 / 1e6,
        written_bytes: (group.disk_written_bytes()? - written) as f64 / puts / group.size() as f64,
        processor_us: (group.processor_ns() - processor) as f64 / puts / 1e3,
        own_bytes: group.memory().anonymous,
    })
}

pub(crate) async fn steady(options: Options) -> Result {
    let own = Settings { history: Some(HISTORY), ..settings(&options.common, None) };
    let both = [("embedded", Column::Embedded), ("remote", Column::Remote)];
    let mut sides = vec![(Side::Quorate, own.clone(), &both[..])];
    if let Some(other) = &options.other {
        let other = Settings { agent: Some(std::path::absolute(other)?), ..own.clone() };
        sides.push((Side::Quorate, other, &[("other build", Column::Embedded)]));
    }
    if !options.without_etcd {
        let program = etcd::find()?;
        println!("etcd {}", etcd::version(&program)?);
        sides.push((
            Side::Etcd,
            Settings { etcd: Some(program), ..own },
            &[("etcd", Column::Etcd)],
        ));
    }
    println!("callers           keys    puts/s  of first    p99 ms  bytes/put    µs/put    own MB");
    for (side, settings, columns) in sides {
        let mut first_rates = vec![None; columns.len()];
        for &keys in &options.keys {
            let Options { value_bytes, run_ms, .. } = options;
            let usual = group::load(if options.in_order { Act::Append } else { Act::Put }, CALLERS);
            let written = options.hot_keys.unwrap_or(keys).clamp(1, keys);
            let load = Load { keys: written, value_bytes, run_ms, warm_ms: 0, ..usual };
            let mut group = Group::start(side, &settings).await?;
            group.work(columns[0].1, &Job::Fill { from: 0, to: keys, value_bytes }).await?;
            for ((name, column), first_rate) in columns.iter().zip(&mut first_rates) {
                let SteadyFigures { per_second, p99_ms, written_bytes, processor_us, own_bytes } =
                    measure(&mut group, *column, load).await?;
                let part = per_second / *first_rate.get_or_insert(per_second);
                println!(
                    "{name:<12}{keys:>10}{per_second:>10.0}{part:>10.2}{p99_ms:>10.1}\
                     {written_bytes:>11.0}{processor_us:>10.1}{:>10}",
                    own_bytes / 1_000_000
                );
            }
            group.end().await?;
        }
    }
    Ok(())
}
