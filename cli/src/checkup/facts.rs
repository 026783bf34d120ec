//! What is known about a service at one moment, as plain data.

use crate::anchor::wait::PermitWait;
use crate::failure::Failure;
use crate::replicas::has_lost_majority;
use crate::survey::{Row, Stray, Survey};
use crate::work::facts::WorkFacts;
use quorate::NodeId;
use quorate::admin::{AnchorStatus, AutopilotStatus, Member, Status};
use quorate::recipes::config::ConfigUse;
use std::collections::BTreeMap;
use std::time::Duration;

/// A member counts as ended if it answers neither this process, nor the Raft leader for this long.
const LOST_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// Why no member answers.
    pub(crate) no_answer: Option<Failure>,
    /// Whether `no_answer` is from the search through the anchor, which names the next step itself.
    pub(crate) is_unserved: bool,
    pub(crate) has_only_joiner: bool,
    pub(crate) members: Vec<MemberFacts>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) strays: Vec<Stray>,
    /// Why a read through a majority has failed.
    pub(crate) failed_read: Option<String>,
    /// Whether all answers say that the group has no anchor. It is asked only after a failed read.
    pub(crate) lacks_anchor: bool,
    pub(crate) wait: Option<PermitWait>,
    /// Whether the group has said that only an operator changes its members.
    pub(crate) is_fixed: bool,
    /// These two are `None` without the permission `monitor`, and for fixed members.
    pub(crate) autopilot: Option<AutopilotStatus>,
    pub(crate) anchor: Option<AnchorStatus>,
    /// The least number of leases. They are only counted while the quota is nearly used.
    pub(crate) leases: Option<u64>,
    /// The reports are `None` if they were not asked for.
    pub(crate) work: Option<quorate::Result<WorkFacts>>,
    pub(crate) uses: Option<quorate::Result<BTreeMap<String, Vec<ConfigUse>>>>,
}

#[derive(Debug)]
pub(crate) struct MemberFacts {
    pub(crate) id: NodeId,
    pub(crate) address: String,
    pub(crate) is_voter: bool,
    pub(crate) status: Result<Status, Failure>,
    /// The member as the Raft leader sees it.
    pub(crate) listed: Option<Member>,
    /// Whether the member is not ready, and in its first minute.
    pub(crate) is_young: bool,
}

impl Facts {
    pub(super) fn of(survey: &Survey) -> Self {
        let member = |Row { id, address, answer }: &Row| MemberFacts {
            id: *id,
            address: address.clone(),
            is_voter: survey.newest.voters.contains(id),
            status: answer.clone().map(|answer| answer.status),
            listed: None,
            is_young: false,
        };
        Self {
            has_only_joiner: survey.has_only_joiner(),
            members: survey.rows.iter().map(member).collect(),
            leader: survey.leader(),
            strays: survey.stray_endpoints.clone(),
            ..Self::default()
        }
    }

    pub(crate) fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.members.iter().flat_map(|member| &member.status)
    }

    pub(crate) fn is_majority_lost(&self) -> bool {
        self.leader.is_none() && self.statuses().any(has_lost_majority)
    }

    /// Whether the process that reports this member's address seems to have ended.
    pub(crate) fn has_lost(&self, address: &str) -> bool {
        let mut there = self.members.iter().filter(|member| member.address == address).peekable();
        if there.peek().is_none() {
            // A replica that is only a client has an address too.
            return self.autopilot.as_ref().is_some_and(|plan| plan.clients == 0);
        }
        there.all(MemberFacts::is_lost)
    }
}

impl MemberFacts {
    pub(crate) fn is_ready(&self) -> bool {
        let is_ready = |status: &Status| status.health.as_ref().is_none_or(|own| own.is_ready);
        self.status.as_ref().is_ok_and(is_ready)
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.status.is_err() && !self.is_heard_within(LOST_AFTER)
    }

    /// Whether the Raft leader has had an answer of the member within `time`.
    pub(crate) fn is_heard_within(&self, time: Duration) -> bool {
        self.listed.as_ref().is_some_and(|listed| {
            listed.is_leader || listed.silent_for.is_some_and(|silent_for| silent_for < time)
        })
    }
}
