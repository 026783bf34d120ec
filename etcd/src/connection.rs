//! What the handlers of calls can use: the state of their connection, and that of the whole server.

use crate::admissions::Admissions;
use crate::errors::{stopped, to_status, too_many_requests};
use crate::memory::{AnswerMemory, UNCOUNTED_BYTES};
use crate::messages::ResponseHeader;
use crate::metrics::counters::Counters;
use crate::metrics::recorder::MemberMetrics;
use bytes::Bytes;
use prost_reflect::DescriptorPool;
use quorate::auth::{Authenticator, Login, Permission};
use quorate::{Client, Consistency, Revision};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::timeout;
use tonic::Status;

/// The most watches of one connection.
const WATCHES_MAX: usize = 100_000;
/// How many calls of a server may read more than a page of keys at the same time. Further ones wait.
const LARGE_READS_MAX: usize = 4;
/// How many calls of one connection may read a range at the same time. Further ones wait.
const RANGES_MAX: usize = 32;
/// A connection begins no further read of a range while at least this many bytes of earlier answers are still unread.
pub(crate) const UNSENT_BYTES_MAX: usize = 16 << 20;
/// Work on an answer of this size would delay the other tasks of the executor.
pub(crate) const LARGE_BYTES: usize = 256 << 10;
/// How long a read waits for its turn before it fails with "too many requests".
const TURN_TIME: Duration = Duration::from_secs(10);

/// The state that all connections of a server share.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The only source of clients, so that no handler gets one that is exempt from the checks.
    pub(crate) authenticator: Authenticator,
    pub(crate) admissions: Admissions,
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// The version of etcd that the server reports.
    pub(crate) version: String,
    /// The scheme of the members' addresses in the list of members.
    pub(crate) peer_scheme: &'static str,
    pub(crate) term: AtomicU64,
    /// The highest revision in any answer of the server.
    answered_revision: AtomicU64,
    pub(crate) leader: watch::Sender<Leader>,
    pub(crate) is_stopping: watch::Sender<bool>,
    large_reads: Semaphore,
    pub(crate) memory: AnswerMemory,
    pub(crate) has_client_cert_auth: bool,
    pub(crate) counters: Counters,
    pub(crate) member_metrics: MemberMetrics,
    /// The definitions of the messages, decoded for the first JSON request.
    pub(crate) descriptors: OnceLock<Option<DescriptorPool>>,
}

/// What a server needs of its member.
pub(crate) struct MemberParts {
    pub(crate) status: quorate::admin::Status,
    pub(crate) authenticator: Authenticator,
    pub(crate) admissions: Admissions,
}

/// What happens to calls that require a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leader {
    /// The member has a leader, or has just lost it.
    Expected,
    /// New calls are refused.
    Missing,
    /// Running streams end too.
    Lost,
}

impl Shared {
    pub(crate) fn new(
        MemberParts { status, authenticator, admissions }: MemberParts,
        version: String,
        peer_scheme: &'static str,
        member_metrics: MemberMetrics,
        memory: AnswerMemory,
        has_client_cert_auth: bool,
    ) -> Self {
        Self {
            authenticator,
            admissions,
            cluster_id: status.group as u64,
            member_id: status.id.get(),
            version,
            peer_scheme,
            term: AtomicU64::new(status.term),
            answered_revision: AtomicU64::new(0),
            leader: watch::Sender::new(Leader::Expected),
            is_stopping: watch::Sender::new(false),
            large_reads: Semaphore::new(LARGE_READS_MAX),
            counters: Counters::default(),
            member_metrics,
            memory,
            has_client_cert_auth,
            descriptors: OnceLock::new(),
        }
    }

    /// Completes when the server has begun to stop.
    pub(crate) async fn stopping(&self) {
        drop(self.is_stopping.subscribe().wait_for(|is| *is).await);
    }
}

/// One connection, as one caller uses it. Each call brings its own token, so a connection can have several callers.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Each connection has a client of its own. A client's serializable reads wait for all revisions that it has seen, so
    /// a shared one would make them wait for the writes of other connections.
    pub(crate) client: Client,
    /// The caller, whose rights `client` has. After refused credentials, this has the error, and `client` is anonymous.
    pub(crate) login: Result<Login, Status>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) limits: Arc<Limits>,
}

/// The limits that all callers of one connection share.
#[derive(Debug)]
pub(crate) struct Limits {
    /// One permit for each watch that the connection may still open.
    pub(crate) watches: Arc<Semaphore>,
    ranges: Semaphore,
    large_read: Semaphore,
    /// The bytes of large answers that the client has not read yet.
    unsent_bytes: watch::Sender<usize>,
}

/// A part of an answer that counts for `Limits::unsent_bytes`.
struct Unsent {
    bytes: Bytes,
    _counted: CountedBytes,
}

/// Adds to `Limits::unsent_bytes` until it is dropped.
struct CountedBytes {
    count: usize,
    counter: watch::Sender<usize>,
}

impl CountedBytes {
    fn new(limits: &Limits, count: usize) -> Self {
        limits.unsent_bytes.send_modify(|unsent| *unsent += count);
        Self { count, counter: limits.unsent_bytes.clone() }
    }
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.counter.send_modify(|unsent| *unsent -= self.count);
    }
}

impl Connection {
    /// A new connection, as an anonymous caller uses it.
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let limits = Arc::new(Limits {
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
            ranges: Semaphore::new(RANGES_MAX),
            large_read: Semaphore::new(1),
            unsent_bytes: watch::Sender::new(0),
        });
        let login = Login::anonymous();
        Self { client: shared.authenticator.client_as(&login), login: Ok(login), shared, limits }
    }

    /// The same connection, as another caller uses it.
    pub(crate) fn with_login(&self, login: Result<Login, Status>) -> Self {
        let client =
            self.shared.authenticator.client_as(login.as_ref().unwrap_or(&Login::anonymous()));
        Self { client, login, shared: Arc::clone(&self.shared), limits: Arc::clone(&self.limits) }
    }

    /// Fails unless the caller has this permission.
    pub(crate) async fn require(&self, permission: Permission) -> Result<(), Status> {
        let login = self.login.as_ref().map_err(Status::clone)?;
        self.shared.authenticator.require(login, permission).await.map_err(to_status)
    }

    /// Fails unless the caller is a user, or the policy has a role for anonymous callers.
    pub(crate) async fn require_user(&self) -> Result<(), Status> {
        let login = self.login.as_ref().map_err(Status::clone)?;
        self.shared.authenticator.require_user(login).await.map_err(to_status)
    }

    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        self.shared.answered_revision.fetch_max(revision.get(), Ordering::Relaxed);
        Some(ResponseHeader {
            cluster_id: self.shared.cluster_id,
            member_id: self.shared.member_id,
            revision: revision.get().cast_signed(),
            raft_term: self.shared.term.load(Ordering::Relaxed),
        })
    }

    /// The revision of this member. It is not below any revision that the connection has seen, and needs no leader.
    pub(crate) async fn revision(&self) -> Result<Revision, Status> {
        let read = self.client.txn().consistency(Consistency::Serializable).await;
        Ok(read.map_err(to_status)?.revision)
    }

    /// Like `revision`, but not below any revision that the server has answered on another connection. A follower answers a
    /// write when the leader has applied it, which can be before the follower has.
    pub(crate) async fn newest_revision(&self) -> Result<Revision, Status> {
        Ok(self.revision().await?.max(self.shared.answered_revision.load(Ordering::Relaxed).into()))
    }

    /// Waits until the connection may read a range: until few of its ranges are running, and its client has read most
    /// of the earlier answers. That limits the memory of a client that sends requests and does not read.
    pub(crate) async fn range_turn(&self) -> Result<SemaphorePermit<'_>, Status> {
        self.turn(&self.limits.ranges).await
    }

    /// Waits until the connection may read more than a page. The permits are those of the connection and of the server.
    pub(crate) async fn large_read_turn(&self) -> Result<[SemaphorePermit<'_>; 2], Status> {
        let own = self.turn(&self.limits.large_read).await?;
        let shared = timeout(TURN_TIME, self.shared.large_reads.acquire()).await;
        Ok([own, shared.ok().and_then(Result::ok).ok_or_else(too_many_requests)?])
    }

    async fn turn<'a>(&self, permits: &'a Semaphore) -> Result<SemaphorePermit<'a>, Status> {
        let turn = async {
            let permit = permits.acquire().await.ok()?;
            self.limits
                .unsent_bytes
                .subscribe()
                .wait_for(|bytes| *bytes < UNSENT_BYTES_MAX)
                .await
                .ok()?;
            Some(permit)
        };
        timeout(TURN_TIME, turn).await.ok().flatten().ok_or_else(too_many_requests)
    }

    /// Counts a part of an answer as unsent, until the HTTP server has sent and dropped it.
    pub(crate) fn count_unsent(&self, bytes: Bytes) -> Bytes {
        if bytes.len() < UNCOUNTED_BYTES {
            return bytes;
        }
        Bytes::from_owner(Unsent { _counted: CountedBytes::new(&self.limits, bytes.len()), bytes })
    }

    /// Runs `work` on an answer of about `bytes`. If the answer is large, a thread for blocking work runs it, and the
    /// answer counts as unsent in the meantime.
    pub(crate) async fn prepare<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        if bytes < LARGE_BYTES {
            return work();
        }
        let counted = CountedBytes::new(&self.limits, bytes);
        let done = tokio::task::spawn_blocking(move || (work(), counted)).await;
        done.map_err(|_| stopped())?.0
    }

    /// A header with the revision of this member.
    pub(crate) async fn present_header(&self) -> Result<Option<ResponseHeader>, Status> {
        Ok(self.header(self.revision().await?))
    }

    pub(crate) async fn status(&self) -> Result<quorate::admin::Status, Status> {
        self.client.status().await.map_err(to_status)
    }
}
