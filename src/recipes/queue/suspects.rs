//! Lets a process hold one *suspect* at a time: a task that has outlived the death of a worker.
//!
//! A crash ends all deliveries of a process, and the group cannot see which task has caused it. If
//! these tasks were delivered together again, all of them would be given up. So they take turns,
//! across all queues of the process. Other tasks need no turn.
//!
//! A worker that fills a batch can hold a suspect while it waits for the next one, and would wait
//! for ever. So a turn that has lasted for [`TURN_MIN`] can be *shared* by workers that find no
//! other task. A death then counts for none of these suspects, and doubles the time before their
//! next turn can be shared. So a task that crashes its process only after ten minutes gets turns
//! of 1, 2, 4, 8 and then 16 minutes, and is found out.

use super::stored::ClaimedTask;
use crate::client::Client;
use crate::util::poison::IgnorePoison;
use futures::future::select;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const TURN_MIN: Duration = Duration::from_secs(60);

/// One for each node or connection.
#[derive(Debug, Default)]
pub(super) struct SuspectTurns(Mutex<Weak<SuspectTurn>>);

/// It ends when the last of its deliveries has ended in the group.
#[derive(Debug)]
pub(super) struct SuspectTurn {
    shareable_from: Instant,
    tasks: Mutex<Vec<Weak<ClaimedTask>>>,
    /// Sends nothing. Its receivers wait for its drop.
    running: watch::Sender<()>,
    /// The client forgets a state that nothing refers to.
    _turns: Arc<SuspectTurns>,
}

impl SuspectTurns {
    fn current(&self) -> Option<Arc<SuspectTurn>> {
        self.0.lock().ignore_poison().upgrade()
    }

    pub(super) fn is_taken(&self) -> bool {
        self.current().is_some()
    }

    /// Whether a worker that has found only suspects may take one now.
    pub(super) fn is_available(&self) -> bool {
        self.current().is_none_or(|turn| turn.is_shareable())
    }

    /// Begins the turn of a suspect that has outlived `shared` deaths in shared turns. If a turn is
    /// running, joins it or returns `None`.
    pub(super) fn enter(
        self: &Arc<Self>,
        shared: u64,
        may_share: bool,
    ) -> Option<Arc<SuspectTurn>> {
        let mut current = self.0.lock().ignore_poison();
        if let Some(turn) = current.upgrade() {
            return (may_share && turn.is_shareable()).then_some(turn);
        }
        let turn = Arc::new(SuspectTurn {
            shareable_from: Instant::now() + TURN_MIN * (1 << shared.min(16)),
            tasks: Mutex::default(),
            running: watch::Sender::new(()),
            _turns: Arc::clone(self),
        });
        *current = Arc::downgrade(&turn);
        Some(turn)
    }

    /// Waits until the running turn has ended, or can be shared.
    pub(super) async fn until_available(&self, client: &Client) {
        let Some(turn) = self.current() else { return };
        let mut running = turn.running.subscribe();
        let left = turn.shareable_from.saturating_duration_since(Instant::now());
        drop(turn);
        select(pin!(running.changed()), pin!(client.sleep(left))).await;
    }
}

impl SuspectTurn {
    fn is_shareable(&self) -> bool {
        self.shareable_from <= Instant::now()
    }

    /// Call this before the program gets `task`.
    pub(super) async fn add(&self, task: &Arc<ClaimedTask>) {
        let oldest = {
            let mut tasks = self.tasks.lock().ignore_poison();
            tasks.retain(|other| other.strong_count() > 0);
            let oldest = tasks.iter().find_map(Weak::upgrade);
            tasks.push(Arc::downgrade(task));
            oldest
        };
        // Each of the others was excused when it was added.
        if let Some(oldest) = oldest {
            oldest.excuse().await;
            task.excuse().await;
        }
    }
}
