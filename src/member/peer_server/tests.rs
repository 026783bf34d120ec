//! Tests of `PeerServer`, which handles the messages of other members. Each test acts as the leader.

use super::*;
use crate::member::bootstrap::{BootstrapState, Founders};
use crate::member::running::{MemberParts, RaftMember};
use crate::mvcc::{self, EntryBody, LogPosition, SnapshotReader};
use crate::raft::LogId;
use crate::raft::config::{History, Quota, Retention, Timing};
use crate::raft::format::log_id;
use crate::raft::group_level::LevelOption;
use crate::raft::identity::{Identity, Records};
use crate::raft::leadership::tracker::LeadershipTerm;
use crate::raft::log::LogStore;
use crate::raft::log::tests::seam::{self, Disk};
use crate::raft::replication::network::SNAPSHOT_RATE;
use crate::raft::replication::process_exits::ProcessExits;
use crate::raft::state::State;
use crate::raft::state::tests::empty_state;
use crate::raft::{Entry, EntryPayload, Membership, Peer};
use crate::wire::Security;
use futures::future::poll_immediate;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::timeout;

const LONG: Duration = Duration::from_secs(20);

fn membership() -> Membership {
    let peers = BTreeMap::from([1, 2, 3].map(|id| (id, Peer::default())));
    Membership::new(vec![BTreeSet::from([1, 2, 3])], peers).unwrap()
}

/// A member that receives only the messages of the test, with the given rate for sending snapshots.
async fn member(dir: &Path, snapshot_rate: NonZeroU64) -> RaftMember {
    let log = LogStore::open(&dir.join("raft"), 64 << 20).unwrap();
    let state = State::open(dir, 64 << 20).unwrap();
    let bootstrap =
        BootstrapState::new(Founders::alone("group"), Records::open(&log).await.unwrap());
    let identity = Identity { group: 1, node: 2, incarnation: 1 };
    let retention = Retention { snapshot_every: 1000, kept: 1000, ..Retention::default() };
    let parts = MemberParts {
        auth: Default::default(),
        listens: true,
        traffic: Default::default(),
        addresses: Default::default(),
        seeds: Vec::new(),
        deployment: None,
        log_dir: None,
        slow_request: Duration::MAX,
        profile: crate::types::MemberProfile::empty(),
        identity,
        timing: Timing::default(),
        quota: Quota::default(),
        history: History::All,
        retention,
        snapshot_rate,
        is_rate_fixed: false,
        client_slots: crate::wire::ClientSlots::new(0),
        log,
        state,
        bootstrap,
        security: Security::Plaintext,
        level: LevelOption::default(),
        exits: ProcessExits::default(),
    };
    RaftMember::start(parts).await.unwrap()
}

/// Starts a member in a new directory, and creates its fake leader with the given `term`.
async fn follower(term: u64) -> (TempDir, RaftMember, FakeLeader) {
    let dir = tempfile::tempdir().unwrap();
    let member = member(dir.path(), SNAPSHOT_RATE).await;
    let leader = FakeLeader::of(&member, term);
    (dir, member, leader)
}

/// The chunks of a snapshot whose last applied entry is `body`, at `position`.
fn snapshot(position: LogPosition, body: EntryBody) -> Vec<Bytes> {
    let (_dir, state) = empty_state();
    state.apply_for_test(&[mvcc::CommittedEntry { position, body }]);
    let flushed = futures::executor::block_on(state.durable_view()).unwrap();
    let mut reader = SnapshotReader::new(flushed);
    std::iter::from_fn(|| reader.next_chunk(1000).unwrap()).collect()
}

/// A fake leader, which sends its messages directly to the `PeerServer` of the member under test.
struct FakeLeader {
    server: Arc<PeerServer>,
    node: u64,
    term: u64,
}

impl FakeLeader {
    /// Creates a fake leader with id 1 and the given `term`, which sends to `member`.
    fn of(member: &RaftMember, term: u64) -> Self {
        Self { server: Arc::new(PeerServer::new(Arc::clone(&member.context))), node: 1, term }
    }

    /// Another fake leader, which sends to the same member.
    fn other(&self, node: u64, term: u64) -> Self {
        Self { server: Arc::clone(&self.server), node, term }
    }

    fn at(&self, index: u64) -> LogPosition {
        LogPosition { term: self.term, node: self.node, index }
    }

    fn vote(&self) -> Vote {
        Vote { leader_id: *log_id(self.at(0)).committed_leader_id(), committed: true }
    }

    fn entry(&self, index: u64) -> Entry {
        let payload = match index {
            0 => EntryPayload::Membership(membership()),
            _ => EntryPayload::Blank,
        };
        Entry::new(log_id(self.at(index)), payload)
    }

    async fn call(&self, kind: PeerKind, number: u16, body: Bytes) -> Bytes {
        let answer = Arc::clone(&self.server).call(kind, self.node, number, body);
        timeout(LONG, answer).await.expect("it ends in time").unwrap()
    }

    /// Sends entries of this leader's term, with the indexes `from..to`.
    async fn append(&self, from: u64, to: u64, committed: Option<u64>) {
        self.append_of(self, from, to, committed).await;
    }

    /// Sends the entries `from..to` with the log ids of the leader `writer`, which may be an earlier leader.
    async fn append_of(&self, writer: &Self, from: u64, to: u64, committed: Option<u64>) {
        let request = AppendEntriesRequest::<Types> {
            vote: self.vote(),
            prev_log_id: from.checked_sub(1).map(|index| log_id(writer.at(index))),
            entries: (from..to).map(|index| writer.entry(index)).collect(),
            leader_commit: committed.map(|index| log_id(writer.at(index))),
        };
        self.call(PeerKind::Raft, method::APPEND, request.to_bytes()).await;
    }

    /// Sends a snapshot whose last entry is at `index`.
    async fn install(&self, index: u64) -> Vote {
        self.install_of(self, index).await
    }

    /// Sends a snapshot whose last entry, at `index`, was written by the leader `writer`.
    async fn install_of(&self, writer: &Self, index: u64) -> Vote {
        self.call(PeerKind::Snapshot, method::SNAPSHOT_BEGIN, begin(1)).await;
        let body = EntryBody::Membership(membership().to_bytes());
        self.send_chunks(&snapshot(writer.at(index), body)).await;
        let answer =
            self.call(PeerKind::Snapshot, method::SNAPSHOT_END, self.vote().to_bytes()).await;
        Vote::from_bytes(answer).unwrap()
    }

    async fn try_call(&self, number: u16, body: Bytes) -> Result<Bytes, Error> {
        let answer = Arc::clone(&self.server).call(PeerKind::Snapshot, self.node, number, body);
        timeout(LONG, answer).await.expect("it ends in time")
    }

    /// Sends the chunks of a snapshot from its start. Returns the offset after the last chunk.
    async fn send_chunks(&self, chunks: &[Bytes]) -> u64 {
        let mut offset = 0;
        for bytes in chunks {
            self.try_call(method::SNAPSHOT_CHUNK, chunk(offset, bytes)).await.unwrap();
            offset += bytes.len() as u64;
        }
        offset
    }

    async fn received(&self, transfer: u64) -> Option<u64> {
        let answer = self.try_call(method::SNAPSHOT_RESUME, transfer.to_bytes()).await;
        Option::<u64>::from_bytes(answer.unwrap()).unwrap()
    }
}

/// The receiver must blame the sender. If it took the bad membership for a fault of its own storage, it would stop.
/// The first message of the transfer of a small snapshot.
fn begin(transfer: u64) -> Bytes {
    (transfer, 4096_u64).to_bytes()
}

#[tokio::test]
async fn a_snapshot_with_an_unreadable_membership_is_refused_as_malformed() {
    let dir = tempfile::tempdir().unwrap();
    let mut draft = State::open_unsynced(dir.path()).draft().unwrap();
    let body = EntryBody::Membership(Bytes::from_static(b"of another version"));
    for chunk in snapshot(LogPosition { term: 1, node: 1, index: 1 }, body) {
        draft.push(&chunk).unwrap();
    }
    let refused = finish(draft).map(drop);
    assert!(matches!(refused, Err(LoadError::Malformed(_))), "{refused:?}");
}

#[tokio::test]
async fn a_late_pre_vote_of_the_leader_does_not_end_its_lease() {
    let (_dir, member, leader) = follower(3).await;
    let began = Instant::now();
    // With a membership, the member would probe the fake leader, and find it unreachable.
    leader.append(0, 0, None).await;
    let vote = Vote::new(4, leader.vote().leader_id.node_id);
    let late = VoteCall { vote, last_log_id: None, is_hand_over: false };
    let answer = leader.call(PeerKind::Raft, method::PRE_VOTE, late.to_bytes()).await;
    let answer: openraft::raft::VoteResponse<Types> = read(answer).unwrap();
    assert!(!answer.vote_granted || began.elapsed() >= member.context.timing.election_min());
}

/// A leader that has lost contact with a member can send it such a snapshot.
#[tokio::test]
async fn a_snapshot_that_is_behind_the_log_keeps_the_later_entries() {
    let (_dir, member, leader) = follower(3).await;
    leader.append(0, 4, None).await;
    assert_eq!(leader.install(2).await, leader.vote());
    assert_eq!(member.context.progress().applied, Some(2));
    // The leader can append after the last entry of the log.
    leader.append(4, 5, Some(4)).await;
    timeout(LONG, member.context.applied(4)).await.expect("it ends in time").unwrap();
}

/// The log id of an entry names the leader that wrote the entry, which need not be the sender of the snapshot.
#[tokio::test]
async fn a_snapshot_that_is_behind_the_log_keeps_the_later_entries_of_an_earlier_leader() {
    let (_dir, member, older) = follower(3).await;
    let leader = older.other(3, 4);
    leader.append_of(&older, 0, 4, None).await;
    assert_eq!(leader.install_of(&older, 2).await, leader.vote());
    assert_eq!(member.context.progress().applied, Some(2));
    // The earlier leader's snapshot is answered with the new leader's vote, which tells it that it was replaced.
    assert_eq!(older.install(3).await, leader.vote());
    leader.append_of(&older, 4, 5, Some(4)).await;
    timeout(LONG, member.context.applied(4)).await.expect("it ends in time").unwrap();
}

/// The leader sends the same snapshot again after the member's restart. The member has nothing to write to its log
/// then, so it would never answer if it waited for a log write before the acknowledgement.
#[tokio::test]
async fn an_installed_snapshot_that_is_sent_again_after_a_restart_is_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let member = member(dir.path(), SNAPSHOT_RATE).await;
        let leader = FakeLeader::of(&member, 3);
        assert_eq!(leader.install(2).await, leader.vote());
        assert_eq!(member.context.progress().applied, Some(2));
        leader.append(3, 3, Some(2)).await;
        drop(leader);
        drop(member.stop(LONG).await);
    }
}

/// The log has entries of a deposed leader that conflict with the snapshot. If they were still on the disk after the
/// installation, a loss of power would leave a log that contradicts the state, and the member could not start.
#[tokio::test]
async fn a_snapshot_is_installed_after_conflicting_entries_are_removed_from_disk() {
    let (dir, member, deposed) = follower(3).await;
    deposed.append(0, 6, Some(0)).await;
    let leader = deposed.other(3, 4);
    // Send an empty append, so that the member writes the new leader's vote before the test stalls the disk.
    leader.append(0, 0, None).await;
    let disk = seam::of(&dir.path().join("raft"));
    disk.set(Disk::Holds);
    let mut install = pin!(leader.install(3));
    let waited = timeout(Duration::from_millis(200), install.as_mut()).await;
    assert!(waited.is_err(), "the installation waits for the log's disk");
    assert_eq!(member.context.progress().applied, Some(0), "nothing was installed");
    disk.set(Disk::Works);
    assert_eq!(install.await, leader.vote());
    assert_eq!(member.context.progress().applied, Some(3));
}

/// A failed member must not take part in the comparison of state hashes, nor send its state to repair another member.
#[tokio::test]
async fn a_member_serves_its_state_hashes_and_repair_data_only_until_it_fails() {
    let (_dir, member, leader) = follower(3).await;
    leader.append(0, 20, Some(19)).await;
    timeout(LONG, member.context.applied(19)).await.expect("it ends in time").unwrap();
    let said = leader.call(PeerKind::Raft, method::HASH_CHECKPOINTS, Bytes::new()).await;
    assert_eq!(said, member.context.comparison.report().to_bytes());
    let report = crate::raft::state::hash_checkpoints::HashReport::from_bytes(said).unwrap();
    assert_eq!(report.quota, member.context.space.quota.0);
    assert_eq!(report.checkpoints, member.context.state.report().checkpoints);
    let at = leader.call(PeerKind::Snapshot, method::REPAIR_BEGIN, 7_u64.to_bytes()).await;
    assert_eq!(LogId::from_bytes(at).unwrap(), log_id(leader.at(19)), "the position of the state");
    let mut draft = member.context.state.draft().unwrap();
    let mut offset = 0u64;
    loop {
        let next = (7_u64, offset).to_bytes();
        let next = leader.call(PeerKind::Snapshot, method::REPAIR_NEXT, next).await;
        if next.is_empty() {
            break;
        }
        offset += next.len() as u64;
        draft.push(&next).unwrap();
    }
    let seeded = draft.finish().unwrap().view().unwrap();
    assert_eq!(
        (seeded.applied().map(|at| at.index), seeded.hash()),
        (Some(19), member.context.state.summary().1)
    );

    let call = async |kind, number, body: &'static [u8]| {
        let answer = Arc::clone(&leader.server).call(kind, 1, number, Bytes::from_static(body));
        timeout(LONG, answer).await.expect("it ends in time").unwrap_err().reason().clone()
    };
    let calls =
        [(PeerKind::Raft, method::HASH_CHECKPOINTS), (PeerKind::Snapshot, method::REPAIR_BEGIN)];
    for (kind, number) in calls {
        let reason = call(kind, number, b"more").await;
        assert!(matches!(reason, Reason::Malformed { .. }), "{reason:?}");
    }
    // Three invalid requests: an unknown transfer id, a wrong offset, and a message that is too short.
    for body in [&[0; 16][..], b"\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x01", b"short"] {
        let reason = call(PeerKind::Snapshot, method::REPAIR_NEXT, body).await;
        assert!(matches!(reason, Reason::Malformed { .. }), "{reason:?}");
    }
    let differs = Reason::StateDiffers { index: 1, own: 1, others: 2 };
    member.context.state.fail(crate::error::Fault::from_reason(differs.clone()));
    for (kind, number) in calls {
        let body: &[u8] = if number == method::HASH_CHECKPOINTS { b"" } else { &[0; 8] };
        assert_eq!(call(kind, number, body).await, differs);
    }
}

/// Snapshots, and states that are sent to repair another member, count towards the same rate limit.
#[tokio::test]
async fn a_state_sent_for_a_repair_shares_the_rate_limit_of_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let member = member(dir.path(), NonZeroU64::new(1 << 20).unwrap()).await;
    let leader = FakeLeader::of(&member, 3);
    leader.append(0, 20, Some(19)).await;
    timeout(LONG, member.context.applied(19)).await.expect("it ends in time").unwrap();
    leader.call(PeerKind::Snapshot, method::REPAIR_BEGIN, 7_u64.to_bytes()).await;
    let begun = Instant::now();
    // Use up the rate limit before the repair's first chunk, as two snapshot chunks for another member would.
    for _ in 0..2 {
        let _ = poll_immediate(pin!(member.context.rate_limiter.after(512 << 10))).await;
    }
    leader.call(PeerKind::Snapshot, method::REPAIR_NEXT, (7_u64, 0_u64).to_bytes()).await;
    assert!(begun.elapsed() >= Duration::from_millis(500), "{:?}", begun.elapsed());
}

/// In a repair, another member replaces its state with a copy of this member's. While the members' state hashes differ
/// and no hash has a majority, this member's state may be wrong, and a second copy could give it a majority.
#[tokio::test]
async fn a_state_is_not_sent_for_a_repair_while_no_hash_has_a_majority() {
    let (_dir, member, leader) = follower(3).await;
    leader.append(0, 4, Some(3)).await;
    timeout(LONG, member.context.applied(3)).await.expect("it ends in time").unwrap();
    let others = Verdict::Others { index: 3, nodes: [1].into() };
    let verdicts = [Verdict::Unknown, Verdict::Equal, Verdict::Undecided { index: 3 }, others];
    for verdict in verdicts {
        member.context.comparison.verdict.send_replace(verdict.clone());
        let answer = leader.try_call(method::REPAIR_BEGIN, 7_u64.to_bytes()).await;
        match verdict {
            Verdict::Undecided { .. } => {
                let reason = answer.unwrap_err().reason().clone();
                assert!(matches!(reason, Reason::Malformed { .. }), "{reason:?}");
                leader.try_call(method::REPAIR_NEXT, (7_u64, 0_u64).to_bytes()).await.unwrap_err();
            }
            _ => {
                answer.unwrap();
                let piece =
                    leader.try_call(method::REPAIR_NEXT, (7_u64, 0_u64).to_bytes()).await.unwrap();
                assert!(!piece.is_empty(), "{verdict:?}");
                // Read the transfer to its end, so that the next iteration cannot continue it.
                let end = (7_u64, piece.len() as u64).to_bytes();
                assert!(leader.try_call(method::REPAIR_NEXT, end).await.unwrap().is_empty());
            }
        }
    }
}

/// Like `follower`, and also returns the chunks of a snapshot that the leader can send to the member.
async fn incoming() -> (TempDir, RaftMember, FakeLeader, Vec<Bytes>) {
    let (dir, member, leader) = follower(1).await;
    let chunks = snapshot(leader.at(5), EntryBody::Membership(membership().to_bytes()));
    (dir, member, leader, chunks.iter().flat_map(halves).collect())
}

fn halves(chunk: &Bytes) -> [Bytes; 2] {
    let middle = chunk.len() / 2;
    [chunk.slice(..middle), chunk.slice(middle..)]
}

fn chunk(offset: u64, chunk: &Bytes) -> Bytes {
    [&offset.to_bytes()[..], chunk].concat().into()
}

#[tokio::test]
async fn a_snapshot_receiver_reports_its_offset_and_accepts_only_the_next_chunk() {
    let (_dir, member, leader, chunks) = incoming().await;
    assert_eq!(leader.received(7).await, None);
    leader.try_call(method::SNAPSHOT_BEGIN, begin(7)).await.unwrap();
    assert_eq!((leader.received(7).await, leader.received(8).await), (Some(0), None));
    let mut offset = 0;
    for bytes in &chunks {
        let message = chunk(offset, bytes);
        leader.try_call(method::SNAPSHOT_CHUNK, message.clone()).await.unwrap();
        offset += bytes.len() as u64;
        assert_eq!(leader.received(7).await, Some(offset));
        // A repeated or early chunk changes nothing.
        leader.try_call(method::SNAPSHOT_CHUNK, message).await.unwrap_err();
        leader.try_call(method::SNAPSHOT_CHUNK, chunk(offset + 1, bytes)).await.unwrap_err();
        assert_eq!(leader.received(7).await, Some(offset));
    }
    let vote = leader.vote().to_bytes();
    leader.try_call(method::SNAPSHOT_END, vote).await.unwrap();
    assert_eq!(member.context.progress().applied, Some(5));
    assert_eq!(leader.received(7).await, None, "the transfer has ended");
}

/// The test drops each call after 0, 1 or 2 polls. The receiver must never report a part of a chunk as received.
#[tokio::test]
async fn a_snapshot_chunk_is_written_fully_or_not_at_all_if_its_call_is_dropped() {
    let (_dir, member, leader, chunks) = incoming().await;
    leader.try_call(method::SNAPSHOT_BEGIN, begin(7)).await.unwrap();
    let mut offset = 0;
    for (number, bytes) in chunks.iter().enumerate() {
        let end = offset + bytes.len() as u64;
        let mut call = Box::pin(leader.try_call(method::SNAPSHOT_CHUNK, chunk(offset, bytes)));
        for _ in 0..number % 3 {
            let _ = futures::poll!(&mut call);
        }
        drop(call);
        match leader.received(7).await {
            Some(received) if received == end => assert!(number % 3 > 0),
            received => {
                assert_eq!((received, number % 3), (Some(offset), 0));
                leader.try_call(method::SNAPSHOT_CHUNK, chunk(offset, bytes)).await.unwrap();
            }
        }
        offset = end;
    }
    leader.try_call(method::SNAPSHOT_END, leader.vote().to_bytes()).await.unwrap();
    assert_eq!(member.context.progress().applied, Some(5));
}

/// The validation of a snapshot can take longer than a call's timeout. The sender's repeated call gets the result.
#[tokio::test]
async fn snapshot_validation_continues_after_its_call_is_dropped() {
    let (_dir, member, leader, chunks) = incoming().await;
    leader.try_call(method::SNAPSHOT_BEGIN, begin(7)).await.unwrap();
    let offset = leader.send_chunks(&chunks).await;
    for _ in 0..3 {
        poll_immediate(leader.try_call(method::SNAPSHOT_END, leader.vote().to_bytes())).await;
    }
    leader.try_call(method::SNAPSHOT_CHUNK, chunk(offset, &chunks[0])).await.unwrap_err();
    leader.try_call(method::SNAPSHOT_BEGIN, begin(8)).await.unwrap();
    assert_eq!(leader.received(8).await, Some(0), "another snapshot can begin");
    leader.try_call(method::SNAPSHOT_END, leader.vote().to_bytes()).await.unwrap_err();

    leader.try_call(method::SNAPSHOT_BEGIN, begin(9)).await.unwrap();
    leader.send_chunks(&chunks).await;
    poll_immediate(leader.try_call(method::SNAPSHOT_END, leader.vote().to_bytes())).await;
    leader.try_call(method::SNAPSHOT_END, leader.vote().to_bytes()).await.unwrap();
    assert_eq!(member.context.progress().applied, Some(5));
}

/// An unfinished snapshot must not take disk space for ever if its sender has ended or no longer leads.
#[tokio::test]
async fn a_partly_received_snapshot_is_dropped_after_five_idle_minutes() {
    let (_dir, _member, leader, chunks) = incoming().await;
    leader.try_call(method::SNAPSHOT_BEGIN, begin(7)).await.unwrap();
    leader.send_chunks(&chunks[..1]).await;
    let snapshots = &leader.server.snapshots;
    assert!(snapshots.take_idle().is_none());
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(301)).await;
    tokio::time::resume();
    assert!(snapshots.take_idle().is_some());
    assert_eq!(leader.received(7).await, None);
}

#[tokio::test]
async fn a_new_snapshot_replaces_an_unfinished_one_of_its_sender() {
    let (_dir, _member, leader, chunks) = incoming().await;
    leader.try_call(method::SNAPSHOT_BEGIN, begin(7)).await.unwrap();
    leader.send_chunks(&chunks[..1]).await;
    leader.try_call(method::SNAPSHOT_BEGIN, begin(8)).await.unwrap();
    assert_eq!((leader.received(7).await, leader.received(8).await), (None, Some(0)));
    leader.try_call(method::SNAPSHOT_BEGIN, Bytes::from_static(&[1, 2])).await.unwrap_err();
    leader.try_call(method::SNAPSHOT_RESUME, Bytes::new()).await.unwrap_err();
    // The receiver keeps four unfinished snapshots, one for each sender. A fifth sender displaces the snapshot that has
    // been idle longest.
    leader.try_call(method::SNAPSHOT_BEGIN, begin(9)).await.unwrap();
    for node in 2..5 {
        let other = leader.other(node, 1);
        other.try_call(method::SNAPSHOT_BEGIN, begin(node)).await.unwrap();
    }
    assert_eq!(leader.received(9).await, Some(0));
    let fifth = leader.other(5, 1);
    fifth.try_call(method::SNAPSHOT_BEGIN, begin(5)).await.unwrap();
    let second = leader.other(2, 1);
    assert_eq!((leader.received(9).await, second.received(2).await), (Some(0), None));
}

/// A defragmentation's copy of the state takes the disk space that a snapshot needs. The arriving snapshot stops the
/// defragmentation, and the receiver must wait until the space is free. If it refused the snapshot at once, the
/// defragmentation would go on, and the sender would be refused again and again.
#[tokio::test]
async fn an_incoming_snapshot_waits_until_a_defragmentation_has_freed_its_disk_space() {
    let (_dir, member, leader) = follower(1).await;
    let state = Arc::clone(&member.context.state);
    let copying = state.pretend_to_defragment();
    let disk = |left| Some(crate::lmdb::DiskSpace { all: 1 << 30, left });
    *state.pretended.lock().unwrap() = disk(0);
    let mut call = Box::pin(leader.try_call(method::SNAPSHOT_BEGIN, begin(7)));
    let early = timeout(Duration::from_millis(100), &mut call).await;
    assert!(early.is_err(), "{early:?}");
    *state.pretended.lock().unwrap() = disk(1 << 30);
    drop(copying);
    call.await.unwrap();
}

/// A crashed leader can leave its connections open without answering, so calls to it must end once another leads.
#[tokio::test(start_paused = true)]
async fn calls_to_a_replaced_leader_are_abandoned_after_a_heartbeat() {
    let (_dir, member, _) = follower(1).await;
    let context = &member.context;
    let led_by = |term, leader| LeadershipTerm { term, leader, ..LeadershipTerm::default() };
    let before = led_by(1, Some(1));
    let mut given_up = Box::pin(context.leader.wait_until_replaced(&before));
    // Neither a term without a leader nor the re-election of the same leader counts as a replacement.
    for now in [before.clone(), led_by(2, None), led_by(3, Some(1))] {
        context.leader.publish_for_test(now);
        let waits = timeout(Duration::from_secs(1), &mut given_up).await;
        assert!(waits.is_err(), "no other member leads");
    }
    context.leader.publish_for_test(led_by(4, Some(3)));
    let begun = Instant::now();
    given_up.await;
    assert!(begun.elapsed() >= context.timing.heartbeat, "the old leader had time to answer");
}
