//! `recovery`: the time of a restart, of a restore and of a new member, beside etcd.
//!
//! All sides have their default options. The restore and the restart follow the fill directly, so
//! neither side has history to carry. The new member joins while remote callers overwrite keys.

use crate::common::{Common, settings};
use crate::etcd::server as etcd;
use crate::group::{self, Column, Group, Settings, Side};
use crate::job::{Act, Job, Load};
use crate::store::Result;
use clap::Args;
use std::cell::Cell;
use std::time::Duration;

const WRITERS: usize = 64;

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    #[arg(long, default_value_t = 200)]
    value_bytes: usize,
    /// For how many milliseconds the writers are measured before the new member joins. etcd accepts
    /// a member only after all others were connected for five seconds.
    #[arg(long, default_value_t = 10_000)]
    run_ms: u64,
    #[arg(long)]
    without_etcd: bool,
}

async fn print_row(name: &str, side: Side, settings: &Settings, options: &Options) -> Result {
    let Options { keys, value_bytes, run_ms, .. } = *options;
    let mut group = Group::start(side, settings).await?;
    group.work(Column::Remote, &Job::Fill { from: 0, to: keys, value_bytes }).await?;
    let own_mb = group.memory().anonymous / 1_000_000;

    let backup = tempfile::tempdir_in(&settings.data)?;
    let file = backup.path().join("backup");
    group.back_up(&file).await?;
    let mut restored = Group::start(side, &Settings { members: 1, ..settings.clone() }).await?;
    let restore = restored.restore(&file).await?;
    restored.end().await?;

    let follower = (group.find_leader().await? + 1) % group.size();
    group.kill(follower).await?;
    let restart = group.start_again(&[follower]).await?;

    let load = Load { keys, value_bytes, run_ms, warm_ms: 0, ..group::load(Act::Put, WRITERS) };
    let (new_member, part) = join_beside(&mut group, load).await?;
    let [restart, restore, new_member] =
        [restart, restore, new_member].map(|time| time.as_secs_f64());
    println!("{name:<8}{own_mb:>10}{restart:>12.2}{restore:>12.2}{new_member:>15.2}{part:>16.2}");
    group.end().await
}

/// The time until a new member serves, and the part of their rate that the writers keep meanwhile.
async fn join_beside(group: &mut Group, load: Load) -> Result<(Duration, f64)> {
    let mut writers = group.callers(&Vec::from_iter(0..group.size())).await?;
    let before = writers.ask(&Job::Load(load)).await?.per_second();
    let has_joined = Cell::new(false);
    let join = async { group.add_member().await.inspect(|_| has_joined.set(true)) };
    let write = async {
        let (mut puts, mut seconds) = (0, 0.0);
        while !has_joined.get() || seconds == 0.0 {
            let sample = writers.ask(&Job::Load(Load { run_ms: 1000, ..load })).await?;
            puts += sample.operations;
            seconds += sample.seconds;
        }
        Ok(puts as f64 / seconds / before)
    };
    tokio::try_join!(join, write)
}

pub(crate) async fn recovery(options: Options) -> Result {
    let program = if options.without_etcd { None } else { Some(etcd::find()?) };
    if let Some(program) = &program {
        println!("etcd {}", etcd::version(program)?);
    }
    println!("side        own MB   restart s   restore s   new member s   writers' rate");
    print_row("quorate", Side::Quorate, &settings(&options.common, None), &options).await?;
    if program.is_some() {
        print_row("etcd", Side::Etcd, &settings(&options.common, program), &options).await?;
    }
    Ok(())
}
