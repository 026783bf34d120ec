//! The rows of `floors`: a feature, its floor, and the ratio that it may have.

use super::work::{Call, Scan, Start, Trial};

/// Where the callers are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// In the process of a follower. For the rows of an `App`, in a solo service.
    Embedded,
    Remote,
    /// Spread over the three members and the remote client.
    Processes,
}

#[derive(Clone, Copy)]
pub(super) enum Figure {
    /// The whole time, divided by the operations.
    Mean,
    P99,
}

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) feature: Trial,
    /// If this is the feature itself, it runs at a tenth of the size.
    pub(super) floor: Trial,
    pub(super) size: usize,
    pub(super) figure: Figure,
    pub(super) places: &'static [Place],
    ratio_max: f64,
}

const ALL: &[Place] = &[Place::Embedded, Place::Remote, Place::Processes];
const BOTH: &[Place] = &[Place::Embedded, Place::Remote];

impl Row {
    const fn new(name: &'static str, [feature, floor]: [Trial; 2], size: usize, most: f64) -> Self {
        Self { name, feature, floor, size, figure: Figure::Mean, places: BOTH, ratio_max: most }
    }

    const fn repeated(name: &'static str, calls: [Call; 2], callers: usize, most: f64) -> Self {
        Self::new(name, [Trial::Repeat(calls[0]), Trial::Repeat(calls[1])], callers, most)
    }

    const fn contended(name: &'static str, call: Call) -> Self {
        let row = Self::repeated(name, [call, Call::UpdateBehindMutex], 64, 2.0);
        Self { figure: Figure::P99, places: ALL, ..row }
    }

    const fn read(name: &'static str, scans: [Scan; 2], keys: usize, most: f64) -> Self {
        Self::new(name, [Trial::Read(scans[0]), Trial::Read(scans[1])], keys, most)
    }

    const fn waiters(name: &'static str, call: Call) -> Self {
        Self::new(name, [Trial::AtOnce(call); 2], 1000, 1.5).at(ALL)
    }

    const fn service(name: &'static str, starts: [Start; 2], most: f64) -> Self {
        Self::new(name, [Trial::Service(starts[0]), Trial::Service(starts[1])], 100, most)
    }

    const fn at(self, places: &'static [Place]) -> Self {
        Self { places, ..self }
    }

    /// The floor of a contended key is one process. Among four, each has a quarter of the turns
    /// and also pays for the races.
    pub(super) fn allowed(&self, place: Place) -> f64 {
        let races = place == Place::Processes && matches!(self.figure, Figure::P99);
        if races { 4.0 * self.ratio_max } else { self.ratio_max }
    }
}

impl Trial {
    /// Where this floor runs, if its feature runs at `place`.
    pub(super) fn place_beside(self, place: Place) -> Place {
        match self {
            Self::Read(Scan::BackupOfNode) => Place::Embedded,
            Self::Repeat(Call::UpdateBehindMutex) if place == Place::Processes => Place::Remote,
            _ => place,
        }
    }
}

pub(super) const ROWS: &[Row] = &[
    Row::contended("update/one-key", Call::Update),
    Row::contended("transact/one-key", Call::Transact),
    Row::repeated("counter", [Call::AddWithNewHandle, Call::AddWithKeptHandle], 64, 1.25).at(ALL),
    Row::new("queue/take", [Trial::TakeAndAck, Trial::Repeat(Call::OwnTwoPuts)], 64, 4.0).at(ALL),
    Row::repeated("queue/push", [Call::Push, Call::OwnTwoPuts], 64, 2.0),
    Row::read("pages", [Scan::Pages, Scan::ClosedRanges], 10_000, 1.5),
    Row::read("descending", [Scan::Descending, Scan::Ascending], 10_000, 1.5),
    Row::read("last-key", [Scan::LastKey, Scan::FirstKey], 10_000, 1.5),
    Row::read("count", [Scan::CountInTransaction, Scan::CountAndPut], 5000, 2.0),
    Row::waiters("waiters/lock", Call::Lock),
    Row::waiters("waiters/semaphore", Call::Semaphore),
    Row::waiters("waiters/rw-lock", Call::RwLock),
    Row::waiters("waiters/barrier", Call::Barrier),
    Row::new("worker-id", [Trial::AtOnce(Call::WorkerId), Trial::AtOnce(Call::OwnPut)], 160, 75.0)
        .at(ALL),
    Row::read("backup/time", [Scan::BackupOfClient, Scan::BackupOfNode], 20_000, 3.0),
    Row::new("backup/puts", [Trial::PutsDuringBackup, Trial::PutsWithoutBackup], 20_000, 2.0),
    Row::service("solo-shards", [Start::Shards, Start::Elections], 2.0).at(&[Place::Embedded]),
    Row::service("settings", [Start::SettingsBesideElections; 2], 1.5),
    Row::service("command/jobs", [Start::JobsCommand; 2], 1.5).at(&[Place::Remote]),
    Row::service("command/config-status", [Start::ConfigStatusCommand; 2], 1.5)
        .at(&[Place::Remote]),
    Row::repeated("update/own-key", [Call::OwnUpdate, Call::OwnGetAndPut], 1, 1.5),
    Row::repeated("update/unchanged", [Call::OwnUnchangedUpdate, Call::OwnGet], 1, 2.5),
    Row::repeated("update/unknown-fields", [Call::OwnUpdateOfNewerEntry, Call::OwnUpdate], 1, 1.5),
    Row::repeated("transact/own-key", [Call::OwnTransact, Call::OwnGetAndPut], 1, 1.5),
    Row::repeated("free/lock", [Call::OwnLock, Call::OwnPutAndDelete], 1, 1.5),
    Row::repeated("free/semaphore", [Call::OwnPermit, Call::OwnPutAndDelete], 1, 1.5),
    Row::repeated("free/rw-lock", [Call::OwnReadLock, Call::OwnPutAndDelete], 1, 1.5),
    Row::repeated("with-lock", [Call::OwnWithLock, Call::OwnLockOfApp], 1, 1.5),
    Row::repeated("setting-update", [Call::OwnSettingUpdate, Call::OwnSettingSet], 1, 1.5),
];
