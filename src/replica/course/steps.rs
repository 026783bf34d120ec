//! What the pilot tells the [`Course`](super::Course), and the steps that it gets back.

use crate::anchor::objects::{AnchorError, AnchorRecord};
use crate::anchor::rules::{ClaimGround, RecordSwap, Sighting};
use crate::api::founding::Tail;
use crate::api::locate::{GroupOrigin, Presence, ReplicaDetails};
use crate::error::Error;
use crate::raft::identity::BootstrapRecord;
use crate::replica::round::Round;
use std::time::Duration;
use tokio::time::Instant;

/// The state of the replica at the end of a round.
#[derive(Clone, Debug)]
pub(crate) struct Observed<'a> {
    /// When the round has begun.
    pub(crate) asked: Instant,
    pub(crate) now: Instant,
    pub(crate) round: &'a Round,
    pub(crate) own: Presence,
    /// The revision of the replica's member, or 0.
    pub(crate) revision: u64,
    /// Where the calls of the application's client go.
    pub(crate) served_by: Option<ServedBy>,
    /// Whether the start has returned, or may return.
    pub(crate) has_started: bool,
    /// Whether a working group has served this process.
    pub(crate) has_joined: bool,
    /// Whether the replica lets a rollout go on without a group.
    pub(crate) is_released: bool,
    /// Whether the process has passed a readiness probe, or has been served.
    pub(crate) has_been_ready: bool,
    /// Whether an earlier process of the replica's member has reached the same store.
    pub(crate) knows_store: bool,
    /// For how long the member has heard no leader, or as the leader no majority.
    pub(crate) silent_for: Duration,
    /// For how long the member's disk has stalled, and for how long it has led with a full disk.
    pub(crate) stalled_for: Duration,
    pub(crate) full_for: Duration,
    pub(crate) is_stopping: bool,
    /// Why the latest read or renewal of the anchor's record has failed.
    pub(crate) record_error: Option<AnchorError>,
    /// The address of a leader of this name without an anchor that has called this replica.
    pub(crate) unanchored_caller: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServedBy {
    OwnMember,
    RemoteMembers,
}

impl Observed<'_> {
    /// Whether the replica has no member because of its disk.
    pub(super) fn has_no_copy(&self) -> bool {
        self.own.member.is_none() && self.own.faults().lacks_disk
    }

    /// The other processes that have answered.
    pub(super) fn others(&self) -> impl Iterator<Item = &Presence> + Clone {
        self.round.nodes().filter(|it| it.process != self.own.process)
    }

    pub(super) fn leaderless_for(&self) -> Duration {
        self.own.replica.as_ref().map_or(Duration::ZERO, |it| it.leaderless_for)
    }

    /// The answers of the round, and this replica's own state, also if it is not listed.
    pub(super) fn with_own(&self) -> Round {
        let mut known = Round { answers: self.round.answers.clone(), ..Round::default() };
        known.answers.get_or_default(self.own.process).1.callee = self.own.clone();
        known
    }
}

/// Something that the pilot has to do.
#[derive(Debug)]
pub(crate) enum PilotStep {
    Found(Ground),
    /// Takes the group of a leader as this replica's own.
    Enter(GroupOrigin),
    Follow(LeaderContact, Following),
    LeaveGroup(Departure),
    /// Sends the client's calls to the own member, although the group has no leader.
    ServeWithoutLeader,
    /// Sends the client's calls to the own member, if that has caught up.
    ServeIfCaughtUp,
    /// Reads the anchor's record at once.
    ReadRecord,
    WriteNotes(Box<RecordSwap>),
    /// Lets a rollout go on without a group. With `checks_backup`, only if the backup is complete.
    Release {
        checks_backup: bool,
    },
    /// Makes a rollout wait again.
    Hold,
    /// Makes the service read its configurations from the backup.
    FollowBackup,
    /// Stops the member for this reason, and goes on without a copy.
    GiveUpCopy(&'static str),
    Wait(Awaiting),
    /// Gives the start its whole `patience` again.
    RenewPatience,
    Report(Conclusion),
    Fail(Error),
}

/// Why a replica may found a group.
#[derive(Debug)]
pub(crate) enum Ground {
    /// No listed replica has a group. The founder first makes sure that none of them takes part
    /// in another founding.
    AllVacant,
    /// The first founder has named this replica in its record.
    Named(BootstrapRecord),
    /// The replica has the newest log of a group without a majority.
    Survivor { group: GroupOrigin, first_revision: u64, tail: Tail },
    /// The replica may replace this version of the anchor's record.
    Anchor(ClaimGround, Box<Sighting>),
}

/// Why a replica gives up its member.
#[derive(Debug)]
pub(crate) enum Departure {
    /// The group has removed the member. The replica stays a client of that group.
    Removed,
    /// The group has removed the member before this process started. The folder may have been
    /// cloned with the store, so the replica has to join like a new one.
    RemovedEarlier,
    /// The folder does not descend from the anchor's data.
    Foreign,
    /// The founding was not completed.
    Unfounded,
    /// The group has lost its majority. The text says why the replica stops waiting for it.
    Lost(&'static str),
    /// A survivor has founded this successor.
    Refounded(GroupOrigin),
    /// The anchor's record names this other group, which serves.
    Replaced(GroupOrigin, Box<AnchorRecord>),
}

/// Where a leader has answered, and the ids and addresses of its members.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    pub(crate) address: String,
    pub(crate) members: Vec<(u64, String)>,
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
    /// The sessions of a lost group, of which so many copies are left.
    Sessions {
        left: Duration,
        copies: u32,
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
}
