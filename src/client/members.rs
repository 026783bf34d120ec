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
    /// Lists the members with their roles, and how far each is behind the leader.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// let members = client.members().await?;
    /// assert_eq!(members[0].id, node.id());
    /// assert!(members[0].is_voter && members[0].is_leader);
    /// # Ok(()) }
    /// ```
    pub fn members(&self) -> MemberList<'_> {
        MemberList { client: self, timeout: None }
    }

    /// Makes a learner a voter. Waits until the learner has caught up with the log, but not longer than the timeout.
    ///
    /// This increases the number of voters by one. A group with an even number of voters tolerates no more failures
    /// than with one voter less. To substitute one voter for another, use [`replace_member`](Self::replace_member).
    ///
    /// # Errors
    ///
    /// - [`Reason::NotCaughtUp`] if the learner has not caught up before the timeout. Call again.
    /// - [`Reason::MemberNotFound`] if there is no member with this id.
    /// - [`Reason::QuorumAtRisk`] if the voters that answer would no longer be a majority.
    /// - [`Reason::MembersAreChanging`] if another change is in progress. Call again.
    ///
    /// ```
    /// # async fn f(client: quorate::Client, node: quorate::Node) -> quorate::Result<()> {
    /// // `node` has joined.
    /// client.promote_member(node.id()).await?;
    /// # Ok(()) }
    /// ```
    pub fn promote_member(&self, id: impl Into<NodeId>) -> PromoteMember<'_> {
        PromoteMember { client: self, id: id.into(), timeout: None }
    }

    /// Replaces a voter by a learner in one change, so that the number of voters never decreases. Waits until the
    /// learner has caught up with the log, but not longer than the timeout.
    ///
    /// Use this if the data of a member is lost or damaged, or if its host is gone. Start a node with an empty data
    /// folder, let it [`join`](crate::NodeBuilder::join) the group, and then call this method. The new node can reuse
    /// the old member's address if that member has stopped. The id of the old member is never used again. If the old
    /// member still runs, it stops with [`Reason::MemberRemoved`].
    ///
    /// # Errors
    ///
    /// The errors of [`promote_member`](Self::promote_member), and [`Reason::BadMembers`] if there is no learner, or if
    /// there are several and [`with`](ReplaceMember::with) was not called.
    ///
    /// If the outcome is unknown, call again and name the learner through [`with`](ReplaceMember::with). That call
    /// succeeds even if the change has already happened. Without `with`, it fails with [`Reason::MemberNotFound`] once
    /// the old member is gone. [`members`](Self::members) then shows whether that member was replaced or only
    /// [removed](Self::remove_member).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// use quorate::Node;
    /// # let free = || { // the closed connection keeps the port from other tests, in TIME_WAIT
    /// #     let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    /// #     let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    /// #     port.accept()?.0.local_addr()
    /// # };
    /// # let addresses = [free()?, free()?, free()?].map(|address| address.to_string());
    /// # let member = |n: usize| {
    /// #     let address = addresses[n].clone();
    /// #     Node::builder(folder.path().join(n.to_string())).listen(address).form(addresses.clone())
    /// # };
    /// # let (first, second, third) = futures::future::try_join3(member(0), member(1), member(2)).await?;
    /// # futures::future::try_join3(first.ready(), second.ready(), third.ready()).await?;
    /// let client = first.client();
    /// let lost = third.id();
    /// third.shutdown().await?; // and its disk is lost
    ///
    /// let data = folder.path().join("a new disk");
    /// let new = Node::builder(data).listen(&addresses[2]).join(&addresses[..2]).await?;
    /// client.replace_member(lost).with(new.id()).await?;
    ///
    /// let voters: Vec<_> = client.members().await?.into_iter().filter(|it| it.is_voter).map(|it| it.id).collect();
    /// assert!(voters.contains(&new.id()) && !voters.contains(&lost));
    /// # Ok(()) }
    /// ```
    pub fn replace_member(&self, id: impl Into<NodeId>) -> ReplaceMember<'_> {
        ReplaceMember { client: self, old: id.into(), new: None, timeout: None }
    }

    /// Removes a voter or learner from the group. Its id is never used again. If it still runs, it stops with
    /// [`Reason::MemberRemoved`].
    ///
    /// # Errors
    ///
    /// - [`Reason::QuorumAtRisk`] if the voters that answer would no longer be a majority, or if no voter would remain.
    ///   Replace members that are down instead of removing members that work.
    /// - [`Reason::MemberNotFound`] if there has never been a member with this id.
    /// - [`Reason::MembersAreChanging`] if another change is in progress. Call again.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// use quorate::Reason;
    ///
    /// let refused = client.remove_member(node.id()).await.unwrap_err();
    /// assert!(matches!(refused.reason(), Reason::QuorumAtRisk { .. }), "it is the last");
    /// # Ok(()) }
    /// ```
    pub fn remove_member(&self, id: impl Into<NodeId>) -> RemoveMember<'_> {
        RemoveMember { client: self, id: id.into(), timeout: None }
    }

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

/// Lists the members. Returned by [`Client::members`].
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
    client: &'a Client,
    timeout: Option<Duration>,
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

/// Makes a learner a voter. Returned by [`Client::promote_member`].
///
/// ```
/// # async fn f(client: quorate::Client, id: quorate::NodeId) -> quorate::Result<()> {
/// client.promote_member(id).timeout(std::time::Duration::from_secs(60)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct PromoteMember<'a> {
    client: &'a Client,
    id: NodeId,
    timeout: Option<Duration>,
}
request!(PromoteMember -> ());

impl PromoteMember<'_> {
    async fn send(self) -> Result<()> {
        self.client.change_members(MembershipChange::Promote(self.id), self.timeout).await
    }
}

/// Removes a member. Returned by [`Client::remove_member`].
///
/// ```
/// # async fn f(client: quorate::Client, id: quorate::NodeId) -> quorate::Result<()> {
/// client.remove_member(id).timeout(std::time::Duration::from_secs(3)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct RemoveMember<'a> {
    client: &'a Client,
    id: NodeId,
    timeout: Option<Duration>,
}
request!(RemoveMember -> ());

impl RemoveMember<'_> {
    async fn send(self) -> Result<()> {
        self.client.change_members(MembershipChange::Remove(self.id), self.timeout).await
    }
}

/// Replaces a member. Returned by [`Client::replace_member`].
///
/// ```
/// # async fn f(client: quorate::Client, old: quorate::NodeId, new: quorate::NodeId) -> quorate::Result<()> {
/// client.replace_member(old).with(new).timeout(std::time::Duration::from_secs(60)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ReplaceMember<'a> {
    client: &'a Client,
    old: NodeId,
    new: Option<NodeId>,
    timeout: Option<Duration>,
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
        let members = self.client.members().timeout(timeout).await?;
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
