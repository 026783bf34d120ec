//! Handles the messages of other members: the server side of [`crate::raft::replication::network`].
//!
//! A message is refused if its vote does not name the member at the other end of the connection. Raft messages do not
//! name their receiver, so the handshake checks the receiver's id. Without these checks, a wrong address could make the
//! vote of one member count as that of another.

mod incoming_snapshots;

use super::context::MemberContext;
use super::space::quota::RESERVE_MIN;
use crate::codec::layout::{Input, Layout};
use crate::error::{Error, Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb;
use crate::logging::LoggedCondition;
use crate::mvcc::{ANOTHER_VERSION, LoadError};
use crate::raft::calls;
use crate::raft::format::{AppendAnswer, VoteCall};
use crate::raft::group_clock::{GroupClock, SharedClock};
use crate::raft::rate_limit::CountGuard;
use crate::raft::replication::network::{CHUNK_TIMEOUT, DAMAGED, method};
use crate::raft::state::draft::{Draft, Loaded};
use crate::raft::state::hash_checkpoints::Verdict;
use crate::raft::state::state_machine::{ReceivedState, SnapshotData, SnapshotMetaOf, meta};
use crate::raft::{EntryPayload, Types, Vote, drop_in_background, run_blocking};
use crate::telemetry::metrics::names::Count;
use crate::util::poison::IgnorePoison;
use crate::wire::{Hello, PeerKind, PreambleStatus};
use bytes::Bytes;
use futures::FutureExt;
use incoming_snapshots::{IncomingSnapshot, IncomingSnapshots};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use openraft::storage::Snapshot;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long an incoming snapshot waits for a running defragmentation to stop. The wait must be shorter than the
/// sender's time limit for a call.
const DEFRAGMENTATION_WAIT_MAX: Duration = CHUNK_TIMEOUT.checked_div(2).expect("by two");

/// Answers the messages of other members.
#[derive(Debug)]
pub(crate) struct PeerServer {
    context: Arc<MemberContext>,
    /// Whether this member must get its first state from a snapshot, because it has joined a group that began with a
    /// restored backup. The log does not contain the restored data, so applying the log to an empty state would give a
    /// wrong result. This member therefore refuses the first entry until the leader has purged it and sends a snapshot.
    needs_snapshot: bool,
    /// The snapshots that are being received, one for each sender.
    snapshots: IncomingSnapshots,
    /// Rate-limits the warning that a snapshot was refused because the disk has too little free space.
    full: Mutex<LoggedCondition>,
    /// Rate-limits the warning that the process has too few file descriptors for a snapshot.
    short: Mutex<LoggedCondition>,
}

impl PeerServer {
    pub(crate) fn new(context: Arc<MemberContext>) -> Self {
        let needs_snapshot = context.bootstrap.has_joined() && context.bootstrap.began_restored();
        let snapshots = IncomingSnapshots::default();
        let [full, short] = [(); 2].map(|()| Mutex::new(LoggedCondition::new(Duration::ZERO)));
        Self { context, needs_snapshot, snapshots, full, short }
    }

    /// Checks the handshake of another member.
    pub(crate) fn hello(&self, hello: &Hello) -> PreambleStatus {
        let (own, timing) = (self.context.identity, self.context.timing);
        let expected = crate::raft::replication::network::hello(
            own,
            timing,
            hello.from,
            hello.from_incarnation,
        );
        let timing_is_equal =
            (expected.heartbeat_ms, expected.election_min_ms, expected.election_max_ms)
                == (hello.heartbeat_ms, hello.election_min_ms, hello.election_max_ms);
        // Look up the caller's incarnation (the random id of its data directory) in the committed membership only. A
        // deposed leader may have left an uncommitted entry that gives the caller's member id another incarnation. If
        // that entry counted, this member could refuse the current leader, which could then never overwrite the entry.
        let members = self.context.committed();
        let known = members.membership().get_node(&hello.from).map(|peer| peer.incarnation);
        // Before the first log entry there is no membership, so use the record of the group's founders.
        let known = known.or_else(|| self.context.bootstrap.incarnation(hello.from));
        let is = |claimed: u64, actual: u64| claimed == 0 || claimed == actual;
        let known_is = |claimed: u64| known.is_none_or(|incarnation| incarnation == claimed);
        if hello.to != own.node {
            PreambleStatus::WrongTarget
        } else if self.context.is_removed(hello.from) {
            PreambleStatus::CallerRemoved
        } else if !is(hello.to_incarnation, own.incarnation) || !known_is(hello.from_incarnation) {
            PreambleStatus::IncarnationRefused
        } else if !timing_is_equal || hello.lease_reads {
            PreambleStatus::TimingDiffers
        } else {
            PreambleStatus::Ok
        }
    }

    /// Answers one message. The messages of one connection arrive one after another.
    pub(crate) async fn call(
        self: Arc<Self>,
        kind: PeerKind,
        from: u64,
        number: u16,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        if kind == PeerKind::Snapshot {
            self.context.leader.note_snapshot();
        }
        let metrics = &self.context.state.metrics;
        metrics.count(Count::PeerReceived, body.len() as u64);
        let answer = match (kind, number) {
            (PeerKind::Raft, method::APPEND) => self.append(from, body).await,
            // Box the large future that handles rare messages. Otherwise the future of each append would be as large.
            _ => self.rare_call(kind, from, number, body).boxed().await,
        };
        answer.inspect(|answer| metrics.count(Count::PeerSent, answer.len() as u64))
    }

    async fn rare_call(
        self: &Arc<Self>,
        kind: PeerKind,
        from: u64,
        number: u16,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        match (kind, number) {
            (PeerKind::Raft, method::VOTE) => self.vote(from, body, false).await,
            (PeerKind::Raft, method::PRE_VOTE) => self.vote(from, body, true).await,
            (PeerKind::Raft, method::TRANSFER) => self.transfer(from, body).await,
            (PeerKind::Raft, method::HASH_CHECKPOINTS) => self.hash_checkpoints(&body),
            (PeerKind::Raft, method::LAST_LEADER) => self.last_leader(body).await,
            (PeerKind::Raft, method::CLOCK) => self.clock(from, body),
            (PeerKind::Snapshot, method::REPAIR_BEGIN) => {
                self.begin_repair_source(from, body).await
            }
            (PeerKind::Snapshot, method::REPAIR_NEXT) => self.next_repair_chunk(from, body).await,
            (PeerKind::Snapshot, method::SNAPSHOT_BEGIN) => self.begin(from, body).await,
            (PeerKind::Snapshot, method::SNAPSHOT_CHUNK) => self.chunk(from, body).await,
            (PeerKind::Snapshot, method::SNAPSHOT_RESUME) => self.resume(from, body).await,
            (PeerKind::Snapshot, method::SNAPSHOT_END) => self.end(from, body).await,
            _ => Err(malformed("method")),
        }
    }

    async fn append(&self, from: u64, body: Bytes) -> Result<Bytes, Error> {
        let request: AppendEntriesRequest<Types> = read(body)?;
        speaks_for(from, &request.vote)?;
        self.check_levels(&request)?;
        let sent =
            request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        self.context.contradiction.check(
            &self.context,
            &request.vote,
            sent,
            request.leader_commit,
        )?;
        if let Some(committed) = request.leader_commit {
            self.context.observation.vitals.note_committed(committed.index);
        }
        if self.needs_snapshot && request.prev_log_id.is_none() && !request.entries.is_empty() {
            return Err(Reason::Starting.into());
        }
        self.context.leader.note_message(from, request.vote.leader_id.term);
        if let Some(idle) = self.snapshots.take_idle() {
            drop_in_background(idle);
        }
        failpoint(Failpoint::PeerAsked);
        let (last, is_heartbeat) = (request.last_log_id(), request.entries.is_empty());
        let result = calls::append_entries(&self.context.raft, request).await;
        if is_heartbeat && result.is_ok() && self.context.log_stall().is_some() {
            self.wait_for_log().boxed().await?;
        }
        failpoint(Failpoint::PeerAnswers);
        Ok(AppendAnswer::new(&result.map_err(|_| self.context.stopped())?, last).to_bytes())
    }

    /// Delays the answer to a heartbeat until the log's disk works again, or fails.
    ///
    /// openraft answers heartbeats without the disk. But a member with a stalled log helps to
    /// commit nothing, so the leader must see it as silent, and give its vote to another member.
    async fn wait_for_log(&self) -> Result<(), Error> {
        let (began, timing) = (Instant::now(), self.context.timing);
        while self.context.log_stall().is_some() {
            if began.elapsed() > timing.patience() {
                return Err(Reason::DeadlinePassed { waited: began.elapsed() }.into());
            }
            sleep(timing.heartbeat / 4).await;
        }
        Ok(())
    }

    /// Refuses an entry that raises the group's format level (the version of its log and message formats) above what
    /// this member supports. With such an entry in its log the member could not start again, even if the group never
    /// commits the entry.
    fn check_levels(&self, request: &AppendEntriesRequest<Types>) -> Result<(), Error> {
        let highest = self.context.level.highest();
        for entry in &request.entries {
            if let EntryPayload::Normal(payload) = &entry.payload
                && let Some(level) = payload.proposal.raised_level()
                && level > highest
            {
                let detail = format!(
                    "the group raises its formats to level {level}, and this member supports them up to {highest}: \
                     start a newer version there"
                );
                return Err(Reason::VersionsDiffer { detail }.into());
            }
        }
        Ok(())
    }

    async fn vote(&self, from: u64, body: Bytes, pre_vote: bool) -> Result<Bytes, Error> {
        let request: VoteCall = read(body)?;
        speaks_for(from, &request.vote)?;
        // Check again after the handshake: the candidate may have been removed since it opened this connection.
        if self.context.is_removed(from) {
            return Err(Reason::MemberRemoved { node: from.into() }.into());
        }
        // The candidate is the successor in a hand-over of the leadership. Record the hand-over here as well as in
        // `transfer`, because this vote request can arrive before the old leader's own message.
        if request.is_hand_over {
            self.context.leader.note_hand_over(request.vote.leader_id.term.saturating_sub(1));
        }
        // Probe the leader now: this member grants the pre-vote only if it too finds the leader unreachable.
        if pre_vote {
            self.context.leader.request_probe();
        }
        let raft = &self.context.raft;
        let own = raft.server_metrics().borrow_watched().vote;
        // A leader that campaigns for a later term has stopped leading. Its lease would only delay
        // the election after a restart of all members. But if that leader still sends heartbeats,
        // the request is a late one from before its election.
        let is_of_leader = own.committed && own.leader_id.node_id == from;
        let is_later = request.vote.leader_id > own.leader_id;
        if is_of_leader && is_later && self.context.leader.is_silent(from) {
            let _ = calls::disable_lease(raft, own).await;
        }
        let answer = calls::vote(raft, request.request(own), pre_vote).await;
        answer.map(|answer| answer.to_bytes()).map_err(|_| self.context.stopped())
    }

    async fn transfer(&self, from: u64, body: Bytes) -> Result<Bytes, Error> {
        let request: TransferLeaderRequest<Types> = read(body)?;
        speaks_for(from, request.from_leader())?;
        failpoint(Failpoint::HandOverArrives);
        self.context.leader.note_hand_over(request.from_leader().leader_id.term);
        let answer = calls::handle_transfer_leader(&self.context.raft, request).await;
        answer.map(|accepted| accepted.is_ok().to_bytes()).map_err(|_| self.context.stopped())
    }

    /// Returns the hashes of this member's state at recent log indexes. Fails if this member has failed.
    fn hash_checkpoints(&self, body: &Bytes) -> Result<Bytes, Error> {
        is_empty(body)?;
        self.context.state.check()?;
        Ok(self.context.comparison.report().to_bytes())
    }

    /// Tells a new leader for how long, at least, this member has not acknowledged any leader of an earlier term. A
    /// lease renewal needs a quorum, so the answers give the new leader the latest possible time of any renewal.
    async fn last_leader(&self, body: Bytes) -> Result<Bytes, Error> {
        let term: u64 = read(body)?;
        let mut metrics = self.context.raft.server_metrics();
        let has_voted = async {
            while metrics.borrow_watched().vote.leader_id.term < term {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        // Answer zero if this member has not voted in the new term yet: it can still confirm an earlier leader.
        let silence = match timeout(self.context.timing.heartbeat, has_voted).await {
            Ok(Some(())) => self.context.leader.earlier_silent_for(term),
            Ok(None) | Err(_) => Duration::ZERO,
        };
        Ok(silence.to_bytes())
    }

    /// Tells the leader this member's wall clock, and keeps what the leader knows about all clocks.
    fn clock(&self, from: u64, body: Bytes) -> Result<Bytes, Error> {
        let clocks: Vec<SharedClock> = read(body)?;
        if self.context.leader.current().leader == Some(from) {
            self.context.clock.take_shared(&clocks, self.context.timing.heartbeat);
        }
        Ok(GroupClock::own_time().to_bytes())
    }

    async fn begin_repair_source(&self, from: u64, body: Bytes) -> Result<Bytes, Error> {
        let transfer: u64 = read(body)?;
        failpoint(Failpoint::RepairExportBegins);
        // The member `from` wants to repair its state by copying this member's. Refuse if the members' state hashes
        // differ and no hash has a majority: this member's state may be wrong, and a second copy could give it a
        // majority.
        if matches!(*self.context.comparison.verdict.borrow(), Verdict::Undecided { .. }) {
            return Err(malformed("repair: no majority has the state of this member"));
        }
        let state = &self.context.state;
        let begun =
            state.begin_repair_source(from, transfer).await.map_err(|fault| state.fail(fault))?;
        let at = begun.ok_or_else(|| malformed("repair: this member has applied nothing"))?;
        tracing::info!(to = from, index = at.index, "sending the state for a repair");
        Ok(at.to_bytes())
    }

    async fn next_repair_chunk(self: &Arc<Self>, from: u64, body: Bytes) -> Result<Bytes, Error> {
        failpoint(Failpoint::RepairExportsChunk);
        let (transfer, offset): (u64, u64) = read(body)?;
        self.context.state.check()?;
        let (state, rate_limiter) =
            (Arc::clone(&self.context.state), self.context.rate_limiter.clone());
        let next =
            run_blocking(move || state.repair_sources.next(from, transfer, offset, &rate_limiter))
                .await?;
        let next = match next {
            // This member's own rows are damaged. `report_damage` stops this member, unless the group would then lose
            // its majority. For that decision, count two members as missing: this one, and `from`, which cannot vote
            // before its repair is complete.
            Err(LoadError::Fault(fault)) => {
                let without = [self.context.identity.node, from];
                Err(self.context.state.report_damage(fault, &without))
            }
            next => self.done(next),
        };
        let piece = next.inspect_err(|error| {
            if matches!(error.reason(), Reason::TransferTooSlow { .. }) {
                tracing::warn!(to = from, %error, "sending the state for a repair was stopped");
            }
        })?;
        self.context.rate_limiter.after(piece.len()).await;
        Ok(piece)
    }

    async fn begin(self: &Arc<Self>, from: u64, body: Bytes) -> Result<Bytes, Error> {
        failpoint(Failpoint::SnapshotBegin);
        let (transfer, bytes) = read_begin(body)?;
        // Each sender may have only one unfinished snapshot here, so first drop the snapshot of its earlier transfer.
        let replaced = self.snapshots.replace(from);
        let state = Arc::clone(&self.context.state);
        let pause = self.blocking(move || {
            drop(replaced);
            Ok(state.begin_receiving())
        });
        let pause = pause.await?;
        self.wait_for_defragmentation().await;
        let server = Arc::clone(self);
        let draft = self.blocking(move || {
            let has_space = server.has_space_for(bytes);
            Ok(if has_space { server.new_draft(pause)? } else { None })
        });
        let draft = draft.await?.ok_or(Reason::TooManyRequests)?;
        self.snapshots.put(from, IncomingSnapshot::new(transfer, draft));
        Ok(Bytes::new())
    }

    /// Creates the state into which a snapshot is loaded. `None` while the process has too few file descriptors for it:
    /// the sender tries again after a pause.
    fn new_draft(&self, receiving: CountGuard) -> Result<Option<Draft>, Fault> {
        let draft = self.context.state.draft_in(receiving);
        let mut short = self.short.lock().ignore_poison();
        match draft {
            Err(error) if lmdb::lacks_descriptors(&error) => {
                if short.holds().is_some() {
                    tracing::warn!(%error, "the process has too few file descriptors for a snapshot");
                }
                Ok(None)
            }
            draft => {
                short.ends();
                draft.map(Some)
            }
        }
    }

    /// Whether the disk has free space for a snapshot of `bytes` bytes beside the current state. If not, this member
    /// refuses the snapshot and remains a working voter. If it accepted, it would fail on a full disk during the
    /// transfer, and again after each restart.
    fn has_space_for(&self, bytes: u64) -> bool {
        let Some((disk, _)) = self.context.state.disk() else { return true };
        let needed = bytes.saturating_add(RESERVE_MIN.min(disk.all / 4));
        let mut full = self.full.lock().ignore_poison();
        if disk.left >= needed {
            full.ends();
            return true;
        }
        if full.holds().is_some() {
            let left = disk.left;
            tracing::warn!(left, needed, "the disk has too little free space for a snapshot");
        }
        false
    }

    /// Waits until a running defragmentation has stopped. Its copy of the state takes disk space that the snapshot
    /// needs.
    async fn wait_for_defragmentation(&self) {
        let until = Instant::now() + DEFRAGMENTATION_WAIT_MAX;
        while self.context.state.is_defragmenting() && Instant::now() < until {
            sleep(self.context.timing.heartbeat / 4).await;
        }
    }

    async fn chunk(self: &Arc<Self>, from: u64, body: Bytes) -> Result<Bytes, Error> {
        failpoint(Failpoint::SnapshotChunk);
        let mut input = Input::new(body);
        let offset = u64::read(&mut input).map_err(|_| malformed("snapshot chunk"))?;
        let chunk = input.rest();
        let guard = self
            .snapshots
            .lock(from)
            .await
            .filter(|guard| incoming_snapshots::is_next(guard, offset));
        let guard = guard.ok_or_else(|| malformed("snapshot: a chunk is missing"))?;
        self.blocking(move || incoming_snapshots::push(guard, &chunk)).await?;
        Ok(Bytes::new())
    }

    /// Returns how many bytes of a transfer have arrived, or `None` if the transfer is not known. The sender asks this
    /// after its connection broke.
    async fn resume(&self, from: u64, body: Bytes) -> Result<Bytes, Error> {
        let transfer: u64 = read(body)?;
        let guard = self.snapshots.lock(from).await;
        failpoint(Failpoint::SnapshotResumed);
        Ok(incoming_snapshots::received(guard.as_ref(), transfer).to_bytes())
    }

    async fn end(self: &Arc<Self>, from: u64, body: Bytes) -> Result<Bytes, Error> {
        let vote: Vote = read(body)?;
        speaks_for(from, &vote)?;
        let not_begun = || malformed("snapshot: it was not begun");
        // If this call is a retry, it waits here for the lock until the first call's validation has ended.
        let guard = self.snapshots.lock(from).await.ok_or_else(not_begun)?;
        failpoint(Failpoint::SnapshotEnd);
        let guard = self.blocking(move || incoming_snapshots::finish(guard, finish)).await?;
        let (mut meta, loaded) = self.snapshots.take(from, guard).ok_or_else(not_begun)?;
        let received = ReceivedState::new(loaded);
        if mutant(Mutant::SnapshotWithOtherMeta) {
            // The metadata claims one more entry than the snapshot contains.
            if let Some(last) = &mut meta.last_log_id {
                last.index += 1;
            }
        }
        if meta.last_log_id.is_some_and(|last| last.leader_id > vote.leader_id) {
            return Err(malformed("snapshot: its last entry is of a later leader than its sender"));
        }
        self.context.contradiction.check(
            &self.context,
            &vote,
            std::iter::empty(),
            meta.last_log_id,
        )?;
        failpoint(Failpoint::SnapshotValid);
        self.context.state.metrics.count(Count::SnapshotsReceived, 1);
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Loaded(received) };
        let answer = calls::install_full_snapshot(&self.context.raft, vote, snapshot).await;
        answer.map(|answer| answer.vote.to_bytes()).map_err(|_| self.context.stopped())
    }

    /// Runs disk work on a blocking thread. Malformed data is the sender's mistake and is reported to it. A fault of
    /// this member's disk stops this member.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, LoadError> + Send + 'static,
    ) -> Result<T, Error> {
        match run_blocking(work).await? {
            Err(LoadError::Malformed(what)) if what != ANOTHER_VERSION => {
                Err(malformed(&format!("{DAMAGED}{what}")))
            }
            done => self.done(done),
        }
    }

    fn done<T>(&self, done: Result<T, LoadError>) -> Result<T, Error> {
        match done {
            Ok(done) => Ok(done),
            Err(LoadError::Malformed(what)) => Err(malformed(what)),
            Err(LoadError::Fault(fault)) => Err(self.context.state.fail(fault)),
        }
    }
}

/// Parses the id of a transfer and its approximate size in bytes.
fn read_begin(body: Bytes) -> Result<(u64, u64), Error> {
    Layout::from_bytes(body).map_err(|_| malformed("first message of a snapshot"))
}

/// Validates a received snapshot, and returns it with the metadata for openraft.
fn finish(draft: Draft) -> Result<(SnapshotMetaOf, Loaded), LoadError> {
    let loaded = draft.finish()?;
    // Report an unreadable membership as the sender's mistake, not as a fault of this member's disk. All rows have
    // correct checksums at this point, so the sender has written a membership that this version cannot read.
    let unreadable = |_| LoadError::Malformed("the membership in the snapshot cannot be read");
    Ok((meta(&loaded.view()?).map_err(unreadable)?, loaded))
}

fn read<T: Layout>(body: Bytes) -> Result<T, Error> {
    T::from_bytes(body).map_err(|_| malformed("message of another member"))
}

fn is_empty(body: &Bytes) -> Result<(), Error> {
    if body.is_empty() { Ok(()) } else { Err(malformed("message of another member")) }
}

fn malformed(what: &str) -> Error {
    Reason::Malformed { what: what.to_owned() }.into()
}

pub(crate) fn speaks_for(from: u64, vote: &Vote) -> Result<(), Error> {
    let actual = vote.leader_id.node_id;
    if actual == from {
        return Ok(());
    }
    Err(Reason::NodeMismatch { actual: actual.into(), expected: from.into() }.into())
}

#[cfg(test)]
mod tests;
