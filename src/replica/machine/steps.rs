//! The output of the state machine: the steps that the driver carries out after a probe.

use super::observed::RolloutState;
use crate::anchor::objects::AnchorRecord;
use crate::anchor::rules::{ClaimReason, RecordSwap, SeenRecord};
use crate::api::founding::Tail;
use crate::api::locate::{GroupOrigin, ReplicaDetails};
use crate::error::Error;
use crate::raft::identity::BootstrapRecord;
use crate::replica::probe::Answer;
use std::time::Duration;

#[derive(Debug)]
pub(crate) enum ReplicaStep {
    Found(FoundingReason),
    /// Takes the group of a leader as this replica's own.
    Enter(GroupOrigin),
    Follow(Box<Answer>, Following),
    LeaveGroup(Departure),
    /// Sends the client's calls to the own member, although the group has no leader.
    ServeWithoutLeader,
    /// Sends the client's calls to the own member, if that has caught up.
    ServeIfCaughtUp,
    /// Reads the anchor's record at once.
    ReadRecord,
    WriteNotes(Box<RecordSwap>),
    SetRollout(RolloutState),
    /// Lets a rollout go on without a group, if the anchor has every write that the record counts as saved.
    ReleaseIfSaved,
    /// Makes the service read its configurations from the anchor's saved state.
    FollowSavedState,
    /// Stops the member, and goes on as a client. The text says what is wrong with the disk.
    GiveUpDisk(&'static str),
    Wait(Awaiting),
    /// Gives the start its whole `patience` again.
    RenewPatience,
    Report(Conclusion),
    Fail(Error),
}

/// Why a replica may found a group. [`super::founding`] has the rules.
#[derive(Debug)]
pub(crate) enum FoundingReason {
    /// No listed replica has a group.
    NoGroup,
    /// The first founder has named this replica in its record.
    Named(BootstrapRecord),
    /// The replica has the newest log of a group without a majority.
    Survivor { group: GroupOrigin, first_revision: u64, tail: Tail },
    /// The replica may replace the anchor's record.
    Claim(Box<Claim>),
}

/// The right to replace one version of the anchor's record.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) reason: ClaimReason,
    pub(crate) old: SeenRecord,
}

/// Why a replica gives up its member. [`super::directory`] has the rules.
#[derive(Debug)]
pub(crate) enum Departure {
    Removed,
    RemovedEarlier,
    Foreign,
    Unfounded,
    /// The text says why the replica stops waiting for the majority.
    Lost(&'static str),
    Refounded(GroupOrigin),
    Replaced(GroupOrigin, Box<AnchorRecord>),
}

/// What a leader's instruction means for this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Following {
    Stay,
    Join,
    /// Sends the client's calls to remote members.
    Connect,
    /// Connects, and then reports to the leader that the member is leaving.
    AskForRemoval,
    /// Connects, and then deletes the files of the removed member.
    DeleteMember,
}

/// What keeps the replica from serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaiting {
    Peers,
    Anchor,
    /// A write of the leader that the record names.
    LeadersWrite,
    OneGroup,
    OwnAddress,
    Voters,
    /// The sessions of a lost group, which may run for this much longer.
    Sessions {
        left: Duration,
    },
}

/// What the replica tells other replicas, its health check and its log.
#[derive(Debug)]
pub(crate) enum Conclusion {
    /// The group has a leader, with this report if the leader is another replica.
    Leader(Option<ReplicaDetails>),
    NoLeader,
    Majority,
    /// `obstacle` says why the group cannot be founded again.
    NoMajority {
        copies: u32,
        obstacle: Option<String>,
    },
    /// See [`ReplicaDetails::deleted`].
    Deleted(Option<Vec<String>>),
}
