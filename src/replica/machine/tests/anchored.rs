//! Transcripts of replicas with an anchor. The permit is 30 s.

use super::rig::{GROUP, OTHER, SECOND, Transcript, leader, member, record, silent, vacant};
use crate::anchor::objects::{AnchorRecord, RecordPhase};
use crate::anchor::rules::MissingData;
use crate::api::locate::Instruction::{Join, Stop, Wait};
use crate::replica::machine::leaving::LeavingStep;
use crate::replica::machine::observed::RolloutState::{Holds, Released};

#[test]
fn a_joiner_follows_the_leader_only_after_it_has_read_a_new_write() {
    let mut replica = Transcript::anchored(vacant(2), record(1));
    replica.at(0, [leader(1).says(Wait)], "wait for LeadersWrite");
    replica.at(0, [leader(1).says(Wait).offers(2)], "read the record, wait for LeadersWrite");
    replica.record = Some(record(2));
    replica.at(0, [leader(1).says(Join).offers(2)], "enter, Join");
}

#[test]
fn a_replica_on_a_clone_of_the_store_founds_its_own_group_after_one_permit() {
    let mut replica = Transcript::anchored(vacant(2), record(1));
    let production = || [leader(1).at_index(99).says(Wait).offers(2)];
    replica.at(0, production(), "read the record, wait for LeadersWrite");
    replica.at(31, production(), "wait for LeadersWrite");
    replica.at(32, production(), "claim: Expired");
}

#[test]
fn a_member_that_was_removed_before_its_start_joins_like_a_new_replica() {
    let mut replica = Transcript::anchored(member(2), record(1));
    replica.at(0, [leader(1).says(Stop)], "leave: RemovedEarlier");
}

#[test]
fn a_foreign_directory_serves_nothing_and_is_set_aside_before_a_claim() {
    let closed = AnchorRecord { phase: RecordPhase::Closed, ..record(1) };
    let mut replica = Transcript::anchored(leader(1).of(OTHER), closed);
    let unread = replica.record.take();
    replica.at(0, [], "wait for Anchor");
    replica.record = unread;
    replica.at(1, [], "leave: Foreign");
    replica.own = vacant(1);
    replica.at(1, [], "claim: Closed");
}

#[test]
fn without_a_record_the_saved_state_decides_whether_a_directory_counts() {
    let blank = AnchorRecord { permit_ms: 30_000, ..AnchorRecord::default() };
    let mut replica = Transcript::anchored(leader(1).of(OTHER), blank);
    replica.at(0, [], "wait for Anchor");
    replica.rules().note_saved_state(None);
    replica.at(1, [], "serve");
    replica.at(32, [], "claim: Expired");
    replica.rules().note_saved_state(Some(GROUP.into()));
    replica.at(33, [], "leave: Foreign");
}

#[test]
fn newer_data_delays_a_claim_and_foreign_data_does_not() {
    let mut replica = Transcript::anchored(vacant(4), record(1));
    replica.at(0, [], "wait for Anchor");
    replica.at(32, [member(7).of(OTHER)], "claim: Expired");
    replica.at(33, [member(1).at_index(11)], "wait for Anchor");
}

#[test]
fn peers_do_not_start_with_the_anchor_of_another_group() {
    let mut replica = Transcript::adopting(leader(1).of(OTHER), record(1));
    replica.at(0, [], "fail: the anchor has the data of another group than the one at h1");
}

#[test]
fn a_leader_on_a_reverted_directory_makes_way_for_a_recovered_group() {
    let mut replica = Transcript::anchored(leader(1), record(1));
    replica.at(0, [], "wait for Anchor");
    replica.rules().missing_data = Some(MissingData::Revisions);
    replica.at(32, [], "claim: Expired");
    replica.rules().missing_data = Some(MissingData::SavedWrites);
    replica.at(33, [], "leave: Foreign");
}

#[test]
fn one_voter_of_two_claims_after_a_second_unless_the_other_answers() {
    let mut replica = Transcript::anchored(member(1).of_two(), record(1));
    replica.at(0, [silent(2)], "wait for Anchor");
    replica.at(1, [member(2).of_two()], "wait for Anchor");
    replica.at(2, [silent(2)], "claim: NeededVoter");
}

#[test]
fn a_leaver_that_has_handed_over_closes_only_after_it_has_asked_the_other_voter() {
    let mut replica = Transcript::anchored(member(1).of_two(), record(1));
    assert_eq!(replica.leaves(None), LeavingStep::AwaitLeader);
    assert_eq!(replica.leaves(Some(member(2).of_two())), LeavingStep::AwaitLeader);
    assert_eq!(replica.leaves(Some(leader(2).of_two())), LeavingStep::AwaitRemoval);
    assert_eq!(replica.leaves(Some(leader(2).says(Stop))), LeavingStep::Stop);
    assert_eq!(replica.leaves(Some(silent(2))), LeavingStep::Close);
}

#[test]
fn a_joiner_that_leaves_before_it_knows_any_voter_does_not_close_the_record() {
    let mut replica = Transcript::anchored(member(4).blank(), record(1));
    replica.is_last = true;
    assert_eq!(replica.leaves(Some(leader(1))), LeavingStep::AwaitRemoval);
    replica.own = leader(1).of_two();
    assert_eq!(replica.leaves(None), LeavingStep::Close);
}

#[test]
fn a_leader_claims_as_soon_as_its_silent_standby_misses_a_probe() {
    let mut replica = Transcript::anchored(leader(1).of_two(), record(1));
    replica.at(0, [silent(2)], "wait for Anchor");
    replica.silent_for = SECOND;
    replica.at(1, [member(2).of_two()], "wait for Anchor");
    replica.at(1, [silent(2)], "claim: NeededVoter");
}

#[test]
fn the_waits_of_two_processes_add_up() {
    let mut first = Transcript::anchored(vacant(2), record(1));
    first.at(20, [], "wait for Anchor");
    let mut second = Transcript::anchored(vacant(3), first.record.unwrap());
    second.at(11, [], "wait for Anchor");
    second.at(12, [], "claim: Expired");
}

#[test]
fn a_new_replica_lets_a_rollout_go_on_only_while_no_group_lives() {
    let mut replica = Transcript::anchored(vacant(2), record(1));
    replica.at(5, [], "wait for Anchor");
    replica.at(6, [leader(1).says(Wait)], "wait for LeadersWrite");
    assert!(replica.rollout == Holds);
    replica.at(7, [], "wait for Anchor");
    replica.at(10, [], "wait for Anchor");
    assert!(replica.rollout == Released && !replica.machine.is_cut_off());
    replica.record = Some(record(2));
    replica.at(11, [], "wait for Anchor");
    assert!(replica.rollout == Holds && replica.machine.is_cut_off());
}

#[test]
fn a_probe_that_has_ended_early_does_not_show_that_the_replica_is_cut_off() {
    let mut replica = Transcript::anchored(vacant(2), record(1));
    replica.at(0, [], "wait for Anchor");
    replica.at(4, [], "wait for Anchor");
    replica.record = Some(record(2));
    replica.has_asked_all = false;
    replica.at(5, [member(3)], "wait for Anchor");
    assert!(!replica.machine.is_cut_off());
    replica.has_asked_all = true;
    replica.at(6, [silent(1), member(3)], "wait for Anchor");
    assert!(replica.machine.is_cut_off());
}

#[test]
fn a_follower_outlasts_the_permit_that_its_leader_has_from_another_store() {
    let mut replica = Transcript::anchored(member(2), record(1));
    replica.at(100, [leader(1)], "serve");
    replica.at(131, [], "wait for Anchor");
    replica.at(132, [], "claim: Expired");
}

#[test]
fn a_stalled_member_stops_early_only_if_the_others_can_go_on_at_once() {
    let mut replica = Transcript::anchored(leader(1).of_two(), record(1));
    replica.stalled_for = Some(SECOND * 5);
    replica.at(0, [member(2).of_two()], "give up the disk");
    replica.at(0, [member(2).of_two().without_disk()], "wait for Anchor");
    replica.stalled_for = Some(SECOND * 30);
    replica.at(0, [member(2).of_two().without_disk()], "give up the disk");
}
