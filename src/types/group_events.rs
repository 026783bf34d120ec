//! Changes of a group's Raft leader, members and alarms, as one member sees them.

use super::{Alarm, LostWrites, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A change of the group, as one member has seen it. `Node::events` yields these, and
/// [`Client::recent_events`](crate::Client::recent_events) lists the latest ones. The `Display` form is a sentence for
/// an operator.
///
/// ```
/// use quorate::GroupEvent;
///
/// fn report(event: &GroupEvent) {
///     match event {
///         GroupEvent::AlarmRaised { .. } | GroupEvent::Failed { .. } => eprintln!("{event}"),
///         _ => println!("{event}"),
///     }
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum GroupEvent {
    /// This member has learned of a leader.
    LeaderFound {
        /// The leader.
        leader: NodeId,
        /// The Raft term in which it leads.
        term: u64,
    },
    /// The leader named in the last `LeaderFound` event does not lead any more, as far as this member knows.
    LeaderLost {
        /// The former leader.
        leader: NodeId,
        /// Why it does not lead any more.
        cause: LeaderLoss,
    },
    /// A node has joined the group.
    MemberJoined {
        /// The new member.
        member: NodeId,
        /// Its advertised address.
        address: String,
    },
    /// A learner has become a voter.
    MemberPromoted {
        /// The new voter.
        member: NodeId,
    },
    /// A member was removed or replaced.
    MemberRemoved {
        /// The former member.
        member: NodeId,
    },
    /// An alarm has begun.
    AlarmRaised {
        /// The alarm.
        alarm: Alarm,
    },
    /// An alarm has ended.
    AlarmCleared {
        /// The alarm.
        alarm: Alarm,
    },
    /// This member has stopped after a fault, or was removed from its group.
    Failed {
        /// The message of the error that `Node::failed` returns.
        cause: String,
    },
    /// The application reads the events too slowly, so the oldest unread events were dropped. Read the
    /// [`Status`](super::Status) to learn the present Raft leader, members and alarms.
    Missed {
        /// The number of dropped events.
        events: u64,
    },
    /// A voter has become a learner.
    MemberDemoted {
        /// The new learner.
        member: NodeId,
    },
    /// A member has another address.
    MemberMoved {
        /// The member.
        member: NodeId,
        /// Its new address.
        address: String,
    },
    /// This member leads a group of replicas, and has changed its members or handed the leadership over.
    Decided {
        /// A sentence that says what the leader has done, and why.
        decision: String,
    },
    /// This replica's group had lost its majority, and another group has replaced it. The latest
    /// writes may be missing, or all data if no replica had the group's data.
    Refounded {
        /// The id of the new group.
        group: u128,
    },
    /// A group with an [anchor](crate::_docs::anchor) was replaced, and may have lost unsaved
    /// writes. Without this event, `Refounded` has lost nothing in such a group.
    WritesLost {
        /// The revisions that are lost.
        lost: LostWrites,
    },
}

/// The reason why a Raft leader has lost its leadership. Each member concludes this from the messages that it has
/// received, so two members can name different causes.
///
/// ```
/// use quorate::{GroupEvent, LeaderLoss};
///
/// fn was_planned(event: &GroupEvent) -> bool {
///     matches!(event, GroupEvent::LeaderLost { cause: LeaderLoss::HandedOver, .. })
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LeaderLoss {
    /// The leader has handed the leadership over: for a shutdown, on request, or because its disk has stalled.
    HandedOver,
    /// The leader's process seems to have ended: a new connection to its address has failed.
    ProcessEnded,
    /// The leader has sent no message for four heartbeat intervals or more.
    Silent,
    /// The leader still runs, but no majority of the voters answers it.
    NoMajority,
    /// The leader was removed from the group.
    Removed,
    /// Another member has started a later term, and this member does not know why.
    LaterTerm,
}

/// One of the latest events of a member. Returned by [`Client::recent_events`](crate::Client::recent_events).
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// for recent in client.recent_events().await? {
///     println!("{:.0?} ago: {}", recent.age, recent.event);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecentEvent {
    /// The number of the event. A member counts its events from 1 after each start.
    pub number: u64,
    /// The time since the event.
    pub age: Duration,
    /// The event.
    pub event: GroupEvent,
}

impl fmt::Display for GroupEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LeaderFound { leader, term } => write!(f, "member {leader} leads in term {term}"),
            Self::LeaderLost { leader, cause } => {
                write!(f, "member {leader} does not lead any more: {cause}")
            }
            Self::MemberJoined { member, address } => {
                write!(f, "member {member} has joined at {address}")
            }
            Self::MemberPromoted { member } => write!(f, "member {member} has become a voter"),
            Self::MemberRemoved { member } => write!(f, "member {member} was removed"),
            Self::AlarmRaised { alarm } => write!(f, "alarm: {alarm}"),
            Self::AlarmCleared { alarm } => write!(f, "end of the alarm: {alarm}"),
            Self::Failed { cause } => write!(f, "the member has failed: {cause}"),
            Self::Missed { events } => write!(f, "{events} events were missed"),
            Self::MemberDemoted { member } => write!(f, "member {member} has become a learner"),
            Self::MemberMoved { member, address } => {
                write!(f, "member {member} has moved to {address}")
            }
            Self::Decided { decision } => f.write_str(decision),
            Self::WritesLost { lost } => lost.fmt(f),
            Self::Refounded { group } => write!(f, "the group was founded again, as {group:032x}"),
        }
    }
}

impl fmt::Display for LeaderLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::HandedOver => "it has handed the leadership over",
            Self::ProcessEnded => "its process has ended",
            Self::Silent => "it has fallen silent",
            Self::NoMajority => "no majority answers it",
            Self::Removed => "it was removed from the group",
            Self::LaterTerm => "another member has begun a later term",
        })
    }
}
