//! The decisions of a replica that shuts down. Its member stays until the group has removed it.

use super::directory::is_needless;
use super::observed::Observed;
use crate::anchor::rules::AnchorRules;
use crate::api::founding::is_needed;
use crate::api::locate::Instruction;
use crate::error::{Error, Result};

/// What the leaving member knows apart from its probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeavingMember {
    /// Whether the member knows no other voter, and no other replica is about to become one.
    pub(crate) is_last: bool,
    /// Whether the latest calls of the anchor's store have succeeded.
    pub(crate) reaches_store: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeavingStep {
    /// The group no longer needs the member.
    Stop,
    /// The leader was started with `form` or `join`, and removes no member by itself.
    StopWithVote,
    /// No other replica can take over, so the member leaves the data in the anchor.
    Close,
    /// The network or a voter may return.
    AwaitLeader,
    AwaitRemoval,
}

/// What a leaving member does after a probe.
pub(crate) fn next(
    seen: &Observed<'_>,
    rules: Option<&AnchorRules>,
    member: LeavingMember,
) -> LeavingStep {
    let Some(group) = seen.own.group else { return LeavingStep::Stop };
    if seen.probe.recovered_group_of(group).is_some() {
        return LeavingStep::Stop;
    }
    if !seen.has_list
        && let Some(rules) = rules
        && let Some(record) = rules.record()
    {
        let is_open = record.is_open_for(group.id);
        if !is_open && record.group >= Some(group.into()) {
            return LeavingStep::Stop;
        }
        let can_save = member.reaches_store && rules.missing_data.is_none();
        let is_alone = seen.own.leader().is_none() && seen.lacks_other_voter();
        // A member that has just joined knows no voters yet, and has no data to save.
        let is_voter = seen.own.member.as_ref().is_some_and(|own| is_needed(own.id, &own.voters));
        if is_open && can_save && is_voter && (member.is_last || is_alone) {
            return LeavingStep::Close;
        }
    }
    match seen.leader().map(|leader| &leader.located) {
        Some(leader) if leader.instruction == Some(Instruction::Stop) => LeavingStep::Stop,
        Some(leader) if leader.callee.replica.is_none() => LeavingStep::StopWithVote,
        None if !seen.own.leads() => LeavingStep::AwaitLeader,
        _ => LeavingStep::AwaitRemoval,
    }
}

/// Fails if the group may still need the files of a member that `fault` has stopped.
pub(crate) fn without_member(seen: &Observed<'_>, fault: Option<&Error>) -> Result<()> {
    match fault {
        Some(fault) if !is_needless(seen) => Err(fault.clone()),
        _ => Ok(()),
    }
}
