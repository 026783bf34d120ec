//! Test helpers that make the state of a member diverge from the other members' states. The data on disk stays valid,
//! with correct checksums and a correct hash, so only comparing the members' hashes can reveal the difference.

use super::repair::{DistrustReason, RepairClient, StateRepair};
use crate::api::{Command, Proposal};
use crate::mvcc::{CommittedEntry, EntryBody, Generations, LogPosition};
use crate::raft::Membership;
use crate::raft::config::Timing;
use crate::raft::identity::Identity;
use crate::raft::log::LogStore;
use crate::raft::state::State;
use crate::types::{Op, TxnOp};
use crate::wire::Security;
use std::path::Path;
use std::time::Duration;

/// The position of the last applied entry.
pub(crate) fn applied(state: &State) -> LogPosition {
    state.version().unwrap().applied().unwrap()
}

/// The position of the last applied entry of a stopped member.
pub(crate) fn applied_in(dir: &Path) -> LogPosition {
    with(dir, |state| applied(state))
}

/// Applies an entry at `position` to the state of a stopped member: the given put, or a blank entry if `put` is `None`.
pub(crate) fn apply(dir: &Path, position: LogPosition, put: Option<(&'static str, &'static str)>) {
    let command = |(key, value)| {
        let put = Op::put(key, value);
        EntryBody::Command(Proposal::from(Command::Txn(TxnOp::single(put.0))).into())
    };
    let body = put.map_or(EntryBody::Blank, command);
    with(dir, |state| {
        state.apply_for_test(&[CommittedEntry { position, body }]);
        futures::executor::block_on(state.durable_view()).map(drop).unwrap();
    });
}

/// The next position in the same term.
pub(crate) fn next(position: LogPosition) -> LogPosition {
    LogPosition { index: position.index + 1, ..position }
}

/// Marks the state of a stopped member as untrusted, so that its next start repairs the state. Stores no reason.
pub(crate) fn distrust(dir: &Path) {
    Generations::open(dir).unwrap().distrust(b"").unwrap();
}

/// Like `distrust`, but stores `IsDamaged` as the reason.
pub(crate) fn distrust_as_damaged(dir: &Path) {
    Generations::open(dir).unwrap().distrust(&DistrustReason::IsDamaged.encode(None)).unwrap();
}

/// Repairs the state of a stopped member from one of `members`, as a start of that member would. Returns the term of
/// the member's vote and the term of its last applied entry, both after the repair.
pub(crate) async fn repair(
    dir: &Path,
    identity: Identity,
    heartbeat: Duration,
    members: &Membership,
) -> (u64, u64) {
    let log = LogStore::open(&dir.join("raft"), 64 << 20).unwrap();
    let repair = StateRepair::find(dir, 64 << 20).unwrap().expect("it is marked");
    let (timing, security) = (Timing { heartbeat }, Security::default());
    let requester =
        RepairClient { identity, timing, security, seeds: Vec::new(), awaited: Default::default() };
    let others = members.nodes().map(|(node, peer)| (*node, peer.clone()));
    repair.run(&log, &requester, others, Duration::from_secs(20)).await.unwrap();
    let vote = log.vote().map_or(0, |vote| vote.leader_id.term);
    assert!(log.close(Duration::from_secs(20)));
    (vote, applied_in(dir).term)
}

fn with<T>(dir: &Path, work: impl FnOnce(&std::sync::Arc<State>) -> T) -> T {
    let state = State::open(dir, 64 << 20).unwrap();
    let done = work(&state);
    assert!(state.close(Duration::from_secs(20)));
    done
}
