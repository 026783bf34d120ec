//! What the processes of `floors` are told to time, and what they answer.

use serde::{Deserialize, Serialize};

/// A feature or a floor. The groups of variants say what the size of the work counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Trial {
    /// Callers that repeat a call.
    Repeat(Call),
    /// Keys, which one caller reads again and again.
    Read(Scan),
    /// Callers that make one call each, all at once.
    AtOnce(Call),
    /// Workers that empty a queue.
    TakeAndAck,
    /// Names or shards of an `App`.
    Service(Start),
    /// Keys of a state, while 16 callers put others.
    PutsDuringBackup,
    PutsWithoutBackup,
    /// Writes before a row.
    History,
}

/// One call of a caller. Those with `Own` give each caller its own key or name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Call {
    Update,
    Transact,
    UpdateBehindMutex,
    AddWithNewHandle,
    AddWithKeptHandle,
    Lock,
    Semaphore,
    RwLock,
    Barrier,
    WorkerId,
    Push,
    OwnPut,
    OwnTwoPuts,
    OwnPutAndDelete,
    OwnGetAndPut,
    OwnUpdate,
    OwnGet,
    OwnUnchangedUpdate,
    OwnUpdateOfNewerEntry,
    OwnTransact,
    OwnLock,
    OwnPermit,
    OwnReadLock,
    OwnWithLock,
    OwnLockOfApp,
    OwnSettingUpdate,
    OwnSettingSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Scan {
    Pages,
    ClosedRanges,
    Ascending,
    Descending,
    FirstKey,
    LastKey,
    CountInTransaction,
    CountAndPut,
    BackupOfClient,
    BackupOfNode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Start {
    Shards,
    Elections,
    SettingsBesideElections,
    JobsCommand,
    ConfigStatusCommand,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Work {
    pub(crate) trial: Trial,
    /// Of all processes together.
    pub(crate) size: usize,
    /// All keys and names begin with this.
    pub(crate) name: String,
    pub(crate) value_bytes: usize,
    pub(crate) run_ms: u64,
    /// This process is number `part` of `parts` that do the work together.
    pub(crate) part: usize,
    pub(crate) parts: usize,
}

impl Work {
    /// The numbers of this process's callers.
    pub(crate) fn callers(&self) -> impl Iterator<Item = usize> + use<> {
        (self.part..self.size).step_by(self.parts)
    }

    /// Random text, which is also a valid task or entry of a map.
    pub(crate) fn value(&self) -> String {
        std::iter::repeat_with(fastrand::alphanumeric).take(self.value_bytes).collect()
    }
}

/// All times are in seconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Timing {
    pub(crate) seconds: f64,
    pub(crate) operations: usize,
    /// Of the single calls, if these were timed.
    pub(crate) p99: f64,
    pub(crate) longest: f64,
}

impl Timing {
    pub(crate) fn of_calls(seconds: f64, mut calls: Vec<f64>) -> Self {
        calls.sort_by(f64::total_cmp);
        let at = |index: usize| calls.get(index).copied().unwrap_or_default();
        let operations = calls.len();
        let (p99, longest) = (at(operations * 99 / 100), at(operations.saturating_sub(1)));
        Self { seconds, operations, p99, longest }
    }

    /// Of two processes that have worked at the same time. The p99 is that of the slower one.
    pub(crate) fn beside(self, other: Self) -> Self {
        Self {
            seconds: self.seconds.max(other.seconds),
            operations: self.operations + other.operations,
            p99: self.p99.max(other.p99),
            longest: self.longest.max(other.longest),
        }
    }
}
