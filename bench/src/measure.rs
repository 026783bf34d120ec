//! Runs one task on a group, for one column.

use crate::group::{Column, Group, Side, load};
use crate::job::{Act, Job, Load, Place, Sample};
use crate::plan::{Cost, Plan, Scale, Task};
use crate::recorder::histogram;
use crate::report::Figure;
use crate::store::Result;
use crate::{plan, recorder::monotonic_ns};
use rustix::process::Signal;
use std::time::Duration;
use tokio::time::sleep;

/// The result of a task.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    /// The main figure of the row.
    pub(crate) figure: f64,
    pub(crate) sample: Sample,
}

/// How long writes continue around the shutdown of a leader.
const STOP_WINDOW_MS: u64 = 2500;

pub(crate) async fn measure(
    group: &mut Group,
    column: Column,
    plan: &Plan,
    scale: &Scale,
) -> Result<Outcome> {
    let (warm_ms, run_ms) = (scale.warm_ms, scale.run_ms);
    match &plan.task {
        Task::Load { act, callers, value_bytes } => {
            let usual = load(*act, *callers);
            let job = Job::Load(Load { value_bytes: *value_bytes, warm_ms, run_ms, ..usual });
            let sample = group.work(column, &job).await?;
            if *act == Act::Count {
                // Count repeatedly, to get a median. The keys were put before.
                return Ok(timed(sample));
            }
            Ok(by(plan.figure, sample))
        }
        Task::Cost(cost) => cost_of_put(group, column, *cost, scale).await,
        Task::Distinct { keys, callers } => {
            let from = if column == Column::Remote { *keys } else { 0 };
            let to = from + keys;
            let job = Job::Distinct { from, to, callers: *callers, value_bytes: 256 };
            Ok(by(plan.figure, group.work(column, &job).await?))
        }
        Task::WatchLatency => Ok(timed(group.work(column, &Job::WatchLatency { run_ms }).await?)),
        Task::FanOut { watchers, putters } => {
            let open = Job::OpenWatches { count: *watchers, apart: false };
            group.work(column, &open).await?;
            let sample = group.work(column, &Job::FanOut { putters: *putters, run_ms }).await;
            group.work(column, &Job::CloseWatches).await?;
            Ok(by(plan.figure, sample?))
        }
        Task::IdleWatches { watchers } => idle_watches(group, column, *watchers).await,
        Task::KeepAlive { leases, callers } => {
            let place = Place::Spread;
            let open = Job::OpenLeases { count: *leases, ttl_ms: 60_000, place };
            group.work(column, &open).await?;
            let job = Job::KeepAlive { callers: *callers, run_ms, place };
            Ok(by(plan.figure, group.work(column, &job).await?))
        }
        Task::Expiry { leases, ttl_ms } => {
            let job = Job::Expiry { leases: *leases, ttl_ms: *ttl_ms };
            Ok(timed(group.work(column, &job).await?))
        }
        Task::Lock { callers, names } => {
            let job = Job::Lock { first: 0, callers: *callers, names: *names, run_ms };
            Ok(by(plan.figure, group.work(column, &job).await?))
        }
        Task::HandOver { turns, waited_ms } => {
            let job = Job::HandOver { turns: *turns, waited_ms: *waited_ms };
            Ok(timed(group.work(column, &job).await?))
        }
        Task::IdleProcessor => {
            sleep(Duration::from_millis(plan::STARTED_MS)).await;
            Ok(idle_processor(group, scale.idle_ms).await)
        }
        Task::IdleService => {
            let count = group.size();
            // A replica follows a configuration from its start. With etcd that is a watch.
            if column.side() != Side::Quorate {
                group.work(column, &Job::OpenWatches { count, apart: false }).await?;
            }
            group.work(column, &Job::Campaign { candidates: count }).await?;
            Ok(idle_processor(group, plan::IDLE_SERVICE_MS).await)
        }
        Task::Memory { resident } => {
            let memory = group.memory();
            Ok(plain(if *resident { memory.resident } else { memory.anonymous } as f64))
        }
        Task::Files => Ok(plain(group.file_bytes() as f64)),
        Task::Written { callers } => written(group, column, *callers, scale).await,
        Task::RestartMember => restart(group, false).await,
        Task::RestartGroup => restart(group, true).await,
        Task::Failover { kills } => failover(group, column, *kills, Failure::Killed).await,
        Task::SilentLeader { pauses } => failover(group, column, *pauses, Failure::Paused).await,
        Task::StopLeader => stop_leader(group).await,
    }
}

/// The result of a sample for a kind of figure.
fn by(figure: Figure, mut sample: Sample) -> Outcome {
    let per_second = sample.per_second();
    sample.extra.insert("per_second".to_owned(), per_second);
    match figure {
        Figure::PerSecond => Outcome { figure: per_second, sample },
        _ => timed(sample),
    }
}

fn timed(sample: Sample) -> Outcome {
    Outcome { figure: p50_ms(&sample.times).unwrap_or(f64::NAN), sample }
}

fn plain(figure: f64) -> Outcome {
    Outcome { figure, sample: Sample::default() }
}

/// The median of recorded times in milliseconds.
pub(crate) fn p50_ms(times: &[(u64, u64)]) -> Option<f64> {
    let mut all = histogram();
    times.iter().for_each(|(time, count)| all.saturating_record_n(*time, *count));
    (!all.is_empty()).then(|| all.value_at_quantile(0.5) as f64 / 1e6)
}

/// What a put costs the members and the callers together.
async fn cost_of_put(
    group: &mut Group,
    column: Column,
    cost: Cost,
    scale: &Scale,
) -> Result<Outcome> {
    let usual = load(Act::Put, plan::COST_CALLERS);
    let puts = |run_ms| Job::Load(Load { warm_ms: 0, run_ms, ..usual });
    // The warm-up is a separate job, because the counters would include the warm-up of a measured job.
    group.work(column, &puts(scale.warm_ms)).await?;
    let (sample, total) = if cost == Cost::Processor {
        let used = |group: &Group| group.processor_ns() + group.callers_processor_ns();
        let before = used(group);
        let sample = group.work(column, &puts(scale.run_ms)).await?;
        (sample, used(group).saturating_sub(before) as f64 / 1e3)
    } else {
        group.count_allocations(true).await?;
        let sample = group.work(column, &puts(scale.run_ms)).await;
        let counts = group.count_allocations(false).await?.extra;
        let name = if cost == Cost::Allocations { "allocations" } else { "bytes" };
        (sample?, counts.get(name).copied().ok_or("the reply has no count")?)
    };
    // The last put of each caller ends after the measured time. The sample does not count it, but the total does.
    let figure = total / (sample.operations + usual.callers as u64) as f64;
    Ok(Outcome { figure, sample: Sample { times: Vec::new(), ..sample } })
}

/// The memory that each watch needs in all members together.
async fn idle_watches(group: &mut Group, column: Column, watchers: usize) -> Result<Outcome> {
    let before = group.memory().anonymous;
    let opened = group.work(column, &Job::OpenWatches { count: watchers, apart: true }).await?;
    sleep(Duration::from_millis(100)).await;
    let after = group.memory().anonymous;
    group.work(column, &Job::CloseWatches).await?;
    let members = group.size() as f64;
    let per_watch = after.saturating_sub(before) as f64 * members / watchers as f64;
    let mut outcome = plain(per_watch);
    outcome.sample.extra.insert("opened_per_second".to_owned(), opened.per_second());
    Ok(outcome)
}

async fn idle_processor(group: &Group, idle_ms: u64) -> Outcome {
    let (before, woken, began) = (group.processor_ns(), group.wake_ups(), monotonic_ns());
    sleep(Duration::from_millis(idle_ms)).await;
    let used = group.processor_ns().saturating_sub(before) as f64;
    let passed = (monotonic_ns() - began) as f64;
    let mut outcome = plain(100.0 * used / passed / group.size() as f64);
    let wake_ups = group.wake_ups().saturating_sub(woken) as f64 / group.size() as f64;
    outcome.sample.extra.insert("wake_ups_per_second".to_owned(), wake_ups * 1e9 / passed);
    outcome
}

async fn written(
    group: &mut Group,
    column: Column,
    callers: usize,
    scale: &Scale,
) -> Result<Outcome> {
    let usual = load(Act::Put, callers);
    // Files that still grow are written more often, so run a warm-up before. It is a separate job, because the disk
    // counter would include the warm-up of a measured job.
    let warm = Job::Load(Load { warm_ms: 0, run_ms: plan::growth_ms(callers, scale), ..usual });
    group.work(column, &warm).await?;
    sleep(Duration::from_millis(plan::LAST_FLUSH_MS)).await;
    let others = disk_bytes_per_second_of_others(group, scale).await?;
    let job = Job::Load(Load { warm_ms: 0, run_ms: plan::WRITTEN_MS, ..usual });
    let before = group.disk_written_bytes()?;
    let mut sample = group.work(column, &job).await?;
    sleep(Duration::from_millis(plan::LAST_FLUSH_MS)).await;
    let written = (group.disk_written_bytes()? - before) as f64;
    let key_bytes = 10;
    let put = sample.operations as f64 * (usual.value_bytes + key_bytes) as f64;
    sample.extra.insert("others_bytes_per_second".to_owned(), others);
    Ok(Outcome { figure: written / put / group.size() as f64, sample })
}

/// The bytes per second that other processes write while the group is idle. They are reported but not subtracted,
/// because they come in bursts.
async fn disk_bytes_per_second_of_others(group: &Group, scale: &Scale) -> Result<f64> {
    let (before, began) = (group.disk_written_bytes()?, monotonic_ns());
    sleep(Duration::from_millis(scale.run_ms)).await;
    let written = (group.disk_written_bytes()? - before) as f64;
    Ok(written * 1e9 / (monotonic_ns() - began) as f64)
}

async fn restart(group: &mut Group, all: bool) -> Result<Outcome> {
    let leader = group.find_leader().await?;
    let members: Vec<usize> = match all {
        true => (0..group.size()).collect(),
        false => vec![(leader + 1) % group.size()],
    };
    for index in &members {
        group.kill(*index).await?;
    }
    let took = group.start_again(&members).await?;
    group.find_leader().await?;
    Ok(plain(took.as_secs_f64() * 1e3))
}

/// What happens to the process of the leader.
#[derive(Clone, Copy)]
enum Failure {
    Killed,
    /// It answers nothing, and its connections stay open, as if its host had died.
    Paused,
}

async fn failover(
    group: &mut Group,
    column: Column,
    times: usize,
    failure: Failure,
) -> Result<Outcome> {
    let mut sample = Sample::default();
    let probe = Job::FirstWrite { limit_ms: 30_000 };
    if column.side() == Side::Quorate {
        // The first leader has to replicate the membership, or the others cannot elect a successor.
        let leader = group.find_leader().await?;
        group.agent(leader)?.ask(&probe).await?;
    }
    for _ in 0..times {
        let leader = group.find_leader().await?;
        let survivors: Vec<usize> = (0..group.size()).filter(|index| *index != leader).collect();
        let mut callers = match column.side() {
            Side::Etcd | Side::QuorateEtcd => Some(group.callers(&survivors).await?),
            Side::Quorate => None,
        };
        let failed = monotonic_ns();
        match failure {
            Failure::Killed => group.kill(leader).await?,
            Failure::Paused => group.signal(leader, Signal::STOP)?,
        }
        let caller = match &mut callers {
            Some(agent) => agent,
            None => group.agent(survivors[0])?,
        };
        let written = caller.ask(&probe).await;
        match failure {
            Failure::Killed => drop(group.start_again(&[leader]).await?),
            Failure::Paused => {
                group.signal(leader, Signal::CONT)?;
                // The random part lets the next pause begin at any time between two heartbeats.
                sleep(Duration::from_millis(plan::RESUMED_MS + fastrand::u64(..200))).await;
            }
        }
        let first = written?.at_ns.ok_or("the reply has no time")?;
        sample.times.push((first.saturating_sub(failed).max(1), 1));
        sample.operations += 1;
    }
    Ok(timed(sample))
}

async fn stop_leader(group: &mut Group) -> Result<Outcome> {
    let leader = group.find_leader().await?;
    let survivors: Vec<usize> = (0..group.size()).filter(|index| *index != leader).collect();
    let mut callers = group.callers(&survivors).await?;
    let writes = async { callers.ask(&Job::Gap { run_ms: STOP_WINDOW_MS }).await };
    let stop = async {
        sleep(Duration::from_millis(500)).await;
        group.ask_to_stop(leader).await
    };
    let (sample, stopped) = tokio::join!(writes, stop);
    stopped?;
    let sample = sample?;
    let gap = sample.extra.get("gap_ms").copied().ok_or("the reply has no gap")?;
    // The member has ended by now, or is killed here.
    group.kill(leader).await?;
    group.start_again(&[leader]).await?;
    Ok(Outcome { figure: gap, sample: Sample { times: Vec::new(), ..sample } })
}

/// Fills a fresh group with the keys that a station needs.
pub(crate) async fn prepare(group: &mut Group, station: plan::Station) -> Result {
    if station == plan::Station::Keys {
        let column = match group.side() {
            Side::Etcd => Column::Etcd,
            Side::QuorateEtcd => Column::QuorateEtcd,
            Side::Quorate => Column::Embedded,
        };
        let job = Job::Fill { from: 0, to: plan::KEYS, value_bytes: 256 };
        group.work(column, &job).await?;
    }
    Ok(())
}
