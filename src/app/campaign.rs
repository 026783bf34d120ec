//! Campaigns for an application that runs the work of an election's leader itself.

use super::handle::App;
use crate::client::Session;
use crate::error::Result;
use crate::recipes::work_reports::WorkKind;
use crate::recipes::{Election, Leadership};
use crate::util::backoff::Backoff;
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::pin::pin;
use std::sync::Arc;
use tokio::time::timeout;

/// # Leading without supervision
impl App {
    /// Waits until this process leads the election `name`, also through an outage of the group.
    /// The caller runs the work, which therefore need not be `Send` or `Clone`.
    ///
    /// **Stop the work when the leadership [asks for it](Leadership::stop_requested), and then drop
    /// the leadership.** That resigns. [`Leadership::run`] drops work whose leadership is lost.
    ///
    /// ```
    /// # async fn f(app: quorate::App, mut events: tokio::sync::mpsc::Receiver<u8>) -> quorate::Result<()> {
    /// let lead = app.campaign("controllers").await?;
    /// tokio::select! {
    ///     biased;
    ///     () = lead.stop_requested() => {}
    ///     () = async { while let Some(event) = events.recv().await { /* … */ } } => {}
    /// }
    /// drop(lead);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::Reason::Closed) if the service stops, or the error of the group if it
    /// refuses the candidate.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the candidate.
    pub async fn campaign(&self, name: &str) -> Result<Arc<Leadership>> {
        let row = self.add_work_row(WorkKind::Election, name);
        let lead = Arc::new(self.unless_stopping(self.until_elected(name)).await??);
        self.note_leadership(name, &lead);
        let weak = Arc::downgrade(&lead);
        let over = lead.until_over();
        let stop = self.work_stopping();
        let name = name.to_owned();
        let patience = self.0.settings.stop_within() / 2;
        self.spawn_work(
            WorkKind::Election,
            Box::pin(async move {
                let _attempt = row.begin_attempt(None);
                let mut over = pin!(over.fuse());
                select_biased! {
                    () = over => return,
                    () = stop.fuse() => {}
                }
                if let Some(lead) = weak.upgrade() {
                    lead.request_stop();
                }
                if timeout(patience, over.as_mut()).await.is_err() {
                    tracing::warn!(
                        election = name,
                        "the application still has this leadership: stop its work and drop it, \
                     because a shutdown hands it over after `stop_within`"
                    );
                    over.await;
                }
            }),
        );
        // If the service has just begun to stop, that task does not run.
        self.unless_stopping(async { lead }).await
    }

    fn until_elected<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Leadership>> {
        Box::pin(async move {
            let mut pauses = Backoff::outage();
            loop {
                let election = self.election(&self.session_for_work().await?, name);
                match election.campaign(self.address()).await {
                    // The application may have opened a configuration during the wait.
                    Ok(lead) if self.check_configs().await.is_ok() && lead.is_held() => {
                        return Ok(lead);
                    }
                    Err(error) if !error.is_retryable_after_recovery() => return Err(error),
                    _ => {}
                }
                self.client().sleep(pauses.next()).await;
            }
        })
    }

    pub(super) fn election(&self, session: &Session, name: &str) -> Election {
        session.election(name).metrics_label(name).stop_within(self.0.settings.stop_within())
    }

    pub(super) fn note_leadership(&self, name: &str, lead: &Arc<Leadership>) {
        tracing::info!(election = name, token = %lead.token(), "this process leads");
        *self.known_election(name).own.lock().ignore_poison() = Arc::downgrade(lead);
    }
}
