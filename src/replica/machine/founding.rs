//! When a replica may *found* (bootstrap) a group, and from which data. Founding one while another
//! still serves is split brain, so each rule here needs evidence that no other group serves.
//!
//! A replica founds nothing, with or without an anchor, while a listed process has a version that
//! it cannot talk to. That process may have the group: see [`version_error`].
//!
//! # Without an anchor
//!
//! The replicas look each other up in their *list* of peers, such as a DNS name. 25 heartbeats are
//! 5 s by default.
//!
//! | the replica founds if | its data | see |
//! |---|---|---|
//! | at least `expect` listed replicas have answered for 25 heartbeats, none has a group, and this one is the *first founder*: it has the newest restored backup, or else the lowest process id | that backup, or none | [`first_group`] |
//! | the first founder has chosen it as a further voter | none | [`as_named`] |
//! | its group has had no leader for 25 heartbeats and lacks a majority, it has the newest log, and an operator asks | its own | [`MajorityLoss::recovered_group`] |
//!
//! Unless an operator asks, two more conditions hold:
//!
//! - All listed replicas answer. If four are listed and three empty ones answer, they wait, because
//!   the silent one may have the group.
//! - No session (a client's lease) of the old group can still run, as far as the replicas know. The
//!   replicas of a lost group wait for the longest session that they know of, and for at least
//!   30 s. The new group lacks the old locks, and would grant them a second time.
//!
//! # With an anchor
//!
//! The replica has to win a compare-and-swap of the record in the anchor (the external store),
//! which is the [`claim`]. The numbers are those of [`crate::anchor::rules`].
//!
//! | the replica claims if | its data | rule |
//! |---|---|---|
//! | no group has renewed the record for a whole permit (the group's lease, 30 s by default). The first start on a new anchor waits too | the newer of its own data and the anchor's saved state. If neither exists, a restored backup or none | 4 |
//! | it is one of two voters, and the other one is gone | its own | 5 |
//! | the last replica has *closed* the record at its shutdown | as under rule 4 | 6 |
//!
//! - While a service adopts an anchor, its older replicas [may be
//!   serving](may_serve_without_permit) without any permit. Rules 4 and 6 do not apply as long as
//!   that is possible.
//! - A claim fails if its data lacks a write that the record counts as saved.
//! - Rule 4 waits longer, 60 s by default, while a member with newer data answers, or a majority of
//!   the old voters. Either would keep more writes.
//! - After a failover of the store, only rule 4 applies.
//! - A replica founds no empty group if its directory or the record shows that there has been data.
//! - The first data of an anchor has to fit into it: see `src/replica/driver/first_data.rs`.

use super::directory::is_foreign;
use super::observed::{Observed, SILENT_HEARTBEATS, is_named};
use super::phases::{LostGroup, Seeking};
use super::steps::{Claim, FoundingReason, ReplicaStep};
use crate::anchor::link::AnchorFailure;
use crate::anchor::objects::{AnchorError, AnchorRecord, DataPosition, RecordPhase, SavedState};
use crate::anchor::rules::{
    AnchorRules, ClaimReason, ClaimSource, ClaimedData, choose_source, tail,
};
use crate::api::founding::{EarlierRevisions, Tail, first_revision, is_needed};
use crate::api::locate::{GroupOrigin, LastEntry, Presence};
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};
use crate::raft::identity::BootstrapRecord;
use crate::replica::member_files::StoppedData;
use crate::replica::probe::Probe;
use crate::replica::saving::excerpts::verified;
use bytes::Bytes;
use tokio::time::Instant;

/// One voter of two replaces its group when it has lacked a leader for this many heartbeats.
const ALONE_HEARTBEATS: u32 = 5;

/// Ends a start that finds no leader, but a process of a version that it cannot talk to. That
/// process may have the group, so the rollout has to stop at this replica.
pub(super) fn version_error(seen: &Observed<'_>) -> Option<Error> {
    // A stale address can belong to another service. That must not end a replica that has served,
    // or one whose group only needs a moment to elect a leader.
    if seen.has_started || seen.has_been_ready || seen.leaderless_for() < seen.settled() {
        return None;
    }
    if seen.probe.nodes().any(Presence::leads) {
        return None;
    }
    seen.probe.other_version.clone()
}

/// The first founder founds a group when the same replicas have answered for 25 heartbeats: all
/// that are listed, at least `expect`, and none with a group.
pub(super) fn first_group(seeking: &Seeking, seen: &Observed<'_>) -> Option<ReplicaStep> {
    let probe = seen.probe;
    if seeking.foreign_since.is_some_and(|since| seen.now - since >= seen.settled()) {
        let detail = format!("{}: correct the name of the peers, or group_name", probe.gaps[0]);
        return Some(ReplicaStep::Fail(Reason::FoundersDiffer { detail }.into()));
    }
    if !seeking.answers.are_settled(seen) || !probe.has_no_group() {
        return await_survivors(seeking, seen);
    }
    if let Err(error) = probe.check_options(&seen.options) {
        return Some(ReplicaStep::Fail(error));
    }
    let founds = seen.are_enough_listed() && probe.first_founder() == Some(seen.own.process);
    founds.then_some(ReplicaStep::Found(FoundingReason::NoGroup))
}

/// Keeps the start from timing out while the replicas of a lost group wait for its sessions.
/// Each slow restart of this process would begin that wait anew.
fn await_survivors(seeking: &Seeking, seen: &Observed<'_>) -> Option<ReplicaStep> {
    let probe = seen.probe;
    let since = seeking.answers.since()?;
    let group = probe.nodes().find_map(|node| node.group)?;
    // While a member with data is left, the replicas wait for an operator, and not for sessions.
    if probe.lost_majority(group)? > 0 {
        return None;
    }
    let is_waiting = seen.now - since < probe.session_wait(group);
    (seen.are_enough_listed() && is_waiting).then_some(ReplicaStep::RenewPatience)
}

/// A replica without a group takes part in a founding whose record names its present incarnation.
pub(super) fn as_named(seen: &Observed<'_>) -> Option<FoundingReason> {
    if seen.own.group.is_some() || seen.has_no_copy() {
        return None;
    }
    let answers = seen.probe.answers.values();
    let encoded = answers.filter_map(|answer| answer.located.founding.as_deref());
    let mut records = encoded.filter_map(BootstrapRecord::decode);
    let record = records.find(|record| record.id_by_incarnation(seen.own.incarnation).is_some())?;
    Some(FoundingReason::Named(record))
}

/// What a replica without an anchor knows about a group that has lost its majority.
pub(super) struct MajorityLoss<'a> {
    pub(super) lost: &'a LostGroup,
    /// The answers, with this replica's own state.
    pub(super) known: Probe,
    pub(super) is_survivor: bool,
}

/// How many logs are left, if the group has neither a leader nor a majority of its voters.
pub(super) fn copies_without_majority(
    lost: &LostGroup,
    seen: &Observed<'_>,
    known: &Probe,
) -> Option<u32> {
    if seen.probe.nodes().any(|node| node.is_in(lost.group.id) && node.leader().is_some()) {
        return None;
    }
    known.lost_majority(lost.group)
}

impl MajorityLoss<'_> {
    /// The founding of a recovered group, if an operator has asked and this replica has the newest
    /// log.
    pub(super) fn recovered_group(&self, seen: &Observed<'_>) -> Option<ReplicaStep> {
        let group = self.lost.group;
        let has_log = seen.own.member.as_ref().is_some_and(|own| own.last_entry.is_some());
        if !self.known.is_told_to_refound(group) || !self.is_survivor || !has_log {
            return None;
        }
        let first_revision = self.recovered_revision(seen).ok()?;
        let tail = Tail::of_log(self.known.has_every_write(group));
        Some(ReplicaStep::Found(FoundingReason::Survivor { group, first_revision, tail }))
    }

    /// The first revision of a recovered group, or why none can be founded and what an operator can
    /// do.
    pub(super) fn recovered_revision(&self, seen: &Observed<'_>) -> Result<u64, String> {
        if let Some(error) = &seen.probe.other_version {
            return Err(error.to_string());
        }
        let list = &seen.list_name;
        if let Some((_, leader)) = seen.probe.nodes().find_map(Presence::leader) {
            return Err(format!(
                "another group of this name has a leader at {leader}. This replica joins that \
                 group when {list} lists this replica, and only replicas that answer. To go on \
                 with this replica's data instead, first stop the replicas of that group"
            ));
        }
        let last = seen.revision.max(self.lost.group.revision);
        let first = first_revision(last, self.known.clock()).map_err(|error| error.to_string())?;
        if self.is_survivor && seen.own.address.is_empty() {
            return Err(format!(
                "this replica lacks its address: list it in {list}, or set advertise"
            ));
        }
        Ok(first)
    }
}

/// Whether replicas without the anchor may be serving, which they do without a permit.
fn may_serve_without_permit(seen: &Observed<'_>) -> bool {
    let probe = seen.probe;
    let is_list_whole = probe.complete(seen.own.process).is_some() && seen.are_enough_listed();
    let has_unanchored = probe.nodes().any(|node| node.member.is_some() && node.anchor().is_none());
    has_unanchored || (seen.has_list && !is_list_whole)
}

/// Makes the wait of rule 4 longer if the probe shows a reason for that. `lacked_leader` is when
/// the replica's member has last been without a Raft leader.
pub(super) fn delay_claim(
    seen: &Observed<'_>,
    rules: &mut AnchorRules,
    lacked_leader: Option<Instant>,
) {
    let Some(record) = rules.record() else { return };
    let record_group = record.group.map(GroupOrigin::from);
    let leads = seen.own.leads() && is_named(record, seen.own.group);
    let follows = !leads && seen.own.leader().is_some() && is_named(record, seen.own.group);
    let is_leader_new = lacked_leader.is_some_and(|at| seen.now - at < record.period() * 2);
    let usable = DataPosition::of(&seen.own).max(record.saved);
    let is_newer = |node: &Presence| DataPosition::of(node) > usable && !is_foreign(node, rules);
    // If a leader keeps its permit while this record expires, its group uses another store.
    if seen.probe.nodes().any(is_newer) && seen.leader_to_join(Some(record)).is_none() {
        rules.note_newer_data(seen.now);
    }
    // Give the old group time to resume. It has every committed write, while a recovered group has
    // only those that its founder knows to be committed.
    let may_resume = record_group.is_some_and(|group| !rules.forbids_resuming(seen.now, group.id));
    // After the election, the new leader still has to ask the recorded addresses before it renews.
    // That takes long if they are silent, so a follower that has just found it goes on waiting.
    let awaits_renewal = follows && is_leader_new;
    if may_resume && (is_about_to_elect(seen, record_group) || awaits_renewal) {
        rules.note_newer_data(seen.now);
    }
    if may_serve_without_permit(seen) || (leads && may_resume && rules.missing_data.is_none()) {
        rules.restart_wait();
    }
}

/// Whether a majority of the voters of `group` answers, and has no leader yet.
fn is_about_to_elect(seen: &Observed<'_>, group: Option<GroupOrigin>) -> bool {
    let Some(group) = group else { return false };
    let known = seen.with_own();
    let has_leader = known.nodes().any(|node| node.is_in(group.id) && node.leader().is_some());
    !has_leader && known.lost_majority(group).is_none()
}

/// The claim that the replica may make now. `listed` has the addresses of its latest search, and
/// `failure` is that of its latest claim.
pub(super) fn claim(
    seen: &Observed<'_>,
    rules: &AnchorRules,
    listed: &[String],
    failure: Option<&AnchorFailure>,
) -> Option<Claim> {
    let old = rules.current()?;
    if seen.own.address.is_empty() || seen.is_stopping {
        return None;
    }
    // That process may be the other voter, or have newer data than this replica can see.
    if seen.probe.other_version.is_some() {
        return None;
    }
    if failure.is_some_and(|failure| seen.now - failure.at < rules.period()) {
        return None;
    }
    let has_expired = rules.wait_left(seen.now)?.is_zero();
    // If the member's files cannot be read, only rule 4 can use the saved state instead.
    let needs_saved_state = failure.is_some() && has_expired;
    // Rule 16: after a failover, the store may not know of a newer group that is still running. So
    // the shortcuts of rules 5 and 6 could cause split brain, and the replica waits for one full
    // permit.
    let may_hurry = !old.is_doubtful();
    let reason = if may_hurry && old.record.phase == RecordPhase::Closed {
        ClaimReason::Closed
    } else if may_hurry && is_only_voter_left(seen, &old.record) && !needs_saved_state {
        ClaimReason::NeededVoter
    } else if has_expired {
        ClaimReason::Expired
    } else {
        return None;
    };
    // Rule 15: a replica with newer data may have noted its address since the search began.
    let is_asked = |address: &String| *address == seen.own.address || listed.contains(address);
    let has_asked_waiting = old.record.waiting.iter().all(is_asked);
    if reason == ClaimReason::Expired && !seen.has_list && !has_asked_waiting {
        return None;
    }
    if reason != ClaimReason::NeededVoter && may_serve_without_permit(seen) {
        return None;
    }
    Some(Claim { reason, old: old.clone() })
}

/// Rule 5: whether this replica is one of two voters, and the other one is gone. The replica must
/// have had no leader for five heartbeats, or not have heard the other voter for four, and that
/// voter must then miss a probe. That takes 1.6 s by default, so a session of 5 s has at least 3 s
/// left.
fn is_only_voter_left(seen: &Observed<'_>, record: &AnchorRecord) -> bool {
    let lacks_leader =
        seen.own.leader().is_none() && seen.leaderless_for() >= seen.heartbeats(ALONE_HEARTBEATS);
    let was_silent =
        seen.silent_for >= seen.heartbeats(SILENT_HEARTBEATS) + (seen.now - seen.asked);
    let is_alone = (lacks_leader || was_silent) && seen.lacks_other_voter();
    if mutant(Mutant::VoterClaimsOtherGroup) {
        return is_alone;
    }
    is_alone && is_named(record, seen.own.group)
}

/// The data of a new group. The numbers are the revisions of that data.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FirstState {
    Empty,
    /// The data of the replica's stopped member.
    OwnData(u64),
    SavedState(u64, Bytes),
    /// An operator has restored a backup into the directory.
    Restored,
}

impl FirstState {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Empty => "no data",
            Self::OwnData(_) => "its own data",
            Self::SavedState(..) => "the anchor's saved state",
            Self::Restored => "the restored directory",
        }
    }

    /// The state of a group that has no predecessor's data.
    pub(crate) fn of_directory(is_restored: bool) -> Self {
        if is_restored { Self::Restored } else { Self::Empty }
    }
}

/// How the driver has to read the log of the stopped member.
#[derive(Debug)]
pub(crate) struct LogRead {
    pub(crate) tail: Tail,
    /// An entry that the log must have.
    pub(crate) saved: Option<LastEntry>,
}

/// The anchor's saved state, as read after the record.
type SavedStateRead = Result<Option<SavedState>, AnchorError>;

/// The choice of a claimant's data. The driver calls these functions in their order.
impl Claim {
    /// Under rule 5, the other voter may have renewed the record just before its end. Takes the
    /// record that was read again. Returns `false` if that has ended the claim.
    pub(crate) fn take_newer_record(&mut self, rules: &AnchorRules) -> bool {
        let Some(new) = rules.current() else { return false };
        let group = std::mem::replace(&mut self.old, new.clone()).record.group;
        new.record.group == group && new.record.phase != RecordPhase::Closed && !new.is_doubtful()
    }

    /// Returns `None` if the running member's data is of no use, so that it need not stop yet.
    pub(crate) fn log_read(
        &self,
        own: &Presence,
        saved_state: &SavedStateRead,
    ) -> Result<Option<LogRead>, AnchorError> {
        let source = self.source(DataPosition::of(own), saved_state)?;
        let (ClaimSource::OwnData, Some(group)) = (source, own.group) else { return Ok(None) };
        let saved = self.compared_record().and_then(|record| record.saved_in(group.id));
        Ok(Some(LogRead { tail: tail(self.reason, self.old.record.saved, group.id), saved }))
    }

    /// The data to found from. `stopped` is what the log has shown, and `restored` is set if the
    /// directory has a restored backup. That counts only if the anchor has no data.
    pub(crate) fn first_state(
        &self,
        own: &Presence,
        stopped: Option<&StoppedData>,
        saved_state: SavedStateRead,
        restored: Option<EarlierRevisions>,
    ) -> Result<ChosenData, AnchorError> {
        let has_every_write = |data: &StoppedData| {
            let is_current = self.compared_record().is_none_or(|old| data.revision >= old.revision);
            is_current && own.member_id().is_some_and(|id| is_needed(id, &data.voters))
        };
        if self.reason == ClaimReason::NeededVoter && !stopped.is_some_and(has_every_write) {
            let text =
                "the replica's data is unreadable, or may lack writes: it waits for a permit";
            return Err(AnchorError::Away(text.to_owned()));
        }
        let own_data = own.group.zip(stopped);
        let position = own_data.map(|(group, data)| DataPosition::new(group, data.last_entry));
        let (group, revision, state) =
            match (self.source(position, &saved_state)?, own_data, saved_state) {
                (ClaimSource::OwnData, Some((group, data)), _) => {
                    (group.into(), data.revision, FirstState::OwnData(data.revision))
                }
                (ClaimSource::SavedState, _, Ok(Some(saved_state))) => {
                    let revision = verified(&saved_state.data)?.revision.get();
                    (
                        saved_state.position.group,
                        revision,
                        FirstState::SavedState(revision, saved_state.data),
                    )
                }
                _ => {
                    let state = FirstState::of_directory(restored.is_some());
                    return Ok(ChosenData { state, data: None, restored });
                }
            };
        Ok(ChosenData { state, data: Some(ClaimedData { group, revision }), restored: None })
    }

    fn source(
        &self,
        own: Option<DataPosition>,
        saved_state: &SavedStateRead,
    ) -> Result<ClaimSource, AnchorError> {
        if self.reason == ClaimReason::NeededVoter {
            return Ok(ClaimSource::OwnData);
        }
        let position =
            saved_state.clone().map(|found| found.map(|saved_state| saved_state.position));
        choose_source(&self.old.record, own, position)
    }

    /// The directory may have been put back to an older state, so its log is compared with the
    /// record.
    fn compared_record(&self) -> Option<&AnchorRecord> {
        // The comparison is a second guard, which would hide these mutants from the simulation.
        if mutant(Mutant::RevertedDirectoryCounts) {
            return None;
        }
        if mutant(Mutant::AnyVoterClaims) {
            return None;
        }
        if mutant(Mutant::VoterClaimsOtherGroup) {
            return None;
        }
        if mutant(Mutant::ClaimsWithOlderData) {
            return None;
        }
        if mutant(Mutant::JointStepIsSkipped) {
            return None;
        }
        Some(&self.old.record)
    }
}

/// The data with which a recovered group begins, and the revisions that it has to exceed.
#[derive(Debug)]
pub(crate) struct ChosenData {
    pub(crate) state: FirstState,
    pub(crate) data: Option<ClaimedData>,
    pub(crate) restored: Option<EarlierRevisions>,
}
