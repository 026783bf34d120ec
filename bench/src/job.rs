//! The jobs that the controller sends to an agent, and the replies: one line of JSON each.

use crate::store::Fresh;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A piece of work. An agent executes its jobs one after the other.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Job {
    /// Callers that repeat an operation for some time, each as soon as it has the reply.
    Load(Load),
    /// Puts a range of keys in transactions of up to a hundred, to prepare other work.
    Fill {
        from: u64,
        to: u64,
        value_bytes: usize,
    },
    /// Puts each key of a range once, separately, in random order.
    Distinct {
        from: u64,
        to: u64,
        callers: usize,
        value_bytes: usize,
    },
    /// Puts one key after the other, and times each put until a watch in this process has received it.
    WatchLatency {
        run_ms: u64,
    },
    /// Opens watches of one common prefix, or each of a separate prefix without writes.
    OpenWatches {
        count: usize,
        apart: bool,
    },
    /// Puts keys below the common prefix, and counts the events that all watches of this agent receive.
    FanOut {
        putters: usize,
        run_ms: u64,
    },
    CloseWatches,
    /// Grants leases for `KeepAlive`.
    OpenLeases {
        count: usize,
        ttl_ms: u64,
        place: Place,
    },
    KeepAlive {
        callers: usize,
        run_ms: u64,
        place: Place,
    },
    /// Grants leases with a key each, and times how late each key is deleted.
    Expiry {
        leases: usize,
        ttl_ms: u64,
    },
    /// Locks and unlocks. The callers are numbered from `first`, and caller i uses the name i modulo `names`.
    Lock {
        first: usize,
        callers: usize,
        names: usize,
        run_ms: u64,
    },
    /// Alternates between two candidates: the leader resigns after the other one has waited for a while.
    HandOver {
        turns: usize,
        waited_ms: u64,
    },
    /// Starts candidates of one election, each with a session. They stay until the agent ends.
    Campaign {
        candidates: usize,
    },
    /// Tries a put every 20 ms until one is acknowledged. `at_ns` is the time of the acknowledgement.
    FirstWrite {
        limit_ms: u64,
    },
    /// The same with a linearizable read.
    FirstRead {
        limit_ms: u64,
    },
    /// Starts a put every 5 ms. `extra.gap_ms` is the longest time without an acknowledgement.
    Gap {
        run_ms: u64,
    },
    /// Starts or stops counting. `extra.allocations` and `extra.bytes` are the counts since the previous job of this
    /// kind.
    CountAllocations {
        on: bool,
    },
    /// Asks whether the member in this process leads its group.
    Leads,
    /// Shuts down the member, and then the agent.
    ShutDown,
}

/// Callers that start their next operation as soon as they have the reply.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) act: Act,
    pub(crate) callers: usize,
    /// The members that they use, if the agent is connected to several.
    pub(crate) place: Place,
    /// The number of keys, from which each operation uses random ones.
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    /// The warm-up, which is not measured.
    pub(crate) warm_ms: u64,
    pub(crate) run_ms: u64,
}

/// The operation of a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Act {
    Put,
    /// A put of a new key, which is higher than the earlier ones.
    Append,
    /// One comparison and two puts.
    Txn,
    Get(Fresh),
    /// A range of all keys.
    Range,
    /// A count of all keys.
    Count,
    /// A lease with a TTL of one minute.
    Grant,
}

/// The members that the callers of an agent use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Place {
    /// All members in turn.
    Spread,
    /// The member that led when the agent was started.
    Leader,
}

/// A reply of an agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reply {
    /// The agent is ready for jobs.
    Ready,
    Done(Sample),
    /// The reply to `Leads`.
    Leads(bool),
    /// An error as text.
    Failed(String),
}

/// The result of a job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// The measured time.
    pub(crate) seconds: f64,
    pub(crate) operations: u64,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
    /// Pairs of a time in nanoseconds, and the number of operations that took so long.
    pub(crate) times: Vec<(u64, u64)>,
    /// The time of the event, by the monotonic clock, which is the same for all processes.
    pub(crate) at_ns: Option<u64>,
    pub(crate) extra: BTreeMap<String, f64>,
}

impl Job {
    /// The same job with all callers at one place. Jobs without a place do not change.
    pub(crate) fn at(mut self, at: Place) -> Self {
        match &mut self {
            Self::Load(Load { place, .. })
            | Self::OpenLeases { place, .. }
            | Self::KeepAlive { place, .. } => *place = at,
            _ => {}
        }
        self
    }

    /// Splits the job between up to `parts` agents that run it together. Agents without work are left out. If the job
    /// cannot be split, the first agent gets all of it.
    pub(crate) fn split(&self, parts: usize) -> Vec<Self> {
        let share = |count: usize, part: usize| count / parts + usize::from(part < count % parts);
        let all = 0..parts;
        match self.clone() {
            Self::Load(load) => {
                let loads = all.map(|part| Load { callers: share(load.callers, part), ..load });
                loads.filter(|load| load.callers > 0).map(Self::Load).collect()
            }
            Self::Distinct { from, to, callers, value_bytes } => {
                // Each part of the range needs a caller.
                let parts = parts.min(callers);
                let at = |part: usize| from + (to - from) * part as u64 / parts as u64;
                let job = |part: usize| Self::Distinct {
                    from: at(part),
                    to: at(part + 1),
                    callers: callers / parts + usize::from(part < callers % parts),
                    value_bytes,
                };
                (0..parts).map(job).collect()
            }
            Self::OpenWatches { count, apart } => {
                all.map(|part| Self::OpenWatches { count: share(count, part), apart }).collect()
            }
            Self::FanOut { putters, run_ms } => {
                all.map(|part| Self::FanOut { putters: share(putters, part), run_ms }).collect()
            }
            Self::OpenLeases { count, ttl_ms, place } => all
                .map(|part| Self::OpenLeases { count: share(count, part), ttl_ms, place })
                .collect(),
            Self::KeepAlive { callers, run_ms, place } => {
                let shares = all.map(|part| share(callers, part)).filter(|share| *share > 0);
                shares.map(|callers| Self::KeepAlive { callers, run_ms, place }).collect()
            }
            Self::Lock { first, callers, names, run_ms } => {
                let mut first = first;
                let mut jobs = Vec::new();
                for callers in all.map(|part| share(callers, part)).filter(|share| *share > 0) {
                    jobs.push(Self::Lock { first, callers, names, run_ms });
                    first += callers;
                }
                jobs
            }
            Self::Campaign { candidates } => {
                all.map(|part| Self::Campaign { candidates: share(candidates, part) }).collect()
            }
            Self::CloseWatches => vec![Self::CloseWatches; parts],
            job => vec![job],
        }
    }
}

impl Sample {
    pub(crate) fn per_second(&self) -> f64 {
        if self.seconds > 0.0 { self.operations as f64 / self.seconds } else { 0.0 }
    }

    /// Adds the result of another agent that ran at the same time.
    pub(crate) fn beside(mut self, other: Self) -> Self {
        // Each agent counts over its own window. The windows have nearly the same length.
        let (rate, other_rate) = (self.per_second(), other.per_second());
        self.seconds = self.seconds.max(other.seconds);
        self.operations = ((rate + other_rate) * self.seconds).round() as u64;
        self.errors += other.errors;
        self.first_error = self.first_error.or(other.first_error);
        self.times.extend(other.times);
        self.at_ns = self.at_ns.or(other.at_ns);
        for (name, value) in other.extra {
            *self.extra.entry(name).or_default() += value;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNTS: [usize; 12] = [0, 1, 2, 3, 4, 5, 7, 16, 64, 255, 1000, 1024];

    fn splits() -> impl Iterator<Item = (usize, usize)> {
        COUNTS.into_iter().flat_map(|count| (1..=9).map(move |parts| (count, parts)))
    }

    fn of_load(callers: usize) -> Job {
        Job::Load(crate::group::load(Act::Put, callers))
    }

    /// The number of callers, watches or leases of a job.
    fn count(job: &Job) -> usize {
        match job {
            Job::Load(load) => load.callers,
            Job::Distinct { callers, .. }
            | Job::KeepAlive { callers, .. }
            | Job::Lock { callers, .. } => *callers,
            Job::OpenWatches { count, .. } | Job::OpenLeases { count, .. } => *count,
            Job::FanOut { putters, .. } => *putters,
            other => panic!("{other:?} has no count"),
        }
    }

    #[test]
    fn the_shares_of_a_job_add_up() {
        let place = Place::Spread;
        for (all, parts) in splits() {
            for job in [
                of_load(all),
                Job::Distinct { from: 5, to: 1000, callers: all, value_bytes: 1 },
                Job::OpenWatches { count: all, apart: true },
                Job::FanOut { putters: all, run_ms: 1 },
                Job::OpenLeases { count: all, ttl_ms: 1, place },
                Job::KeepAlive { callers: all, run_ms: 1, place },
                Job::Lock { first: 0, callers: all, names: all, run_ms: 1 },
            ] {
                let shares = job.split(parts);
                assert!(shares.len() <= parts);
                let counts: Vec<usize> = shares.iter().map(count).collect();
                assert_eq!(counts.iter().sum::<usize>(), all, "{job:?} in {parts}");
                let (most, least) = (counts.iter().max(), counts.iter().min());
                assert!(most <= least.map(|least| least + 1).as_ref(), "{counts:?}");
            }
        }
    }

    #[test]
    fn no_share_of_a_job_is_without_callers() {
        let place = Place::Spread;
        for (callers, parts) in splits() {
            for job in [
                of_load(callers),
                Job::Distinct { from: 0, to: 9, callers, value_bytes: 1 },
                Job::KeepAlive { callers, run_ms: 1, place },
                Job::Lock { first: 0, callers, names: 1, run_ms: 1 },
            ] {
                assert!(job.split(parts).iter().all(|share| count(share) > 0), "{job:?}");
            }
        }
    }

    #[test]
    fn the_shares_of_a_range_cover_each_key_once() {
        for (callers, parts) in splits().filter(|(callers, _)| *callers > 0) {
            let job = Job::Distinct { from: 7, to: 1000, callers, value_bytes: 1 };
            let mut next = 7;
            for share in job.split(parts) {
                let Job::Distinct { from, to, .. } = share else { panic!("{share:?}") };
                assert_eq!(from, next);
                next = to;
            }
            assert_eq!(next, 1000);
        }
    }

    #[test]
    fn callers_use_different_locks_if_there_is_a_name_for_each() {
        for (callers, parts) in splits() {
            let job = Job::Lock { first: 0, callers, names: callers, run_ms: 1 };
            let numbers = job.split(parts).into_iter().flat_map(|share| {
                let Job::Lock { first, callers, .. } = share else { panic!("{share:?}") };
                first..first + callers
            });
            assert!(numbers.eq(0..callers));
        }
    }

    #[test]
    fn a_job_that_cannot_be_split_goes_to_one_agent() {
        assert_eq!(Job::CloseWatches.split(3).len(), 3);
        assert_eq!(Job::WatchLatency { run_ms: 1 }.split(3).len(), 1);
    }

    #[test]
    fn the_place_is_only_set_for_jobs_that_have_one() {
        let Job::Load(load) = of_load(1).at(Place::Leader) else { panic!("another job") };
        assert_eq!(load.place, Place::Leader);
        let leases = Job::OpenLeases { count: 1, ttl_ms: 1, place: Place::Spread };
        let Job::OpenLeases { place, .. } = leases.at(Place::Leader) else { panic!("another job") };
        assert_eq!(place, Place::Leader);
        assert!(matches!(Job::Leads.at(Place::Leader), Job::Leads));
    }

    #[test]
    fn concurrent_samples_add_their_rates() {
        let sample = |seconds, operations, errors: u64, first_error: Option<&str>| Sample {
            seconds,
            operations,
            errors,
            first_error: first_error.map(str::to_owned),
            times: vec![(1000, operations)],
            at_ns: None,
            extra: [("gap_ms".to_owned(), 2.0)].into(),
        };
        let both = sample(2.0, 200, 0, None).beside(sample(1.0, 50, 3, Some("why")));
        // 100 operations per second and 50.
        assert_eq!((both.seconds, both.operations, both.errors), (2.0, 300, 3));
        assert_eq!(both.first_error.as_deref(), Some("why"));
        assert_eq!(both.times, [(1000, 200), (1000, 50)]);
        assert_eq!(both.extra["gap_ms"], 4.0);

        let nothing = Sample::default().beside(Sample::default());
        assert_eq!((nothing.operations, nothing.per_second()), (0, 0.0));
    }
}
