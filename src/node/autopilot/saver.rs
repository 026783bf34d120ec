//! The leader's task that writes the anchor's backup.
//!
//! It writes at the start of a leadership, and when a client waits for a save. Otherwise it looks
//! at the data once in a permit, and writes only if more than sessions have changed.

use crate::anchor::link::{AnchorLink, SaveProgress};
use crate::anchor::objects::CopyPosition;
use crate::erased::boxed;
use crate::error::Reason;
use crate::fault::{Point, point};
use crate::logging::LoggedCondition;
use crate::member::context::MemberContext;
use crate::types::limits::ANCHOR_BYTES_MAX;
use futures::{FutureExt, select_biased};
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How often the leader checks that the store still has a backup that has not changed.
const CHECK_EVERY: Duration = Duration::from_secs(600);
/// The pauses after the smallest and the largest backup. They limit the load on the store.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(1);

struct Saver<'a> {
    anchor: &'a AnchorLink,
    leader: &'a MemberContext,
    /// The digest of this leadership's latest backup, and when the store has last shown it.
    /// `None` after a failure, so that the next attempt follows soon.
    written: Option<(u128, Instant)>,
}

#[boxed]
pub(super) async fn save_while_leading(anchor: &AnchorLink, member: &MemberContext) -> Infallible {
    let mut leadership = member.leader.changes();
    let mut failing = LoggedCondition::new(Duration::ZERO);
    anchor.troubles().backup = None;
    while let Ok(term) = leadership.wait_for(|it| it.is_me).await.map(|it| it.term) {
        anchor.saving.send_modify(|it| it.current_at = None);
        let saver = Saver { anchor, leader: member, written: None };
        select_biased! {
            () = leadership.wait_for(|it| !it.is_me || it.term != term).map(drop) => {}
            never = saver.run(&mut failing).fuse() => return never,
        }
        anchor.troubles().backup = None;
    }
    pending().await
}

impl Saver<'_> {
    async fn run(mut self, failing: &mut LoggedCondition) -> Infallible {
        let mut progress = self.anchor.saving.subscribe();
        loop {
            // Each renewal of the permit also notifies `progress`.
            while !self.leader.has_permit() {
                _ = timeout(self.anchor.period(), progress.changed()).await;
            }
            let began = Instant::now();
            let outcome = self.save().await;
            let pause = *outcome.as_ref().unwrap_or(&PAUSE_MAX);
            let error = outcome.err();
            match &error {
                Some(error) if failing.holds().is_some() => {
                    tracing::error!(error, "the anchor's backup cannot be written")
                }
                Some(_) => {}
                None => _ = failing.ends(),
            }
            self.anchor.troubles().backup = error;
            sleep(pause).await;
            if self.written.is_some() {
                let left = self.anchor.permit.saturating_sub(began.elapsed());
                _ = timeout(left, progress.wait_for(|it| self.is_awaited(it)).map(drop)).await;
            }
        }
    }

    /// Whether a client waits for a newer backup, or the backup may have been deleted.
    fn is_awaited(&self, progress: &SaveProgress) -> bool {
        let is_own = |it: &CopyPosition| it.group.id == self.leader.identity.group;
        let stored = progress.stored.filter(is_own);
        stored.is_none() || progress.wanted.filter(is_own) > stored
    }

    /// Writes a backup if one is needed. Returns the pause before the next one.
    async fn save(&mut self) -> Result<Duration, String> {
        let began = Instant::now();
        let written = self.written.take();
        let (last, excerpt) = match self.leader.excerpt().await {
            Err(error) if error.is_retryable() => return Ok(PAUSE_MIN),
            read => read.map_err(|error| error.to_string())?,
        };
        let position = CopyPosition::new(self.leader.origin(), last);
        let Some(excerpt) = excerpt else {
            self.anchor.saving.send_modify(|it| it.too_large = Some(position));
            return Err(Reason::TooLargeToSave.to_string());
        };
        let progress = *self.anchor.saving.borrow();
        let is_enough =
            |it: &(u128, Instant)| it.0 == excerpt.digest && !self.is_awaited(&progress);
        self.written = match written.filter(is_enough) {
            Some((digest, at)) if at.elapsed() < CHECK_EVERY => Some((digest, at)),
            Some((digest, _)) if self.is_stored(progress.stored).await => Some((digest, began)),
            _ => {
                let stored = self.anchor.store_backup(position, excerpt.bytes.clone()).await;
                stored.map_err(|error| error.to_string())?;
                point(Point::BackupStored);
                self.anchor.saving.send_modify(|it| it.stored = Some(position));
                self.anchor.prompted.notify_one();
                Some((excerpt.digest, began))
            }
        };
        self.anchor.saving.send_modify(|it| it.current_at = Some(began));
        Ok(PAUSE_MAX.mul_f64(excerpt.bytes.len() as f64 / ANCHOR_BYTES_MAX as f64).max(PAUSE_MIN))
    }

    async fn is_stored(&self, position: Option<CopyPosition>) -> bool {
        self.anchor.read_backup().await.is_ok_and(|it| it.map(|it| it.position) >= position)
    }
}
