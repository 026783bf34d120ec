//! Keeps the Raft leader's answers within its permit, and waits for saves. These are rules 3 and 9
//! of [`crate::anchor::rules`].
//!
//! A recovered group may begin once the permit has ended, so no client may rely on this group for
//! longer. If 8 s of the permit are left, the leader answers the renewal of a session of 10 s with
//! "8 s", and the client takes its deadline from that answer. The leader itself still keeps the
//! session for the whole 10 s.

use super::AnchoredGateway;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::DataPosition;
use crate::api::{Applied, Request, Response};
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};
use crate::member::requests::forwarding::Attempt;
use crate::raft::lessor::long_leases::long_ttl;
use crate::types::{LeaseId, Revision};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The leader ends the wait for a save this long before its deadline, so that the client gets the
/// cause and not a timeout.
const ANSWER_TIME: Duration = Duration::from_millis(250);
/// A client can make the leader renew its permit if the last renewal is this old.
const RENEWAL_AGE_MIN: Duration = Duration::from_millis(200);

/// Why a wait for a save has ended without it.
#[derive(Clone, Copy)]
pub(super) enum NoSave {
    TooLarge,
    /// The store fails, or is too slow.
    Store,
    LeadershipEnded,
}

impl AnchoredGateway<'_> {
    pub(in crate::replica) fn answer_anchor(
        &self,
        save: Option<Revision>,
        forwarded: bool,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            // A caller that has not logged in must not cause writes to the store.
            self.gateway.require_user(self.gateway.before_answer(deadline)).await?;
            let own = || {
                let answer = async move {
                    let Some(revision) = save else {
                        return Ok(Some(Arc::new(self.anchor.status(self.context.identity.group))));
                    };
                    self.save(revision, deadline).await.map(|()| None)
                };
                answer.map(|status| status.map(Response::Anchor)).boxed()
            };
            let request = Request::Anchor { save, forwarded: true };
            let mut response = self.gateway.on_leader(&own, request, forwarded, deadline).await?;
            if let Response::Anchor(Some(status)) = &mut response {
                // Report this member's address of the store. The leader may reach it by another
                // one.
                Arc::make_mut(status).location = self.anchor.location;
            }
            Ok(response)
        })
    }

    /// On the leader: waits until the anchor has all entries that are committed now.
    fn save<'a>(
        &'a self,
        revision: Revision,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let group = self.context.origin();
            // Revision 0 only asks for an early renewal of the permit. The caller ignores the error.
            if revision.get() == 0 {
                if self.anchor.permit_left(group.id) + RENEWAL_AGE_MIN < self.anchor.permit {
                    self.anchor.prompted.notify_one();
                }
                return Err(Reason::GroupReplaced.into());
            }
            let deadline = before_timeout(deadline);
            let lacks_store = || !self.context.may_serve() && self.anchor.keeps_failing();
            let confirmed = match self.gateway.confirm_leader(deadline).await {
                Err(_) if revision.get() >= group.revision && lacks_store() => {
                    return Err(NoSave::Store.error(self.anchor, revision));
                }
                confirmed => confirmed?,
            };
            self.gateway.applied(confirmed.index, deadline).await?;
            let mut is_own =
                (group.revision..=self.context.progress().revision.get()).contains(&revision.get());
            if mutant(Mutant::SavedInEarlierGroup) {
                is_own = true;
            }
            if !is_own {
                return Err(Reason::GroupReplaced.into());
            }
            if mutant(Mutant::SavedDoesNotWait) {
                return Ok(());
            }
            let saved = self.await_save(self.context.needed_position(), deadline, false);
            saved.await.map_err(|cause| cause.error(self.anchor, revision))
        })
    }

    /// On the leader: waits until a save of this leadership has reached `wanted`.
    pub(super) async fn await_save(
        &self,
        wanted: Option<DataPosition>,
        deadline: Instant,
        ends_at_failure: bool,
    ) -> Result<(), NoSave> {
        want_save(self.anchor, wanted);
        // The replica may have founded a recovered group meanwhile, whose saves prove nothing.
        let group = self.context.identity.group;
        let covers =
            |at: Option<DataPosition>| at >= wanted && at.is_some_and(|at| at.group.id == group);
        let mut progress = self.anchor.saving.subscribe();
        let mut leadership = self.context.leader.changes();
        let mut waits_ended = self.context.waits_ended.subscribe();
        let mut late = pin!(sleep_until(deadline).fuse());
        let term = leadership.borrow().term;
        loop {
            let now = *progress.borrow_and_update();
            if covers(now.saved) {
                return Ok(());
            }
            if covers(now.too_large) {
                if mutant(Mutant::TooLargeIsOk) {
                    return Ok(());
                }
                return Err(NoSave::TooLarge);
            }
            if now.is_failing && ends_at_failure {
                return Err(NoSave::Store);
            }
            select_biased! {
                _ = progress.changed().fuse() => {}
                () = leadership.wait_for(|it| !it.is_me || it.term != term).map(drop) => {
                    return Err(NoSave::LeadershipEnded);
                }
                () = waits_ended.wait_for(|it| *it).map(drop) => return Err(NoSave::LeadershipEnded),
                () = late => return Err(NoSave::Store),
            }
        }
    }

    /// Waits until the anchor has no earlier deadline than this leader for the `renewed` leases. A
    /// recovered group would otherwise end them before the time that their clients rely on.
    pub(in crate::replica) async fn save_deadlines(
        &self,
        mut renewed: impl Iterator<Item = (LeaseId, Duration)>,
        deadline: Instant,
    ) -> Result<(), Error> {
        let is_session = self.context.sessions();
        // Only long plain leases have a logged deadline.
        if !renewed.any(|(lease, ttl)| ttl >= long_ttl() && !is_session(lease)) {
            return Ok(());
        }
        let wanted = self.context.state.journal.postponed().map(|it| self.context.position_of(it));
        let saved = self.await_save(wanted, before_timeout(deadline), true);
        saved.await.map_err(|cause| cause.refusal(self.anchor))
    }

    /// Adapts the answers to writes that this leader has applied.
    pub(super) fn keep_within_permit(&self, answers: &mut [Attempt]) {
        let has_permit = self.context.may_serve();
        for answer in answers {
            let Attempt::Answered(outcome) = answer else { continue };
            let settled = match outcome {
                Err(error) if error.may_have_applied() => Ok(()),
                _ if !has_permit => Err(Reason::NoLeader.into()),
                Ok(Applied::Granted { id, ttl, .. }) => self.fit_into_permit([(*id, ttl)]),
                _ => Ok(()),
            };
            if let Err(error) = settled {
                *outcome = Err(error.unknown_outcome());
            }
        }
    }

    /// Shortens the times for which clients may trust their leases. A long plain lease keeps its
    /// time: its owner would not renew it sooner.
    pub(in crate::replica) fn fit_into_permit<'a>(
        &self,
        leases: impl IntoIterator<Item = (LeaseId, &'a mut Duration)>,
    ) -> Result<(), Error> {
        if mutant(Mutant::SessionOutlivesPermit) {
            return Ok(());
        }
        let left = self.anchor.permit_left(self.context.identity.group);
        if left < self.context.timing.session_ttl_floor() {
            return Err(Reason::NoLeader.into());
        }
        let is_session = self.context.sessions();
        for (lease, ttl) in leases {
            if is_session(lease) || *ttl <= self.anchor.permit / 2 {
                *ttl = left.min(*ttl);
            }
        }
        Ok(())
    }
}

impl NoSave {
    /// The error for a write that is applied at `revision`.
    pub(super) fn error(self, anchor: &AnchorLink, revision: Revision) -> Error {
        let is_too_large = match self {
            Self::LeadershipEnded => return Reason::NoLeader.into(),
            Self::TooLarge => true,
            Self::Store => false,
        };
        Reason::NotSaved { revision, is_too_large, cause: cause_of_failure(anchor) }.into()
    }

    /// The error for a request that has changed no data.
    pub(super) fn refusal(self, anchor: &AnchorLink) -> Error {
        match self {
            Self::LeadershipEnded => Reason::NoLeader.into(),
            _ => Reason::AnchorAway { cause: cause_of_failure(anchor) }.into(),
        }
    }
}

/// Asks the saver for a save that reaches `wanted`.
pub(super) fn want_save(anchor: &AnchorLink, wanted: Option<DataPosition>) {
    anchor.wanted.send_if_modified(|highest| {
        let is_higher = wanted > *highest;
        *highest = wanted.max(*highest);
        is_higher
    });
}

pub(super) fn cause_of_failure(anchor: &AnchorLink) -> String {
    let troubles = anchor.troubles();
    let slow = "the anchor's store has not answered in time: check it, or use a longer timeout";
    troubles
        .saved_state
        .write_error
        .clone()
        .or_else(|| troubles.error())
        .unwrap_or_else(|| slow.to_owned())
}

/// When a wait for a save ends, in a request with this `deadline`.
pub(super) fn before_timeout(deadline: Instant) -> Instant {
    deadline - ANSWER_TIME.min((deadline - Instant::now()) / 4)
}
