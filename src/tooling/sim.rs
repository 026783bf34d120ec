//! What the deterministic simulation in `tests/sim` needs of the library: its network for all members, faults, and
//! their states.
//!
//! This module needs the feature `sim`, is hidden, and is no part of the API. A simulation runs a whole group in one
//! thread. It replaces random numbers and the disk by overriding functions of the C library, and sockets and worker
//! threads through `src/util/world/mod.rs`. So its outcome depends only on its seed.
//!
//! Invariant: if no [`World`] (simulated network) is installed, members use real sockets and threads. So normal tests
//! and simulations share one build.

use crate::api::{Command, Proposal, RequestOrigin};
use crate::app::{App, AppBuilder};
use crate::client::Client;
use crate::error::Result;
pub use crate::fault::{Failpoint, Mutant};
pub use crate::member::peek::{PolicyCopy, VersionPeek, WeakVersion};
use crate::replica::Replica;
pub use crate::tuning::{DeferralTuning, DefragmentTuning, ScanTuning, Tuning};
use crate::types::TxnOp;
use crate::util::world::network::INSTALLED;
pub use crate::util::world::network::{Io, Port, World};
pub use crate::util::world::workers::{give_way, stall};
use std::sync::{Arc, OnceLock};

/// The callbacks with which a test injects faults. The test can act at [failpoints](Failpoint), which are named places
/// in the code, and can enable [mutants](Mutant), which are deliberate defects.
pub trait Hook: Send + Sync + 'static {
    /// Called when the member that is running now reaches `failpoint`.
    fn failpoint(&self, failpoint: Failpoint);
    /// Whether to enable a mutant, to show that the checks of the test find it.
    fn mutant(&self, mutant: Mutant) -> bool;
    /// What the disk of a directory reports as its free space.
    fn free_space(&self, _directory: &std::path::Path) -> FreeSpace {
        FreeSpace::Real
    }
    /// The name that recipes store for this process, in place of its host and its id. A simulation needs a fixed one,
    /// because a seed must give the same run on every machine.
    fn process_name(&self) -> Option<&'static str> {
        None
    }
}

/// What a disk reports as its free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FreeSpace {
    /// What the host's file system reports.
    Real,
    /// Nothing, so the library assumes that there is enough. A run then does not depend on the host's disk.
    Unknown,
    /// The disk is full.
    Exhausted,
}

static HOOK: OnceLock<Box<dyn Hook>> = OnceLock::new();

/// Installs the hook of this process. Can be called once.
pub fn install_hook(hook: impl Hook) {
    assert!(HOOK.set(Box::new(hook)).is_ok(), "a process can have only one hook");
}

pub(crate) fn hook() -> Option<&'static dyn Hook> {
    HOOK.get().map(|hook| &**hook)
}

static TUNING: OnceLock<Tuning> = OnceLock::new();

/// Replaces the shipped tuning for all members and clients of this process. Can be called once, before the first of
/// them starts.
pub fn install_tuning(tuning: Tuning) {
    assert!(TUNING.set(tuning).is_ok(), "a process can have only one tuning");
}

pub(crate) fn installed_tuning() -> Option<&'static Tuning> {
    TUNING.get()
}

/// Installs the simulated network for all members of this process. Can be called once, before the first member starts.
pub fn install(world: impl World) {
    assert!(INSTALLED.set(Arc::new(world)).is_ok(), "a process can have only one world");
}

pub(crate) fn world() -> Option<&'static dyn World> {
    INSTALLED.get().map(|world| &**world)
}

/// Sends an empty transaction through the log, with a client id and a sequence number that need not be those of `client`.
///
/// # Errors
/// `ClientForgotten` if the id is unknown or belongs to another user, and the errors of any write.
pub async fn write_with_id(client: &Client, id: u64, sequence: u64) -> Result<()> {
    let origin = RequestOrigin { client: id, sequence, lowest_outstanding: 1, again: false };
    let proposal = Proposal { origin: Some(origin), command: Command::Txn(TxnOp::default()) };
    let outcomes = client.sender().propose_all(vec![proposal.into()], None).await?;
    outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}

/// The builder of a service that runs on `replica`.
pub fn service_of(replica: Replica) -> AppBuilder {
    AppBuilder::of_test_replica(Box::pin(std::future::ready(Ok(replica))))
}

/// Reads from the replica of a service. `None` from its shutdown on.
pub fn with_replica<T>(app: &App, read: impl FnOnce(&Replica) -> T) -> Option<T> {
    app.with_replica(read)
}
