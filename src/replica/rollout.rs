//! Whether a rolling update has to wait for this replica: the answer for a readiness probe.
//!
//! ```text
//! Holds ── no other address has a member ──▶ Released
//!   │   ◀── a group has a leader ───────────    │
//!   └─────────▶ Joined ◀────────────────────────┘   for the rest of the process
//! ```
//!
//! With an anchor and no list, the record decides instead: a replica is released while no group
//! renews it.
//!
//! A silent address changes nothing. It may have a working group, so it cannot release the rollout.
//! It may also be the cached address of the pod that the rollout has just ended, so it must not
//! make a ready process unready.
//!
//! Invariant: no rule for founding or joining reads this state. A firewall can make the port of a
//! running member refuse connections.

use crate::poison::IgnorePoison;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RolloutState {
    /// A group may be working that the replica has not joined.
    #[default]
    Holds,
    /// The replica has no working group, and holding the rollout would not help.
    Released,
    /// A working group has served the replica.
    Joined,
}

/// The replica's task changes the state, and the application reads it.
#[derive(Debug, Default)]
pub(super) struct RolloutCheck(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    state: RolloutState,
    /// Since when each round has spoken against the state.
    contradicted_since: Option<Instant>,
    /// The most replicas that have answered in one round.
    replicas_max: usize,
    has_passed_probe: bool,
}

impl RolloutCheck {
    pub(super) fn state(&self) -> RolloutState {
        self.0.lock().ignore_poison().state
    }

    pub(super) fn set(&self, state: RolloutState) {
        self.0.lock().ignore_poison().state = state;
    }

    /// Answers a readiness probe: whether the rollout has to wait.
    pub(super) fn probe(&self) -> bool {
        let mut inner = self.0.lock().ignore_poison();
        inner.has_passed_probe |= inner.state != RolloutState::Holds;
        inner.state == RolloutState::Holds
    }

    /// Whether the process may be serving requests, so that the replica must not end it.
    pub(super) fn has_been_ready(&self) -> bool {
        let inner = self.0.lock().ignore_poison();
        inner.has_passed_probe || inner.state == RolloutState::Joined
    }

    /// Records how many replicas have answered in the latest round. Returns whether the rollout has
    /// advanced: the state is `Released`, and more replicas have answered than ever before.
    pub(super) fn note_replicas(&self, count: usize) -> bool {
        let mut inner = self.0.lock().ignore_poison();
        let has_advanced = count > inner.replicas_max && inner.state == RolloutState::Released;
        inner.replicas_max = inner.replicas_max.max(count);
        has_advanced
    }

    /// Records the state for which the latest round speaks. Changes to that state, and returns
    /// `true`, if all rounds have done so for the time `settled`.
    pub(super) fn note_round(&self, shown: RolloutState, settled: Duration) -> bool {
        let mut inner = self.0.lock().ignore_poison();
        if shown == inner.state {
            inner.contradicted_since = None;
        } else if inner.contradicted_since.get_or_insert_with(Instant::now).elapsed() >= settled {
            inner.state = shown;
            inner.contradicted_since = None;
            return true;
        }
        false
    }
}
