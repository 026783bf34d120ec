//! Sends openraft's messages to the other members.
//!
//! There are three connections to each member: for votes and entries, for heartbeats, and for snapshots. So heartbeats
//! never wait behind entries, and neither waits behind a snapshot. ([`crate::member::integrity::compare`] opens a fourth
//! connection.) The handshake of each connection names the group, the caller and the target, so that a wrong address
//! leads to a refusal and not to a vote.
//!
//! Every call has a timeout, because openraft sets none: a call that hangs would block the purge of the log for ever.
//!
//! A snapshot is read in chunks from one *view*: a read-only version of the state at one log index. While the group
//! writes, the sender pauses for half of the time, unless that takes it below [`SNAPSHOT_RATE`]. A rate that the
//! application has configured is a fixed limit instead. If the connection breaks, the transfer resumes after the last received chunk,
//! because the view is still open. A receiver that was restarted meanwhile needs a new snapshot.
//!
//! After a snapshot, the receiver needs the log entries that follow it. So the log is not purged while a snapshot is
//! sent ([`StateMachine`](crate::raft::state::state_machine::StateMachine)), unless it gets too large. A very slow
//! transfer is therefore aborted ([`TransferLimit`](crate::raft::rate_limit::TransferLimit)), and openraft begins another one
//! with a new view.

use super::addresses::{AddressTable, Addresses};
use super::commit_delay::delaying_commits;
use super::connection_log::ConnectionLog;
use super::group_commit::GroupCommit;
use super::refusals::Refusals;
use super::reversions::{FollowerLog, Reversions};
use super::spare_connections::SpareConnections;
use crate::codec::layout::Layout;
use crate::error::{Error, Fault, Reason};
use crate::fault::{Failpoint, failpoint};
use crate::logging::audible;
use crate::mvcc::SnapshotReader;
use crate::raft::config::Timing;
use crate::raft::format::{AppendAnswer, VoteCall, position};
use crate::raft::group_level::GroupLevel;
use crate::raft::identity::Identity;
use crate::raft::rate_limit::RateLimiter;
use crate::raft::run_blocking;
use crate::raft::state::State;
use crate::raft::state::state_machine::{SnapshotData, SnapshotOf};
use crate::raft::{LogId, Peer, Types, Vote};
use crate::telemetry::metrics::names::{Count, Timed};
use crate::tuning::tuning;
use crate::util::backoff::random;
use crate::wire::{Endpoint, Hello, PeerClient, PeerKind, Security};
use bytes::Bytes;
use futures::future::{BoxFuture, select};
use futures::stream::{BoxStream, Stream};
use futures::{FutureExt, select_biased};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use sync_wrapper::SyncWrapper;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The number that identifies each kind of message on the wire. A number is never reused.
pub(crate) mod method {
    pub(crate) const APPEND: u16 = 1;
    pub(crate) const VOTE: u16 = 2;
    pub(crate) const PRE_VOTE: u16 = 3;
    pub(crate) const TRANSFER: u16 = 4;
    /// `transfer u64 | bytes u64`: begins a snapshot with this id and approximate size. The receiver drops an
    /// unfinished snapshot of the same sender. It refuses the new one if its disk has too little free space.
    pub(crate) const SNAPSHOT_BEGIN: u16 = 5;
    /// `offset u64 | bytes`: the next chunk of a snapshot, and its byte offset in the snapshot.
    pub(crate) const SNAPSHOT_CHUNK: u16 = 6;
    /// `vote`: validates and installs the snapshot.
    pub(crate) const SNAPSHOT_END: u16 = 7;
    /// Requests the hash checkpoints of a member: the hashes of its state at recent log indexes.
    pub(crate) const HASH_CHECKPOINTS: u16 = 8;
    /// `transfer u64`: asks the called member, leader or not, to begin sending its whole state under this id, so that
    /// the caller can replace its own faulty state (a *repair*). Returns the state's last applied log id. Drops an
    /// unfinished transfer to the same caller.
    pub(crate) const REPAIR_BEGIN: u16 = 9;
    /// `transfer u64 | offset u64`: requests the next bytes of a repair transfer, from `offset` on. An empty answer
    /// marks the end of the state.
    pub(crate) const REPAIR_NEXT: u16 = 10;
    /// `transfer u64`: requests how many bytes of a snapshot have arrived. `none` if the receiver does not know the
    /// transfer.
    pub(crate) const SNAPSHOT_RESUME: u16 = 11;
    /// `term u64`: sent by the new leader of `term`. Asks how long ago the called member last acknowledged a leader of
    /// an earlier term.
    pub(crate) const LAST_LEADER: u16 = 12;
    /// `clocks`: what the leader knows about the members' wall clocks. Asks for the called member's wall clock, in
    /// microseconds since 1970. From level 7 on.
    pub(crate) const CLOCK: u16 = 13;
}

/// The rate in bytes per second below which a snapshot makes no pauses, and the default limit of a repair. At this rate
/// a gigabyte takes a minute. The rate is an
/// eighth of the bandwidth of a 1 Gbit/s connection or of an ordinary disk. The remaining bandwidth is enough for
/// normal writes, and a sync waits for the disk to write at most one chunk of the snapshot.
pub(crate) const SNAPSHOT_RATE: NonZeroU64 = NonZeroU64::new(16 << 20).expect("it is not zero");
/// The prefix of the receiver's error text for a damaged snapshot.
pub(crate) const DAMAGED: &str = "rows of a snapshot: ";
/// How long the sender tries to resume a snapshot after its connection broke. The time is limited because the sender's
/// open view keeps database pages from being reused.
const RESUME_LIMIT: Duration = Duration::from_secs(30);
/// The slowest supported connection between members, in bytes per second: one megabit.
const SLOWEST: f64 = 128.0 * 1024.0;
/// The maximum factor by which timeouts are extended after calls that have timed out.
const TIMEOUT_FACTOR_MAX: u32 = 64;
/// The timeout of a heartbeat. openraft sends the next one only after an answer or an error. If a
/// connection breaks unnoticed, this leaves the leader one interval of its lease to connect again.
const HEARTBEAT_TIMEOUT_INTERVALS: u32 = 3;
/// The time limit for a call that carries one chunk.
pub(crate) const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for one `SNAPSHOT_END` call. The sender repeats the call until `INSTALL_LIMIT` has passed. If the
/// connection has broken unnoticed, the receiver stays without its snapshot for this long.
const INSTALL_TIMEOUT: Duration = CHUNK_TIMEOUT;
/// The time limit for the validation and installation of a snapshot. Without it, a receiver that hangs would block the
/// sender for ever.
const INSTALL_LIMIT: Duration = Duration::from_secs(1800);

/// openraft's network factory: creates this member's connections to the other members.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    identity: Identity,
    timing: Timing,
    security: Security,
    addresses: Addresses,
    refusals: Refusals,
    connection_log: ConnectionLog,
    level: GroupLevel,
    source: SnapshotSource,
    group_commit: GroupCommit,
    pub(crate) reversions: Reversions,
    pub(crate) spares: SpareConnections,
}

/// The state and the rate limiter that all outgoing snapshots of this member share.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotSource {
    /// All snapshots together are limited to one rate.
    pub(crate) rate_limiter: RateLimiter,
    /// Whether the application has set that rate. Otherwise it is only a minimum.
    pub(crate) is_rate_fixed: bool,
    /// The state that the snapshots are read from.
    pub(crate) state: Arc<State>,
}

impl Network {
    pub(crate) fn new(
        identity: Identity,
        timing: Timing,
        (security, addresses): (Security, Addresses),
        (refusals, connection_log, level): (Refusals, ConnectionLog, GroupLevel),
        source: SnapshotSource,
    ) -> Self {
        Self {
            identity,
            timing,
            security,
            addresses,
            refusals,
            connection_log,
            level,
            source,
            group_commit: GroupCommit::default(),
            reversions: Reversions::default(),
            spares: SpareConnections::new(timing.election_max()),
        }
    }

    /// The shared `GroupCommit`, which batches the leader's writes. Connections ask it whether more entries are coming.
    pub(crate) fn group_commit(&self) -> GroupCommit {
        self.group_commit.clone()
    }

    fn connection(&self, kind: PeerKind, target: u64, peer: &Peer) -> PeerConnection {
        let (own, level) = (self.identity, self.level.clone());
        let endpoint = move || level.endpoint(own);
        let spare = (kind == PeerKind::Raft).then(|| self.spares.take(target, peer)).flatten();
        let client = spare.unwrap_or_else(|| {
            client(kind, (own, endpoint), self.timing, self.security.clone(), (target, peer))
        });
        let mut addresses = self.addresses.changes();
        addresses.mark_changed();
        PeerConnection {
            client,
            addresses,
            target,
            peer: peer.clone(),
            network: self.clone(),
            timeout_min: self.timing.election_max(),
            timeout_factor: 1,
            transfer: None,
        }
    }
}

/// Creates a client for calls of one kind to one member. The handshake sends both identities, and the member refuses a
/// wrong target. Before each connection, `endpoint` is called to get this member's current handshake data.
pub(crate) fn client(
    kind: PeerKind,
    (own, endpoint): (Identity, impl Fn() -> Endpoint + Send + Sync + 'static),
    timing: Timing,
    security: Security,
    (target, peer): (u64, &Peer),
) -> PeerClient {
    let hello = hello(own, timing, target, peer.incarnation);
    let introduce = Arc::new(move || (endpoint(), hello.clone()));
    PeerClient::new(kind, peer.address.clone(), security, introduce)
}

/// Builds the handshake message for a connection to member `to`: both identities, and this member's timing.
pub(crate) fn hello(identity: Identity, timing: Timing, to: u64, to_incarnation: u64) -> Hello {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    Hello {
        from: identity.node,
        to,
        from_incarnation: identity.incarnation,
        to_incarnation,
        heartbeat_ms: millis(timing.heartbeat),
        election_min_ms: millis(timing.election_min()),
        election_max_ms: millis(timing.election_max()),
        lease_reads: false,
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: u64, node: &Peer) -> PeerConnection {
        self.connection(PeerKind::Raft, target, node)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> PeerConnection {
        let timeout_min = self.timing.heartbeat * HEARTBEAT_TIMEOUT_INTERVALS;
        PeerConnection { timeout_min, ..self.connection(PeerKind::Raft, target, node) }
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Peer) -> PeerConnection {
        self.connection(PeerKind::Snapshot, target, node)
    }
}

/// A connection to one member. It is opened at the first use, and again after it broke.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    client: PeerClient,
    addresses: watch::Receiver<AddressTable>,
    target: u64,
    peer: Peer,
    /// What all connections of this member share.
    network: Network,
    /// The timeout of a small message.
    timeout_min: Duration,
    /// Multiplies the timeout of large messages. It doubles after a call has timed out, and halves after a fast answer.
    timeout_factor: u32,
    transfer: Option<SnapshotTransfer>,
}

/// An unfinished transfer of a snapshot.
///
/// openraft cancels a transfer whenever the leader's lease ends, and begins another one later. If
/// the leader needs the receiver for its quorum and their connection is poor, no transfer would
/// ever complete. Such a leader commits nothing, so its next snapshot equals the cancelled one, and
/// this transfer is continued instead.
#[derive(Debug)]
struct SnapshotTransfer {
    /// The leader's vote, and the last log id of the snapshot.
    of: (Vote, Option<LogId>),
    sending: SyncWrapper<BoxFuture<'static, Result<Vote, Error>>>,
}

impl PeerConnection {
    fn state(&self) -> &Arc<State> {
        &self.network.source.state
    }

    /// Dials the member at another address from now on, if it has moved.
    fn follow_address(&mut self) {
        if self.addresses.has_changed().unwrap_or(false) {
            self.peer.address = self.addresses.borrow_and_update().of(&self.peer);
            self.client.move_to(self.peer.address.clone());
        }
    }

    async fn call<Q: Layout, A: Layout>(
        &mut self,
        method: u16,
        request: &Q,
        option: &RPCOption,
    ) -> Result<A, RPCError<Types>> {
        self.follow_address();
        let mut body = Vec::with_capacity(request.size_hint());
        request.write(&mut body);
        let body = Bytes::from(body);
        // Extend openraft's timeout, which is only one heartbeat. A large message takes longer on a
        // slow disk or connection, and would otherwise time out and be sent again for ever.
        let least = option.hard_ttl().max(self.timeout_min);
        let transmission = Duration::from_secs_f64(body.len() as f64 / SLOWEST);
        let timeout = (least * self.timeout_factor).min(least + transmission);
        let sent = Instant::now();
        failpoint(Failpoint::PeerCall);
        let sent_bytes = body.len() as u64;
        let mut has_ended = self.state().have_calls_ended.subscribe();
        let called = async {
            // The next append continues a slow attempt to connect. Any other message has a client
            // of its own, and its timeout would end the attempt.
            if method != method::APPEND {
                self.client.open().await?;
            }
            self.client.call(method, body, timeout).await
        };
        let answer = futures::select_biased! {
            answer = called.fuse() => answer,
            () = has_ended.wait_for(|it| *it).map(drop) => Err(Reason::Closed.into()),
        };
        if let Ok(answer) = &answer {
            self.state().metrics.count(Count::PeerSent, sent_bytes);
            self.state().metrics.count(Count::PeerReceived, answer.len() as u64);
        }
        self.timeout_factor = match &answer {
            Err(error) if matches!(error.reason(), Reason::DeadlinePassed { .. }) => {
                (self.timeout_factor * 2).min(TIMEOUT_FACTOR_MAX)
            }
            Ok(_) if sent.elapsed() < timeout / 4 => (self.timeout_factor / 2).max(1),
            _ => self.timeout_factor,
        };
        failpoint(Failpoint::PeerAnswered);
        self.network.refusals.note(self.target, &answer);
        self.network.connection_log.called(self.target, &self.peer, &answer);
        self.network.level.note(self.target, answer.is_ok().then(|| self.client.level()));
        self.client.require_level(self.network.level.current());
        answer.and_then(read_answer).map_err(|error| rpc_error(&error))
    }

    /// Asks for a vote or a pre-vote. openraft then drops `self`, so its connection is saved in `spares` for reuse.
    fn ask_for_vote<'a>(
        &'a mut self,
        method: u16,
        request: &'a VoteRequest<Types>,
        option: &'a RPCOption,
    ) -> BoxFuture<'a, Result<VoteResponse<Types>, RPCError<Types>>> {
        Box::pin(async move {
            self.follow_address();
            let mut _dial = None;
            if method == method::PRE_VOTE && !self.client.is_open() {
                let dial =
                    self.network.spares.begin_dial(self.target, self.network.timing.heartbeat);
                _dial = Some(dial.ok_or_else(|| not_sent("an earlier pre-vote is connecting"))?);
            }
            let (request, mut other) = (&VoteCall::new(request), self.client.another());
            let answer = {
                // A new leader needs two connections, for entries and heartbeats. Open the second
                // one during the vote.
                let ahead = pin!(async {
                    if method == method::VOTE {
                        _ = other.open().await;
                    }
                    std::future::pending().await
                });
                select(pin!(self.call(method, request, option)), ahead).await.factor_first().0?
            };
            let (target, unused) = ((self.target, self.peer.clone()), self.client.another());
            self.network.spares.put(target.clone(), std::mem::replace(&mut self.client, unused));
            if method == method::VOTE {
                self.network.spares.put(target, other);
            }
            Ok(answer)
        })
    }

    /// Fails on purpose if the message contains entries that the leader wants to purge because its own log is too
    /// large. openraft does not purge entries while it is sending them to a follower, so the failure lets the purge
    /// proceed. The follower then gets a snapshot.
    fn check_not_purged(&self, rpc: &AppendEntriesRequest<Types>) -> Result<(), RPCError<Types>> {
        let before = rpc.prev_log_id.as_ref().map_or(0, |id| id.index);
        let cut = self.state().log_cut.load(Ordering::Relaxed);
        if rpc.entries.is_empty() || before >= cut {
            return Ok(());
        }
        tracing::debug!(
            to = self.target,
            before,
            cut,
            "the log is purged although a member still needs it"
        );
        Err(not_sent("the entries that this member lacks are about to be purged"))
    }

    /// Like [`Self::send`], but continues the transfer of a cancelled call with the same snapshot.
    async fn send_or_continue(&mut self, vote: Vote, snapshot: SnapshotOf) -> Result<Vote, Error> {
        let of = (vote, snapshot.meta.last_log_id);
        self.transfer.take_if(|transfer| transfer.of != of);
        let transfer = self.transfer.get_or_insert_with(|| {
            let mut connection =
                self.network.connection(PeerKind::Snapshot, self.target, &self.peer);
            let sending = async move { connection.send(vote, snapshot).await };
            SnapshotTransfer { of, sending: SyncWrapper::new(sending.boxed()) }
        });
        let sent = transfer.sending.get_mut().await;
        self.transfer = None;
        sent
    }

    /// Sends a snapshot in chunks, has the receiver install it, and returns the receiver's vote.
    fn send(&mut self, vote: Vote, snapshot: SnapshotOf) -> BoxFuture<'_, Result<Vote, Error>> {
        Box::pin(async move {
            let SnapshotData::View(view) = snapshot.snapshot else {
                return Err(Fault::assertion("a received snapshot is installed, not sent").into());
            };
            let message = self.network.reversions.begin(vote, self.target);
            self.network.reversions.check(&message)?;
            let at = snapshot.meta.last_log_id.as_ref().map(position);
            self.follow_address();
            failpoint(Failpoint::SnapshotSend);
            let sending = self.state().sending.begin();
            let transfer = random();
            let begin = [transfer.to_bytes(), self.state().bytes_of_rows().to_bytes()].concat();
            let begun = self.client.call(method::SNAPSHOT_BEGIN, begin.into(), CHUNK_TIMEOUT).await;
            if let Err(error) = begun {
                // `TooManyRequests` means that the receiver lacks disk space or file descriptors.
                // Pause before returning the error: openraft would retry at once, and each new
                // snapshot costs this member a flush.
                if *error.reason() == Reason::TooManyRequests {
                    // Drop the view before the pause, so that it blocks neither page reuse nor the
                    // purge of the log.
                    drop((sending, view));
                    sleep(tuning().snapshot_retry_pause).await;
                }
                return Err(error);
            }
            tracing::debug!(to = self.target, ?at, "sending a snapshot");
            let mut reader = SnapshotReader::new(*view);
            let (mut offset, mut progress) = (0u64, self.state().transfer(&reader)?);
            let own = self.network.identity.node;
            let rate_limiter = self.network.source.rate_limiter.clone();
            loop {
                let (began, applied) = (Instant::now(), self.state().progress().applied);
                let sent = (offset, reader.store().bytes()?);
                if let Err(reason) = progress.check(&rate_limiter, sent, sending.all()) {
                    // Drop the view before the pause, so that LMDB can reuse its pages during the
                    // next attempt.
                    drop((sending, reader));
                    sleep(tuning().snapshot_retry_pause).await;
                    return Err(reason.into());
                }
                // Reading can wait for the disk, and can skip many removed rows. Use a blocking
                // thread, so that the read does not delay heartbeats.
                let read = run_blocking(move || {
                    let chunk = reader.next_chunk(tuning().snapshot_chunk_bytes);
                    (reader, chunk)
                });
                let chunk;
                (reader, chunk) = read.await?;
                // A read error means that this member's own tables are damaged. Report that to the
                // state, because openraft would treat the returned error as a failed connection and
                // only retry.
                let chunk = chunk.map_err(|fault| self.state().report_damage(fault, &[own]))?;
                let Some(chunk) = chunk else { break };
                self.send_chunk(transfer, offset, &chunk).await?;
                self.state().metrics.count(Count::PeerSent, chunk.len() as u64);
                offset += chunk.len() as u64;
                if self.network.source.is_rate_fixed {
                    rate_limiter.after(chunk.len()).await;
                } else if self.state().progress().applied != applied {
                    sleep(rate_limiter.pause_beside_writes(chunk.len(), began.elapsed())).await;
                }
            }
            // Close the view before the receiver validates the snapshot, because the view keeps
            // pages from being reused.
            drop(reader);
            failpoint(Failpoint::SnapshotSent);
            let answer = self.end(vote).await?;
            if answer == vote {
                self.network
                    .reversions
                    .end(&message, &FollowerLog::Has(snapshot.meta.last_log_id))?;
                if at.is_some_and(|at| self.state().is_log_purged_after(at.index)) {
                    tracing::warn!(
                        to = self.target,
                        "the member needs another snapshot, because the group has written more \
                         during the last one than its log keeps: raise or remove `snapshot_rate`, \
                         give the member a faster disk or connection, or write less"
                    );
                }
            }
            Ok(answer)
        })
    }

    /// Ends a transfer: the receiver validates and installs the snapshot. This can take longer than the timeout of a
    /// call. The call is then repeated, and the receiver continues its work meanwhile.
    async fn end(&mut self, vote: Vote) -> Result<Vote, Error> {
        let begun = Instant::now();
        let mut heard = begun;
        loop {
            let ended = self.client.call(method::SNAPSHOT_END, vote.to_bytes(), INSTALL_TIMEOUT);
            let error = match ended.await {
                Ok(answer) => return read_answer(answer),
                Err(error) if !is_lost(&error) => return Err(self.refused(error)),
                Err(error) => error,
            };
            if matches!(error.reason(), Reason::DeadlinePassed { .. }) {
                heard = Instant::now();
            }
            if heard.elapsed() > RESUME_LIMIT || begun.elapsed() > INSTALL_LIMIT {
                return Err(error);
            }
            sleep(self.network.timing.heartbeat).await;
        }
    }

    /// Returns the receiver's error unchanged. If it reports a damaged snapshot, also requests an integrity scan of
    /// this member's own tables, where the damage may come from: while sending, this member has verified only the
    /// checksum of each row, which does not reveal missing or duplicated rows.
    fn refused(&self, error: Error) -> Error {
        if matches!(error.reason(), Reason::Malformed { what } if what.starts_with(DAMAGED)) {
            self.state().request_scan();
        }
        error
    }

    /// Sends a chunk. If the connection fails before the chunk has arrived, sends the chunk again over a new
    /// connection.
    async fn send_chunk(&mut self, transfer: u64, offset: u64, chunk: &Bytes) -> Result<(), Error> {
        let message = Bytes::from([&offset.to_bytes()[..], chunk].concat());
        let begun = Instant::now();
        loop {
            failpoint(Failpoint::SnapshotSendsChunk);
            let sent = self.client.call(method::SNAPSHOT_CHUNK, message.clone(), CHUNK_TIMEOUT);
            let error = match sent.await {
                Ok(_) => return Ok(()),
                Err(error) if !is_lost(&error) => return Err(self.refused(error)),
                Err(error) => error,
            };
            // Ask whether the chunk has arrived before sending it again.
            match self.received(transfer, begun + RESUME_LIMIT).await {
                Some(received) if received == offset + chunk.len() as u64 => return Ok(()),
                Some(received) if received == offset && begun.elapsed() < RESUME_LIMIT => {}
                _ => return Err(error),
            }
        }
    }

    /// Asks how many bytes of a transfer have arrived. Returns `None` if the receiver does not know the transfer, or
    /// does not answer in time.
    async fn received(&mut self, transfer: u64, until: Instant) -> Option<u64> {
        while Instant::now() < until {
            sleep(self.network.timing.heartbeat).await;
            failpoint(Failpoint::SnapshotResumes);
            let asked =
                self.client.call(method::SNAPSHOT_RESUME, transfer.to_bytes(), CHUNK_TIMEOUT);
            match asked.await {
                Ok(answer) => return read_answer(answer).ok()?,
                Err(error) if is_lost(&error) => {}
                Err(_) => return None,
            }
        }
        None
    }
}

/// Whether the connection has failed, as opposed to a refusal by the receiver.
fn is_lost(error: &Error) -> bool {
    matches!(
        error.reason(),
        Reason::ConnectionLost | Reason::Unreachable { .. } | Reason::DeadlinePassed { .. }
    )
}

pub(crate) fn read_answer<A: Layout>(bytes: Bytes) -> Result<A, Error> {
    A::from_bytes(bytes).map_err(|_| malformed_answer())
}

fn malformed_answer() -> Error {
    Reason::Malformed { what: "answer of a member".to_owned() }.into()
}

/// Turns the error of a call into openraft's error type. A timeout becomes `Network`, which openraft retries at once.
/// Any other error becomes `Unreachable`, after which openraft pauses before the next call.
fn rpc_error(error: &Error) -> RPCError<Types> {
    match error.reason() {
        Reason::DeadlinePassed { .. } => RPCError::Network(NetworkError::new(error)),
        _ => RPCError::Unreachable(Unreachable::new(error)),
    }
}

fn not_sent(why: &str) -> RPCError<Types> {
    rpc_error(&Reason::Unreachable { detail: why.to_owned() }.into())
}

type AppendAnswers<'s> = BoxFuture<
    's,
    Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
>;

impl RaftNetworkV2<Types> for PeerConnection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        audible(async {
            self.check_not_purged(&rpc)?;
            let sent = self.network.reversions.begin(rpc.vote, self.target);
            let answer: AppendAnswer = self.call(method::APPEND, &rpc, &option).await?;
            let result = answer.result_of(&rpc).map_err(|_| rpc_error(&malformed_answer()))?;
            let log = match result {
                Ok(last) => FollowerLog::Has(last),
                Err(AppendError::Conflict { log_id, .. }) => FollowerLog::Lacks(log_id),
                Err(AppendError::HigherVote(_)) => return Ok(result),
            };
            self.network.reversions.end(&sent, &log).map_err(|error| rpc_error(&error))?;
            Ok(result)
        })
        .await
    }

    fn stream_append<'s, S>(&'s mut self, appends: S, option: RPCOption) -> AppendAnswers<'s>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let appends = delaying_commits(self.network.group_commit.clone(), appends);
        stream_append_sequential(self, Box::pin(appends), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        audible(self.ask_for_vote(method::VOTE, &rpc, &option)).await
    }

    // The default implementation would grant the pre-vote without asking the member.
    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        audible(self.ask_for_vote(method::PRE_VOTE, &rpc, &option)).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sent = audible(async {
            let began = Instant::now();
            let sent = self.send_or_continue(vote, snapshot).await;
            if sent.is_ok() {
                self.state().metrics.count(Count::SnapshotsSent, 1);
                self.state().metrics.time(Timed::SnapshotSend, began.elapsed());
            }
            self.network.connection_log.sent_snapshot(self.target, &sent);
            sent
        });
        select_biased! {
            vote = sent.fuse() => {
                vote.map(SnapshotResponse::new).map_err(|error| rpc_error(&error).into())
            }
            closed = cancel.fuse() => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let accepted: bool = audible(self.call(method::TRANSFER, &req, &option)).await?;
        if accepted {
            return Ok(Ok(()));
        }
        let refused = Error::from(Reason::LeaderChanged);
        Err(RPCError::Unreachable(Unreachable::new(&refused)))
    }
}

#[cfg(test)]
mod tests;
