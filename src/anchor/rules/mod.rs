//! The rules that prevent split brain after a group (a Raft cluster) has lost its majority. They
//! are a state machine without I/O, and each replica has one.
//!
//! A replica cannot tell a dead group from one that is cut off, so only time can prove that a group
//! has stopped. The *record* in the anchor (an external store) names the only group that may serve.
//! Each time the Raft leader renews the record, the group gets a *permit* (a lease). Other replicas
//! wait until that permit has certainly expired. Then one of them *claims* the record: it writes
//! the name of a new, *recovered group* into it.
//!
//! # An example
//!
//! With the defaults, a permit lasts 30 s and the leader renews it every 5 s. A partition separates
//! the voters A and B from the store, and from the voter C.
//!
//! | second | A and B | C |
//! |---|---|---|
//! | 0 | The leader A begins to read the record, confirms its majority, and swaps. The permit ends at second 30 | |
//! | 1 | The partition begins. The group goes on serving | reads A's write, and begins to wait |
//! | 20 | A renews a session (a client's lease) of 60 s, but promises the client only 10 s | reads the same write again and again |
//! | 30 | The permit expires. A refuses writes and linearizable reads, and the client gives up its locks | |
//! | 32.5 | | has waited 30 s, and 5% more for clock drift. It claims the record, and starts the recovered group |
//! | 50 | The partition ends. A finds a later group in the record, and gets no permit. A and B join that group | |
//!
//! Each process measures these times on its own monotonic clock. If two replicas claim at once, or
//! if A renews just before the claim, the compare-and-swap lets only one of them win.
//!
//! # The rules
//!
//! Comments elsewhere refer to the rules by these numbers. Rules 1 to 4 are the core.
//!
//! | | rule |
//! |---|---|
//! | 1 | Every write of the record is a compare-and-swap. It sets a new random *nonce*, by which readers see that a permit may have begun. Only saves and *notes*, which give no permit, keep the nonce |
//! | 2 | To renew, the leader reads the record, confirms its majority, and swaps. The permit counts from before the read: if the read begins at second 0 and the swap is answered at second 4, it ends at second 30, not 34 |
//! | 3 | Without a permit, the leader refuses writes, linearizable reads and renewals of leases. It never promises a client a session beyond the end of the permit |
//! | 4 | When the record has had the same nonce for a whole permit, a replica may claim it. The recovered group keeps all saved writes, and no uncommitted log entry |
//!
//! Two cases need no wait, because the old group has provably stopped:
//!
//! | | rule |
//! |---|---|
//! | 5 | A voter that is part of every majority, such as one of two, may stop its member and claim at once. The other voter can commit nothing without it, and its log has every write |
//! | 6 | When such a voter shuts down, it saves everything and *closes* the record. Any replica may then claim at once |
//!
//! These rules keep the data and the fencing tokens right:
//!
//! | | rule |
//! |---|---|
//! | 7 | A recovered group begins above all earlier revisions, so fencing tokens keep rising. After rules 5 and 6 it also keeps the sessions |
//! | 8 | A missing record does not prove that no group runs. A replica replaces it by a *blank*, which names no group. A group that still has a permit may overwrite the blank, and any other replica waits as in rule 4 |
//! | 9 | A write is *saved* once its group has swapped the record, either together with a change that has the write, or after storing a saved state that has it. So a claim either sees that save, or makes it fail |
//! | 10 | A member's data counts only if it descends from the anchor's data, or if the anchor has none. Any other data is *foreign*, such as a volume from another environment |
//! | 11 | A replica joins a group only after it has read a write of the record that the leader made after its request. That proves that both use the same store, and not a clone of it |
//!
//! The remaining rules cover operators, moved replicas and a failover of the store:
//!
//! | | rule |
//! |---|---|
//! | 12 | An operator's tool may *block* the record at any time, which ends the renewals. It claims when the last permit has expired |
//! | 13 | A replica does not claim under rule 4 while its own leader reports a permit, even one from another store |
//! | 14 | An operator may end the wait of rules 4 and 13, by asserting that no group runs |
//! | 15 | A replica with data notes its address in the record if it is missing there. A claimant asks those addresses first, in case one has newer data |
//! | 16 | A record whose nonce was written before a failover of the store is *stale* (see [`timelines`]). The shortcuts of rules 5, 6 and 14 do not apply, the wait of rule 4 begins again, and only a group that still has a permit may renew it |
//! | 17 | A replica does not claim while another replica has a permit on another timeline of the store, nor once it knows that the store has a later timeline |
//!
//! The replica's state machine decides when to claim, in `src/replica/machine/founding.rs`. Rule 2
//! is carried out in `src/replica/renewal.rs`.
//!
//! A permit belongs to the group and not to its leader, so the leader passes the remaining time on
//! to the other replicas. A newly elected leader can then serve at once, even while the store is
//! down.

mod sources;
mod timelines;

pub(crate) use sources::{check_empty_anchor, choose_source, lease_deadlines, tail};

use super::joiners::{Joiners, NONCES_KEPT};
use super::objects::{
    AnchorRecord, DataPosition, PERIODS, RecordNotes, RecordPhase, RecordedGroup,
};
use crate::api::founding::EarlierRevisions;
use crate::api::locate::GroupOrigin;
use crate::fault::{Mutant, mutant};
use crate::types::LostWrites;
use std::time::Duration;
use tokio::time::Instant;

/// Clocks differ in speed, so a claimant waits a twentieth longer than the permit: 31.5 s for 30 s.
pub(crate) const CLOCK_PART: u32 = 20;
/// How many addresses of earlier members a claim keeps. If the claimant dies, the next one can
/// still find their data.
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
    /// serve without a permit. While a peer is silent, an unrenewed record then does not prove that
    /// the group has stopped. So the replica counts only its own wait, and ignores the waits that
    /// other replicas have noted.
    is_adopting: bool,
    /// Rule 17: the latest time at which a permit from another timeline can end.
    rivals_permit_ends: Option<Instant>,
    /// Whether the replica's directory shows that the anchor has had data of its group.
    pub(crate) has_had_data: bool,
    /// Whether that directory has the retired files of a member.
    pub(crate) has_retired_files: bool,
    nonces: Vec<u64>,
    joiners: Joiners,
    /// Set if the directory of the replica's present member was put back to an older state.
    pub(crate) missing_data: Option<MissingData>,
}

#[derive(Clone, Copy, Debug)]
struct HeldPermit {
    group: u128,
    ends: Instant,
}

/// What the leader's data lacks although the record shows it, as after a restore of an old volume.
/// Such a leader gets no permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingData {
    /// The data lacks saved writes, so no group may begin from it.
    SavedWrites,
    /// The data has all saved writes, but its revision is too low, so it would repeat fencing
    /// tokens. Only a recovered group may use it.
    Revisions,
}

/// Whether a member's data counts under rule 10.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataOrigin {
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
    /// When the replica first saw this nonce. Its permit has begun before that.
    pub(crate) since: Instant,
    /// How long the replica has waited for the permit of this nonce to expire: the sum of the times
    /// between two successful reads. An outage of the store does not count, or replicas would
    /// replace a healthy group when the store returns.
    waited: Duration,
    /// When the replica has last reached a member with newer data than its own, or enough voters
    /// for the old group to resume. Either should go first.
    outranked: Option<Instant>,
    /// When the replica's leader has first reported a later permit than this record covers.
    surpassed: Option<Instant>,
    /// Set once the replica has read the saved state after this record: its group, or `None` if
    /// the store has none.
    saved_state: Option<Option<RecordedGroup>>,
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

/// The data with which a recovered group begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimSource {
    OwnData,
    SavedState,
    Empty,
}

/// What a claimant brings to its claim.
#[derive(Clone, Debug)]
pub(crate) struct Claimant {
    pub(crate) reason: ClaimReason,
    pub(crate) address: String,
    /// `None` if its source is empty or a restored directory.
    pub(crate) data: Option<ClaimedData>,
    /// Set if its source is a restored directory.
    pub(crate) restored: Option<EarlierRevisions>,
    /// The wall clock, in microseconds since 1970.
    pub(crate) clock: u64,
    pub(crate) random: u128,
}

/// The earlier data with which a recovered group begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClaimedData {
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
        self.waited > self.record.period() * 11 / 10
    }

    /// The longest wait that notes can pass on: 25 s of a permit of 30 s. A replica that has just
    /// started spends the rest looking for members with newer data.
    fn shared_wait_max(&self) -> Duration {
        self.record.permit().saturating_sub(self.record.period())
    }

    fn noted_wait(&self) -> Duration {
        Duration::from_millis(self.record.notes.watched_ms.into()).min(self.shared_wait_max())
    }

    /// The write that changes only the notes. It gives no permit, so the wait of rule 4 goes on.
    pub(crate) fn with_notes(&self, notes: RecordNotes) -> RecordSwap {
        let record = AnchorRecord { notes, ..self.record.clone() };
        RecordSwap { version: self.version.clone(), record }
    }

    /// Rule 15: the write that only adds `address` to the waiting ones, if the record has room.
    pub(crate) fn with_waiting(&self, address: &str) -> Option<RecordSwap> {
        let record = self.record.with_waiting(address)?;
        Some(RecordSwap { version: self.version.clone(), record })
    }

    /// Takes the longer of this replica's wait and the noted one. They may overlap: if two replicas
    /// have both waited for the same 16 s, the sum of 32 s would allow a claim during the permit.
    fn take_noted_wait(&mut self) {
        if mutant(Mutant::WaitsAreAdded) {
            self.waited += self.noted_wait();
        }
        self.waited = self.waited.max(self.noted_wait());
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
        if mutant(Mutant::WaitOutlivesTimeline) {
            is_same_timeline = true;
        }
        let is_same =
            |seen: &&mut SeenRecord| seen.record.nonce == record.nonce && is_same_timeline;
        if let Some(same) = self.seen.as_mut().filter(is_same) {
            if same.version.is_some() {
                // One gap counts for at most a third of the permit. If all processes were paused,
                // as when their host is suspended, the leader gets time to renew first.
                same.waited += (now - same.answered).min(self.permit / PERIODS * 2);
            }
            let has_new_notes = same.record.notes != record.notes;
            *same = SeenRecord { record, version, answered: now, ..*same };
            if has_new_notes && !self.is_adopting {
                same.take_noted_wait();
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
            waited: Duration::ZERO,
            outranked: None,
            surpassed: None,
            saved_state: None,
            is_superseded: false,
            has_rival: false,
        });
        if !self.is_adopting {
            new.take_noted_wait();
        }
        if goes_back {
            self.note_later_timeline();
        }
    }

    /// The write that notes how long this replica has waited, once in each period. A replica that
    /// restarts after 20 s then goes on from the note, and does not begin the wait again.
    pub(crate) fn wait_to_note(&self) -> Option<RecordSwap> {
        let old = self.current()?;
        // The next reader would ignore the note.
        if old.record.is_stale() {
            return None;
        }
        let next = (old.noted_wait() + self.period).min(old.shared_wait_max());
        let watched_ms = old.waited.as_millis().try_into().ok()?;
        let is_due = old.is_unrenewed() && old.noted_wait() < next && next <= old.waited;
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

    /// Whether only the saved state can show to which group the anchor's data belongs.
    pub(super) fn needs_saved_state(&self, now: Instant) -> bool {
        let is_unknown =
            |seen: &SeenRecord| seen.record.saved.is_none() && seen.saved_state.is_none();
        !self.has_any_permit(now) && self.current().is_some_and(is_unknown)
    }

    pub(crate) fn note_saved_state(&mut self, group: Option<RecordedGroup>) {
        if let Some(seen) = &mut self.seen {
            seen.saved_state = Some(group);
        }
    }

    /// Rule 10 for data of `group`.
    ///
    /// A group that is later than the one in the record may have been founded on a clone of the
    /// store, and then belongs to another environment. Its data counts only if something else
    /// explains why the record lacks it: this replica has held that group's permit, the record is
    /// stale, or the replica is adopting the anchor, so that its peers may have founded the group
    /// without any store.
    pub(crate) fn origin(&self, group: RecordedGroup) -> DataOrigin {
        let Some(SeenRecord { record, saved_state, .. }) = &self.seen else {
            return DataOrigin::Unknown;
        };
        if mutant(Mutant::ForeignDataCounts) {
            return DataOrigin::Counts;
        }
        let saved = match record.saved.map(|saved| Some(saved.group)).or(*saved_state) {
            _ if record.names(group.id) => return DataOrigin::Counts,
            None => return DataOrigin::Unknown,
            Some(None) => return DataOrigin::Counts,
            Some(Some(saved)) => saved,
        };
        let is_related = family_of(group.id) == family_of(saved.id)
            || GroupOrigin::from(group).is_related_to(saved.into());
        let is_later = record.group.is_some_and(|named| named < group);
        // A stale record may have lost the claim of that group.
        let mut has_proof = self.is_adopting
            || record.is_stale()
            || self.held.is_some_and(|held| held.group == group.id);
        if mutant(Mutant::LaterGroupCounts) {
            has_proof = true;
        }
        if is_related && (!is_later || has_proof) {
            DataOrigin::Counts
        } else {
            DataOrigin::Foreign
        }
    }

    /// Rule 11: the nonces with which `process` can join. `None` if it has not asked before.
    pub(crate) fn nonces_for_joiner(&mut self, now: Instant, process: u64) -> Option<Vec<u64>> {
        if mutant(Mutant::OldNonceAdmits) {
            return Some(self.nonces.clone());
        }
        self.joiners.ask(now, process, self.permit)
    }

    pub(super) fn note_failed_read(&mut self) {
        if let Some(seen) = &mut self.seen {
            seen.version = None;
        }
    }

    pub(crate) fn note_newer_data(&mut self, now: Instant) {
        if let Some(seen) = &mut self.seen {
            seen.outranked = Some(now);
        }
    }

    /// Whether [newer data](Self::note_newer_data) has answered within the last two periods.
    fn is_outranked(&self, now: Instant) -> bool {
        let Some(SeenRecord { record, outranked: Some(at), .. }) = &self.seen else { return false };
        now - *at < record.period() * 2
    }

    /// Begins the wait of rule 4 again.
    pub(crate) fn restart_wait(&mut self) {
        if let Some(seen) = &mut self.seen {
            seen.waited = Duration::ZERO;
        }
    }

    pub(crate) fn note_permit(&mut self, group: u128, ends: Instant) {
        if self.held.is_none_or(|held| held.group != group || held.ends < ends) {
            self.held = Some(HeldPermit { group, ends });
        }
    }

    /// Rule 13: `left` is the rest of the permit in an answer of this replica's leader.
    pub(crate) fn note_leaders_permit(&mut self, now: Instant, left: Duration) {
        if mutant(Mutant::ClaimsBesideLeader) {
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
    /// position: an operator deletes the record to accept the loss of the saved state.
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

    /// Rule 1: the basis of any write that gives `old` a new nonce.
    ///
    /// Replicas can be set to different permits, and the record has to cover the rest of a longer
    /// one. If a leader with a permit of 30 s writes 20 s after one with 120 s, the record says
    /// 101 s: the remaining 100 s, and 5% of the 20 s for clock drift.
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
        if mutant(Mutant::LongerPermitIsForgotten) {
            permit = self.permit;
        }
        let permit_ms = permit.as_millis() as u32;
        let notes = self.own_notes(permit);
        let mut record = AnchorRecord { nonce, phase, permit_ms, notes, ..old.record.clone() };
        record.waiting.clear();
        record.stamp = record.read_on;
        if mutant(Mutant::SwapKeepsNonce) {
            record.nonce = old.record.nonce;
        }
        if mutant(Mutant::NotesOutliveNonce) {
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
            DataOrigin::Counts => has_permit || self.is_adopting,
            DataOrigin::Unknown => has_permit,
            DataOrigin::Foreign => false,
        };
        if self.missing_data.is_some() || self.forbids_resuming(now, group.id) {
            return None;
        }
        let mut may_write = match old.record.group {
            None => may_replace,
            Some(named) if named == group => old.record.phase != RecordPhase::Closed,
            Some(named) => named < group && may_replace,
        };
        if mutant(Mutant::BlankNeedsNoPermit) {
            may_write |= old.record.group.is_none();
        }
        if mutant(Mutant::RenewsOtherGroup) {
            may_write |= old.record.group.is_some_and(|named| named != group);
        }
        let mut swap = self.swap_over(now, old, nonce, RecordPhase::Serving);
        swap.record.group = Some(group);
        may_write.then_some(swap)
    }

    /// Rule 6: the write that closes the record, after the saved state has reached `position`.
    pub(crate) fn closing(
        &self,
        now: Instant,
        position: DataPosition,
        nonce: u64,
    ) -> Option<RecordSwap> {
        let old = self.current().filter(|old| old.record.names(position.group.id))?;
        let mut swap = self.swap_over(now, old, nonce, RecordPhase::Closed);
        swap.record.waiting = std::mem::take(&mut swap.record.members);
        if mutant(Mutant::ClosesWithoutSaving) {
            return Some(swap);
        }
        swap.record.saved = Some(position);
        Some(swap)
    }

    /// Whether the record has not changed for so long that the replica has to look for members with
    /// newer data.
    pub(crate) fn is_overdue(&self) -> bool {
        let Some(SeenRecord { record, waited, .. }) = &self.seen else { return false };
        *waited >= record.period() * (PERIODS / 2) || record.notes.is_wait_ended
    }

    /// How long rule 4 still makes the replica wait. By default the whole wait is 31.5 s. It is
    /// 60 s while a replica with newer data answers, so that this other replica claims first. The
    /// extra wait is limited, because that replica may be unable to reach the store.
    pub(crate) fn wait_left(&self, now: Instant) -> Option<Duration> {
        let SeenRecord { record, waited, .. } = self.current()?;
        let is_ended = record.notes.is_wait_ended;
        let period = record.period();
        // Under rule 14, the replicas still need a moment to find the newest data.
        let permit = if is_ended { self.period / 6 } else { record.permit() };
        let mut wait = match self.is_outranked(now) {
            true => permit + (period * PERIODS).max(permit / CLOCK_PART + period),
            false => permit + permit / CLOCK_PART,
        };
        if mutant(Mutant::BlankIsClaimedAtOnce) {
            wait = if record.group.is_none() { Duration::ZERO } else { wait };
        }
        if mutant(Mutant::ClaimsEarly) {
            wait = permit / 2;
        }
        let left = wait.saturating_sub(*waited);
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
        let named = old.record.group.or(old.saved_state.flatten());
        let last = old.record.revision.max(named.map_or(0, |named| named.first_revision));
        let first_revision = EarlierRevisions::default().and_up_to(last).first_revision(clock);
        let id = recovered_group_id(named, random);
        let mut swap = self.swap_over(now, old, random as u64, RecordPhase::Claimed);
        swap.record.group = Some(RecordedGroup { first_revision, id });
        swap
    }

    /// Rule 7: the write that names a recovered group. It gives no permit.
    pub(crate) fn claim(&self, now: Instant, old: &SeenRecord, claimant: Claimant) -> RecordSwap {
        let Claimant { reason, address, data, restored, clock, random } = claimant;
        let kept = match data {
            Some(data) => data.revision,
            None => restored.map_or(0, |restored| restored.last),
        };
        let has_waited = reason == ClaimReason::Expired;
        // The old group may have gone on writing during its last permit, at less than one revision
        // per microsecond. If the record has revision 1,000 and a permit of 30 s, the new group
        // therefore begins above 30,001,000. It begins at the clock if that is higher, which keeps
        // the revisions rising even if the record was deleted.
        let unknown = if has_waited { old.record.permit().as_micros() as u64 } else { 0 };
        let last = old.record.revision.saturating_add(unknown).max(kept);
        let mut first_revision = restored.unwrap_or_default().and_up_to(last).first_revision(clock);
        if mutant(Mutant::ClaimRepeatsRevisions) {
            first_revision = old.record.revision.max(kept) + 2;
        }
        let predecessor = old.record.group.or(data.map(|data| data.group));
        let id = recovered_group_id(predecessor, random);
        let mut swap = self.swap_over(now, old, random as u64, RecordPhase::Claimed);
        let record = &mut swap.record;
        record.group = Some(RecordedGroup { first_revision, id });
        record.revision = first_revision;
        record.members.retain(|member| *member != address);
        record.members.truncate(EARLIER_MEMBERS_MAX);
        record.members.insert(0, address);
        let has_served = predecessor.is_some() || old.record.revision > 0;
        let mut may_lack_writes = has_waited;
        if mutant(Mutant::ClaimEndsLiveSessions) {
            may_lack_writes = true;
        }
        // Until the first save, only `lost` shows that the group has begun with data.
        if (has_served || kept > 0) && may_lack_writes {
            record.lost = Some(LostWrites { after: kept.into(), before: first_revision.into() });
        }
        swap
    }
}

/// What the id of a group shares with the ids of the groups recovered from it. The lease ids of
/// sessions depend on nothing else of a group's id, so a recovered group recognizes the sessions of
/// its predecessors.
pub(crate) fn family_of(group: u128) -> u64 {
    (group >> 64) as u64 ^ group as u64
}

fn recovered_group_id(predecessor: Option<RecordedGroup>, random: u128) -> u128 {
    let high = random >> 64;
    predecessor.map_or(random, |old| high << 64 | (high ^ u128::from(family_of(old.id))))
}

#[cfg(test)]
mod tests;
