//! Sends the cleanups of a remote client after its runtime has ended, such as when `main` returns or panics.
//!
//! A *cleanup* is the revocation of a lease or the deletion of a key that a destructor has asked for. A task on the
//! client's runtime usually sends it. But an exiting process drops its runtime at once, so other clients would wait for
//! its locks until the leases expire. Once the runtime is gone, the destructors therefore send the cleanups themselves,
//! and wait for the answer. They wait for at most [`WAIT_MAX`] in total for each client.
//!
//! Invariant: only what the application has dropped is released. The runtime drops its tasks in any order,
//! and a task that holds a lock may still have to run destructors that need the lock before it drops the lock guard.

use super::cleanup::{CLEANUPS_PER_CALL, Cleanup};
use crate::api::Request;
use crate::client::router::Router;
use crate::util::poison::IgnorePoison;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The limit on the total time that the destructors of one client wait for the group's answers.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// After this much total waiting, destructors only queue their cleanups, and the last session's destructor sends them
/// all. Each send opens a connection, so 1,000 sessions that send separately would exceed [`WAIT_MAX`].
const SINGLY_MAX: Duration = Duration::from_millis(100);

/// The cleanups of one remote client that no task can send any more.
#[derive(Debug)]
pub(super) struct LastCleanups {
    router: Router,
    state: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    cleanups: Vec<Cleanup>,
    /// The number of sessions that the application has not dropped yet.
    sessions: usize,
    waited: Duration,
}

impl LastCleanups {
    pub(super) fn new(router: Router) -> Self {
        Self { router, state: Mutex::default() }
    }

    pub(super) fn note_opened(&self) {
        self.state.lock().ignore_poison().sessions += 1;
    }

    /// Records that the last clone of a session was dropped. Blocks only to send cleanups queued by [`Self::send`].
    pub(super) fn note_dropped(&self) {
        self.state.lock().ignore_poison().sessions -= 1;
        self.send([]);
    }

    /// Sends cleanups and waits for the answer. If `SINGLY_MAX` is used up and sessions remain, only queues them.
    pub(super) fn send(&self, cleanups: impl IntoIterator<Item = Cleanup>) {
        // The lock is held during the wait, so that destructors on several threads share one time limit.
        let mut state = self.state.lock().ignore_poison();
        state.cleanups.extend(cleanups);
        if state.sessions > 0 && state.waited >= SINGLY_MAX {
            return;
        }
        let mut cleanups = std::mem::take(&mut state.cleanups);
        // Skip sessions past their deadline: their leases expire anyway, and the group may well be unreachable.
        cleanups.retain(|cleanup| !cleanup.session.is_past_deadline());
        let left = WAIT_MAX.saturating_sub(state.waited);
        if cleanups.is_empty() || left.is_zero() {
            return;
        }
        let requests = cleanups.chunks(CLEANUPS_PER_CALL).map(|cleanups| Request::Propose {
            proposals: cleanups.iter().map(Cleanup::proposal).collect(),
            forwarded: false,
        });
        #[expect(
            clippy::disallowed_methods,
            reason = "the wait blocks a thread, also if a test has paused the clock"
        )]
        let began = Instant::now();
        self.router.propose_blocking(requests.collect(), left);
        state.waited += began.elapsed();
    }
}
