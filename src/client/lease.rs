//! Requests that grant, renew, revoke and list leases.
//!
//! A lease is an object in the group that expires unless it is renewed in time. Keys can be attached to it, and are
//! deleted when it ends. Most programs should use a [`Session`](super::Session) instead, which renews its lease in the
//! background and reports its loss.

use super::Client;
use super::answers::{malformed, unexpected};
use super::sender::request;
use crate::api::{Applied, Command, Request, Response};
use crate::error::{Reason, Result};
use crate::types::{LeaseId, LeaseStatus};
use std::time::Duration;

/// How many ids of its own choice a grant tries, if other leases have them.
const IDS_TRIED: usize = 8;

/// # Leases
///
/// A lease expires unless the caller renews it. A [session](Self::session) does that in the
/// background.
impl Client {
    /// Grants a lease with the time to live `ttl`. Each keep-alive restarts the countdown.
    ///
    /// The lease never expires early. After a change of the Raft leader, the countdown of a lease shorter than 30 s
    /// starts again, and that of a longer lease continues. For a single key, [`Put::ttl`](super::Put::ttl) needs no
    /// grant.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # use std::time::Duration;
    /// let lease = client.lease_grant(Duration::from_secs(30)).await?;
    /// client.put("worker/7", "here").lease(lease.id).await?; // gone 30 seconds from now
    /// # Ok(()) }
    /// ```
    pub fn lease_grant(&self, ttl: Duration) -> LeaseGrant<'_> {
        LeaseGrant { client: self, id: None, ttl, timeout: None }
    }

    /// Renews a lease, and returns its time to live. The lease lives at least that long after the request was sent.
    ///
    /// # Errors
    ///
    /// [`LeaseNotFound`](crate::Reason::LeaseNotFound) if the lease does not exist any more.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # use std::time::Duration;
    /// let lease = client.lease_grant(Duration::from_secs(30)).await?;
    /// assert_eq!(client.lease_keep_alive(lease.id).await?, lease.ttl);
    /// # Ok(()) }
    /// ```
    pub fn lease_keep_alive(&self, lease: LeaseId) -> LeaseKeepAlive<'_> {
        LeaseKeepAlive { client: self, lease, timeout: None }
    }

    /// Ends a lease, and deletes its keys in one revision.
    ///
    /// # Errors
    ///
    /// [`LeaseNotFound`](crate::Reason::LeaseNotFound) if the lease does not exist any more.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # use std::time::Duration;
    /// let lease = client.lease_grant(Duration::from_secs(30)).await?;
    /// client.put("worker/7", "here").lease(lease.id).await?;
    /// client.lease_revoke(lease.id).await?;
    /// assert_eq!(client.get("worker/7").await?, None);
    /// # Ok(()) }
    /// ```
    pub fn lease_revoke(&self, lease: LeaseId) -> LeaseRevoke<'_> {
        LeaseRevoke { client: self, lease, timeout: None }
    }

    /// Reads the remaining time of a lease, and the keys that are attached to it. Returns `None` if the lease does not
    /// exist.
    ///
    /// # Errors
    ///
    /// [`ResultTooLarge`](crate::Reason::ResultTooLarge) if the keys take more than
    /// [`limits::ANSWER_BYTES_MAX`](crate::limits::ANSWER_BYTES_MAX). In that case, read the lease
    /// [without keys](LeaseTimeToLive::without_keys).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # use std::time::Duration;
    /// let lease = client.lease_grant(Duration::from_secs(30)).await?;
    /// client.put("worker/7", "here").lease(lease.id).await?;
    /// let status = client.lease_time_to_live(lease.id).await?.expect("it exists");
    /// assert!(status.remaining <= status.ttl);
    /// assert_eq!(status.keys, ["worker/7"]);
    /// assert_eq!(client.lease_time_to_live(12345.into()).await?, None);
    /// # Ok(()) }
    /// ```
    pub fn lease_time_to_live(&self, lease: LeaseId) -> LeaseTimeToLive<'_> {
        LeaseTimeToLive { client: self, lease, keys: true, timeout: None }
    }

    /// Lists all leases of the group, with their keys.
    ///
    /// # Errors
    ///
    /// [`ResultTooLarge`](crate::Reason::ResultTooLarge) if the answer takes more than
    /// [`limits::ANSWER_BYTES_MAX`](crate::limits::ANSWER_BYTES_MAX). In that case, list the leases
    /// [without keys](LeaseList::without_keys), and read the keys of each lease separately.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # use std::time::Duration;
    /// let lease = client.lease_grant(Duration::from_secs(30)).await?;
    /// let leases = client.lease_list().await?;
    /// assert_eq!(leases.iter().map(|it| it.id).collect::<Vec<_>>(), [lease.id]);
    /// # Ok(()) }
    /// ```
    pub fn lease_list(&self) -> LeaseList<'_> {
        LeaseList { client: self, keys: true, timeout: None }
    }
}

/// A request that grants a lease. Returned by [`Client::lease_grant`].
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// # use std::time::Duration;
/// let lease = client.lease_grant(Duration::from_secs(30)).id(7.into()).await?;
/// assert_eq!(lease.id.get(), 7);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct LeaseGrant<'a> {
    client: &'a Client,
    id: Option<LeaseId>,
    ttl: Duration,
    timeout: Option<Duration>,
}
request!(LeaseGrant -> LeaseGranted);

/// The id and the time to live of a lease that was granted.
///
/// ```
/// # use std::time::Duration;
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// let lease = client.lease_grant(Duration::from_secs(30)).await?;
/// println!("lease {} lives for {:?}", lease.id, lease.ttl);
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseGranted {
    /// The id of the lease.
    pub id: LeaseId,
    /// The time to live that the group has granted.
    pub ttl: Duration,
}

impl LeaseGrant<'_> {
    /// Sets the id of the lease. If no id is set, or the id is 0, the client chooses an unused id below
    /// 2^53. The client begins at a random id, so a new group does not repeat the ids of an earlier group.
    pub fn id(mut self, id: LeaseId) -> Self {
        self.id = Some(id);
        self
    }

    async fn send(self) -> Result<LeaseGranted> {
        if let Some(id) = self.id.filter(|id| id.get() != 0) {
            return self.grant(id).await;
        }
        // Each group counts its own ids from 1. After the loss of a group, a process could then renew the lease of
        // another process in the new group.
        let next = || self.client.sender().runtime().next_plain_lease();
        for _ in 1..IDS_TRIED {
            match self.grant(next()).await {
                Err(error) if matches!(error.reason(), Reason::LeaseExists { .. }) => {}
                granted => return granted,
            }
        }
        self.grant(next()).await
    }

    async fn grant(&self, id: LeaseId) -> Result<LeaseGranted> {
        let command = Command::Grant { id: Some(id), ttl: self.ttl };
        match self.client.sender().propose(command, self.timeout).await? {
            Applied::Granted { id, ttl, .. } => Ok(LeaseGranted { id, ttl }),
            _ => Err(malformed("outcome of a grant").unknown_outcome()),
        }
    }
}

/// A request that renews a lease. Returned by [`Client::lease_keep_alive`].
///
/// ```
/// # async fn f(client: quorate::Client, lease: quorate::LeaseId) -> quorate::Result<()> {
/// let ttl = client.lease_keep_alive(lease).await?;
/// # let _ = ttl; Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct LeaseKeepAlive<'a> {
    client: &'a Client,
    lease: LeaseId,
    timeout: Option<Duration>,
}
request!(LeaseKeepAlive -> Duration);

impl LeaseKeepAlive<'_> {
    async fn send(self) -> Result<Duration> {
        let request = Request::KeepAlive { leases: vec![self.lease], forwarded: false };
        match self.client.sender().call_with_retry(request, self.timeout).await? {
            Response::KeepAlive(mut answers) if answers.len() == 1 => Ok(answers.remove(0)?),
            other => Err(unexpected(&other)),
        }
    }
}

/// A request that revokes a lease. Returned by [`Client::lease_revoke`].
///
/// ```
/// # async fn f(client: quorate::Client, lease: quorate::LeaseId) -> quorate::Result<()> {
/// client.lease_revoke(lease).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct LeaseRevoke<'a> {
    client: &'a Client,
    lease: LeaseId,
    timeout: Option<Duration>,
}
request!(LeaseRevoke -> ());

impl LeaseRevoke<'_> {
    async fn send(self) -> Result<()> {
        match self.client.sender().propose(Command::Revoke(self.lease), self.timeout).await? {
            Applied::Revoked { .. } => Ok(()),
            _ => Err(malformed("outcome of a revoke").unknown_outcome()),
        }
    }
}

/// A request that reads the remaining time and the keys of a lease. Returned by
/// [`Client::lease_time_to_live`].
///
/// ```
/// # async fn f(client: quorate::Client, lease: quorate::LeaseId) -> quorate::Result<()> {
/// if let Some(status) = client.lease_time_to_live(lease).await? {
///     println!("{:?} left", status.remaining);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct LeaseTimeToLive<'a> {
    client: &'a Client,
    lease: LeaseId,
    keys: bool,
    timeout: Option<Duration>,
}
request!(LeaseTimeToLive -> Option<LeaseStatus>);

impl LeaseTimeToLive<'_> {
    /// Omits the keys that are attached to the lease from the result.
    pub fn without_keys(mut self) -> Self {
        self.keys = false;
        self
    }

    async fn send(self) -> Result<Option<LeaseStatus>> {
        let only = Some(vec![self.lease]);
        let request = Request::Leases { only, keys: self.keys, forwarded: false };
        match self.client.sender().call_with_retry(request, self.timeout).await? {
            Response::Leases { mut leases, revision } if leases.len() == 1 => {
                self.client.sender().observe_revision(revision);
                Ok(leases.remove(0).map(|status| self.client.sender().namespace().lease(status)))
            }
            other => Err(unexpected(&other)),
        }
    }
}

/// A request that lists all leases. Returned by [`Client::lease_list`].
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// for lease in client.lease_list().await? {
///     println!("lease {}: {} keys", lease.id, lease.keys.len());
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct LeaseList<'a> {
    client: &'a Client,
    keys: bool,
    timeout: Option<Duration>,
}
request!(LeaseList -> Vec<LeaseStatus>);

impl LeaseList<'_> {
    /// Omits the keys that are attached to the leases. Without keys, a quarter of a million leases fit into one answer.
    pub fn without_keys(mut self) -> Self {
        self.keys = false;
        self
    }

    async fn send(self) -> Result<Vec<LeaseStatus>> {
        let request = Request::Leases { only: None, keys: self.keys, forwarded: false };
        match self.client.sender().call_with_retry(request, self.timeout).await? {
            Response::Leases { leases, revision } => {
                self.client.sender().observe_revision(revision);
                let namespace = self.client.sender().namespace();
                Ok(leases.into_iter().flatten().map(|status| namespace.lease(status)).collect())
            }
            other => Err(unexpected(&other)),
        }
    }
}
