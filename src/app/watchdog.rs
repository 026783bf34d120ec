//! Notices tasks of the application that cannot run, because their thread is blocked.
//!
//! A member renews sessions on its own thread, so a frozen process would lead an election for ever. The watchdog
//! runs on that thread too. It pings each watched task, and counts the pings without an answer.
//! It does not measure time, because a pause of the whole process is no freeze.

use crate::client::Client;
use crate::util::poison::IgnorePoison;
use futures::{FutureExt, select_biased};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// A task is frozen if it has answered none of this many pings, which take one time to live.
const PINGS: u32 = 4;

#[derive(Default)]
pub(super) struct Watchdog(Mutex<Vec<Weak<WatchedTask>>>);

pub(super) struct WatchedTask {
    name: String,
    ping: Notify,
    unanswered: AtomicU32,
}

impl Watchdog {
    /// Runs `work`, and answers the pings in the same task.
    pub(super) async fn watch<T>(&self, name: String, work: impl Future<Output = T>) -> T {
        self.add(name).answer_during(work).await
    }

    /// Pings a task until the result is dropped.
    pub(super) fn add(&self, name: String) -> Arc<WatchedTask> {
        let task = Arc::new(WatchedTask { name, ping: Notify::new(), unanswered: 0.into() });
        self.0.lock().ignore_poison().push(Arc::downgrade(&task));
        task
    }

    /// Describes a frozen task, if there is one.
    pub(super) fn frozen(&self) -> Option<String> {
        self.tasks().into_iter().find(|task| task.is_frozen()).map(|task| task.describe())
    }

    /// When a task becomes frozen, logs that, and gives up the sessions of `holders`.
    pub(super) async fn run(self: Arc<Self>, time_to_live: Duration, holders: Vec<Client>) {
        loop {
            sleep(time_to_live.max(Duration::from_secs(1)) / PINGS).await;
            let mut frozen = None;
            for task in self.tasks() {
                if task.unanswered.fetch_add(1, Ordering::Relaxed) == PINGS {
                    frozen = Some(task.describe());
                }
                task.ping.notify_one();
            }
            if let Some(frozen) = frozen {
                holders.iter().for_each(Client::give_up_sessions);
                tracing::error!(keeps_sessions = holders.is_empty(), "{frozen}");
            }
        }
    }

    fn tasks(&self) -> Vec<Arc<WatchedTask>> {
        let mut tasks = self.0.lock().ignore_poison();
        tasks.retain(|task| task.strong_count() > 0);
        tasks.iter().filter_map(Weak::upgrade).collect()
    }
}

impl WatchedTask {
    pub(super) async fn answer_during<T>(&self, work: impl Future<Output = T>) -> T {
        let answers = async {
            loop {
                self.ping.notified().await;
                if self.unanswered.swap(0, Ordering::Relaxed) > PINGS {
                    tracing::info!("{} runs again", self.name);
                }
            }
        };
        select_biased! {
            never = answers.fuse() => never,
            output = work.fuse() => output,
        }
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.unanswered.load(Ordering::Relaxed) > PINGS
    }

    fn describe(&self) -> String {
        format!(
            "{} is frozen, because a deadlock or a blocking call holds its thread: restart the \
             process, and move blocking calls into `spawn_blocking`",
            self.name
        )
    }
}
