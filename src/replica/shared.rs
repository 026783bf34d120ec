//! What the driver shares with the `Replica` that the application holds.
//!
//! The application writes `stops` and `has_passed_probe`. The driver's task writes all other
//! fields.

use super::machine::observed::RolloutState;
use crate::client::relay::RelayRoute;
use crate::error::Error;
use crate::logging::Awaited;
use crate::member::context::MemberContext;
use crate::member::observation::event_log::EventLog;
use crate::node::Authenticator;
use crate::types::AnchorUsage;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(super) struct ReplicaShared {
    pub(super) route: watch::Sender<RelayRoute>,
    pub(super) member: watch::Sender<Option<Arc<MemberContext>>>,
    pub(super) authenticator: watch::Sender<Option<Authenticator>>,
    /// Set when the directory and the port are open.
    pub(super) has_opened: watch::Sender<bool>,
    /// Set when the start may return.
    pub(super) has_started: watch::Sender<bool>,
    /// Set when the application shuts the replica down.
    pub(super) stops: watch::Sender<bool>,
    /// The error for a shutdown that has not given the vote back.
    pub(super) kept_vote: OnceLock<Error>,
    /// Why the replica has no member, if its disk is the cause.
    pub(super) disk_fault: watch::Sender<Option<Error>>,
    pub(super) events: EventLog,
    pub(super) awaited: Awaited,
    /// Each notification gives a start that waits for a group its whole `patience` again.
    pub(super) patience_renewed: watch::Sender<()>,
    /// Set while the group that the replica has joined is too large for its anchor.
    pub(super) excess: watch::Sender<Option<AnchorUsage>>,
    rollout: watch::Sender<RolloutState>,
    has_passed_probe: AtomicBool,
}

impl ReplicaShared {
    pub(super) fn rollout(&self) -> RolloutState {
        *self.rollout.borrow()
    }

    pub(super) fn set_rollout(&self, state: RolloutState) {
        self.rollout.send_replace(state);
    }

    /// Whether a group has served the replica, and no rollout waits for it any more.
    pub(super) fn has_settled(&self) -> bool {
        self.rollout() == RolloutState::Joined && self.excess.borrow().is_none()
    }

    /// Answers a readiness probe: whether the rollout has to wait.
    pub(super) fn holds_rollout(&self) -> bool {
        let holds = self.rollout() == RolloutState::Holds;
        self.has_passed_probe.fetch_or(!holds, Ordering::SeqCst);
        holds
    }

    /// Whether the process may be serving requests, so that the replica must not end it.
    pub(super) fn has_been_ready(&self) -> bool {
        self.has_passed_probe.load(Ordering::SeqCst) || self.rollout() == RolloutState::Joined
    }

    pub(super) fn is_served_by_member(&self) -> bool {
        matches!(*self.route.borrow(), RelayRoute::Member(_))
    }
}
