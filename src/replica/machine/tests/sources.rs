//! Which data a claimant founds from, and what happens to the files after a fault of the disk.

use super::rig::{ENTRY, GROUP, OTHER, SECOND, Transcript, client, member, record};
use crate::anchor::objects::{AnchorError, AnchorRecord, DataPosition, SavedState};
use crate::anchor::rules::ClaimReason;
use crate::api::founding::EarlierRevisions;
use crate::api::locate::LastEntry;
use crate::error::{Error, Reason};
use crate::raft::directories::retire::Disposal;
use crate::replica::machine::founding::FirstState;
use crate::replica::machine::observed::ServedBy;
use crate::replica::machine::steps::Claim;
use crate::replica::member_files::StoppedData;
use crate::replica::probe::Probe;

fn claim(reason: ClaimReason, record: AnchorRecord) -> Claim {
    let mut replica = Transcript::anchored(member(1), record.clone());
    let now = replica.observe(&Probe::default()).now;
    replica.rules().note_record(now, record, Some("v".into()));
    Claim { reason, old: replica.rules().current().unwrap().clone() }
}

fn saved_state_at(index: u64) -> Result<Option<SavedState>, AnchorError> {
    let position = DataPosition::new(GROUP, LastEntry { index, ..ENTRY });
    Ok(Some(SavedState { name: String::new(), position, data: Default::default() }))
}

#[test]
fn a_claimant_stops_its_member_only_for_data_that_is_newer_than_the_saved_state() {
    let claim = claim(ClaimReason::Expired, record(1));
    let own = |index| Transcript::of(member(1).at_index(index)).observe(&Probe::default()).own;
    assert!(claim.log_read(&own(10), &saved_state_at(10)).unwrap().is_none());
    assert_eq!(claim.log_read(&own(11), &saved_state_at(10)).unwrap().unwrap().saved, Some(ENTRY));
    let refusal = claim.log_read(&own(9), &Ok(None)).unwrap_err();
    assert!(refusal.to_string().contains("lacks saved writes"), "{refusal}");
}

#[test]
fn one_voter_of_two_founds_only_from_a_log_that_has_every_write() {
    let claim = claim(ClaimReason::NeededVoter, AnchorRecord { revision: 500, ..record(1) });
    let own = Transcript::of(member(1)).observe(&Probe::default()).own;
    let state = |revision, voters| {
        let stopped = StoppedData { revision, last_entry: ENTRY, voters: vec![voters] };
        claim.first_state(&own, Some(&stopped), Ok(None), None).ok().map(|chosen| chosen.state)
    };
    assert_eq!(state(500, vec![1, 2]), Some(FirstState::OwnData(500)));
    assert_eq!(state(499, vec![1, 2]), None);
    assert_eq!(state(500, vec![1, 2, 3]), None);
}

#[test]
fn a_restored_directory_counts_only_if_the_anchor_has_no_data() {
    let claim = claim(ClaimReason::Expired, AnchorRecord::default());
    let own = Transcript::of(client(1)).observe(&Probe::default()).own;
    let state = |saved_state, restored| {
        claim.first_state(&own, None, saved_state, restored).map(|chosen| chosen.state)
    };
    let restored = Some(EarlierRevisions::default());
    assert_eq!(state(Ok(None), None), Ok(FirstState::Empty));
    assert_eq!(state(Ok(None), restored), Ok(FirstState::Restored));
    // The saved state is chosen, and then refused because it has no content.
    assert!(
        state(saved_state_at(10), restored).unwrap_err().to_string().contains("cannot restore")
    );
}

#[test]
fn files_are_set_aside_after_a_repeated_fault_only_while_the_group_works_without_them() {
    let fault = Error::from(Reason::DiskFailed { detail: "a write fails".into() });
    let no_probe = Probe::default();
    let mut replica = Transcript::of(client(1));
    let mut fail = |served_by, group| {
        replica.served_by = served_by;
        let seen = replica.observe(&no_probe);
        replica.machine.disk.note_stop(group);
        let pause = replica.machine.disk.count_fault(&seen);
        (pause, replica.machine.disk.note_test(&seen, &fault))
    };
    let remote = Some(ServedBy::RemoteMembers);
    assert_eq!(fail(remote, Some(GROUP)), (SECOND * 2, None));
    assert_eq!(fail(None, Some(GROUP)), (SECOND * 4, None));
    assert_eq!(fail(remote, Some(GROUP)), (SECOND * 8, Some(Disposal::Keep)));
    assert_eq!(fail(None, Some(OTHER)).1, Some(Disposal::Keep));
    assert_eq!(fail(None, None).1, Some(Disposal::KeepForeign));
}
