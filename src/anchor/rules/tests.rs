//! The rules that the simulation cannot show, because its wall clocks agree, or no check fails.

use super::*;
use crate::anchor::objects::AnchorError;
use crate::api::locate::LastEntry;
use crate::api::member_leases::MemberLeases;

const SECOND: Duration = Duration::from_secs(1);
const GROUP: GroupOrigin = GroupOrigin { id: 7 << 64 | 9, revision: 100 };

struct Waiter {
    rules: AnchorRules,
    now: Instant,
}

impl Waiter {
    fn new() -> Self {
        Self {
            rules: AnchorRules::new("billing".into(), SECOND * 30, SECOND * 5, false),
            now: Instant::now(),
        }
    }

    /// Reads the same record once a second.
    fn read(&mut self, times: u32) -> Option<ClaimReason> {
        let group = Some(GROUP.into());
        let record = AnchorRecord { group, permit_ms: 30_000, revision: 500, ..Default::default() };
        for _ in 0..times {
            self.now += SECOND;
            self.rules.note_record(self.now, record.clone(), Some("v".into()));
        }
        self.rules.wait_left(self.now)?.is_zero().then_some(ClaimReason::Expired)
    }
}

#[test]
fn an_outage_of_the_store_does_not_count_as_waiting_for_the_permit_to_expire() {
    let mut waiter = Waiter::new();
    waiter.read(11);
    waiter.rules.note_failed_read();
    waiter.now += SECOND * 600;
    assert_eq!(waiter.read(22), None);
    assert_eq!(waiter.read(1), Some(ClaimReason::Expired));
}

#[test]
fn a_replica_with_newer_data_goes_first_for_at_most_another_permit() {
    let mut waiter = Waiter::new();
    for _ in 0..60 {
        assert_eq!(waiter.read(1), None);
        waiter.rules.note_newer_data(waiter.now);
    }
    assert_eq!(waiter.read(1), Some(ClaimReason::Expired));
}

#[test]
fn a_recovered_group_has_higher_revisions_with_a_clock_at_1970_and_knows_the_sessions() {
    let mut waiter = Waiter::new();
    waiter.read(1);
    let claim = |reason| {
        let data = Some(ClaimedData { group: GROUP.into(), revision: 600 });
        let claimant = Claimant {
            reason,
            address: "a:1".into(),
            data,
            restored: None,
            clock: 0,
            random: 5 << 64,
        };
        waiter.rules.claim(waiter.now, waiter.rules.current().unwrap(), claimant).record
    };
    let waited = claim(ClaimReason::Expired);
    assert_eq!(waited.lost, Some(LostWrites { after: 600.into(), before: 30_000_501.into() }));
    let at_once = claim(ClaimReason::NeededVoter);
    assert_eq!((at_once.revision, at_once.lost), (601, None));
    let id = at_once.group.unwrap().id;
    assert_ne!(id, GROUP.id);
    assert_eq!(MemberLeases::of_remote_clients(id), MemberLeases::of_remote_clients(GROUP.id));
}

#[test]
fn a_missing_or_damaged_saved_state_is_replaced_only_by_data_with_all_saved_writes() {
    let at = |index| Some(DataPosition::new(GROUP, LastEntry { term: 1, leader: 1, index }));
    let record = AnchorRecord { saved: at(5), ..Default::default() };
    for saved_state in [Ok(None), Ok(at(4)), Err(AnchorError::DamagedSavedState)] {
        assert!(choose_source(&record, at(4), saved_state.clone()).is_err());
        assert_eq!(choose_source(&record, at(5), saved_state), Ok(ClaimSource::OwnData));
    }
    assert!(
        choose_source(&AnchorRecord::default(), None, Err(AnchorError::DamagedSavedState)).is_err()
    );
}

#[test]
fn after_an_expiry_only_a_save_proves_an_entry_to_be_committed() {
    let entry = |index| LastEntry { term: 1, leader: 1, index };
    let at = |index| Some(DataPosition::new(GROUP, entry(index)));
    assert!(tail(ClaimReason::Expired, at(5), GROUP.id).takes(entry(5)));
    for saved in [None, at(4)] {
        assert!(!tail(ClaimReason::Expired, saved, GROUP.id).takes(entry(5)));
        assert!(tail(ClaimReason::NeededVoter, saved, GROUP.id).takes(entry(5)));
    }
}

#[test]
fn a_group_that_adopts_an_anchor_overwrites_only_the_record_of_an_earlier_group() {
    let mut waiter = Waiter::new();
    waiter.read(1);
    waiter.rules.note_saved_state(None);
    let mut may_renew = |first_revision, is_adopting| {
        waiter.rules.is_adopting = is_adopting;
        let group = RecordedGroup { first_revision, id: 1 };
        waiter.rules.renewal(waiter.now, group, 1).is_some()
    };
    assert!(may_renew(200, true) && !may_renew(200, false) && !may_renew(50, true));
}

#[test]
fn a_group_that_adopts_an_anchor_does_not_overwrite_the_data_of_another_one() {
    let mut waiter = Waiter::new();
    waiter.rules.is_adopting = true;
    waiter.read(1);
    let may_renew = |waiter: &Waiter, id| {
        let group = RecordedGroup { first_revision: 200, id };
        waiter.rules.renewal(waiter.now, group, 1).is_some()
    };
    assert!(!may_renew(&waiter, 1), "the saved state is not read yet");
    waiter.rules.note_saved_state(Some(GROUP.into()));
    assert!(!may_renew(&waiter, 1));
    assert!(may_renew(&waiter, GROUP.recovered_group_id(3)));
}

#[test]
fn a_recovered_group_that_the_record_lacks_counts_only_where_it_has_had_a_permit() {
    let mut waiter = Waiter::new();
    waiter.read(1);
    waiter.rules.note_saved_state(Some(GROUP.into()));
    let later =
        RecordedGroup { first_revision: 200, id: recovered_group_id(Some(GROUP.into()), 3 << 64) };
    assert_eq!(waiter.rules.origin(later), DataOrigin::Foreign);
    waiter.rules.note_permit(later.id, waiter.now);
    assert_eq!(waiter.rules.origin(later), DataOrigin::Counts);
}

#[test]
fn a_joiner_is_told_only_the_nonces_that_the_leader_has_written_since_its_request() {
    let Waiter { mut rules, now } = Waiter::new();
    let record = |nonce| AnchorRecord { nonce, ..Default::default() };
    rules.note_record(now, record(1), None);
    assert_eq!(rules.nonces_for_joiner(now, 77), None);
    rules.note_record(now, record(2), Some("written by an earlier leader".into()));
    assert_eq!(rules.nonces_for_joiner(now, 77), Some(vec![]));
    rules.note_record(now, record(3), None);
    assert_eq!(rules.nonces_for_joiner(now, 77), Some(vec![3]));
    assert_eq!(rules.nonces_for_joiner(now, 78), None);
    assert_eq!(rules.nonces_for_joiner(now + SECOND * 30, 77), None);
}

#[test]
fn a_stale_record_keeps_its_stamp_in_a_note_and_loses_its_shortcuts() {
    let timeline = |number| Some(crate::types::StoreTimeline { system: 1, number });
    let notes = RecordNotes { watched_ms: 25_000, is_wait_ended: true, ..Default::default() };
    let closed = AnchorRecord {
        phase: RecordPhase::Closed,
        group: Some(GROUP.into()),
        permit_ms: 30_000,
        notes,
        stamp: timeline(1),
        waiting: vec!["a:1".into()],
        ..Default::default()
    };
    let read = |bytes: &[u8], on| AnchorRecord::decode(bytes, "").unwrap().on_timeline(on);
    assert_eq!(read(&closed.encode(), timeline(1)).addresses().count(), 0);

    let Waiter { mut rules, now } = Waiter::new();
    rules.note_record(now, read(&closed.encode(), timeline(2)), Some("v".into()));
    let seen = rules.current().unwrap();
    assert_eq!(Vec::from_iter(seen.record.addresses()), ["a:1"]);
    assert_eq!(rules.wait_left(now), Some(SECOND * 63 / 2));
    assert!(rules.forbids_resuming(now, GROUP.id));
    assert!(read(&seen.with_notes(notes).record.encode(), timeline(2)).is_stale());

    let of_clone = Some(crate::types::StoreTimeline { system: 2, number: 2 });
    assert_eq!(read(&closed.encode(), of_clone).phase, RecordPhase::Closed);
}
