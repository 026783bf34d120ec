//! The encoding of everything that openraft gives quorate to store or send.
//!
//! openraft's structs change between its versions, so they are never serialized directly. Each record defined here
//! begins with a version byte, and tests that compare with fixed bytes fail if its layout changes.
//!
//! ```text
//! log id      term u64 | node u64 | index u64
//! vote        version u8 | term u64 | node u64 | committed u8
//! membership  version u8 | configs [[node u64]] | members [(node u64, address, incarnation u64)]
//! entry       version u8 | log id | kind u8 | body        kind: 1 blank, 2 command, 3 membership,
//!                                                               4 command that need not be saved (level 7)
//! ```

use super::{Entry, EntryPayload, LogId, Membership, Payload, Peer, StoredMembership, Types, Vote};
use crate::api::EncodedProposal;
use crate::codec::layout::{Input, Layout, Malformed, layout, write_length};
use crate::mvcc::LogPosition;
use crate::util::erased::Gather;
use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::vote::RaftLeaderId;
use std::collections::{BTreeMap, BTreeSet};

type LeaderId = openraft::alias::LeaderIdOf<Types>;

/// The version byte that begins each encoded vote, membership and entry.
const VERSION: u8 = 1;

/// The largest valid term or index. No real group reaches it. openraft adds one to terms and indexes, and would panic
/// if that overflowed.
const COUNT_MAX: u64 = 1 << 62;

fn read_count(input: &mut Input) -> Result<u64, Malformed> {
    let count = u64::read(input)?;
    if count <= COUNT_MAX { Ok(count) } else { Err(Malformed) }
}

/// Reads the version byte of a record, and fails unless it is `VERSION`.
fn read_version(input: &mut Input) -> Result<(), Malformed> {
    if u8::read(input)? == VERSION { Ok(()) } else { Err(Malformed) }
}

pub(crate) fn position(id: &LogId) -> LogPosition {
    let leader = id.committed_leader_id();
    LogPosition { term: leader.term, node: leader.node_id, index: id.index }
}

pub(crate) fn log_id(position: LogPosition) -> LogId {
    LogId::new(LeaderId::new(position.term, position.node), position.index)
}

impl Layout for LogId {
    fn write(&self, out: &mut Vec<u8>) {
        position(self).write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let (term, node) = (read_count(input)?, u64::read(input)?);
        Ok(log_id(LogPosition { term, node, index: read_count(input)? }))
    }
}

impl Layout for Vote {
    fn write(&self, out: &mut Vec<u8>) {
        VERSION.write(out);
        self.leader_id.term.write(out);
        self.leader_id.node_id.write(out);
        self.committed.write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        read_version(input)?;
        let leader_id = LeaderId::new(read_count(input)?, u64::read(input)?);
        Ok(Self { leader_id, committed: bool::read(input)? })
    }
}

layout!(struct Peer { address, incarnation });

impl Layout for Membership {
    fn write(&self, out: &mut Vec<u8>) {
        VERSION.write(out);
        let configs = self.get_joint_config().iter();
        let configs: Vec<Vec<u64>> = configs.map(|ids| ids.iter().copied().collect()).collect();
        configs.write(out);
        let members: Vec<(u64, Peer)> =
            self.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
        members.write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        read_version(input)?;
        let configs = Vec::<Vec<u64>>::read(input)?;
        let members = Vec::<(u64, Peer)>::read(input)?;
        let configs: Vec<BTreeSet<u64>> =
            configs.into_iter().map(|ids| ids.into_iter().collect()).collect();
        let members: BTreeMap<u64, Peer> = members.into_iter().gather();
        if configs.is_empty() && members.is_empty() {
            return Ok(Self::default());
        }
        // An empty set of voters is refused: every set of members would be a majority of it.
        if configs.is_empty() || configs.iter().any(BTreeSet::is_empty) {
            return Err(Malformed);
        }
        Self::new(configs, members).map_err(|_| Malformed)
    }
}

impl Layout for StoredMembership {
    fn write(&self, out: &mut Vec<u8>) {
        self.log_id().write(out);
        self.membership().write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok(Self::new(Option::read(input)?, Membership::read(input)?))
    }
}

impl Layout for Entry {
    fn write(&self, out: &mut Vec<u8>) {
        VERSION.write(out);
        self.log_id.write(out);
        match &self.payload {
            EntryPayload::Blank => out.push(1),
            EntryPayload::Normal(payload) => {
                out.push(if payload.is_logged_unsaved { 4 } else { 2 });
                // The size hint of a proposal is exact.
                write_length(payload.proposal.size_hint(), out);
                payload.proposal.write(out);
            }
            EntryPayload::Membership(membership) => {
                out.push(3);
                membership.write(out);
            }
        }
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        read_version(input)?;
        let log_id = LogId::read(input)?;
        let payload = match u8::read(input)? {
            1 => EntryPayload::Blank,
            2 => EntryPayload::Normal(EncodedProposal::from_bytes(Bytes::read(input)?)?.into()),
            3 => EntryPayload::Membership(Membership::read(input)?),
            4 => {
                let mut proposal = EncodedProposal::from_bytes(Bytes::read(input)?)?;
                proposal.flags.is_unsaved = true;
                EntryPayload::Normal(Payload { is_logged_unsaved: true, ..proposal.into() })
            }
            _ => return Err(Malformed),
        };
        Ok(Self::new(log_id, payload))
    }
}

/// The approximate size of an entry on the wire, for limiting the size of a batch.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    const HEADER: usize = 32;
    match &entry.payload {
        EntryPayload::Blank => HEADER,
        EntryPayload::Normal(payload) => HEADER + payload.proposal.bytes().len(),
        EntryPayload::Membership(membership) => HEADER + 64 * membership.nodes().count(),
    }
}

/// The approximate size of an entry in memory: its encoded bytes, and the struct that refers to them.
pub(crate) fn memory_bytes(entry: &Entry) -> usize {
    Entry::OWN_BYTES + entry_bytes(entry)
}

impl Layout for AppendEntriesRequest<Types> {
    fn write(&self, out: &mut Vec<u8>) {
        self.vote.write(out);
        self.prev_log_id.write(out);
        self.leader_commit.write(out);
        self.entries.write(out);
    }
    fn size_hint(&self) -> usize {
        const HEADER: usize = 72;
        HEADER + self.entries.iter().map(entry_bytes).sum::<usize>()
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let request = Self {
            vote: Vote::read(input)?,
            prev_log_id: Option::read(input)?,
            leader_commit: Option::read(input)?,
            entries: Vec::read(input)?,
        };
        // Check that the indexes of the entries are consecutive. openraft relies on that, but does not check it.
        let first = request.prev_log_id.map_or(0, |prev| prev.index.saturating_add(1));
        let mut entries = request.entries.iter().zip(first..);
        let is_whole = entries.all(|(entry, index)| entry.log_id.index == index);
        if is_whole { Ok(request) } else { Err(Malformed) }
    }
}

/// A follower's answer to an append request, as all versions send it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AppendAnswer {
    Success,
    /// The follower has accepted the entries only up to this one.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl AppendAnswer {
    /// `last` is the last log id of the request.
    pub(crate) fn new(result: &AppendResult<Types>, last: Option<LogId>) -> Self {
        match *result {
            Ok(accepted) if accepted == last => Self::Success,
            Ok(accepted) => Self::PartialSuccess(accepted),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// The result of `request`. Fails if no follower can give this answer to it.
    pub(crate) fn result_of(
        self,
        request: &AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, Malformed> {
        let (prev, last) = (request.prev_log_id, request.last_log_id());
        Ok(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(accepted) if (prev..=last).contains(&accepted) => Ok(accepted),
            Self::PartialSuccess(_) => return Err(Malformed),
            Self::Conflict => {
                Err(AppendError::Conflict { log_id: prev.ok_or(Malformed)?, hint: None })
            }
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

impl Layout for AppendAnswer {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Success => out.push(1),
            Self::PartialSuccess(matching) => {
                out.push(2);
                matching.write(out);
            }
            Self::Conflict => out.push(3),
            Self::HigherVote(vote) => {
                out.push(4);
                vote.write(out);
            }
        }
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok(match u8::read(input)? {
            1 => Self::Success,
            2 => Self::PartialSuccess(Option::read(input)?),
            3 => Self::Conflict,
            4 => Self::HigherVote(Vote::read(input)?),
            _ => return Err(Malformed),
        })
    }
}

/// A candidate's request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteCall {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    /// Whether the leader of the previous term has chosen the candidate as its successor.
    pub(crate) is_hand_over: bool,
}

layout!(struct VoteCall { vote, last_log_id, is_hand_over });

impl VoteCall {
    pub(crate) fn new(request: &VoteRequest<Types>) -> Self {
        let is_hand_over = request.leadership_transfer_from.is_some();
        Self { vote: request.vote, last_log_id: request.last_log_id, is_hand_over }
    }

    /// The request for a voter whose current vote is `own`.
    ///
    /// openraft needs the vote of the leader that hands over, which the message does not carry.
    /// If `own` is of the previous term, it is taken to be that vote. A mistake can cause an
    /// election, but no stale read, because no read relies on the leader's lease.
    pub(crate) fn request(self, own: Vote) -> VoteRequest<Types> {
        let is_previous = own.leader_id.term + 1 == self.vote.leader_id.term;
        let mut request = VoteRequest::new(self.vote, self.last_log_id);
        request.leadership_transfer_from = (self.is_hand_over && is_previous).then_some(own);
        request
    }
}

impl Layout for VoteResponse<Types> {
    fn write(&self, out: &mut Vec<u8>) {
        self.vote.write(out);
        self.last_log_id.write(out);
        self.vote_granted.write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let vote = Vote::read(input)?;
        Ok(Self::new(vote, Option::read(input)?, bool::read(input)?))
    }
}

impl Layout for TransferLeaderRequest<Types> {
    fn write(&self, out: &mut Vec<u8>) {
        self.from_leader().write(out);
        self.to_node_id().write(out);
        self.last_log_id().copied().write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok(Self::new(Vote::read(input)?, u64::read(input)?, Option::read(input)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Command, Proposal};
    use crate::types::LeaseId;

    fn at(term: u64, node: u64, index: u64) -> LogId {
        log_id(LogPosition { term, node, index })
    }

    #[test]
    fn votes_and_entries_encode_to_the_expected_fixed_bytes() {
        let vote = Vote { leader_id: LeaderId::new(3, 2), committed: true };
        let golden = [1, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 2, 1];
        assert_eq!(vote.to_bytes()[..], golden);
        assert_eq!(Vote::from_bytes(Bytes::from(golden.to_vec())).unwrap(), vote);

        let blank = Entry::new(at(3, 2, 7), EntryPayload::Blank);
        let id = [0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 7];
        assert_eq!(blank.to_bytes()[..], [&[1][..], &id, &[1]].concat());

        let revoke = Proposal::from(Command::Revoke(LeaseId::from(1)));
        let command = Entry::new(at(3, 2, 7), EntryPayload::Normal(revoke.into()));
        let body = [2, 0, 0, 0, 11, 1, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1];
        let golden = [&[1][..], &id, &body].concat();
        assert_eq!(command.to_bytes()[..], golden);
        assert_eq!(Entry::from_bytes(golden.into()).unwrap(), command);
    }

    /// If `memory_bytes` counted only the encoded bytes, small entries would take more memory than the log's limit
    /// allows.
    #[test]
    fn an_entry_keeps_the_flag_of_an_unsaved_write_only_if_its_leader_asks_for_that() {
        let mut payload = Payload::from(Proposal::from(Command::Register));
        payload.proposal.flags.is_unsaved = true;
        for (is_logged_unsaved, kind) in [(false, 2), (true, 4)] {
            let payload = Payload { is_logged_unsaved, ..payload.clone() };
            let bytes = Entry::new(at(3, 2, 7), EntryPayload::Normal(payload)).to_bytes();
            assert_eq!(bytes[25], kind);
            let read = Entry::from_bytes(bytes.clone()).unwrap();
            let EntryPayload::Normal(payload) = &read.payload else { panic!("{read:?}") };
            assert_eq!(payload.proposal.flags.is_unsaved, is_logged_unsaved);
            assert_eq!(read.to_bytes(), bytes, "a follower stores what it has got");
        }
    }

    #[test]
    fn the_memory_of_a_small_entry_is_not_underestimated() {
        let put = crate::types::Op::put("a-key-of-usual-length", vec![7; 100]);
        let put = Proposal::from(Command::Txn(crate::types::TxnOp::single(put.0)));
        let entry = Entry::new(at(3, 2, 7), EntryPayload::Normal(put.into()));
        let received = vec![entry; 1000].to_bytes();
        let mut decoded = None;
        let taken = allocation_counter::measure(|| {
            decoded = Some(Vec::<Entry>::from_bytes(received.clone()).unwrap());
        });
        let taken = taken.bytes_current as usize + received.len();
        let counted: usize = decoded.iter().flatten().map(memory_bytes).sum();
        assert!((counted / 2..=counted).contains(&taken), "{taken} bytes, {counted} counted");
    }

    #[test]
    fn a_membership_encodes_to_the_expected_fixed_bytes() {
        let peer = Peer { address: "a".into(), incarnation: 9 };
        let membership =
            Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, peer)])).unwrap();
        let golden = [
            &[1, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1][..], // one set of voters: {1}
            &[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1],                    // one member, node 1
            &[0, 0, 0, 1, b'a', 0, 0, 0, 0, 0, 0, 0, 9],              // its address and incarnation
        ];
        assert_eq!(membership.to_bytes()[..], golden.concat());
        assert_eq!(Membership::from_bytes(golden.concat().into()).unwrap(), membership);
    }

    #[test]
    fn messages_survive_encoding_and_decoding() {
        let entry = Entry::new(at(1, 1, 1), EntryPayload::Blank);
        let vote = Vote { leader_id: LeaderId::new(3, 2), committed: false };
        let append = AppendEntriesRequest::<Types> {
            vote,
            prev_log_id: Some(at(1, 1, 0)),
            entries: vec![entry],
            leader_commit: None,
        };
        let back = AppendEntriesRequest::<Types>::from_bytes(append.to_bytes()).unwrap();
        assert_eq!(format!("{back:?}"), format!("{append:?}"));
        let request = VoteCall { vote, last_log_id: Some(at(1, 1, 1)), is_hand_over: true };
        assert_eq!(VoteCall::from_bytes(request.to_bytes()).unwrap(), request);
        let transfer = TransferLeaderRequest::<Types>::new(vote, 2, None);
        assert_eq!(TransferLeaderRequest::from_bytes(transfer.to_bytes()).unwrap(), transfer);
    }

    #[test]
    fn a_hand_over_overrides_only_the_lease_of_the_leader_of_the_previous_term() {
        let call = VoteCall { vote: Vote::new(4, 2), last_log_id: None, is_hand_over: true };
        let golden = [1, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 1];
        assert_eq!(call.to_bytes()[..], golden);
        let overrides = |call: VoteCall, term| {
            call.request(Vote::new_committed(term, 1)).leadership_transfer_from.is_some()
        };
        assert!(overrides(call, 3));
        assert!(!overrides(call, 4), "the request is late");
        assert!(!overrides(VoteCall { is_hand_over: false, ..call }, 3));
    }

    #[test]
    fn an_append_answer_that_does_not_fit_its_request_is_malformed() {
        let request = AppendEntriesRequest::<Types> {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: vec![Entry::new(at(1, 1, 0), EntryPayload::Blank)],
            leader_commit: None,
        };
        assert_eq!(AppendAnswer::Success.result_of(&request).unwrap(), Ok(Some(at(1, 1, 0))));
        assert!(AppendAnswer::Conflict.result_of(&request).is_err());
        assert!(AppendAnswer::PartialSuccess(Some(at(1, 1, 1))).result_of(&request).is_err());
    }

    #[test]
    fn a_term_or_index_above_the_limit_is_malformed() {
        let last = COUNT_MAX;
        for (term, index, is_read) in [(last, last, true), (last + 1, 1, false), (1, !0, false)] {
            assert_eq!(LogId::from_bytes(at(term, 1, index).to_bytes()).is_ok(), is_read);
        }
        let vote = |term| Vote { leader_id: LeaderId::new(term, 1), committed: false };
        assert!(Vote::from_bytes(vote(last).to_bytes()).is_ok());
        assert!(Vote::from_bytes(vote(u64::MAX).to_bytes()).is_err());
    }

    #[test]
    fn a_membership_with_an_unknown_voter_is_malformed() {
        // The bytes encode the voter set {1}, followed by an empty list of members.
        let bytes = [&[1, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1][..], &[0, 0, 0, 0]];
        assert!(Membership::from_bytes(bytes.concat().into()).is_err());
    }

    /// An encoded membership with these sets of voters, and node 1 as its only member.
    fn membership_of(configs: &[&[u64]]) -> Bytes {
        let configs: Vec<Vec<u64>> = configs.iter().map(|config| config.to_vec()).collect();
        let members = vec![(1_u64, Peer { address: "a".into(), incarnation: 9 })];
        let mut bytes = vec![VERSION];
        configs.write(&mut bytes);
        members.write(&mut bytes);
        bytes.into()
    }

    /// If a set of voters were empty, every set of members would count as its majority, and a single member could
    /// decide alone.
    #[test]
    fn a_membership_with_members_but_a_missing_or_empty_voter_set_is_malformed() {
        assert!(Membership::from_bytes(membership_of(&[&[1]])).is_ok());
        let without: [&[&[u64]]; 4] = [&[], &[&[]], &[&[1], &[]], &[&[], &[1]]];
        for configs in without {
            assert!(Membership::from_bytes(membership_of(configs)).is_err(), "{configs:?}");
        }
        let empty = Membership::default();
        assert_eq!(Membership::from_bytes(empty.to_bytes()).unwrap(), empty);
    }

    /// openraft assumes that the entries of a message are consecutive, and writes them as they are.
    #[test]
    fn an_append_request_with_non_consecutive_indexes_is_malformed() {
        let read = |prev: Option<u64>, indexes: &[u64]| {
            let blank = |index| Entry::new(at(1, 1, index), EntryPayload::Blank);
            let request = AppendEntriesRequest::<Types> {
                vote: Vote { leader_id: LeaderId::new(3, 2), committed: true },
                prev_log_id: prev.map(|index| at(1, 1, index)),
                entries: indexes.iter().map(|index| blank(*index)).collect(),
                leader_commit: None,
            };
            AppendEntriesRequest::<Types>::from_bytes(request.to_bytes()).is_ok()
        };
        assert!(read(None, &[]) && read(None, &[0, 1, 2]) && read(Some(6), &[7, 8]));
        assert!(!read(None, &[1]), "the first entry does not follow the previous one");
        assert!(!read(Some(6), &[8]) && !read(Some(6), &[6]));
        assert!(!read(Some(6), &[7, 9]), "an entry is missing");
        assert!(!read(Some(6), &[7, 7]) && !read(Some(6), &[8, 7]), "the entries are not in order");
    }
}
