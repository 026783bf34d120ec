//! The stages of a service, and what depends on the call that has started it.
//!
//! ```text
//! Running ── `stop`, a signal or a failure ─▶ Stopping ── `shutdown` ─▶ Closing ─▶ Ended
//! ```
//!
//! The stage only moves to the right. If the future of `run` or the runtime is dropped, the service
//! skips `Closing`.

use crate::error::{Error, Reason, Result};
use std::sync::OnceLock;
use tokio::sync::watch;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    #[default]
    Running,
    /// The work is asked to stop. The application may still take locks.
    Stopping,
    /// The application no longer needs its sessions. They end after the work has ended.
    Closing,
    /// All parts of the service are dropped.
    Ended,
}

#[derive(Default)]
pub(super) struct Lifecycle {
    stage: watch::Sender<Stage>,
    /// Set when `run` has to drop its closure.
    pub(super) is_overdue: watch::Sender<bool>,
    /// The first error that has stopped the service. It can arrive in each stage.
    pub(super) failure: OnceLock<Error>,
    /// The result of the participant's shutdown. Unset if the service was dropped before that.
    pub(super) closed: OnceLock<Result<()>>,
}

impl Lifecycle {
    /// Moves on to `stage`. Returns `false` if the service has already reached it.
    pub(super) fn advance(&self, stage: Stage) -> bool {
        self.stage.send_if_modified(|old| std::mem::replace(old, stage.max(*old)) < stage)
    }

    pub(super) fn has_reached(&self, stage: Stage) -> bool {
        *self.stage.borrow() >= stage
    }

    pub(super) fn reached(&self, stage: Stage) -> impl Future<Output = ()> + Send + use<> {
        let mut stages = self.stage.subscribe();
        async move { drop(stages.wait_for(|present| *present >= stage).await) }
    }

    /// The result of a service that has ended.
    pub(super) fn outcome(&self) -> Result<()> {
        let closed = self.closed.get().cloned().unwrap_or_else(|| Err(Reason::Closed.into()));
        self.failure.get().cloned().map_or(closed, Err)
    }
}

/// All that depends on whether `run` or `start` has started the service.
#[derive(Debug)]
pub(super) struct EntryPoint {
    /// Whether the application goes on after the stop, until it calls `shutdown`. If so, the
    /// participant still starts, its failure is reported, and a new session waits for the group.
    pub(super) drains_after_stop: bool,
    /// Whether the process outlasts a failure, which the log and the liveness probe then report.
    pub(super) outlasts_failure: bool,
    /// Whether a replica fails if it finds no group within its patience.
    pub(super) has_patience_limit: bool,
}

/// `run` ends the application when the service stops, and returns the error.
pub(super) const RUN: EntryPoint =
    EntryPoint { drains_after_stop: false, outlasts_failure: false, has_patience_limit: true };
/// After `start`, the application goes on until it calls `shutdown`.
pub(super) const START: EntryPoint =
    EntryPoint { drains_after_stop: true, outlasts_failure: true, has_patience_limit: false };
