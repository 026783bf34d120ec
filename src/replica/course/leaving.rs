//! The decisions of a replica that shuts down. Its member stays until the group has removed it.

use super::anchored::is_left_alone;
use super::is_leader_for;
use super::steps::Observed;
use crate::anchor::objects::{AnchorRecord, RecordPhase};
use crate::api::locate::{GroupOrigin, Instruction};

/// What a leaving member with an anchor knows, apart from its round.
#[derive(Debug)]
pub(crate) struct Closable {
    pub(crate) record: AnchorRecord,
    /// Whether the member is the only voter, and no other replica is about to become one.
    pub(crate) is_last: bool,
    pub(crate) can_save: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Parting {
    /// The group no longer needs the member.
    Released,
    /// The leader was started with `form` or `join`, and removes no member by itself.
    NeverReleased,
    /// No other replica can take over, so the member leaves the data in the anchor.
    Close,
    /// The network or a voter may return.
    AwaitLeader,
    AwaitRemoval,
}

/// What the leaving member of `group` does after a round.
pub(crate) fn next(seen: &Observed<'_>, group: GroupOrigin, anchor: Option<Closable>) -> Parting {
    if seen.round.successor_of(group).is_some() {
        return Parting::Released;
    }
    if let Some(Closable { record, is_last, can_save }) = anchor {
        let is_open = record.names(group.id) && record.phase != RecordPhase::Closed;
        if !is_open && record.group >= Some(group.into()) {
            return Parting::Released;
        }
        if is_open && can_save && (is_last || is_left_alone(seen)) {
            return Parting::Close;
        }
    }
    match seen.round.answers.values().find(|(_, it)| is_leader_for(&seen.own, &it.callee)) {
        Some((_, it)) if it.instruction == Some(Instruction::Stop) => Parting::Released,
        Some((_, it)) if it.callee.replica.is_none() => Parting::NeverReleased,
        None if !seen.own.leads() => Parting::AwaitLeader,
        _ => Parting::AwaitRemoval,
    }
}
