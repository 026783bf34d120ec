//! The asynchronous calls of openraft. Each is polled [`quietly`], and has the name that openraft gives it.
//!
//! They are all in this file, because each file that awaited one would compile its own copy of it.

use super::state::state_machine::{Raft, SnapshotOf};
use super::{LogId, Payload, Peer, Types, Vote};
use crate::logging::{Library::Openraft, ScopedFuture, quiet, quietly};
use futures::stream::{BoxStream, poll_fn};
use futures::{FutureExt, StreamExt, TryFutureExt};
use openraft::entry::RaftPayload;
use openraft::errors::{
    ClientWriteError, Fatal, Infallible, InitializeError, LinearizableReadError, RaftError,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, ClientWriteResponse, SnapshotResponse,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse, WriteOption,
    WriteResult,
};
use openraft::{ChangeMembers, Precondition, ReadPolicy};
use std::collections::BTreeMap;

/// A call that fails only if openraft has ended.
type PlainCall<'a, T> = ScopedFuture<'a, Result<T, Fatal<Types>>>;
/// A call that openraft can also refuse with `E`.
type RefusableCall<'a, T, E = Infallible> = ScopedFuture<'a, Result<T, RaftError<Types, E>>>;
type WriteCall<'a> = RefusableCall<'a, ClientWriteResponse<Types>, ClientWriteError<Types>>;

pub(crate) fn initialize(
    raft: &Raft,
    members: BTreeMap<u64, Peer>,
) -> RefusableCall<'_, (), InitializeError<Types>> {
    quietly(Openraft, raft.initialize(members))
}

/// The shutdown fails only if openraft has panicked, in which case openraft has ended already.
pub(crate) fn shutdown(raft: &Raft) -> ScopedFuture<'_, ()> {
    quietly(Openraft, raft.shutdown().map(drop))
}

/// Returns this member's vote after openraft has finished its earlier work, such as writing a vote to the disk.
pub(crate) fn current_vote(raft: &Raft) -> PlainCall<'_, Vote> {
    quietly(Openraft, raft.with_raft_state(|state| *state.vote_ref()))
}

/// The log id at `index`, if the log has that entry or if it is the last purged one.
pub(crate) fn log_id_at(raft: &Raft, index: u64) -> PlainCall<'_, Option<super::LogId>> {
    quietly(Openraft, raft.with_raft_state(move |state| state.log_ids.get(index)))
}

pub(crate) fn client_write(raft: &Raft, payload: Payload) -> WriteCall<'_> {
    quietly(Openraft, raft.client_write(payload))
}

pub(super) fn client_write_many(
    raft: &Raft,
    payloads: Vec<Payload>,
) -> PlainCall<'_, BoxStream<'static, Result<WriteResult<Types>, Fatal<Types>>>> {
    // The stream of the answers logs an error if openraft stops before it has answered.
    let silenced = |mut answers: BoxStream<'static, _>| {
        poll_fn(move |cx| quiet(Openraft, || answers.poll_next_unpin(cx))).boxed()
    };
    quietly(Openraft, raft.client_write_many(payloads, WriteOption::default()).map_ok(silenced))
}

pub(crate) fn append_membership_if(
    raft: &Raft,
    members: super::Membership,
    condition: Precondition<Types>,
) -> WriteCall<'_> {
    quietly(Openraft, raft.append_membership(members, RaftPayload::blank(), [condition]))
}

pub(crate) fn change_membership_if(
    raft: &Raft,
    change: ChangeMembers<u64, Peer>,
    retains_voters: bool,
    condition: Precondition<Types>,
) -> WriteCall<'_> {
    quietly(Openraft, raft.change_membership_if(change, retains_voters, [condition]))
}

pub(super) fn get_read_log_id(
    raft: &Raft,
    policy: ReadPolicy,
) -> RefusableCall<'_, LogId, LinearizableReadError<Types>> {
    quietly(Openraft, raft.get_read_log_id(policy).map_ok(|(read, _applied)| *read.log_id()))
}

pub(crate) fn append_entries(
    raft: &Raft,
    request: AppendEntriesRequest<Types>,
) -> RefusableCall<'_, AppendResult<Types>> {
    quietly(Openraft, raft.append_entries(request))
}

pub(crate) fn vote(
    raft: &Raft,
    request: VoteRequest<Types>,
    is_pre_vote: bool,
) -> RefusableCall<'_, VoteResponse<Types>> {
    match is_pre_vote {
        true => quietly(Openraft, raft.pre_vote(request)),
        false => quietly(Openraft, raft.vote(request)),
    }
}

pub(crate) fn install_full_snapshot(
    raft: &Raft,
    vote: Vote,
    snapshot: SnapshotOf,
) -> PlainCall<'_, SnapshotResponse<Types>> {
    quietly(Openraft, raft.install_full_snapshot(vote, snapshot))
}

pub(crate) fn handle_transfer_leader(
    raft: &Raft,
    request: TransferLeaderRequest<Types>,
) -> PlainCall<'_, TransferLeaderResponse<Types>> {
    quietly(Openraft, raft.handle_transfer_leader(request))
}

/// Lets this member grant votes although it has recently heard from the leader with this vote.
/// openraft does that when it is told of a leadership transfer. A transfer from the leader to
/// itself has no other effect.
pub(crate) fn disable_lease(
    raft: &Raft,
    leader: Vote,
) -> PlainCall<'_, TransferLeaderResponse<Types>> {
    handle_transfer_leader(raft, TransferLeaderRequest::new(leader, leader.leader_id.node_id, None))
}

/// An action that openraft begins at once, instead of at its own time.
#[derive(Clone, Copy)]
pub(crate) enum Trigger {
    Elect,
    Heartbeat,
    Snapshot,
    PurgeLog { upto: u64 },
    TransferLeader { to: u64 },
}

pub(crate) fn trigger(raft: &Raft, action: Trigger) -> PlainCall<'_, ()> {
    quietly(Openraft, async move {
        match action {
            Trigger::Elect => raft.trigger().elect(true).await,
            Trigger::Heartbeat => raft.trigger().heartbeat().await,
            Trigger::Snapshot => raft.trigger().snapshot().await,
            Trigger::PurgeLog { upto } => raft.trigger().purge_log(upto).await,
            Trigger::TransferLeader { to } => raft.trigger().transfer_leader(to).await,
        }
    })
}
