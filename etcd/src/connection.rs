//! What the handlers of calls can use: the state of their connection, and that of the whole server.

use crate::errors::to_status;
use crate::messages::ResponseHeader;
use prost_reflect::DescriptorPool;
use quorate::{Client, Consistency, Revision};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use tokio::sync::{Semaphore, watch};
use tonic::{Code, Status};

/// The most watches of one connection.
const WATCHES_MAX: usize = 100_000;
/// How many calls of a server may read more than a page of keys at the same time. Further ones wait.
const LARGE_READS_MAX: usize = 4;

/// The state that all connections of a server share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// The version of etcd that the server reports.
    pub(crate) version: String,
    /// The scheme of the members' addresses in the list of members.
    pub(crate) peer_scheme: &'static str,
    pub(crate) term: AtomicU64,
    /// Whether the member has been without a leader for longer than an election takes.
    pub(crate) is_leaderless: watch::Sender<bool>,
    pub(crate) large_reads: Semaphore,
    pub(crate) counters: Counters,
    /// The definitions of the messages, decoded for the first JSON request.
    pub(crate) descriptors: OnceLock<Option<DescriptorPool>>,
}

/// What `/metrics` reports besides the status of the member.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) leader_changes: AtomicU64,
    pub(crate) watches: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    /// The number of finished calls, by gRPC path and code.
    pub(crate) handled: Mutex<BTreeMap<(&'static str, i32), u64>>,
}

impl Shared {
    pub(crate) fn new(
        status: &quorate::Status,
        version: String,
        peer_scheme: &'static str,
    ) -> Self {
        Self {
            cluster_id: status.group as u64,
            member_id: status.id.get(),
            version,
            peer_scheme,
            term: AtomicU64::new(status.term),
            is_leaderless: watch::Sender::new(false),
            large_reads: Semaphore::new(LARGE_READS_MAX),
            counters: Counters::default(),
            descriptors: OnceLock::new(),
        }
    }
}

impl Counters {
    pub(crate) fn count_call(&self, path: &'static str, code: Code) {
        let mut handled = self.handled.lock().unwrap_or_else(PoisonError::into_inner);
        *handled.entry((path, code.into())).or_default() += 1;
    }
}

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Each connection has a client of its own. A client's serializable reads wait for all revisions that it has seen, so
    /// a shared one would make them wait for the writes of other connections.
    pub(crate) client: Client,
    pub(crate) shared: Arc<Shared>,
    /// One permit for each watch that the connection may still open.
    pub(crate) watches: Arc<Semaphore>,
}

impl Connection {
    pub(crate) fn new(client: Client, shared: Arc<Shared>) -> Self {
        Self { client, shared, watches: Arc::new(Semaphore::new(WATCHES_MAX)) }
    }

    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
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

    /// A header with the revision of this member.
    pub(crate) async fn present_header(&self) -> Result<Option<ResponseHeader>, Status> {
        Ok(self.header(self.revision().await?))
    }

    pub(crate) async fn status(&self) -> Result<quorate::Status, Status> {
        self.client.status().await.map_err(to_status)
    }
}
