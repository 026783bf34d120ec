//! Ends the application and its work within the limits of a stop.
//!
//! | what | is dropped, by default |
//! |---|---|
//! | the closure of `run`, leaders and shards | 5 s after the stop |
//! | a run of a job | 15 s after the stop |
//! | work under a lock | 15 s after the stop, and at least 5 s after the application's drain |

use super::handle::App;
use super::lifecycle::Stage;
use super::participant::Participant;
use crate::error::with_causes;
use crate::recipes::work_reports::WorkKind;
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use futures::future::{join, select};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the end waits for an aborted task. A task that blocks its thread cannot be dropped.
pub(super) const ABORT_TIME: Duration = Duration::from_millis(500);

impl App {
    /// Waits for the stop. Completes when the application and all work have ended, or were dropped.
    pub(super) async fn end_work_at_stop(&self) {
        self.stopping().await;
        if let Some(error) = self.outlasted_failure() {
            tracing::error!(error = with_causes(error), "all work stops: restart the process");
        }
        self.look(Participant::begin_drain);
        let tasks = self.0.tasks.lock().ignore_poison().take().unwrap_or_default();
        let supervised = join(
            self.end_tasks(tasks.lasting, WorkKind::Election),
            self.end_tasks(tasks.jobs, WorkKind::Job),
        );
        let run_time = sleep(self.0.settings.finish_within());
        let application = async {
            self.end_application().await;
            // A handler may have taken a lock at the end of a long drain.
            let limit = join(run_time, sleep(self.0.settings.stop_within()));
            select(pin!(self.0.locked_work.closed()), pin!(limit)).await;
            self.drop_locked_work().await;
        };
        join(supervised, application).await;
    }

    async fn end_tasks(&self, mut tasks: Tasks, kind: WorkKind) {
        let limit = self.0.settings.stop_time_of(kind);
        if timeout(limit, async { while tasks.join_next().await.is_some() {} }).await.is_ok() {
            return;
        }
        let work = self.0.work.running(|other| (other == WorkKind::Job) == (kind == WorkKind::Job));
        if !work.is_empty() {
            tracing::warn!(
                ?limit,
                ?work,
                "supervised work is dropped, because it has not stopped in time"
            );
        }
        _ = timeout(ABORT_TIME, tasks.shutdown()).await;
    }

    async fn end_application(&self) {
        let lifecycle = &self.0.lifecycle;
        if self.0.settings.entry.drains_after_stop {
            return lifecycle.reached(Stage::Closing).await;
        }
        let limit = self.0.settings.stop_within();
        if timeout(limit, lifecycle.reached(Stage::Closing)).await.is_ok() {
            return;
        }
        lifecycle.is_overdue.send_replace(true);
        // A closure that blocks its thread cannot be dropped.
        _ = timeout(ABORT_TIME, lifecycle.reached(Stage::Closing)).await;
        lifecycle.advance(Stage::Closing);
    }

    async fn drop_locked_work(&self) {
        let count = self.0.locked_work.receiver_count();
        self.0.locked_work.send_replace(true);
        if count > 0 {
            tracing::warn!(
                count,
                "work under a lock is dropped, because it has not ended in time: raise \
                 QUORATE_STOP_WITHIN"
            );
            _ = timeout(ABORT_TIME, self.0.locked_work.closed()).await;
        }
    }
}
