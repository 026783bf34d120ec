//! When a replica gives up the files of its member, and whether it sets them aside or deletes them.
//!
//! | [`Departure`] | when | the files are |
//! |---|---|---|
//! | `Removed` | the leader answers `Instruction::Stop`, and a majority has then served a read | deleted |
//! | `RemovedEarlier` | with an anchor, the leader answers so before a group has served this process: [`was_removed_earlier`] | set aside |
//! | `Refounded` | a member of a recovered group answers: [`for_recovered_group`] | set aside |
//! | `Replaced` | the anchor's record names another group, whose leader has a permit: [`for_record`] | set aside |
//! | `Foreign` | the data is not the anchor's, or lacks saved writes: [`has_foreign_directory`]. With a list too, the replica first waits until the anchor's group serves or it could claim | set aside as foreign |
//! | `Unfounded` | without an anchor, the founding was not completed, and the log is empty: [`is_unfounded`] | deleted |
//! | `Lost` | without an anchor, the majority is gone, and [another group leads](is_superseded) or [no member with data is left](without_copies). A started replica with a durable directory waits for those members | set aside |
//!
//! Files are also set aside in these cases:
//! - The group has changed during a fault of the disk. Or the fault repeats, and the group works
//!   without the files, or the replica has an anchor and cannot read them: [`after_disk_fault`].
//! - The directory has a restored backup, and the replica enters a group or founds one from other
//!   data. These files count as foreign.
//! - The replica founds a recovered group, or closes the anchor's record. A restart must not give
//!   the old group its vote back.
//! - A replica with an anchor has left its group at a shutdown, so its data is outdated.
//!
//! A replica with an anchor later deletes all but the three newest of them, and no foreign ones.

use super::observed::{Observed, ServedBy, has_permit, is_named, leads_with_same_store};
use super::phases::LostGroup;
use super::steps::{Awaiting, Departure, ReplicaStep};
use crate::anchor::rules::{AnchorRules, DataOrigin, MissingData};
use crate::api::locate::{GroupOrigin, Instruction, Presence};
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};
use crate::raft::directories::retire::Disposal;
use crate::replica::probe::Probe;

/// How many directories that are set aside a replica with an anchor keeps. Each recovery adds one.
pub(crate) const RETIRED_MAX: usize = 3;

impl Departure {
    pub(crate) fn disposal(&self) -> Disposal {
        match self {
            Self::Removed | Self::Unfounded => Disposal::Delete,
            Self::Foreign => Disposal::KeepForeign,
            Self::RemovedEarlier | Self::Lost(_) | Self::Refounded(_) | Self::Replaced(..) => {
                Disposal::Keep
            }
        }
    }

    /// The group whose client the replica is after it has left `present`.
    pub(crate) fn next_group(&self, present: Option<GroupOrigin>) -> Option<GroupOrigin> {
        match self {
            Self::Removed => present,
            Self::Refounded(new) | Self::Replaced(new, _) => Some(*new),
            Self::RemovedEarlier | Self::Foreign | Self::Unfounded | Self::Lost(_) => None,
        }
    }
}

pub(super) fn for_recovered_group(seen: &Observed<'_>) -> Option<Departure> {
    seen.probe.recovered_group_of(seen.own.group?).map(Departure::Refounded)
}

/// The directory may have been cloned with the store, so the replica has to join like a new one.
pub(super) fn was_removed_earlier(seen: &Observed<'_>) -> bool {
    let instruction = seen.leader().and_then(|leader| leader.located.instruction);
    instruction == Some(Instruction::Stop) && seen.own.anchor().is_some() && !seen.has_joined()
}

/// Whether the data of `node` is not that of the anchor, by rule 10.
pub(crate) fn is_foreign(node: &Presence, rules: &AnchorRules) -> bool {
    node.group.is_some_and(|group| rules.origin(group.into()) == DataOrigin::Foreign)
}

pub(super) fn has_foreign_directory(seen: &Observed<'_>, rules: &AnchorRules) -> bool {
    let lacks_saved_writes = rules.missing_data == Some(MissingData::SavedWrites);
    seen.own.member.is_some() && (lacks_saved_writes || is_foreign(&seen.own, rules))
}

/// The departure that the anchor's record demands.
pub(super) fn for_record(seen: &Observed<'_>, rules: &AnchorRules) -> Option<Departure> {
    let replacement = replacement(seen, rules);
    // Replicas without the anchor may need the member. So an adopting replica keeps it until the
    // anchor's group takes over, or until this replica could claim the record.
    if has_foreign_directory(seen, rules) && (!seen.has_list || replacement.is_some()) {
        return Some(Departure::Foreign);
    }
    replacement
}

fn replacement(seen: &Observed<'_>, rules: &AnchorRules) -> Option<Departure> {
    let record = rules.record()?;
    if seen.own.group.is_none() || is_named(record, seen.own.group) {
        return None;
    }
    let serves = |node: &&Presence| leads_with_same_store(record, node) && has_permit(record, node);
    let new = seen.probe.nodes().find(serves)?.group?;
    Some(Departure::Replaced(new, Box::new(record.clone())))
}

/// Whether giving up a failed founding helps. Otherwise the other founders may still return.
pub(super) fn is_unfounded(lost: &LostGroup, seen: &Observed<'_>) -> bool {
    let probe = seen.probe;
    let has_leader = probe.nodes().any(|node| node.leader().is_some());
    let are_blank = probe.nodes().all(|node| node.group.is_none() || node.is_blank());
    let has_other = probe.nodes().any(|node| node.leads() && !node.is_in(lost.group.id));
    seen.own.is_blank() && (has_other || (lost.is_list_settled(seen) && are_blank && !has_leader))
}

/// Whether another group has a leader, and the replicas of `lost` may join that group.
pub(super) fn is_superseded(lost: &LostGroup, seen: &Observed<'_>, copies: u32) -> bool {
    let may_join = |node: &Presence| {
        // If the lost group was refounded from that of `node`, and has a member, `node` is about
        // to join it. The replicas of the two groups must not change places.
        let is_predecessor = copies > 0 && node.group.is_some_and(|its| lost.group.replaces(its));
        // The second group that `node` sees may be the lost one, with members that are hidden here.
        let sees_split_brain = node.replica.as_ref().is_some_and(|report| report.sees_split_brain);
        node.leads() && !is_predecessor && !sees_split_brain
    };
    lost.answers.are_settled(seen) && seen.probe.nodes().any(may_join)
}

/// When no member with data is left, the replica forgets its group, so that a new one can be
/// founded. It first waits for the old sessions. `known` includes this replica.
pub(super) fn without_copies(
    lost: &LostGroup,
    seen: &Observed<'_>,
    known: &Probe,
) -> Option<ReplicaStep> {
    let may_directories_return = seen.is_directory_durable && seen.has_started;
    if !lost.is_list_settled(seen) || may_directories_return {
        return None;
    }
    let left = lost.sessions_left(seen.now, known);
    if !left.is_zero() {
        return Some(ReplicaStep::Wait(Awaiting::Sessions { left }));
    }
    give_up("no listed replica has a copy of its data")
}

pub(super) fn give_up(why: &'static str) -> Option<ReplicaStep> {
    if mutant(Mutant::LostGroupIsKept) {
        return None;
    }
    Some(ReplicaStep::LeaveGroup(Departure::Lost(why)))
}

/// Whether the other replicas work without the files in this replica's directory.
pub(super) fn is_needless(seen: &Observed<'_>) -> bool {
    seen.state.leaderless_since.is_none() && seen.served_by == Some(ServedBy::RemoteMembers)
}

/// What happens to the files of `group` when the disk works again after `fault`. `None` if the
/// member restarts on them.
pub(super) fn after_disk_fault(
    seen: &Observed<'_>,
    group: Option<GroupOrigin>,
    fault: &Error,
    is_repeated: bool,
) -> Option<Disposal> {
    // With an anchor, a replica whose files keep failing to open can use the saved state.
    let is_unreadable = seen.own.anchor().is_some()
        && !matches!(fault.reason(), Reason::DiskFailed { .. } | Reason::AlreadyOpen { .. });
    let is_damaged = is_repeated && (is_unreadable || is_needless(seen));
    if !is_damaged && group == seen.own.group {
        return None;
    }
    // If the replica could not open the directory, the files may be those of another group.
    Some(if group.is_some() { Disposal::Keep } else { Disposal::KeepForeign })
}
