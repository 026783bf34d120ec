//! The request `Locate`, in which two nodes tell each other what they are: their data directory, their address, and
//! their group. Members use it to find each other at new addresses. Replicas use it for everything that they decide
//! together.
//!
//! The request needs no group and no leader, and only nodes with the certificate of a member may send it.

use crate::codec::layout::{Input, Layout, Malformed, layout};
use crate::error::Reason;
use crate::types::StoreTimeline;
use bytes::Bytes;
use std::time::Duration;

/// The longest group name, address, zone or host id, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 300;

/// The request of a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Locate {
    /// The default value if the caller only asks, and says nothing about itself.
    pub(crate) caller: Presence,
    /// `(old, new)`: a callee that has no group and has the incarnation `old` takes the incarnation `new`. The caller
    /// does this before it founds a group.
    pub(crate) reserve: Option<(u64, u64)>,
}

/// The answer to [`Locate`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Located {
    pub(crate) callee: Presence,
    /// The id and the address of each member, as far as the callee knows them.
    pub(crate) members: Vec<(u64, String)>,
    /// The founding record of the callee's group, if that record names the caller's incarnation as a founder.
    pub(crate) founding: Option<Bytes>,
    pub(crate) instruction: Option<Instruction>,
}

/// What the leader tells a replica to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Instruction {
    /// Become a member.
    Join,
    /// Do not complete the start yet: the group has too few voters, or too few members with its
    /// data, so no further replica should be stopped.
    Wait,
    /// Leave the group and go on as a client: the group has too many members.
    Leave,
    /// Stop the member: the group has removed it.
    Stop,
}

/// What a node says about itself.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Presence {
    /// A random number that is drawn at each start. It tells two processes apart that run on clones
    /// of one data directory.
    pub(crate) process: u64,
    /// The name of the group that the node was started for.
    pub(crate) name: String,
    /// The address at which others reach the node. Empty if the node does not know it.
    pub(crate) address: String,
    /// The random number that identifies the node's data directory.
    pub(crate) incarnation: u64,
    /// The group of which the node is a member or a client.
    pub(crate) group: Option<GroupOrigin>,
    pub(crate) member: Option<MemberPresence>,
    /// `None` if the node was started with `solo`, `form` or `join`.
    pub(crate) replica: Option<ReplicaPresence>,
}

/// The id of a group, and the revision at which it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupOrigin {
    pub(crate) id: u128,
    pub(crate) revision: u64,
}

/// The part of a [`Presence`] that only a member has.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct MemberPresence {
    pub(crate) id: u64,
    /// The id and the address of the leader, if the member knows one.
    pub(crate) leader: Option<(u64, String)>,
    pub(crate) last_entry: Option<LastEntry>,
    /// The voters according to the member's log. There are two sets during joint consensus.
    pub(crate) voters: Vec<Vec<u64>>,
    /// Whether the member is a founder that has no data: its group began empty, and its log has no entry after that
    /// of the first leader's election.
    pub(crate) is_blank: bool,
    /// Whether the member has stopped, after a fault or after its removal.
    pub(crate) has_failed: bool,
}

/// The id of the last entry in a log. The log with the greater id is the more recent one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LastEntry {
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) index: u64,
}

/// The part of a [`Presence`] that only a replica has.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ReplicaPresence {
    pub(crate) options: ReplicaOptions,
    /// The wall clock, in microseconds since 1970.
    pub(crate) clock: u64,
    /// The revision of the restored backup in the replica's directory, or 0.
    pub(crate) restored: u64,
    /// For how long the replica has been leaving the group. Zero until its shutdown begins.
    pub(crate) leaving_for: Option<Duration>,
    /// For how long the replica has found no leader.
    pub(crate) leaderless_for: Duration,
    /// Whether another group of the same name has had a leader recently.
    pub(crate) sees_split_brain: bool,
    /// Whether an operator has recently asked this replica to found the group again.
    pub(crate) is_told_to_refound: bool,
    pub(crate) details: ReplicaDetails,
}

/// More about a replica. It is encoded at the end of the whole message, and is left out if it has
/// the default value.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ReplicaDetails {
    /// The id of the replica's host. Empty if the application has given none.
    pub(crate) host: String,
    /// The longest time to live among the group's sessions, according to the latest leader.
    pub(crate) longest_session: Duration,
    /// The members that do not answer, each with the length of its silence. Only the leader lists
    /// them.
    pub(crate) silent: Vec<(u64, Duration)>,
    /// Set if the replica lets a rollout go on, and its own latest probe supports that. Has the
    /// addresses that have recently refused its connections, and have been deleted since.
    pub(crate) deleted: Option<Vec<String>>,
    pub(crate) anchor: Option<AnchorReport>,
    /// Whether authentication is on in the replica's group, or was on in the one before it.
    pub(crate) is_protected: bool,
    pub(crate) faults: ReplicaFaults,
}

/// The faults of a replica. This follows its [`ReplicaDetails`], unless it has the default value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaFaults {
    /// Whether the replica's disk has failed, stalls, or is nearly full.
    pub(crate) lacks_disk: bool,
    /// Whether the replica's latest use of the anchor's record has failed.
    pub(crate) lacks_store: bool,
    /// The age of the process, if it has recently replaced one that did not shut down.
    pub(crate) crashed_ago: Option<Duration>,
}

/// What a replica with an anchor says about it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AnchorReport {
    pub(crate) permit_left: Duration,
    /// The nonces of the latest records that the replica has seen.
    pub(crate) nonces: Vec<u64>,
    /// The timeline on which the replica has last read the record. It ends the message, after the
    /// [`ReplicaFaults`], which are then written even if they have the default value.
    pub(crate) timeline: Option<StoreTimeline>,
}

/// The options of a replica that other replicas need to know. `Autopilot` explains them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ReplicaOptions {
    pub(crate) heartbeat: Duration,
    pub(crate) expect: u32,
    pub(crate) voters: u32,
    pub(crate) learners: u32,
    pub(crate) zone: String,
    pub(crate) leave_within: Duration,
    /// Always `None`. The field keeps its byte in the message, which 0.2.0 sends and expects.
    pub(crate) refound_after: Option<Duration>,
}

impl Locate {
    /// A request that only introduces the caller.
    pub(crate) fn of(caller: Presence) -> Self {
        Self { caller, reserve: None }
    }

    /// A tool's request for the callee's timeline. It names no group, so the callee notes nothing.
    /// It has the tool's `own` timeline, because 0.2.0 tells its timeline only to such a caller.
    pub(crate) fn of_timeline(own: StoreTimeline) -> Self {
        let timeline = Some(own);
        let anchor =
            Some(AnchorReport { permit_left: Duration::ZERO, nonces: Vec::new(), timeline });
        let details = ReplicaDetails { anchor, ..ReplicaDetails::default() };
        let replica = Some(ReplicaPresence { details, ..ReplicaPresence::default() });
        Self::of(Presence { replica, ..Presence::default() })
    }

    /// Refuses texts that are too long, because the callee keeps them in memory.
    pub(super) fn check(&self) -> Result<(), Reason> {
        let Presence { name, address, replica, .. } = &self.caller;
        let place = replica.iter().flat_map(|it| [&it.options.zone, &it.details.host]);
        if [name, address].into_iter().chain(place).all(|text| text.len() <= TEXT_BYTES_MAX) {
            return Ok(());
        }
        Err(Reason::Malformed {
            what: "name, address, zone or host of a node: it is too long".into(),
        })
    }
}

impl Presence {
    /// Whether the node is a member that leads its group.
    pub(crate) fn leads(&self) -> bool {
        self.leader().is_some_and(|(leader, _)| Some(*leader) == self.member_id())
    }

    /// The leader that the node knows as a member.
    pub(crate) fn leader(&self) -> Option<&(u64, String)> {
        self.member.as_ref()?.leader.as_ref()
    }

    pub(crate) fn member_id(&self) -> Option<u64> {
        self.member.as_ref().map(|member| member.id)
    }

    pub(crate) fn is_in(&self, group: u128) -> bool {
        self.group.is_some_and(|own| own.id == group)
    }

    /// `None` if the node has no anchor.
    pub(crate) fn anchor(&self) -> Option<&AnchorReport> {
        self.replica.as_ref()?.details.anchor.as_ref()
    }

    fn timeline(&self) -> Option<StoreTimeline> {
        self.anchor()?.timeline
    }

    pub(crate) fn is_blank(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.is_blank)
    }

    pub(crate) fn faults(&self) -> ReplicaFaults {
        self.replica.as_ref().map(|it| it.details.faults).unwrap_or_default()
    }

    fn write_details(&self, out: &mut Vec<u8>) {
        let details = self.replica.iter().map(|it| &it.details);
        details.filter(|it| **it != ReplicaDetails::default()).for_each(|it| it.write(out));
        if self.faults() != ReplicaFaults::default() || self.timeline().is_some() {
            self.faults().write(out);
        }
        if let Some(timeline) = self.timeline() {
            timeline.write(out);
        }
    }

    fn read_details(&mut self, input: &mut Input) -> Result<(), Malformed> {
        let Some(replica) = self.replica.as_mut().filter(|_| input.remaining() > 0) else {
            return Ok(());
        };
        replica.details = Layout::read(input)?;
        let faults = (input.remaining() > 0).then(|| Layout::read(input)).transpose()?;
        replica.details.faults = faults.unwrap_or_default();
        if input.remaining() > 0 {
            let report = replica.details.anchor.as_mut().ok_or(Malformed)?;
            report.timeline = Some(Layout::read(input)?);
            return Ok(());
        }
        // Each message has one encoding.
        let is_needless = replica.details == ReplicaDetails::default()
            || faults == Some(ReplicaFaults::default());
        if is_needless { Err(Malformed) } else { Ok(()) }
    }
}

impl GroupOrigin {
    /// The id for a group that replaces this one. It keeps the lower half of the id, by which a member that has missed
    /// the refounding recognizes the recovered group.
    pub(crate) fn recovered_group_id(self, random: u64) -> u128 {
        u128::from(random) << 64 | u128::from(self.id as u64)
    }

    /// Whether this group descends from the same first group as `other`, and was founded later.
    pub(crate) fn replaces(self, other: Self) -> bool {
        self.is_related_to(other) && (self.revision, self.id) > (other.revision, other.id)
    }

    /// Whether the two are the same group, or descend from the same first group.
    pub(crate) fn is_related_to(self, other: Self) -> bool {
        self.id as u64 == other.id as u64
    }
}

impl Layout for Locate {
    fn write(&self, out: &mut Vec<u8>) {
        self.caller.write(out);
        self.reserve.write(out);
        self.caller.write_details(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let mut locate = Self { caller: Layout::read(input)?, reserve: Layout::read(input)? };
        locate.caller.read_details(input)?;
        Ok(locate)
    }
}

impl Layout for Located {
    fn write(&self, out: &mut Vec<u8>) {
        self.callee.write(out);
        self.members.write(out);
        self.founding.write(out);
        self.instruction.write(out);
        self.callee.write_details(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let mut located = Self {
            callee: Layout::read(input)?,
            members: Layout::read(input)?,
            founding: Layout::read(input)?,
            instruction: Layout::read(input)?,
        };
        located.callee.read_details(input)?;
        Ok(located)
    }
}

layout!(enum Instruction { 1 => Join, 2 => Wait, 3 => Leave, 4 => Stop });
layout!(struct Presence { process, name, address, incarnation, group, member, replica });
layout!(struct GroupOrigin { id, revision });
layout!(struct MemberPresence { id, leader, last_entry, voters, is_blank, has_failed });
layout!(struct LastEntry { term, leader, index });
layout!(struct ReplicaPresence {
    options, clock, restored, leaving_for, leaderless_for, sees_split_brain, is_told_to_refound,
} without details);
layout!(struct ReplicaDetails { host, longest_session, silent, deleted, anchor, is_protected, } without faults);
layout!(struct ReplicaFaults { lacks_disk, lacks_store, crashed_ago });
layout!(struct AnchorReport { permit_left, nonces } without timeline);
layout!(struct StoreTimeline { system, number });
layout!(struct ReplicaOptions { heartbeat, expect, voters, learners, zone, leave_within, refound_after });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_end_the_message_and_take_no_byte_by_default() {
        let node = |details| Presence {
            replica: Some(ReplicaPresence { details, ..Default::default() }),
            ..Default::default()
        };
        let old = node(ReplicaDetails::default());
        let new = node(ReplicaDetails {
            host: "h".into(),
            longest_session: Duration::from_millis(1),
            silent: vec![(2, Duration::from_millis(3))],
            deleted: Some(Vec::new()),
            anchor: None,
            is_protected: true,
            faults: ReplicaFaults::default(),
        });
        let long = u64::to_be_bytes;
        let details = [
            &b"\0\0\0\x01h"[..],
            &long(1),
            &[0, 0, 0, 1],
            &long(2),
            &long(3),
            &[1, 0, 0, 0, 0, 0, 1],
        ]
        .concat();

        let [old_request, request] = [&old, &new].map(|it| Locate::of(it.clone()));
        assert_eq!(request.to_bytes(), [&old_request.to_bytes()[..], &details].concat());
        assert_eq!(Locate::from_bytes(request.to_bytes()).as_ref(), Ok(&request));

        let [old_answer, answer] =
            [old, new].map(|callee| Located { callee, ..Default::default() });
        assert_eq!(answer.to_bytes(), [&old_answer.to_bytes()[..], &details].concat());
        assert_eq!(Located::from_bytes(answer.to_bytes()).as_ref(), Ok(&answer));
    }

    #[test]
    fn faults_follow_the_details_and_take_no_byte_by_default() {
        let [old, new] = [false, true].map(|lacks_disk| {
            let faults = ReplicaFaults { lacks_disk, ..Default::default() };
            let details = ReplicaDetails { is_protected: true, faults, ..Default::default() };
            let replica = Some(ReplicaPresence { details, ..Default::default() });
            Locate::of(Presence { replica, ..Default::default() })
        });
        assert_eq!(new.to_bytes(), [&old.to_bytes()[..], &[1, 0, 0]].concat());
        assert_eq!(Locate::from_bytes(new.to_bytes()).as_ref(), Ok(&new));
    }

    #[test]
    fn a_timeline_is_appended_to_a_request() {
        for lacks_disk in [false, true] {
            let [old, new] = [None, Some(StoreTimeline { system: 1, number: 2 })].map(|timeline| {
                let nonces = vec![3];
                let details = ReplicaDetails {
                    anchor: Some(AnchorReport { permit_left: Duration::ZERO, nonces, timeline }),
                    faults: ReplicaFaults { lacks_disk, ..Default::default() },
                    ..Default::default()
                };
                let replica = Some(ReplicaPresence { details, ..Default::default() });
                Locate::of(Presence { replica, ..Default::default() })
            });
            let bytes = new.to_bytes();
            assert!(bytes.starts_with(&old.to_bytes()));
            assert_eq!(Locate::from_bytes(bytes).as_ref(), Ok(&new));
        }
    }

    #[test]
    fn only_a_later_descendant_replaces_a_group() {
        let first = GroupOrigin { id: 7 << 64 | 9, revision: 100 };
        let second = GroupOrigin { id: first.recovered_group_id(1), revision: 200 };
        let third = GroupOrigin { id: second.recovered_group_id(2), revision: 300 };
        assert!(second.replaces(first) && third.replaces(first) && third.replaces(second));
        assert!(!first.replaces(second) && !first.replaces(first));
        assert!(!GroupOrigin { id: 7 << 64 | 8, revision: 400 }.replaces(first));
    }

    #[test]
    fn the_request_and_its_answer_keep_their_byte_encoding() {
        let millis = Duration::from_millis;
        let options = ReplicaOptions {
            heartbeat: millis(10),
            expect: 11,
            voters: 12,
            learners: 13,
            zone: "z".into(),
            leave_within: millis(14),
            refound_after: Some(millis(15)),
        };
        let node = Presence {
            process: 1,
            name: "n".into(),
            address: "a".into(),
            incarnation: 2,
            group: Some(GroupOrigin { id: 3, revision: 4 }),
            member: Some(MemberPresence {
                id: 5,
                leader: Some((6, "l".into())),
                last_entry: Some(LastEntry { term: 7, leader: 6, index: 8 }),
                voters: vec![vec![9]],
                is_blank: true,
                has_failed: false,
            }),
            replica: Some(ReplicaPresence {
                options,
                clock: 16,
                restored: 17,
                leaving_for: Some(millis(18)),
                leaderless_for: millis(19),
                sees_split_brain: false,
                is_told_to_refound: true,
                details: ReplicaDetails::default(),
            }),
        };
        let (long, short) = (|n: u64| n.to_be_bytes().to_vec(), |n: u32| n.to_be_bytes().to_vec());
        let (text, some) = (|letter: u8| vec![0, 0, 0, 1, letter], || vec![1]);
        let presence = [
            [long(1), text(b'n'), text(b'a'), long(2), some(), long(0), long(3), long(4)].concat(),
            [some(), long(5), some(), long(6), text(b'l')].concat(),
            [some(), long(7), long(6), long(8), short(1), short(1), long(9), vec![1, 0]].concat(),
            [some(), long(10), short(11), short(12), short(13), text(b'z'), long(14)].concat(),
            [some(), long(15), long(16), long(17), some(), long(18), long(19), vec![0, 1]].concat(),
        ]
        .concat();
        let request = Locate { caller: node.clone(), reserve: Some((20, 21)) };
        assert_eq!(request.to_bytes(), [presence.clone(), some(), long(20), long(21)].concat());
        let answer = Located {
            callee: node,
            members: vec![(22, "m".into())],
            founding: Some("f".into()),
            instruction: Some(Instruction::Stop),
        };
        let rest = [short(1), long(22), text(b'm'), some(), text(b'f'), vec![1, 4]].concat();
        assert_eq!(answer.to_bytes(), [presence, rest].concat());
    }
}
