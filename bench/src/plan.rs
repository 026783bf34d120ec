//! The rows of `compare`, in the order in which a group runs them, and how long each takes.
//!
//! A *station* is a set of rows that run on one fresh group. Stations are short, so that the sides are measured at
//! nearly the same time. If the machine becomes slower, this affects both.

use crate::group::{Column, Settings, Side};
use crate::job::Act;
use crate::report::Figure;
use crate::store::Fresh;
use Column::{Embedded, EmbeddedLeader, Etcd, EtcdLeader, Remote};
use std::collections::BTreeMap;

/// The sizes and times of a run.
#[derive(Clone, Debug)]
pub(crate) struct Scale {
    pub(crate) name: &'static str,
    pub(crate) rounds: u32,
    /// The warm-up, and the measured time, of each row in each column.
    pub(crate) warm_ms: u64,
    pub(crate) run_ms: u64,
    /// The number of keys in the rows with many keys.
    pub(crate) many_keys: u64,
    pub(crate) idle_ms: u64,
    /// The number of watches in the larger `fan-out` row. The other one has a hundred.
    pub(crate) many_watchers: usize,
    /// The numbers of watches that get no events.
    pub(crate) idle_watchers: &'static [usize],
    pub(crate) leases: usize,
    pub(crate) expiring: usize,
    /// The numbers of elections and of failures in a round.
    pub(crate) turns: usize,
    pub(crate) kills: usize,
}

impl Scale {
    pub(crate) const QUICK: Self = Self {
        name: "quick",
        rounds: 4,
        warm_ms: 100,
        run_ms: 350,
        many_keys: 10_000,
        idle_ms: 1000,
        many_watchers: 2_000,
        idle_watchers: &[2_000],
        leases: 1_000,
        expiring: 50,
        turns: 4,
        kills: 1,
    };
    pub(crate) const FULL: Self = Self {
        name: "full",
        rounds: 3,
        warm_ms: 500,
        run_ms: 2000,
        many_keys: 1_000_000,
        idle_ms: 5000,
        many_watchers: 10_000,
        idle_watchers: &[10_000, 100_000],
        leases: 10_000,
        expiring: 200,
        turns: 10,
        kills: 4,
    };
}

/// The rows that run on one fresh group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Station {
    /// Reads and writes with ten thousand keys.
    Keys,
    /// Watches, leases, locks and elections.
    Waits,
    /// An idle group, then many keys, then failures and restarts of members.
    Life,
    /// A service with an election and a configuration. Each side has its default timing.
    Service,
}

impl Station {
    pub(crate) const ALL: [Self; 4] = [Self::Keys, Self::Waits, Self::Life, Self::Service];

    /// The settings of this station's groups in a run with the settings `run`.
    pub(crate) fn settings(self, run: &Settings) -> Settings {
        match self {
            // These times are etcd's defaults. A replica ignores them.
            Self::Service => {
                Settings { heartbeat_ms: 100, election_ms: 1000, has_replicas: true, ..run.clone() }
            }
            Self::Keys | Self::Waits | Self::Life => run.clone(),
        }
    }
}

/// One workload, and its columns.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) station: Station,
    pub(crate) name: String,
    pub(crate) title: String,
    pub(crate) figure: Figure,
    pub(crate) columns: Vec<Column>,
    pub(crate) task: Task,
}

/// What a row does and measures.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    Load {
        act: Act,
        callers: usize,
        value_bytes: usize,
    },
    /// What a put of 256 callers costs all members and callers together.
    Cost(Cost),
    /// Puts `keys` new keys, each once. Remote callers use other keys than embedded ones.
    Distinct {
        keys: u64,
        callers: usize,
    },
    WatchLatency,
    FanOut {
        watchers: usize,
        putters: usize,
    },
    IdleWatches {
        watchers: usize,
    },
    KeepAlive {
        leases: usize,
        callers: usize,
    },
    Expiry {
        leases: usize,
        ttl_ms: u64,
    },
    Lock {
        callers: usize,
        names: usize,
    },
    HandOver {
        turns: usize,
        waited_ms: u64,
    },
    IdleProcessor,
    /// The same while each member has a candidate and follows a configuration.
    IdleService,
    Memory {
        resident: bool,
    },
    Files,
    /// Bytes that all processes wrote to the disk, for each byte of keys and values and for each member.
    Written {
        callers: usize,
    },
    RestartMember,
    RestartGroup,
    /// Kills the leader.
    Failover {
        kills: usize,
    },
    /// Pauses the process of the leader, as often as `pauses` says.
    SilentLeader {
        pauses: usize,
    },
    /// Tells the leader to shut down.
    StopLeader,
}

/// A resource that a put uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    Processor,
    Allocations,
    AllocatedBytes,
}

/// The number of callers while the cost of a put is measured.
pub(crate) const COST_CALLERS: usize = 256;

impl Task {
    /// The approximate duration in milliseconds. For rows without a time window this is a generous value from one
    /// measurement.
    pub(crate) fn estimate_ms(&self, scale: &Scale, side: Side) -> u64 {
        let window = scale.warm_ms + scale.run_ms + 20;
        let etcd = side == Side::Etcd;
        let at_rate = |count: u64, of_etcd: u64, of_ours: u64| {
            count * 1000 / if etcd { of_etcd } else { of_ours }
        };
        match self {
            Self::Load { .. } | Self::Cost(_) => window,
            Self::Written { callers } => {
                growth_ms(*callers, scale) + window + WRITTEN_MS + 2 * LAST_FLUSH_MS
            }
            Self::Distinct { keys, .. } => at_rate(*keys, 5_500, 15_000),
            Self::WatchLatency | Self::Lock { .. } => window + 50,
            Self::FanOut { watchers, .. } => window + at_rate(*watchers as u64, 8_000, 8_000),
            Self::IdleWatches { watchers } => at_rate(*watchers as u64, 8_000, 8_000) + 200,
            Self::KeepAlive { leases, .. } => window + at_rate(*leases as u64, 4_000, 10_000),
            Self::Expiry { ttl_ms, leases } => ttl_ms + 500 + *leases as u64 * 3,
            Self::HandOver { turns, waited_ms } => *turns as u64 * (waited_ms + 20),
            Self::IdleProcessor => STARTED_MS + scale.idle_ms,
            Self::Memory { .. } | Self::Files => 20,
            Self::RestartMember => 600 + at_rate(scale.many_keys, 150_000, 2_000_000),
            Self::RestartGroup => 1_700 + at_rate(scale.many_keys, 80_000, 2_000_000),
            Self::Failover { kills } => *kills as u64 * 2_200,
            Self::SilentLeader { pauses } => *pauses as u64 * (1_500 + RESUMED_MS),
            Self::IdleService => 2_000 + IDLE_SERVICE_MS,
            Self::StopLeader => 2_600,
        }
    }
}

/// The time after which a fresh group of either side has written and flushed its first entries.
pub(crate) const STARTED_MS: u64 = 2000;
/// How long an idle service is measured: long enough for each of its periodic messages.
pub(crate) const IDLE_SERVICE_MS: u64 = 5000;
/// The time that a resumed leader gets to become a follower.
pub(crate) const RESUMED_MS: u64 = 1000;
/// How long the bytes of a disk are still counted after the last put. Both sides flush soon after puts pause.
pub(crate) const LAST_FLUSH_MS: u64 = 400;
/// How long puts run while the bytes of a disk are counted: the longest interval between flushes under load.
pub(crate) const WRITTEN_MS: u64 = 2000;

/// How long puts run before the bytes of a disk are counted. quorate fills its first three log files with zeros
/// before it writes to them, and reuses them from then on. Many callers get past that within seconds. One caller would
/// need minutes, so its figure includes the zeros.
pub(crate) fn growth_ms(callers: usize, scale: &Scale) -> u64 {
    if callers == 1 { scale.warm_ms } else { 7000 }
}

/// All rows.
pub(crate) fn plans(scale: &Scale) -> Vec<Plan> {
    let mut plans = keys();
    plans.extend(waits(scale));
    plans.extend(life(scale));
    plans.extend(service(scale));
    plans
}

/// Callers at all members, and remote callers for quorate.
const SPREAD: [Column; 3] = [Etcd, Embedded, Remote];
/// The same, and callers only at the leader.
const EVERYWHERE: [Column; 5] = [Etcd, EtcdLeader, Embedded, EmbeddedLeader, Remote];
/// For rows without callers.
const GROUP: [Column; 2] = [Etcd, Embedded];

fn keys() -> Vec<Plan> {
    let mut plans = Vec::new();
    let mut load =
        |name: &str, title: &str, act, callers: usize, value_bytes, columns: &[Column]| {
            // A single caller uses the leader, so the columns at the leader would be the same.
            let columns = if callers == 1 { &SPREAD } else { columns };
            plans.push(Plan {
                station: Station::Keys,
                name: format!("{name}/{callers}"),
                title: format!(
                    "{title}, {callers} {}",
                    if callers == 1 { "caller" } else { "callers" }
                ),
                figure: if callers == 1 { Figure::Milliseconds } else { Figure::PerSecond },
                columns: columns.to_vec(),
                task: Task::Load { act, callers, value_bytes },
            });
        };
    for callers in [1, 16, 64, 256, 1024] {
        load("put", "put", Act::Put, callers, 256, &EVERYWHERE);
    }
    load("txn", "transaction (1 comparison, 2 puts)", Act::Txn, 64, 256, &SPREAD);
    for callers in [1, 64, 256] {
        let act = Act::Get(Fresh::Linearizable);
        load("get-linearizable", "linearizable get", act, callers, 256, &EVERYWHERE);
    }
    for callers in [1, 64, 256] {
        let act = Act::Get(Fresh::Serializable);
        load("get-serializable", "serializable get", act, callers, 256, &SPREAD);
    }
    load("range-10k", "range of 10,000 keys", Act::Range, 1, 256, &SPREAD);
    for callers in [1, 16] {
        load("put-64k", "put of 64 KiB", Act::Put, callers, 64 << 10, &SPREAD);
    }
    let ours: &[Column] = &[Embedded, Remote];
    for (name, title, figure, columns, cost) in [
        ("processor", "processor time", Figure::Microseconds, &SPREAD[..], Cost::Processor),
        ("allocations", "allocations", Figure::Count, ours, Cost::Allocations),
        ("bytes", "allocated bytes", Figure::Bytes, ours, Cost::AllocatedBytes),
    ] {
        let plan = Plan {
            station: Station::Keys,
            name: format!("put-cost/{name}"),
            title: format!("{title} per put, members and callers"),
            figure,
            columns: columns.to_vec(),
            task: Task::Cost(cost),
        };
        let after_puts = plans.iter().position(|plan| plan.name == "txn/64");
        plans.insert(after_puts.unwrap_or(plans.len()), plan);
    }
    for callers in [1, 256] {
        plans.push(Plan {
            station: Station::Keys,
            name: format!("disk/{callers}"),
            title: format!("disk bytes per byte put and member, {callers} at once"),
            figure: Figure::Factor,
            columns: GROUP.to_vec(),
            task: Task::Written { callers },
        });
    }
    plans
}

fn waits(scale: &Scale) -> Vec<Plan> {
    let plan = |name: &str, title: &str, figure, columns: &[Column], task| Plan {
        station: Station::Waits,
        name: name.to_owned(),
        title: title.to_owned(),
        figure,
        columns: columns.to_vec(),
        task,
    };
    let per_second = Figure::PerSecond;
    let in_ms = Figure::Milliseconds;
    // These rows come first, before members have free memory from other rows. The watches are remote, because an
    // embedded client would count in the memory of the member.
    let idle = scale.idle_watchers.iter().map(|watchers| {
        let (name, title) = (format!("watch-memory/{watchers}"), "own memory per watch, ");
        let task = Task::IdleWatches { watchers: *watchers };
        plan(&name, &format!("{title}{watchers}"), Figure::Bytes, &[Etcd, Remote], task)
    });
    let mut plans: Vec<Plan> = idle.collect();
    plans.extend([
        plan("watch-latency", "watch: put to event", in_ms, &SPREAD, Task::WatchLatency),
        plan(
            "lease-grant/64",
            "lease grant, 64 callers",
            per_second,
            &SPREAD,
            Task::Load { act: Act::Grant, callers: 64, value_bytes: 0 },
        ),
        plan(
            "keep-alive",
            &format!("keep-alives of {} leases", scale.leases),
            per_second,
            // A follower of etcd forwards the renewals to the leader one by one.
            &EVERYWHERE,
            Task::KeepAlive { leases: scale.leases, callers: 512 },
        ),
        plan(
            "lease-expiry",
            "lateness of an expiry, TTL 2 s",
            in_ms,
            &GROUP,
            Task::Expiry { leases: scale.expiring, ttl_ms: 2000 },
        ),
    ]);
    for (name, title, callers, names) in [
        ("lock/1", "lock + unlock, 1 caller", 1, 1),
        ("lock/16-names", "lock + unlock, 16 callers on 16 names", 16, 16),
        ("lock/contended", "lock + unlock, 16 callers on one name", 16, 1),
    ] {
        plans.push(plan(name, title, per_second, &SPREAD, Task::Lock { callers, names }));
    }
    for (name, title, waited_ms) in [
        ("election/waiting", "election hand-over, waited 150 ms", 150),
        ("election/fresh", "election hand-over, waited 30 ms", 30),
    ] {
        let task = Task::HandOver { turns: scale.turns, waited_ms };
        plans.push(plan(name, title, in_ms, &SPREAD, task));
    }
    for watchers in [100, scale.many_watchers] {
        plans.push(plan(
            &format!("fan-out/{watchers}"),
            &format!("events to {watchers} watches"),
            per_second,
            &SPREAD,
            Task::FanOut { watchers, putters: 16 },
        ));
    }
    plans
}

fn life(scale: &Scale) -> Vec<Plan> {
    let keys = scale.many_keys;
    let plan = |name: &str, title: &str, figure, columns: &[Column], task| Plan {
        station: Station::Life,
        name: name.to_owned(),
        title: title.to_owned(),
        figure,
        columns: columns.to_vec(),
        task,
    };
    let distinct = |columns: &[Column]| {
        let task = Task::Distinct { keys, callers: 256 };
        let title = format!("put of {keys} new keys, 256 callers");
        plan("put-distinct/256", &title, Figure::PerSecond, columns, task)
    };
    let count = Task::Load { act: Act::Count, callers: 1, value_bytes: 0 };
    let (in_ms, bytes) = (Figure::Milliseconds, Figure::Bytes);
    vec![
        plan("idle/processor", "idle member", Figure::CorePercent, &GROUP, Task::IdleProcessor),
        plan(
            "idle/memory",
            "fresh member, own memory",
            bytes,
            &GROUP,
            Task::Memory { resident: false },
        ),
        distinct(&GROUP),
        plan("count", &format!("count of {keys} keys"), in_ms, &SPREAD, count),
        plan(
            "memory/own",
            &format!("own memory with {keys} keys"),
            bytes,
            &GROUP,
            Task::Memory { resident: false },
        ),
        plan(
            "memory/resident",
            &format!("resident memory with {keys} keys"),
            bytes,
            &GROUP,
            Task::Memory { resident: true },
        ),
        plan("disk/files", &format!("files with {keys} keys"), bytes, &GROUP, Task::Files),
        plan(
            "restart/member",
            &format!("restart of a member, {keys} keys"),
            in_ms,
            &GROUP,
            Task::RestartMember,
        ),
        plan(
            "failover",
            "leader killed, to the next write",
            in_ms,
            &GROUP,
            Task::Failover { kills: scale.kills },
        ),
        plan(
            "stop-leader",
            "leader stopped, longest gap of writes",
            in_ms,
            &GROUP,
            Task::StopLeader,
        ),
        plan(
            "restart/group",
            &format!("restart of all members, {keys} keys"),
            in_ms,
            &GROUP,
            Task::RestartGroup,
        ),
        distinct(&[Remote]),
    ]
}

fn service(scale: &Scale) -> Vec<Plan> {
    let plan = |name: &str, title: &str, figure, task| Plan {
        station: Station::Service,
        name: name.to_owned(),
        title: title.to_owned(),
        figure,
        columns: GROUP.to_vec(),
        task,
    };
    let silent = Task::SilentLeader { pauses: scale.kills + 2 };
    vec![
        plan(
            "idle/replica",
            "idle replica with an election",
            Figure::CorePercent,
            Task::IdleService,
        ),
        plan("silent-leader", "leader silent, to the next write", Figure::Milliseconds, silent),
    ]
}

impl Plan {
    /// The numbers that the results depend on.
    pub(crate) fn parameters(&self, scale: &Scale) -> BTreeMap<String, u64> {
        let mut named: Vec<(&str, u64)> = Vec::new();
        match &self.task {
            Task::Load { act: Act::Count, .. } => named.push(("keys", scale.many_keys)),
            Task::Load { act: Act::Grant, callers, .. } => named.push(("callers", *callers as u64)),
            Task::Load { callers, value_bytes, .. } => {
                named.push(("callers", *callers as u64));
                named.push(("value_bytes", *value_bytes as u64));
                named.push(("keys", KEYS));
            }
            Task::Written { callers } => {
                named.extend([("callers", *callers as u64), ("value_bytes", 256), ("keys", KEYS)]);
            }
            Task::Cost(_) => {
                let callers = COST_CALLERS as u64;
                named.extend([("callers", callers), ("value_bytes", 256), ("keys", KEYS)]);
            }
            Task::Distinct { keys, callers } => {
                named.extend([("callers", *callers as u64), ("value_bytes", 256), ("keys", *keys)]);
            }
            Task::WatchLatency => named.push(("value_bytes", 256)),
            Task::FanOut { watchers, putters } => {
                let (watchers, putters) = (*watchers as u64, *putters as u64);
                named.extend([("watchers", watchers), ("putters", putters), ("value_bytes", 256)]);
            }
            Task::IdleWatches { watchers } => named.push(("watchers", *watchers as u64)),
            Task::KeepAlive { leases, callers } => {
                named.extend([("leases", *leases as u64), ("callers", *callers as u64)]);
            }
            Task::Expiry { leases, ttl_ms } => {
                named.extend([("leases", *leases as u64), ("ttl_ms", *ttl_ms)]);
            }
            Task::Lock { callers, names } => {
                named.extend([("callers", *callers as u64), ("names", *names as u64)]);
            }
            Task::HandOver { turns, waited_ms } => {
                named.extend([("turns", *turns as u64), ("waited_ms", *waited_ms)]);
            }
            Task::SilentLeader { pauses } => named.push(("pauses", *pauses as u64)),
            Task::Failover { kills } => named.push(("kills", *kills as u64)),
            Task::Memory { .. } | Task::Files | Task::RestartMember | Task::RestartGroup
                if self.name != "idle/memory" =>
            {
                named.extend([("value_bytes", 256), ("keys", scale.many_keys)]);
            }
            Task::IdleProcessor
            | Task::IdleService
            | Task::Memory { .. }
            | Task::Files
            | Task::RestartMember
            | Task::RestartGroup
            | Task::StopLeader => {}
        }
        named.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// The number of keys, unless a row says otherwise.
pub(crate) const KEYS: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Old reports are compared by the names of their rows. A renamed row cannot be compared any more.
    const NAMES: [&str; 41] = [
        "put/1",
        "put/16",
        "put/64",
        "put/256",
        "put/1024",
        "put-cost/processor",
        "put-cost/allocations",
        "put-cost/bytes",
        "txn/64",
        "get-linearizable/1",
        "get-linearizable/64",
        "get-linearizable/256",
        "get-serializable/1",
        "get-serializable/64",
        "get-serializable/256",
        "range-10k/1",
        "put-64k/1",
        "put-64k/16",
        "disk/1",
        "disk/256",
        "watch-memory/2000",
        "watch-latency",
        "lease-grant/64",
        "keep-alive",
        "lease-expiry",
        "lock/1",
        "lock/16-names",
        "lock/contended",
        "election/waiting",
        "election/fresh",
        "fan-out/100",
        "fan-out/2000",
        "idle/processor",
        "idle/memory",
        "put-distinct/256",
        "count",
        "memory/own",
        "memory/resident",
        "disk/files",
        "restart/member",
        "failover",
    ];
    const LAST: [&str; 4] = ["stop-leader", "restart/group", "idle/replica", "silent-leader"];

    /// Each name once, because a row may be measured at two places of a station.
    fn names(scale: &Scale) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for plan in plans(scale) {
            if !names.contains(&plan.name) {
                names.push(plan.name);
            }
        }
        names
    }

    #[test]
    fn rows_keep_their_names() {
        let expected: Vec<&str> = NAMES.into_iter().chain(LAST).collect();
        assert_eq!(names(&Scale::QUICK), expected);
        let quick: BTreeSet<String> = names(&Scale::QUICK).into_iter().collect();
        let full: BTreeSet<String> = names(&Scale::FULL).into_iter().collect();
        let of_full: Vec<&String> = full.difference(&quick).collect();
        assert_eq!(of_full, ["fan-out/10000", "watch-memory/10000", "watch-memory/100000"]);
        let of_quick: Vec<&String> = quick.difference(&full).collect();
        assert_eq!(of_quick, ["fan-out/2000", "watch-memory/2000"]);
    }

    #[test]
    fn no_row_is_measured_twice_in_a_column() {
        for scale in [Scale::QUICK, Scale::FULL] {
            let mut seen = BTreeSet::new();
            for plan in plans(&scale) {
                for column in &plan.columns {
                    assert!(seen.insert((plan.name.clone(), *column)), "{}", plan.name);
                }
            }
        }
    }

    #[test]
    fn each_row_has_columns_of_etcd_and_quorate() {
        for scale in [Scale::QUICK, Scale::FULL] {
            let plans = plans(&scale);
            for name in names(&scale) {
                let of_row = plans.iter().filter(|plan| plan.name == name);
                let columns: Vec<Column> = of_row.flat_map(|plan| plan.columns.clone()).collect();
                let is_of_quorate = columns.contains(&Embedded) || columns.contains(&Remote);
                // The allocations of etcd cannot be counted from outside.
                let has_etcd = !["put-cost/allocations", "put-cost/bytes"].contains(&&*name);
                assert!(columns.contains(&Etcd) == has_etcd && is_of_quorate, "{name}");
                assert_eq!(
                    columns.contains(&EtcdLeader),
                    columns.contains(&EmbeddedLeader),
                    "{name}"
                );
            }
        }
    }

    #[test]
    fn all_plans_of_a_row_have_the_same_title_and_parameters() {
        let plans = plans(&Scale::FULL);
        for plan in &plans {
            let same = plans.iter().filter(|other| other.name == plan.name);
            for other in same {
                assert_eq!((&plan.title, plan.figure), (&other.title, other.figure));
                assert_eq!(plan.parameters(&Scale::FULL), other.parameters(&Scale::FULL));
            }
        }
    }
}
