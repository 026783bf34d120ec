//! The rules of the anchor, as a state machine without I/O. Each replica has one.
//!
//! Empty replicas cannot tell a dead group from one that is cut off. So a group serves only for a
//! time after it has written the record, the *permit*, and other replicas wait longer than that
//! before they *claim* the record for a successor group.
//!
//! | | rule |
//! |---|---|
//! | 1 | Every write of the record is a compare-and-swap. It has a new nonce, unless it only adds notes |
//! | 2 | The leader reads the record, confirms its majority, and swaps. The permit counts from before the read |
//! | 3 | Without a permit the leader serves nothing. No client trusts a session beyond the permit |
//! | 4 | When replicas have watched one nonce for a whole permit, one may claim. It keeps all saved writes, and no uncommitted entry |
//! | 5 | A voter that every majority needs may stop its member and claim at once. It has every write |
//! | 6 | At its shutdown such a voter saves everything and *closes* the record. Any replica may then claim |
//! | 7 | A successor begins above all earlier revisions. After rules 5 and 6 it keeps the sessions |
//! | 8 | A missing record proves nothing. It becomes a blank, which only a group with a permit overwrites |
//! | 9 | A write is saved when its group has swapped the record together with a change that has it, or after a backup that has it |
//! | 10 | A copy counts only if it descends from the anchor's data, or if the anchor has none |
//! | 11 | A replica joins only after it has read a write of the record that followed its request |
//! | 12 | A tool may *block* the record at any time. It claims when the last permit has ended |
//! | 13 | A replica does not claim under rule 4 while its own leader has a permit, from any store |
//! | 14 | An operator may end the wait of rules 4 and 13, by asserting that no group runs |
//! | 15 | A copy's replica notes its address if the record lacks it. A claimant asks there |
//! | 16 | A record of another [timeline](timelines) is *stale*. Rules 5, 6 and 14 do not apply, each watch begins anew, and only a group with a permit renews it |
//! | 17 | A replica does not claim while another one has a permit on another timeline, nor once it knows of a later timeline |
//!
//! The replica's state machine decides when to claim, in `src/replica/machine/founding.rs`.
//!
//! A permit belongs to the group, so the leader passes it to the other replicas. A new leader then
//! serves at once, also during an outage of the store.

mod sources;
mod timelines;

pub(crate) use sources::{choose_source, lease_deadlines, tail};

use super::joiners::{Joiners, NONCES_KEPT};
use super::objects::{
    AnchorRecord, CopyPosition, PERIODS, RecordNotes, RecordPhase, RecordedGroup,
};
use crate::api::founding::EarlierRevisions;
use crate::api::locate::GroupOrigin;
use crate::fault::{Bug, bug};
use crate::types::LostWrites;
use std::time::Duration;
use tokio::time::Instant;

/// A claimant waits longer than the permit by this part of it, because clocks differ in speed.
pub(crate) const CLOCK_PART: u32 = 20;
/// How many addresses of earlier members a claim keeps. Their copies count if the claimant dies.
const EARLIER_MEMBERS_MAX: usize = 7;

/// What one replica knows about the anchor.
#[derive(Debug, Default)]
pub(crate) struct AnchorRules {
    name: String,
    permit: Duration,
    /// The interval of renewals.
    period: Duration,
    seen: Option<SeenRecord>,
    held: Option<HeldPermit>,
    /// Rule 13: the latest time at which the permit of the replica's leader can end.
    leaders_permit_ends: Option<Instant>,
    /// Whether the replica *adopts* the anchor: it also has a list of peers, and these may still
    /// serve without a permit. An unrenewed record then proves nothing while a peer is silent, so
    /// the replica does not trust the time for which other replicas have watched the record.
    is_adopting: bool,
    /// Rule 17: the latest time at which a permit from another timeline can end.
    rivals_permit_ends: Option<Instant>,
    /// Whether the replica's folder shows that the anchor has had data of its group.
    pub(crate) has_had_data: bool,
    /// Whether that folder has the retired files of a member.
    pub(crate) has_retired_files: bool,
    nonces: Vec<u64>,
    joiners: Joiners,
    /// Set if the folder of the replica's present member was put back to an older state.
    pub(crate) missing_data: Option<MissingData>,
}

#[derive(Clone, Copy, Debug)]
struct HeldPermit {
    group: u128,
    ends: Instant,
}

/// What the record shows, and the leader's own data lacks. Such a leader gets no permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingData {
    /// The copy does not count.
    SavedWrites,
    /// The copy counts, but only a successor is above all tokens.
    Revisions,
}

/// Whether a copy counts under rule 10.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyOrigin {
    /// The replica has not read enough of the anchor.
    Unknown,
    Counts,
    Foreign,
}

/// The latest record that the replica has read or written.
#[derive(Clone, Debug)]
pub(crate) struct SeenRecord {
    pub(crate) record: AnchorRecord,
    /// The version in the store. `None` unless the latest call was a successful read.
    pub(crate) version: Option<String>,
    /// When the latest successful call has ended.
    answered: Instant,
    /// A time after the write of this nonce.
    pub(crate) since: Instant,
    /// The sum of the times between two successful reads of this nonce. An outage of the store does
    /// not count, or replicas would replace a healthy group when the store returns.
    watched: Duration,
    /// When the replica has last reached a newer copy than its own, or voters that can resume.
    outranked: Option<Instant>,
    /// When the replica's leader has first reported a later permit than this record covers.
    surpassed: Option<Instant>,
    /// Set if the replica has read the backup since this record: the group of that backup, if any.
    backup: Option<Option<RecordedGroup>>,
    /// Whether the replica has learned of a later timeline than the one of this read.
    is_superseded: bool,
    /// Whether it has heard of a permit from another timeline.
    has_rival: bool,
}

/// A write of the record.
#[derive(Clone, Debug)]
pub(crate) struct RecordSwap {
    pub(crate) version: Option<String>,
    pub(crate) record: AnchorRecord,
}

/// Why a replica may claim the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimReason {
    /// Rule 4.
    Expired,
    /// Rule 5.
    NeededVoter,
    /// Rule 6.
    Closed,
}

/// The data with which a successor begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimSource {
    OwnCopy,
    Backup,
    Empty,
}

/// What a claimant brings to its claim.
#[derive(Clone, Debug)]
pub(crate) struct Claimant {
    pub(crate) reason: ClaimReason,
    pub(crate) address: String,
    /// `None` if its source is empty or a restored folder.
    pub(crate) copy: Option<ClaimedCopy>,
    /// Set if its source is a restored folder.
    pub(crate) restored: Option<EarlierRevisions>,
    /// The wall clock, in microseconds since 1970.
    pub(crate) clock: u64,
    pub(crate) random: u128,
}

/// The earlier data with which a successor begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClaimedCopy {
    pub(crate) group: RecordedGroup,
    pub(crate) revision: u64,
}

impl SeenRecord {
    /// When all permits have ended that this record covers.
    pub(crate) fn permit_ends(&self) -> Instant {
        self.since + self.record.permit() + self.record.permit() / CLOCK_PART
    }

    /// Whether a working leader would have renewed the record by now.
    pub(crate) fn is_unrenewed(&self) -> bool {
        self.watched > self.record.period() * 11 / 10
    }

    /// The most watched time that notes can pass on. In the last period, a claimant looks for
    /// newer copies.
    fn shared_watch_max(&self) -> Duration {
        self.record.permit().saturating_sub(self.record.period())
    }

    fn noted_watch(&self) -> Duration {
        Duration::from_millis(self.record.notes.watched_ms.into()).min(self.shared_watch_max())
    }

    /// The write that changes only the notes. It gives no permit, so the watch of rule 4 goes on.
    pub(crate) fn with_notes(&self, notes: RecordNotes) -> RecordSwap {
        let record = AnchorRecord { notes, ..self.record.clone() };
        RecordSwap { version: self.version.clone(), record }
    }

    /// Rule 15: the write that only adds `address` to the waiting ones, if the record has room.
    pub(crate) fn with_waiting(&self, address: &str) -> Option<RecordSwap> {
        let record = self.record.with_waiting(address)?;
        Some(RecordSwap { version: self.version.clone(), record })
    }

    /// Other replicas may have watched at the same time as this one, so the times are not added.
    fn take_noted_watch(&mut self) {
        if bug(Bug::WatchesAreAdded) {
            self.watched += self.noted_watch();
        }
        self.watched = self.watched.max(self.noted_watch());
    }
}

impl AnchorRules {
    pub(crate) fn new(name: String, permit: Duration, period: Duration, is_adopting: bool) -> Self {
        Self { name, permit, period, is_adopting, ..Self::default() }
    }

    pub(crate) fn permit(&self) -> Duration {
        self.permit
    }

    pub(crate) fn period(&self) -> Duration {
        self.period
    }

    pub(crate) fn record(&self) -> Option<&AnchorRecord> {
        self.seen.as_ref().map(|seen| &seen.record)
    }

    /// Whether the latest record names `group`.
    pub(crate) fn names(&self, group: u128) -> bool {
        self.record().is_some_and(|record| record.names(group))
    }

    /// `None` unless the latest call was a successful read.
    pub(crate) fn current(&self) -> Option<&SeenRecord> {
        self.seen.as_ref().filter(|seen| seen.version.is_some())
    }

    pub(crate) fn nonces(&self) -> &[u64] {
        &self.nonces
    }

    /// Takes a record that was read with `version`, or that this replica has written.
    pub(crate) fn note_record(
        &mut self,
        now: Instant,
        record: AnchorRecord,
        version: Option<String>,
    ) {
        if version.is_none() {
            self.joiners.note_write(record.nonce);
        }
        let before = self.timeline();
        let goes_back = before
            .zip(record.read_on)
            .is_some_and(|(old, new)| old.system == new.system && old.number > new.number);
        // After a failover an old nonce can come back, although a claim has replaced it meanwhile.
        let mut is_same_timeline = before == record.read_on;
        if bug(Bug::WatchOutlivesTimeline) {
            is_same_timeline = true;
        }
        let is_same =
            |seen: &&mut SeenRecord| seen.record.nonce == record.nonce && is_same_timeline;
        if let Some(same) = self.seen.as_mut().filter(is_same) {
            if same.version.is_some() {
                // The limit keeps a pause of all processes, as of their host, from counting.
                same.watched += (now - same.answered).min(self.permit / PERIODS * 2);
            }
            let has_new_notes = same.record.notes != record.notes;
            *same = SeenRecord { record, version, answered: now, ..*same };
            if has_new_notes && !self.is_adopting {
                same.take_noted_watch();
            }
            return;
        }
        self.nonces.insert(0, record.nonce);
        self.nonces.truncate(NONCES_KEPT);
        let new = self.seen.insert(SeenRecord {
            record,
            version,
            answered: now,
            since: now,
            watched: Duration::ZERO,
            outranked: None,
            surpassed: None,
            backup: None,
            is_superseded: false,
            has_rival: false,
        });
        if !self.is_adopting {
            new.take_noted_watch();
        }
        if goes_back {
            self.note_later_timeline();
        }
    }

    /// The write that passes this replica's watch on to later processes, once in each period.
    pub(crate) fn watch_to_note(&self) -> Option<RecordSwap> {
        let old = self.current()?;
        // The next reader would ignore the note.
        if old.record.is_stale() {
            return None;
        }
        let next = (old.noted_watch() + self.period).min(old.shared_watch_max());
        let watched_ms = old.watched.as_millis().try_into().ok()?;
        let is_due = old.is_unrenewed() && old.noted_watch() < next && next <= old.watched;
        (!self.is_adopting && is_due)
            .then(|| old.with_notes(RecordNotes { watched_ms, ..old.record.notes }))
    }

    /// The notes for a new nonce of this replica, in a record with `permit`.
    fn own_notes(&self, permit: Duration) -> RecordNotes {
        let period_ms = (self.period < permit / PERIODS).then_some(self.period.as_millis() as u32);
        RecordNotes { period_ms, ..RecordNotes::default() }
    }

    pub(super) fn has_any_permit(&self, now: Instant) -> bool {
        self.held.is_some_and(|held| now < held.ends)
    }

    /// Whether only the backup can show to which group the anchor's data belongs.
    pub(super) fn needs_backup(&self, now: Instant) -> bool {
        let is_unknown = |seen: &SeenRecord| seen.record.saved.is_none() && seen.backup.is_none();
        !self.has_any_permit(now) && self.current().is_some_and(is_unknown)
    }

    pub(crate) fn note_backup(&mut self, group: Option<RecordedGroup>) {
        if let Some(seen) = &mut self.seen {
            seen.backup = Some(group);
        }
    }

    /// Rule 10 for a copy of `group`.
    ///
    /// A successor that the record does not know may have been founded on a clone of the store, and
    /// then belongs to another environment. It counts only if this replica has held its permit, or
    /// adopts the anchor: the peers may then have founded it without any store.
    pub(crate) fn origin(&self, group: RecordedGroup) -> CopyOrigin {
        let Some(SeenRecord { record, backup, .. }) = &self.seen else {
            return CopyOrigin::Unknown;
        };
        if bug(Bug::ForeignCopyCounts) {
            return CopyOrigin::Counts;
        }
        let saved = match record.saved.map(|saved| Some(saved.group)).or(*backup) {
            _ if record.names(group.id) => return CopyOrigin::Counts,
            None => return CopyOrigin::Unknown,
            Some(None) => return CopyOrigin::Counts,
            Some(Some(saved)) => saved,
        };
        let is_related = family_of(group.id) == family_of(saved.id)
            || GroupOrigin::from(group).is_related_to(saved.into());
        let is_later = record.group.is_some_and(|named| named < group);
        // A stale record may have lost the claim of that group.
        let mut has_proof = self.is_adopting
            || record.is_stale()
            || self.held.is_some_and(|held| held.group == group.id);
        if bug(Bug::LaterGroupCounts) {
            has_proof = true;
        }
        if is_related && (!is_later || has_proof) {
            CopyOrigin::Counts
        } else {
            CopyOrigin::Foreign
        }
    }

    /// Rule 11: the nonces with which `process` can join. `None` if it has not asked before.
    pub(crate) fn nonces_for_joiner(&mut self, now: Instant, process: u64) -> Option<Vec<u64>> {
        if bug(Bug::OldNonceAdmits) {
            return Some(self.nonces.clone());
        }
        self.joiners.ask(now, process, self.permit)
    }

    pub(super) fn note_failed_read(&mut self) {
        if let Some(seen) = &mut self.seen {
            seen.version = None;
        }
    }

    pub(crate) fn note_newer_copy(&mut self, now: Instant) {
        if let Some(seen) = &mut self.seen {
            seen.outranked = Some(now);
        }
    }

    /// Begins the wait of rule 4 again.
    pub(crate) fn restart_watch(&mut self) {
        if let Some(seen) = &mut self.seen {
            seen.watched = Duration::ZERO;
        }
    }

    pub(crate) fn note_permit(&mut self, group: u128, ends: Instant) {
        if self.held.is_none_or(|held| held.group != group || held.ends < ends) {
            self.held = Some(HeldPermit { group, ends });
        }
    }

    /// Rule 13: `left` is the rest of the permit in an answer of this replica's leader.
    pub(crate) fn note_leaders_permit(&mut self, now: Instant, left: Duration) {
        if bug(Bug::ClaimsBesideLeader) {
            return;
        }
        if !left.is_zero() {
            self.leaders_permit_ends = now.checked_add(left.saturating_add(left / CLOCK_PART));
        }
        if let Some(old) = &mut self.seen
            && self.leaders_permit_ends > Some(old.permit_ends() + self.period)
        {
            old.surpassed.get_or_insert(now);
        }
    }

    /// Whether the replica's leader has renewed its permit in another store than this replica's.
    pub(crate) fn stores_differ(&self, now: Instant) -> bool {
        if self.has_two_primaries(now) {
            return true;
        }
        let Some(&SeenRecord { answered, surpassed: Some(heard), .. }) = self.current() else {
            return false;
        };
        // A read that has begun before the leader's write can still return the old record.
        answered > heard + self.period * 2 && Some(now) < self.leaders_permit_ends
    }

    pub(crate) fn permit_left(&self, now: Instant, group: u128) -> Duration {
        let held = self.held.filter(|held| held.group == group);
        held.map_or(Duration::ZERO, |held| held.ends.saturating_duration_since(now))
    }

    /// Rule 8: replaces a missing record. It keeps what this replica remembers, except the saved
    /// position: an operator deletes the record to accept the loss of the backup.
    pub(crate) fn blank(&self, nonce: u64) -> RecordSwap {
        let last = self.record().cloned().unwrap_or_default();
        let record = AnchorRecord {
            name: self.name.clone(),
            nonce,
            phase: RecordPhase::Blank,
            group: None,
            permit_ms: last.permit_ms.max(self.permit.as_millis() as u32),
            saved: None,
            notes: self.own_notes(last.permit().max(self.permit)),
            waiting: Vec::new(),
            stamp: None,
            read_on: None,
            ..last
        };
        RecordSwap { version: None, record }
    }

    /// Rule 1: the start of any write over `old`. If replicas differ in their permits, the record
    /// still covers the rest of a longer one.
    pub(crate) fn swap_over(
        &self,
        now: Instant,
        old: &SeenRecord,
        nonce: u64,
        phase: RecordPhase,
    ) -> RecordSwap {
        let passed = now - old.since;
        let rest = old.record.permit().saturating_sub(passed - passed / CLOCK_PART);
        let mut permit = self.permit.max(rest);
        if bug(Bug::LongerPermitIsForgotten) {
            permit = self.permit;
        }
        let permit_ms = permit.as_millis() as u32;
        let notes = self.own_notes(permit);
        let mut record = AnchorRecord { nonce, phase, permit_ms, notes, ..old.record.clone() };
        record.waiting.clear();
        record.stamp = record.read_on;
        if bug(Bug::SwapKeepsNonce) {
            record.nonce = old.record.nonce;
        }
        if bug(Bug::NotesOutliveNonce) {
            record.notes = old.record.notes;
        }
        RecordSwap { version: old.version.clone(), record }
    }

    /// Rules 2, 8 and 10: the write that would give `group` a permit, right after a read. An adopting
    /// replica needs no earlier permit to put its group into the record. The rules for founding by
    /// a list of peers have already made that group the only one.
    pub(crate) fn renewal(
        &self,
        now: Instant,
        group: RecordedGroup,
        nonce: u64,
    ) -> Option<RecordSwap> {
        let old = self.current()?;
        let has_permit = !self.permit_left(now, group.id).is_zero();
        let may_replace = match self.origin(group) {
            CopyOrigin::Counts => has_permit || self.is_adopting,
            CopyOrigin::Unknown => has_permit,
            CopyOrigin::Foreign => false,
        };
        if self.missing_data.is_some() || self.forbids_resuming(now, group.id) {
            return None;
        }
        let mut may_write = match old.record.group {
            None => may_replace,
            Some(named) if named == group => old.record.phase != RecordPhase::Closed,
            Some(named) => named < group && may_replace,
        };
        if bug(Bug::BlankNeedsNoPermit) {
            may_write |= old.record.group.is_none();
        }
        if bug(Bug::RenewsOtherGroup) {
            may_write |= old.record.group.is_some_and(|named| named != group);
        }
        let mut swap = self.swap_over(now, old, nonce, RecordPhase::Serving);
        swap.record.group = Some(group);
        may_write.then_some(swap)
    }

    /// Rule 6: the write that closes the record, after the backup has reached `position`.
    pub(crate) fn closing(
        &self,
        now: Instant,
        position: CopyPosition,
        nonce: u64,
    ) -> Option<RecordSwap> {
        let old = self.current().filter(|old| old.record.names(position.group.id))?;
        let mut swap = self.swap_over(now, old, nonce, RecordPhase::Closed);
        swap.record.waiting = std::mem::take(&mut swap.record.members);
        if bug(Bug::ClosesWithoutBackup) {
            return Some(swap);
        }
        swap.record.saved = Some(position);
        Some(swap)
    }

    /// Whether the record has not changed for so long that the replica has to look for newer copies.
    pub(crate) fn is_overdue(&self) -> bool {
        let Some(SeenRecord { record, watched, .. }) = &self.seen else { return false };
        *watched >= record.period() * (PERIODS / 2) || record.notes.is_wait_ended
    }

    /// How long rule 4 still makes the replica wait. A replica with a newer copy goes first, but
    /// that replica may be unable to reach the store.
    pub(crate) fn wait_left(&self, now: Instant) -> Option<Duration> {
        let SeenRecord { record, watched, outranked, .. } = self.current()?;
        let is_ended = record.notes.is_wait_ended;
        let period = record.period();
        // Under rule 14, the replicas still need a moment to find the newest copy.
        let permit = if is_ended { self.period / 6 } else { record.permit() };
        let mut wait = match outranked {
            Some(at) if now - *at < period * 2 => {
                permit + (period * PERIODS).max(permit / CLOCK_PART + period)
            }
            _ => permit + permit / CLOCK_PART,
        };
        if bug(Bug::BlankIsClaimedAtOnce) {
            wait = if record.group.is_none() { Duration::ZERO } else { wait };
        }
        if bug(Bug::ClaimsEarly) {
            wait = permit / 2;
        }
        let left = wait.saturating_sub(*watched);
        if is_ended {
            return Some(left);
        }
        let of_leader = self.leaders_permit_ends.map_or(Duration::ZERO, |ends| ends - now);
        Some(left.max(of_leader).max(self.held_back_for(now)))
    }

    /// Rule 12: the write that names a later group without members. Replicas in a crash loop would
    /// otherwise renew the record at each start, and it would never expire.
    pub(crate) fn block(
        &self,
        now: Instant,
        old: &SeenRecord,
        clock: u64,
        random: u128,
    ) -> RecordSwap {
        let named = old.record.group.or(old.backup.flatten());
        let last = old.record.revision.max(named.map_or(0, |named| named.first_revision));
        let first_revision = EarlierRevisions::default().and_up_to(last).first_revision(clock);
        let id = successor_id(named, random);
        let mut swap = self.swap_over(now, old, random as u64, RecordPhase::Claimed);
        swap.record.group = Some(RecordedGroup { first_revision, id });
        swap
    }

    /// Rule 7: the write that names a successor. It gives no permit.
    pub(crate) fn claim(&self, now: Instant, old: &SeenRecord, claimant: Claimant) -> RecordSwap {
        let Claimant { reason, address, copy, restored, clock, random } = claimant;
        let kept = copy.map_or(0, |copy| copy.revision);
        let has_waited = reason == ClaimReason::Expired;
        // A group makes less than one revision per microsecond of its last permit. The clock keeps
        // the revisions rising if the record was deleted.
        let unknown = if has_waited { old.record.permit().as_micros() as u64 } else { 0 };
        let last = old.record.revision.saturating_add(unknown).max(kept);
        let mut first_revision = restored.unwrap_or_default().and_up_to(last).first_revision(clock);
        if bug(Bug::ClaimRepeatsRevisions) {
            first_revision = old.record.revision.max(kept) + 2;
        }
        let predecessor = old.record.group.or(copy.map(|copy| copy.group));
        let id = successor_id(predecessor, random);
        let mut swap = self.swap_over(now, old, random as u64, RecordPhase::Claimed);
        let record = &mut swap.record;
        record.group = Some(RecordedGroup { first_revision, id });
        record.revision = first_revision;
        record.members.retain(|member| *member != address);
        record.members.truncate(EARLIER_MEMBERS_MAX);
        record.members.insert(0, address);
        let has_served = predecessor.is_some() || old.record.revision > 0;
        let mut may_lack_writes = has_waited;
        if bug(Bug::ClaimEndsLiveSessions) {
            may_lack_writes = true;
        }
        if has_served && may_lack_writes {
            record.lost = Some(LostWrites { after: kept.into(), before: first_revision.into() });
        }
        swap
    }
}

/// What the id of a group shares with the ids of its successors. The lease ids of sessions depend
/// on nothing else of a group's id, so a successor recognizes the sessions of its predecessors.
pub(crate) fn family_of(group: u128) -> u64 {
    (group >> 64) as u64 ^ group as u64
}

fn successor_id(predecessor: Option<RecordedGroup>, random: u128) -> u128 {
    let high = random >> 64;
    predecessor.map_or(random, |old| high << 64 | (high ^ u128::from(family_of(old.id))))
}

#[cfg(test)]
mod tests;
