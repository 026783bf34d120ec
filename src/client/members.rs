//! Requests that list and change the members of the group.
//!
//! ```text
//! Node::join ──▶ learner ──┬─ promote_member(it) ───────────────▶ one more voter
//!                          └─ replace_member(old).with(it) ─────▶ the same number of voters, in one change
//!                                      remove_member(it) ───────▶ gone; the id is never used again
//! ```
//!
//! Any member forwards these requests to the Raft leader. If the outcome of a change is unknown, the client can send it
//! again: the Raft leader reports a change that has already happened as a success. The exception is a replacement that
//! does not name the learner through [`with`](ReplaceMember::with). Repeating it fails once the old member is gone,
//! because the group does not know whether that member was replaced or just removed.
//!
//! Invariant: a learner becomes a voter only after it has caught up with the log. The request waits for that until its
//! timeout, and then fails with an error that says how many log entries the learner still lacks.

use super::Client;
use super::answers::unexpected;
use super::sender::{request, resends_membership_change};
use crate::api::{MembershipChange, Request, Response};
use crate::error::{Reason, Result};
use crate::types::{Member, NodeId, limits};
use crate::util::backoff::Backoff;
use std::time::Duration;
use tokio::time::Instant;

impl Client {
    /// Sends a request to change the members. A remote client retries after transient errors, until the timeout. Each
    /// attempt gets all the time that is left, because the Raft leader may have to wait for a learner to catch up.
    async fn change_members(
        &self,
        change: MembershipChange,
        timeout: Option<Duration>,
    ) -> Result<()> {
        self.sender().await_first_group(timeout).await?;
        let all = timeout.unwrap_or(self.sender().timeout()).min(limits::CALL_TIMEOUT_MAX);
        let began = Instant::now();
        let (mut backoff, mut is_unknown) = (Backoff::retry(), false);
        loop {
            let left = all.saturating_sub(began.elapsed());
            let request = Request::ChangeMembers { change, forwarded: false };
            let error = match self.sender().call(request, Some(left)).await {
                Ok(Response::ChangeMembers) => return Ok(()),
                Ok(other) => return Err(unexpected(&other).unknown_outcome()),
                Err(error) => error,
            };
            is_unknown |= error.may_have_applied();
            let pause = backoff.next();
            let left = all.saturating_sub(began.elapsed());
            if !resends_membership_change(self.sender().target(), &error, pause, left) {
                return Err(self.sender().final_error(error, all).unknown_outcome_if(is_unknown));
            }
            self.sender().sleep(pause).await;
        }
    }
}

/// A request that lists the members of the group. Returned by [`Client::members`].
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// for member in client.members().timeout(std::time::Duration::from_secs(1)).await? {
///     println!("{member:?}");
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct MemberList<'a> {
    pub(crate) client: &'a Client,
    pub(crate) timeout: Option<Duration>,
}
request!(MemberList -> Vec<Member>);

impl MemberList<'_> {
    async fn send(self) -> Result<Vec<Member>> {
        let request = Request::Members { forwarded: false };
        match self.client.sender().call_with_retry(request, self.timeout).await? {
            Response::Members(members) => Ok(members),
            other => Err(unexpected(&other)),
        }
    }
}

/// A request that promotes a learner to a voter. Returned by [`Client::promote_member`].
///
/// ```
/// # async fn f(client: quorate::Client, id: quorate::NodeId) -> quorate::Result<()> {
/// client.promote_member(id).timeout(std::time::Duration::from_secs(60)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct PromoteMember<'a> {
    pub(crate) client: &'a Client,
    pub(crate) id: NodeId,
    pub(crate) timeout: Option<Duration>,
}
request!(PromoteMember -> ());

impl PromoteMember<'_> {
    async fn send(self) -> Result<()> {
        self.client.change_members(MembershipChange::Promote(self.id), self.timeout).await
    }
}

/// A request that removes a member from the group. Returned by [`Client::remove_member`].
///
/// ```
/// # async fn f(client: quorate::Client, id: quorate::NodeId) -> quorate::Result<()> {
/// client.remove_member(id).timeout(std::time::Duration::from_secs(3)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct RemoveMember<'a> {
    pub(crate) client: &'a Client,
    pub(crate) id: NodeId,
    pub(crate) timeout: Option<Duration>,
}
request!(RemoveMember -> ());

impl RemoveMember<'_> {
    async fn send(self) -> Result<()> {
        self.client.change_members(MembershipChange::Remove(self.id), self.timeout).await
    }
}

/// A request that replaces a voter by a learner. Returned by [`Client::replace_member`].
///
/// ```
/// # async fn f(client: quorate::Client, old: quorate::NodeId, new: quorate::NodeId) -> quorate::Result<()> {
/// client.replace_member(old).with(new).timeout(std::time::Duration::from_secs(60)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ReplaceMember<'a> {
    pub(crate) client: &'a Client,
    pub(crate) old: NodeId,
    pub(crate) new: Option<NodeId>,
    pub(crate) timeout: Option<Duration>,
}
request!(ReplaceMember -> ());

impl ReplaceMember<'_> {
    /// Sets the learner that becomes a voter. This can be left out if the group has exactly one learner.
    pub fn with(mut self, id: impl Into<NodeId>) -> Self {
        self.new = Some(id.into());
        self
    }

    async fn send(self) -> Result<()> {
        let Self { client, old, new, timeout } = self;
        client.sender().await_first_group(timeout).await?;
        let (started, timeout) = (Instant::now(), timeout.unwrap_or(client.sender().timeout()));
        let new = match new {
            Some(new) => new,
            // Look up the learner before the first attempt, so that every retry names the same learner.
            None => self.only_learner(timeout).await?,
        };
        let left = timeout.saturating_sub(started.elapsed());
        client.change_members(MembershipChange::Replace { old, new: Some(new) }, Some(left)).await
    }

    /// Returns the id of the group's learner. Fails unless there is exactly one learner and `old` is a member.
    async fn only_learner(&self, timeout: Duration) -> Result<NodeId> {
        let members = MemberList { client: self.client, timeout: Some(timeout) }.await?;
        if members.iter().all(|member| member.id != self.old) {
            return Err(Reason::MemberNotFound { node: self.old }.into());
        }
        let learners = members.iter().filter(|member| !member.is_voter);
        let learners: Vec<u64> = learners.map(|member| member.id.get()).collect();
        let detail = match learners[..] {
            [learner] => return Ok(learner.into()),
            [] => "the group has no learner: let a node join first".to_owned(),
            _ => format!("the group has several learners: choose one of {learners:?} with `with`"),
        };
        Err(Reason::BadMembers { detail }.into())
    }
}
