//! The snapshots that other members are sending to this one. Each is written to a *draft*: a new state on the disk that
//! is not installed yet.
//!
//! ```text
//! begin 7 ─▶ chunk 0 ─▶ chunk 1 ─▶ ✕ the connection breaks          one snapshot at a time for each sender
//!                                   resume 7? ─▶ bytes received ─▶ chunk 2 ─▶ … ─▶ end
//! ```
//!
//! If the call that carries a chunk is dropped, the chunk is still written completely. A `resume` request waits for
//! that write, so it reports the exact number of received bytes. The validation at the end also outlives a dropped
//! call: a large snapshot can take longer than a call's timeout, so the sender repeats `end` until the validation is
//! done. The progress is kept only in memory: after a restart of this member the sender begins again.
//!
//! Invariants
//! - A chunk is accepted only if it begins where the last one ended. A repeated or late chunk changes nothing.
//! - There is one draft for each sender, and [`SNAPSHOTS_MAX`] in total. If there are more, the one that has been idle
//!   longest is dropped.
//! - A draft that has been idle for [`REST_MAX`] is dropped: its sender is no longer the leader, or has stopped.

use crate::mvcc::LoadError;
use crate::raft::state::draft::{Draft, Loaded};
use crate::raft::state::state_machine::SnapshotMetaOf;
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio::time::Instant;

/// The maximum number of snapshots in progress. Usually one leader sends one snapshot; a new leader can begin another
/// while the old one is cut off. The limit protects the disk, because each draft can be as large as the whole state.
const SNAPSHOTS_MAX: usize = 4;
/// How long a draft may be idle before it is dropped. This is far longer than the pauses of a slow sender, or of one
/// whose connection broke.
const REST_MAX: Duration = Duration::from_secs(300);

/// A snapshot that is being received.
#[derive(Debug)]
pub(super) struct IncomingSnapshot {
    /// The sender's id of the transfer.
    transfer: u64,
    stage: Stage,
    received: u64,
}

#[derive(Debug)]
enum Stage {
    Draft(Draft),
    /// The snapshot is complete and valid.
    Whole(SnapshotMetaOf, Loaded),
}

impl IncomingSnapshot {
    pub(super) fn new(transfer: u64, draft: Draft) -> Self {
        Self { transfer, stage: Stage::Draft(draft), received: 0 }
    }
}

type SharedSnapshot = Arc<AsyncMutex<Option<IncomingSnapshot>>>;

/// A lock guard that gives exclusive access to one sender's draft.
pub(super) type SnapshotGuard = OwnedMutexGuard<Option<IncomingSnapshot>>;

#[derive(Debug)]
struct SenderSlot {
    snapshot: SharedSnapshot,
    /// The time of the last call for this draft.
    at: Instant,
}

/// The drafts of the snapshots that are being received, keyed by the sender's member id.
#[derive(Debug, Default)]
pub(super) struct IncomingSnapshots(Mutex<HashMap<u64, SenderSlot>>);

impl IncomingSnapshots {
    fn with<T>(&self, work: impl FnOnce(&mut HashMap<u64, SenderSlot>) -> T) -> T {
        work(&mut self.0.lock().ignore_poison())
    }

    /// Makes room for a new draft of `from`: removes that sender's old draft and, if there are still too many, the
    /// draft that has been idle longest. The caller must drop the result on a background thread, because that is slow.
    pub(super) fn replace(&self, from: u64) -> impl Send + use<> {
        self.with(|snapshots| {
            let old = snapshots.remove(&from);
            let oldest = snapshots.iter().min_by_key(|(_, sender)| sender.at);
            let oldest = oldest.map(|(from, _)| *from).filter(|_| snapshots.len() >= SNAPSHOTS_MAX);
            [old, oldest.and_then(|from| snapshots.remove(&from))]
        })
    }

    /// Stores `incoming` as the snapshot that member `from` is sending.
    pub(super) fn put(&self, from: u64, incoming: IncomingSnapshot) {
        let snapshot = Arc::new(AsyncMutex::new(Some(incoming)));
        self.with(|snapshots| {
            drops(snapshots.insert(from, SenderSlot { snapshot, at: Instant::now() }))
        });
    }

    /// Waits for exclusive access to the draft of a sender.
    pub(super) async fn lock(&self, from: u64) -> Option<SnapshotGuard> {
        let snapshot = self.with(|snapshots| {
            let sender = snapshots.get_mut(&from)?;
            sender.at = Instant::now();
            Some(Arc::clone(&sender.snapshot))
        });
        Some(snapshot?.lock_owned().await)
    }

    /// Removes a validated snapshot from the drafts, and returns it.
    pub(super) fn take(
        &self,
        from: u64,
        mut guard: SnapshotGuard,
    ) -> Option<(SnapshotMetaOf, Loaded)> {
        // The sender may have begun another snapshot meanwhile. That draft must stay.
        self.with(|snapshots| {
            let is_it = |it: &SenderSlot| Arc::ptr_eq(&it.snapshot, OwnedMutexGuard::mutex(&guard));
            if snapshots.get(&from).is_some_and(is_it) {
                drops(snapshots.remove(&from));
            }
        });
        match guard.take()?.stage {
            Stage::Whole(meta, loaded) => Some((meta, loaded)),
            Stage::Draft(_) => None,
        }
    }

    /// Removes and returns idle drafts. The caller must drop them on a background thread, because that can take a
    /// while.
    pub(super) fn take_idle(&self) -> Option<impl Send + use<>> {
        self.with(|snapshots| {
            let is_idle = |_: &u64, sender: &mut SenderSlot| {
                sender.at.elapsed() > REST_MAX && Arc::strong_count(&sender.snapshot) == 1
            };
            let idle: Vec<SenderSlot> =
                snapshots.extract_if(is_idle).map(|(_, sender)| sender).collect();
            (!idle.is_empty()).then_some(idle)
        })
    }
}

/// Drops a slot on the current task. Dropping a draft can be slow, so the slot must not hold the last reference to one:
/// pass `None`, or a slot whose draft a `SnapshotGuard` keeps alive.
fn drops(_: Option<SenderSlot>) {}

/// Validates a complete draft, unless that is already done. After an error the draft is gone.
pub(super) fn finish(
    mut guard: SnapshotGuard,
    validate: impl FnOnce(Draft) -> Result<(SnapshotMetaOf, Loaded), LoadError>,
) -> Result<SnapshotGuard, LoadError> {
    if let Some(incoming) = guard.take() {
        let IncomingSnapshot { transfer, stage, received } = incoming;
        let stage = match stage {
            Stage::Draft(draft) => {
                let (meta, loaded) = validate(draft)?;
                Stage::Whole(meta, loaded)
            }
            whole @ Stage::Whole(..) => whole,
        };
        *guard = Some(IncomingSnapshot { transfer, stage, received });
    }
    Ok(guard)
}

/// How many bytes of `transfer` have arrived. `None` if `guard` holds no snapshot of that transfer.
pub(super) fn received(guard: Option<&SnapshotGuard>, transfer: u64) -> Option<u64> {
    let incoming = guard.and_then(|guard| guard.as_ref());
    incoming.filter(|it| it.transfer == transfer).map(|it| it.received)
}

/// Whether a chunk that begins at byte `offset` directly follows the bytes received so far.
pub(super) fn is_next(guard: &SnapshotGuard, offset: u64) -> bool {
    guard.as_ref().is_some_and(|incoming| incoming.received == offset)
}

/// Writes the next chunk. After an error the draft is gone.
pub(super) fn push(mut guard: SnapshotGuard, chunk: &Bytes) -> Result<(), LoadError> {
    let Some(incoming) = guard.as_mut() else { return Ok(()) };
    let pushed = match &mut incoming.stage {
        Stage::Draft(draft) => draft.push(chunk),
        Stage::Whole(..) => Err(LoadError::Malformed("a chunk follows the end of the snapshot")),
    };
    incoming.received += chunk.len() as u64;
    if pushed.is_err() {
        *guard = None;
    }
    pushed
}
