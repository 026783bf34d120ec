//! The [saver's](super::saver) writes and reads of the whole saved state. On a slow link they take
//! many seconds, so the saver can run them as tasks, and append meanwhile.

use crate::anchor::SwapOutcome;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::{AnchorError, DataPosition, SavedState};
use crate::api::level::Level;
use crate::util::erased::Tasks;
use tokio::sync::watch;
use tokio::time::Instant;

/// A version of the stored object that the saver has written, or has read and found good.
#[derive(Clone)]
pub(super) struct VerifiedVersion {
    pub(super) version: String,
    pub(super) position: DataPosition,
    /// When the saver has last read a saved state.
    pub(super) read_at: Instant,
}

/// A call of the store in a task of its own. Dropping it ends the call, as a timeout does.
pub(super) struct Transfer<T> {
    outcome: watch::Receiver<Option<Result<T, AnchorError>>>,
    _task: Tasks,
}

impl<T: Clone + Send + Sync + 'static> Transfer<T> {
    pub(super) fn begin(
        call: impl Future<Output = Result<T, AnchorError>> + Send + 'static,
    ) -> Self {
        let (sender, outcome) = watch::channel(None);
        let mut task = Tasks::default();
        task.spawn(async move { _ = sender.send(Some(call.await)) });
        Self { outcome, _task: task }
    }

    pub(super) fn has_ended(&self) -> bool {
        // The channel is closed without an outcome if the adapter has panicked.
        self.outcome.borrow().is_some() || self.outcome.has_changed().is_err()
    }

    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(super) async fn outcome(&mut self) -> Result<T, AnchorError> {
        let outcome = self.outcome.wait_for(Option::is_some).await.map(|found| found.clone());
        let panicked = || Err(AnchorError::Away("the anchor's adapter has panicked".to_owned()));
        outcome.ok().flatten().unwrap_or_else(panicked)
    }
}

/// Brings the stored object to at least the position of `new`. With the `known` version, that needs
/// no read. Returns the new version, if the store tells it.
pub(super) async fn store(
    anchor: &AnchorLink,
    known: Option<VerifiedVersion>,
    new: &SavedState,
    level: Level,
) -> Result<Option<VerifiedVersion>, AnchorError> {
    let position = new.position;
    let mut read_at = Instant::now();
    let mut outcome = SwapOutcome::Refused;
    if let Some(old) = known.filter(|old| old.position < position) {
        outcome = anchor.swap_saved_state(Some(old.version), new, level).await?;
        read_at = old.read_at;
    }
    let version = match outcome {
        SwapOutcome::Written(version) => version,
        SwapOutcome::Refused => anchor.store_saved_state(new, level, false).await?,
    };
    Ok(version.map(|version| VerifiedVersion { version, position, read_at }))
}
