//! `calm`: measures whether puts stay fast during a compaction, and while a follower gets a snapshot.
//!
//! Writers put at a steady rate that does not fill the machine. Meanwhile a million revisions are compacted. Later, a
//! member that missed a gigabyte of puts gets a snapshot. Each phase is compared with quiet periods before and after
//! it, because the speed of the machine varies.
//!
//! ```text
//! writers, steady  ├─ quiet ─┤ ├─ compaction ─┤ ├─ quiet ─┤      p99 of the middle, divided by that of both ends
//!       many puts ▲
//!                  ├─ quiet ─┤ ├─ snapshot ─┤ ├─ quiet ─┤
//!                 ▲ a member is killed, and many bytes are put
//! ```
//!
//! A put is timed from the moment at which it was due, so waiting for the previous put counts too.
//! The time of its *call* leaves that wait out.
//! Each writer also holds a session. A thread syncs a file of its own on the members' disk, which
//! shows whether a slow put has waited for that disk.

use crate::common::{Common, settings};
use crate::group::{Column, Group, Settings, Side, load};
use crate::job::{Act, Job, Load};
use crate::store::Result;
use clap::Args;
use quorate::admin::Status;
use quorate::{Client, Revision, Session};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

const WRITERS: u64 = 16;
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
/// The size of the values in the snapshot.
const LARGE_BYTES: usize = 4096;
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A compaction has ended when this many checks in a row find that the tables have not shrunk.
const UNCHANGED_CHECKS: u32 = 5;
/// The limit for the p99 of puts during the work, relative to the quiet periods.
const FACTOR_MAX: f64 = 1.5;
const PUT_MS_MAX: f64 = 1000.0;
/// The default of `App`.
const SESSION_TTL: Duration = Duration::from_secs(5);
const SYNC_EVERY: Duration = Duration::from_millis(50);

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// Puts per second of all writers together.
    #[arg(long, default_value_t = 500)]
    rate: u64,
    /// The length of the quiet periods before and after, in seconds.
    #[arg(long, default_value_t = 30)]
    quiet: u64,
    /// The number of revisions to compact.
    #[arg(long, default_value_t = 1_000_000)]
    revisions: u64,
    /// The size of the snapshot, in MiB of values.
    #[arg(long, default_value_t = 1024)]
    snapshot_mib: u64,
}

/// The latencies of puts in milliseconds: since each was due, and since it was sent.
type Times = Arc<Mutex<Vec<(f64, f64)>>>;

/// The sorted latencies of a phase, and its length in seconds.
struct Phase {
    times: Vec<f64>,
    seconds: f64,
}

impl Phase {
    /// Combines two phases.
    fn and(mut self, other: Self) -> Self {
        self.times.extend(other.times);
        self.times.sort_unstable_by(f64::total_cmp);
        self.seconds += other.seconds;
        self
    }
}

pub(crate) async fn calm(options: Options) -> Result {
    let common = settings(&options.common, None);
    // Keep the history until the test compacts it.
    let settings = Settings { history: Some(Duration::from_secs(24 * 3600)), ..common };
    let mut group = Group::start(Side::Quorate, &settings).await?;
    let leader = group.find_leader().await?;
    let addresses = group.addresses();
    let times = Times::default();

    let client = Client::connect([&addresses[leader]]).await?;
    while client.status().await?.revision.get() < options.revisions {
        let puts = Load { keys: KEYS, run_ms: 5_000, ..load(Act::Put, 256) };
        group.work(Column::Embedded, &Job::Load(puts)).await?;
    }
    let writers = start_writers(&addresses[leader], &options, &times).await?;
    let revision = client.status().await?.revision;
    let what = format!("{revision} revisions compacted");
    let mut missed = Vec::new();
    let verdict = beside_quiet(&what, &options, &times, compact(&client, revision)).await;
    missed.extend(verdict.0);
    verdict.1?;
    missed.extend(writers.end());

    let away = (leader + 1) % group.size();
    group.kill(away).await?;
    let keys = options.snapshot_mib * (1 << 20) / LARGE_BYTES as u64;
    let (from, to) = (KEYS, KEYS + keys);
    let puts = Job::Distinct { from, to, callers: 64, value_bytes: LARGE_BYTES };
    group.work(Column::EmbeddedLeader, &puts).await?;
    let writers = start_writers(&addresses[leader], &options, &times).await?;
    let what = format!("a follower came back for {} MiB", options.snapshot_mib);
    let verdict = beside_quiet(&what, &options, &times, group.start_again(&[away])).await;
    missed.extend(verdict.0);
    println!("  the follower served again after {:.1} s", verdict.1?.as_secs_f64());
    missed.extend(writers.end());
    group.end().await?;
    match missed.is_empty() {
        true => Ok(()),
        false => Err(format!("not calm: {}", missed.join(", ")).into()),
    }
}

#[derive(Default)]
struct Writers {
    tasks: JoinSet<()>,
    sessions: Vec<Session>,
}

impl Writers {
    /// Returns the problem, if a session was lost.
    fn end(self) -> Option<String> {
        let lost = self.sessions.iter().filter(|it| !it.is_alive()).count();
        println!("  {lost} of {WRITERS} sessions lost");
        (lost > 0).then(|| format!("{lost} sessions lost"))
    }
}

/// Starts writers that put until they are dropped.
async fn start_writers(address: &str, options: &Options, times: &Times) -> Result<Writers> {
    let mut writers = Writers::default();
    let pause = Duration::from_secs_f64(WRITERS as f64 / options.rate.max(1) as f64);
    for writer in 0..WRITERS {
        let client = Client::connect([address]).await?;
        writers.sessions.push(client.session(SESSION_TTL).await?);
        writers.tasks.spawn(write(client, writer, pause, Arc::clone(times)));
    }
    Ok(writers)
}

async fn write(client: Client, writer: u64, pause: Duration, times: Times) {
    let mut random = fastrand::Rng::with_seed(writer);
    let mut value = vec![0; VALUE_BYTES];
    let mut pace = interval(pause);
    // If a put is late, the next one starts at once, and its waiting time counts.
    pace.set_missed_tick_behavior(MissedTickBehavior::Burst);
    loop {
        let due = pace.tick().await;
        random.fill(&mut value);
        let sent = Instant::now();
        let put = client.put(format!("k/{:08}", random.u64(..KEYS)), value.clone()).await;
        let took = if put.is_ok() { due.elapsed().as_secs_f64() * 1e3 } else { f64::INFINITY };
        let call = sent.elapsed().as_secs_f64() * 1e3;
        times.lock().expect("no writer panics with the lock").push((took, call));
    }
}

/// Compacts, and waits until the tables no longer shrink.
async fn compact(client: &Client, revision: Revision) -> Result<()> {
    client.compact(revision).await?;
    let (mut least, mut still) = (u64::MAX, 0);
    while still < UNCHANGED_CHECKS {
        sleep(LOOK_EVERY).await;
        let Status { bytes_in_use, .. } = client.status().await?;
        still = if bytes_in_use < least { 0 } else { still + 1 };
        least = least.min(bytes_in_use);
    }
    Ok(())
}

/// Measures puts during some work and during quiet periods around it. Returns the problem, if any, and the result of
/// the work.
async fn beside_quiet<T>(
    what: &str,
    options: &Options,
    times: &Times,
    work: impl Future<Output = T>,
) -> (Option<String>, T) {
    let quiet = || measure(options, times, sleep(Duration::from_secs(options.quiet)));
    let (before, ()) = quiet().await;
    let (busy, done) = measure(options, times, work).await;
    let (after, ()) = quiet().await;
    (report(what, options.rate, &before.and(after), &busy), done)
}

/// Measures puts during some work. Returns their latencies and the result of the work.
async fn measure<T>(options: &Options, times: &Times, work: impl Future<Output = T>) -> (Phase, T) {
    times.lock().expect("no writer panics with the lock").clear();
    let began = Instant::now();
    let (running, stop) = mpsc::channel();
    let dir = options.common.data.clone();
    let syncs = tokio::task::spawn_blocking(move || longest_sync(&dir, &stop));
    let done = work.await;
    drop(running);
    let both = std::mem::take(&mut *times.lock().expect("no writer panics with the lock"));
    let call = both.iter().map(|it| it.1).fold(f64::NAN, f64::max);
    let mut taken: Vec<f64> = both.iter().map(|it| it.0).collect();
    taken.sort_unstable_by(f64::total_cmp);
    let seconds = began.elapsed().as_secs_f64();
    let longest = taken.last().copied().unwrap_or(f64::NAN);
    let sync = syncs.await.ok().and_then(Result::ok).unwrap_or(f64::NAN);
    println!(
        "  {} puts in {seconds:.1} s; longest put {longest:.0} ms, call {call:.0} ms, sync {sync:.0} ms",
        taken.len()
    );
    (Phase { times: taken, seconds }, done)
}

/// Syncs a page of a new file in `dir` until `stop` closes. Returns the longest time in ms.
fn longest_sync(dir: &Path, stop: &mpsc::Receiver<()>) -> Result<f64> {
    let file = tempfile::tempfile_in(dir)?;
    let mut longest = Duration::ZERO;
    while stop.recv_timeout(SYNC_EVERY) == Err(RecvTimeoutError::Timeout) {
        let began = Instant::now();
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data()?;
        longest = longest.max(began.elapsed());
    }
    Ok(longest.as_secs_f64() * 1e3)
}

fn part(sorted: &[f64], part: f64) -> f64 {
    sorted.get((sorted.len() as f64 * part) as usize).copied().unwrap_or(f64::NAN)
}

/// Prints the latencies of both phases, and returns the problem, if any.
fn report(what: &str, rate: u64, quiet: &Phase, busy: &Phase) -> Option<String> {
    let [quiet_p50, quiet_p99] = [0.5, 0.99].map(|it| part(&quiet.times, it));
    let [busy_p50, busy_p99] = [0.5, 0.99].map(|it| part(&busy.times, it));
    let factor = busy_p99 / quiet_p99;
    println!(
        "{what}: p50 {quiet_p50:.2} ─▶ {busy_p50:.2} ms, p99 {quiet_p99:.2} ─▶ {busy_p99:.2} ms, {factor:.2}x"
    );
    if quiet.times.iter().chain(&busy.times).any(|took| *took >= PUT_MS_MAX) {
        return Some(format!("{what}: a put has failed or taken a second"));
    }
    // Puts that have not ended at the end of a phase are not counted, so check that most of them have.
    let are_there = |phase: &Phase| phase.times.len() as f64 >= 0.9 * rate as f64 * phase.seconds;
    let is_fine =
        quiet_p99.is_finite() && factor <= FACTOR_MAX && are_there(quiet) && are_there(busy);
    (!is_fine).then(|| format!("{what} {factor:.2}x"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_missing_and_failed_puts_are_reported() {
        let phase = |of: f64| Phase {
            times: (0..1000).map(|at| of + at as f64 / 1000.0).collect(),
            seconds: 1.0,
        };
        let found = |quiet: &Phase, busy: &Phase| report("it", 1000, quiet, busy);
        assert_eq!(found(&phase(1.0), &phase(1.5)), None);
        assert_eq!(found(&phase(1.0), &phase(4.0)).as_deref(), Some("it 2.51x"));
        let one_slow = phase(1.0).and(Phase { times: vec![PUT_MS_MAX], seconds: 0.0 });
        assert!(found(&phase(1.0), &one_slow).is_some(), "a put of a second passes");
        let nothing = Phase { times: Vec::new(), seconds: 1.0 };
        assert!(found(&phase(1.0), &nothing).is_some(), "a phase without puts passes");
        let held_up = Phase { seconds: 2.0, ..phase(1.0) };
        assert!(found(&phase(1.0), &held_up).is_some(), "a phase with missing puts passes");
        let failed = [vec![1.0; 900], vec![f64::INFINITY; 100]].concat();
        let failed = || Phase { times: failed.clone(), seconds: 1.0 };
        assert!(found(&phase(1.0), &failed()).is_some(), "a phase with failed puts passes");
        assert!(found(&failed(), &phase(1.0)).is_some(), "a quiet phase with failed puts passes");
    }
}
