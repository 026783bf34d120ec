//! The methods of [`Client`] that operate the group: members, users, backups and monitoring.
//!
//! They are here and not in `client`, because rustdoc lists `impl` blocks in the order of their
//! modules, and these methods belong after those of the recipes.

use crate::client::auth::Auth;
use crate::client::operator::Admin;
use crate::client::{Client, MemberList, PromoteMember, RecentEvents, RemoveMember, ReplaceMember};
use crate::error::Result;
use crate::types::{AnchorStatus, BackupInfo, NodeId};
use tokio::io::AsyncWrite;

/// # Operating the group
///
/// [`Admin`] has the less common requests of operators.
impl Client {
    /// Returns the handle for the other requests of operators, such as a transfer of the Raft leadership.
    #[must_use]
    pub fn admin(&self) -> Admin<'_> {
        Admin { client: self }
    }

    /// Returns the handle that manages the users and roles of the group. It ignores this client's namespace.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// for user in client.auth().policy().await?.users {
    ///     println!("{}: {:?}", user.name, user.roles);
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn auth(&self) -> Auth {
        Auth { client: self.clone() }
    }

    /// Lists the members with their roles, and how far each is behind the leader.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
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
    /// - [`Reason::NotCaughtUp`](crate::Reason::NotCaughtUp) if the learner has not caught up before the timeout. Call again.
    /// - [`Reason::MemberNotFound`](crate::Reason::MemberNotFound) if there is no member with this id.
    /// - [`Reason::BadMembers`](crate::Reason::BadMembers) if a member runs with `solo`, or with `form` and only its own address.
    ///   Restart it with `join`.
    /// - [`Reason::QuorumAtRisk`](crate::Reason::QuorumAtRisk) if the voters that answer would no longer be a majority.
    /// - [`Reason::MembersAreChanging`](crate::Reason::MembersAreChanging) if another change is in progress. Call again.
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
    /// directory, let it [`join`](crate::NodeBuilder::join) the group, and then call this method. The new node can
    /// reuse the old member's address if that member has stopped. The id of the old member is never used again. If the
    /// old member still runs, it stops with [`Reason::MemberRemoved`](crate::Reason::MemberRemoved).
    ///
    /// # Errors
    ///
    /// The errors of [`promote_member`](Self::promote_member), and [`Reason::BadMembers`](crate::Reason::BadMembers) if there is no learner, or if
    /// there are several and [`with`](ReplaceMember::with) was not called.
    ///
    /// If the outcome is unknown, call again and name the learner through [`with`](ReplaceMember::with). That call
    /// succeeds even if the change has already happened. Without `with`, it fails with [`Reason::MemberNotFound`](crate::Reason::MemberNotFound) once
    /// the old member is gone. [`members`](Self::members) then shows whether that member was replaced or only
    /// [removed](Self::remove_member).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// use quorate::Node;
    /// # let free = || { // the closed connection keeps the port from other tests, in TIME_WAIT
    /// #     let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    /// #     let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    /// #     port.accept()?.0.local_addr()
    /// # };
    /// # let addresses = [free()?, free()?, free()?].map(|address| address.to_string());
    /// # let member = |n: usize| {
    /// #     let address = addresses[n].clone();
    /// #     Node::builder(dir.path().join(n.to_string())).listen(address).form(addresses.clone())
    /// # };
    /// # let (first, second, third) = futures::future::try_join3(member(0), member(1), member(2)).await?;
    /// # futures::future::try_join3(first.ready(), second.ready(), third.ready()).await?;
    /// let client = first.client();
    /// let lost = third.id();
    /// third.shutdown().await?; // and its disk is lost
    ///
    /// let data = dir.path().join("a new disk");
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
    /// [`Reason::MemberRemoved`](crate::Reason::MemberRemoved).
    ///
    /// # Errors
    ///
    /// - [`Reason::QuorumAtRisk`](crate::Reason::QuorumAtRisk) if the voters that answer would no longer be a majority, or if no voter would remain.
    ///   Replace members that are down instead of removing members that work.
    /// - [`Reason::MemberNotFound`](crate::Reason::MemberNotFound) if there has never been a member with this id.
    /// - [`Reason::MembersAreChanging`](crate::Reason::MembersAreChanging) if another change is in progress. Call again.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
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

    /// Writes a backup of the state of the member that answers: all keys, leases and history as of one revision,
    /// regardless of this client's namespace. The backup is the same as that of `Node::backup`.
    ///
    /// This works without a quorum. Make a linearizable read first if the backup has to contain every write that was
    /// acknowledged until now. The member pauses after each piece for half the time of its read,
    /// and keeps to its option `snapshot_rate` if that is set. The writer is
    /// flushed at the end, but not synced.
    ///
    /// # Errors
    ///
    /// - [`Reason::DiskFailed`](crate::Reason::DiskFailed) if `writer` fails. Its error is the source of the returned error.
    /// - [`Reason::TooManyRequests`](crate::Reason::TooManyRequests) if the member is already sending four backups.
    /// - A retryable error if the connection breaks, or if `writer` takes more than 30 s for half a mebibyte.
    ///
    /// After an error, the written backup is incomplete and cannot be restored. Begin again with an empty writer.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves an incomplete backup. The member frees the resources of the transfer after 30 s.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path().join("data")).solo().await?;
    /// # let (client, path) = (node.client(), dir.path().join("backup"));
    /// client.put("greeting", "hello").await?;
    ///
    /// let mut file = tokio::fs::File::create(&path).await?;
    /// let info = client.backup(&mut file).await?;
    /// file.sync_all().await?;
    /// assert_eq!(quorate::admin::Backup::inspect(&path).await?, info);
    /// # Ok(()) }
    /// ```
    pub async fn backup(&self, writer: impl AsyncWrite + Unpin + Send) -> Result<BackupInfo> {
        self.download_backup(writer).await
    }

    /// Reads the status of the group's anchor: its permit (the group's lease on the anchor), the
    /// age of the saved state, and the latest lost writes. Returns `None` if the group has no
    /// anchor.
    ///
    /// # Errors
    ///
    /// If no leader answers, or the user lacks the permission to monitor.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn anchor_status(&self) -> Result<Option<AnchorStatus>> {
        self.ask_anchor(None, None).await
    }

    /// Lists the latest 256 events of the member that answers, the oldest first. This works without a quorum. A member
    /// keeps its events in memory, so the list has no events from before its last start.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// if let Some(last) = client.recent_events().await?.pop() {
    ///     println!("{:.0?} ago: {}", last.age, last.event);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn recent_events(&self) -> RecentEvents<'_> {
        RecentEvents { client: self, timeout: None }
    }

    /// Returns the [metrics](crate::_docs::metrics) in Prometheus' text format. They are those of
    /// the recipes, and of the member if this client belongs to an `App`, a replica or a node.
    ///
    /// The call needs no recorder, and sends no request. Append the text to your own `/metrics`.
    #[cfg(feature = "metrics")]
    #[must_use]
    pub fn metrics(&self) -> String {
        self.metric_store().render()
    }
}
