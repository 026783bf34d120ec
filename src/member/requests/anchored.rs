//! What an anchor changes for requests: rules 3 and 9 of [`crate::anchor::rules`].
//!
//! The leader keeps a session for its whole time to live, but answers with at most the rest of the
//! permit. Clients of all versions take their deadline from that answer.

use super::forwarding::Attempt;
use super::gateway::Gateway;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::CopyPosition;
use crate::api::{Applied, Command, CommandKind, Request, Response};
use crate::error::{Error, Reason};
use crate::fault::{Bug, bug};
use crate::member::backup::for_anchor::last_entry;
use crate::raft::Payload;
use crate::types::{LeaseId, Revision};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The leader ends the wait for a save this long before its deadline, so that the client gets the
/// cause and not a timeout.
const ANSWER_TIME: Duration = Duration::from_millis(250);
/// A client can make the leader renew its permit if the last renewal is this old.
const RENEWAL_AGE_MIN: Duration = Duration::from_millis(200);

impl Gateway {
    pub(super) fn answer_anchor(
        &self,
        save: Option<Revision>,
        forwarded: bool,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            let Some(anchor) = self.context.anchor() else { return Ok(Response::Anchor(None)) };
            // A caller that has not logged in must not cause writes to the store.
            self.require_user(self.before_answer(deadline)).await?;
            let own = || {
                let answer = async move {
                    let Some(revision) = save else {
                        return Ok(Some(Arc::new(anchor.status(self.context.identity.group))));
                    };
                    self.save(anchor, revision, deadline).await.map(|()| None)
                };
                answer.map(|status| status.map(Response::Anchor)).boxed()
            };
            let request = Request::Anchor { save, forwarded: true };
            let mut response = self.on_leader(&own, request, forwarded, deadline).await?;
            if let Response::Anchor(Some(status)) = &mut response {
                // Report this member's address of the store. The leader may reach it by another
                // one.
                Arc::make_mut(status).location = anchor.location;
            }
            Ok(response)
        })
    }

    /// On the leader: waits until the anchor has all entries that are committed now.
    fn save<'a>(
        &'a self,
        anchor: &'a AnchorLink,
        revision: Revision,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let group = self.context.origin();
            if revision.get() == 0 {
                if anchor.permit_left(group.id) + RENEWAL_AGE_MIN < anchor.permit {
                    anchor.prompted.notify_one();
                }
                return Err(Reason::GroupReplaced.into());
            }
            let deadline = deadline - ANSWER_TIME.min((deadline - Instant::now()) / 4);
            let unsaved = |is_too_large| not_saved(anchor, revision, is_too_large);
            let lacks_store = || !self.context.has_permit() && anchor.keeps_failing();
            let confirmed = match self.confirm_leader(deadline).await {
                Err(_) if revision.get() >= group.revision && lacks_store() => {
                    return Err(unsaved(false));
                }
                confirmed => confirmed?,
            };
            self.applied(confirmed.index, deadline).await?;
            let mut is_own =
                (group.revision..=self.context.progress().revision.get()).contains(&revision.get());
            if bug(Bug::SavedInEarlierGroup) {
                is_own = true;
            }
            if !is_own {
                return Err(Reason::GroupReplaced.into());
            }
            let wanted = CopyPosition::new(group, last_entry(self.context.version()?.applied()));
            anchor.saving.send_modify(|it| it.wanted = it.wanted.max(Some(wanted)));
            if bug(Bug::SavedDoesNotWait) {
                return Ok(());
            }
            let covers = |at: Option<CopyPosition>| {
                at.is_some_and(|at| at >= wanted && at.group == wanted.group)
            };
            let mut progress = anchor.saving.subscribe();
            let mut leadership = self.context.leader.changes();
            let mut waits_ended = self.context.waits_ended.subscribe();
            loop {
                let now = *progress.borrow_and_update();
                if covers(now.saved) {
                    return Ok(());
                }
                if covers(now.too_large) {
                    if bug(Bug::TooLargeIsOk) {
                        return Ok(());
                    }
                    return Err(unsaved(true));
                }
                select_biased! {
                    _ = progress.changed().fuse() => {}
                    () = leadership.wait_for(|it| !it.is_me).map(drop) => return Err(Reason::NoLeader.into()),
                    () = waits_ended.wait_for(|it| *it).map(drop) => return Err(Reason::NoLeader.into()),
                    () = sleep_until(deadline).fuse() => return Err(unsaved(false)),
                }
            }
        })
    }

    /// Adapts the answers to the writes of `batch`, which this leader has applied.
    pub(super) async fn settle_writes(
        &self,
        anchor: &AnchorLink,
        batch: &[&Payload],
        answers: &mut [Attempt],
        deadline: Instant,
    ) {
        let has_permit = self.context.has_permit();
        for (Payload { proposal, .. }, answer) in batch.iter().copied().zip(answers) {
            let Attempt::Answered(outcome) = answer else { continue };
            let changes_policy = proposal.summary.kind == CommandKind::Auth
                && matches!(proposal.command(), Ok(Command::Policy(_)));
            let settled = match outcome {
                _ if !has_permit => Err(Reason::NoLeader.into()),
                Ok(Applied::Granted { id, ttl, .. }) => self.fit_into_permit([(*id, ttl)]),
                Ok(applied) if changes_policy => {
                    self.save(anchor, applied.revision(), deadline).await
                }
                _ => Ok(()),
            };
            if let Err(error) = settled {
                *outcome = Err(error.unknown_outcome());
            }
        }
    }

    /// Shortens the times for which clients may trust their leases. A long plain lease keeps its
    /// time: its owner would not renew it sooner.
    pub(super) fn fit_into_permit<'a>(
        &self,
        leases: impl IntoIterator<Item = (LeaseId, &'a mut Duration)>,
    ) -> Result<(), Error> {
        if bug(Bug::SessionOutlivesPermit) {
            return Ok(());
        }
        let Some(anchor) = self.context.anchor() else { return Ok(()) };
        let left = anchor.permit_left(self.context.identity.group);
        if left < self.context.timing.session_ttl_floor() {
            return Err(Reason::NoLeader.into());
        }
        let is_session = self.context.sessions();
        for (lease, ttl) in leases {
            if is_session(lease) || *ttl <= anchor.permit / 2 {
                *ttl = left.min(*ttl);
            }
        }
        Ok(())
    }
}

fn not_saved(anchor: &AnchorLink, revision: Revision, is_too_large: bool) -> Error {
    let troubles = anchor.troubles();
    let slow = "the anchor's store has not answered in time: check it, or use a longer timeout";
    let cause = match troubles.backup.usage.as_ref().filter(|it| !it.fits()) {
        Some(usage) if is_too_large => usage.excess(),
        None if is_too_large => Reason::TooLargeToSave.to_string(),
        _ => troubles.error().unwrap_or_else(|| slow.to_owned()),
    };
    Reason::NotSaved { revision, is_too_large, cause }.into()
}
