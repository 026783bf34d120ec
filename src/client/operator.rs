//! [`Admin`], with its requests about the group: read its name, transfer the Raft leadership, and inspect or refound a
//! group of replicas. Each recipe adds its own requests to `Admin`. This file also downloads backups and recent events.

use super::Client;
use super::answers::{malformed, unexpected};
use super::sender::request;
use crate::api::{Request, Response};
use crate::error::{Error, Reason, Result};
use crate::types::{AutopilotStatus, BackupInfo, NodeId, RecentEvent, RevisionMark};
use crate::util::backoff::random;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// A handle for the requests that only operators and their tools need. Returned by [`Client::admin`].
///
/// It inspects the group and the recipes that run on it, transfers the Raft leadership, and recovers
/// from a lost majority. It has the namespace, the timeout and the permissions of its client.
/// [`Client` itself](Client#operating-the-group) changes the members and takes backups.
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// for report in client.admin().work_reports(None).await? {
///     println!("{report:?}");
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Admin<'a> {
    pub(crate) client: &'a Client,
}

/// # The group
impl<'a> Admin<'a> {
    /// Returns the name that the group's first members have set with `NodeBuilder::group_name`, or an empty string if
    /// they have set none. This works even if no majority of the members is available.
    ///
    /// # Errors
    ///
    /// If no member answers in time.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = quorate::Node::builder(dir.path()).group_name("billing").solo().await?;
    /// assert_eq!(node.client().admin().group_name().await?, "billing");
    /// # Ok(()) }
    /// ```
    pub async fn group_name(self) -> Result<String> {
        match self.client.sender().call_with_retry(Request::GroupName, None).await? {
            Response::GroupName(name) => Ok(name),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the status of the autopilot, with which the Raft leader of a group of replicas adds and removes members:
    /// how many voters it wants, and what it is waiting for. Returns `None` unless the leader was started with
    /// `NodeBuilder::autopilot`.
    ///
    /// # Errors
    ///
    /// - A retryable error if the group has no Raft leader.
    /// - [`Reason::Malformed`] if the member that answers runs a version that does not know this request.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// if let Some(status) = client.admin().autopilot_status().await? {
    ///     println!("{}", status.summary);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn autopilot_status(self) -> Result<Option<AutopilotStatus>> {
        match self
            .client
            .sender()
            .call_with_retry(Request::Autopilot { forwarded: false }, None)
            .await?
        {
            Response::Autopilot(status) => Ok(status.map(Arc::unwrap_or_clone)),
            other => Err(unexpected(&other)),
        }
    }

    /// Lists marks that tell how old the revisions are, up to the latest revision of the member
    /// that answers. The oldest mark comes first. This works without a quorum. A member keeps its
    /// marks in memory, so the first one covers all revisions from before its start.
    ///
    /// # Errors
    ///
    /// If no member answers in time.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// let marks = node.client().admin().revision_marks().await?;
    /// assert_eq!(marks.last().map(|mark| mark.revision), Some(node.status().revision));
    /// # Ok(()) }
    /// ```
    pub async fn revision_marks(self) -> Result<Vec<RevisionMark>> {
        match self.client.sender().call_with_retry(Request::RevisionMarks, None).await? {
            Response::RevisionMarks(marks) => Ok(marks),
            other => Err(unexpected(&other)),
        }
    }

    /// Transfers the Raft leadership to a voter, and waits until that voter leads. Writes wait for the few milliseconds
    /// of the election. Sessions, locks and watches are not interrupted.
    ///
    /// # Errors
    ///
    /// - [`Reason::BadMembers`] if the member is a learner, or does not answer the Raft leader.
    /// - [`Reason::MemberNotFound`] if there is no member with this id.
    /// - A retryable error if the member has not caught up with the log before the timeout.
    ///
    /// After a timeout the Raft leadership may still move. The call can be repeated.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// node.client().admin().move_leader(node.id()).await?;
    /// assert_eq!(node.status().leader, Some(node.id()));
    /// # Ok(()) }
    /// ```
    pub fn move_leader(self, to: impl Into<NodeId>) -> MoveLeader<'a> {
        MoveLeader { client: self.client, to: to.into(), timeout: None }
    }

    /// Recovers a group of replicas that has lost its majority, by founding a new group from the data of the survivors.
    /// Returns once the replica that receives the request has accepted it. Within seconds, the replica with the newest
    /// log founds a new group with a new id.
    ///
    /// **The latest writes can be lost.** If the missing voters are only cut off, the old group runs beside the new
    /// one. Remote clients, including this one, must connect again.
    ///
    /// # Errors
    ///
    /// [`Reason::BadMembers`] if the member that answers is not a replica, or does not report a lost majority.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the group may still be founded again.
    ///
    /// ```no_run
    /// # async fn f() -> quorate::Result<()> {
    /// quorate::Client::connect(["127.0.0.1:7401"]).await?.admin().refound().await?;
    /// # Ok(()) }
    /// ```
    pub async fn refound(self) -> Result<()> {
        match self.client.sender().call_with_retry(Request::Refound, None).await? {
            Response::Refound => Ok(()),
            other => Err(unexpected(&other)),
        }
    }
}

impl Client {
    /// Carries out [`backup`](Self::backup).
    pub(crate) async fn download_backup(
        &self,
        mut writer: impl AsyncWrite + Unpin + Send,
    ) -> Result<BackupInfo> {
        let (transfer, mut offset) = (random(), 0);
        loop {
            let request = Request::Backup { transfer, offset };
            // Retry only the first request, which starts the transfer. The member hands out each chunk once, so it
            // would refuse a repeated request for a later chunk.
            let answer = match offset {
                0 => self.sender().call_with_retry(request, None).await?,
                _ => self.sender().call(request, None).await?,
            };
            match answer {
                Response::BackupChunk(chunk) if !chunk.is_empty() => {
                    writer.write_all(&chunk).await.map_err(not_written)?;
                    offset += chunk.len() as u64;
                }
                Response::BackupEnd(info) if info.bytes == offset => {
                    writer.flush().await.map_err(not_written)?;
                    return Ok(Arc::unwrap_or_clone(info));
                }
                Response::BackupEnd(_) => return Err(malformed("backup: its length is wrong")),
                other => return Err(unexpected(&other)),
            }
        }
    }
}

fn not_written(error: std::io::Error) -> Error {
    Error::new(Reason::DiskFailed { detail: format!("cannot write the backup: {error}") })
        .because(error)
}

/// A request that lists the latest events of a member. Returned by [`Client::recent_events`].
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// let events = client.recent_events().timeout(std::time::Duration::from_secs(1)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct RecentEvents<'a> {
    pub(crate) client: &'a Client,
    pub(crate) timeout: Option<Duration>,
}
request!(RecentEvents -> Vec<RecentEvent>);

impl RecentEvents<'_> {
    async fn send(self) -> Result<Vec<RecentEvent>> {
        match self.client.sender().call_with_retry(Request::Events, self.timeout).await? {
            Response::Events(events) => Ok(events),
            other => Err(unexpected(&other)),
        }
    }
}

/// A request that transfers the Raft leadership to a voter. Returned by [`Admin::move_leader`].
///
/// ```
/// # async fn f(client: quorate::Client, id: quorate::NodeId) -> quorate::Result<()> {
/// client.admin().move_leader(id).timeout(std::time::Duration::from_secs(3)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct MoveLeader<'a> {
    client: &'a Client,
    to: NodeId,
    timeout: Option<Duration>,
}
request!(MoveLeader -> ());

impl MoveLeader<'_> {
    async fn send(self) -> Result<()> {
        let request = Request::MoveLeader { to: self.to, forwarded: false };
        match self.client.sender().call_with_retry(request, self.timeout).await? {
            Response::MoveLeader => Ok(()),
            other => Err(unexpected(&other)),
        }
    }
}
