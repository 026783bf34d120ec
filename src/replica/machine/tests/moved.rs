//! Transcripts of replicas with an anchor that return at new addresses. The permit is 30 s.

use super::rig::{OTHER, Transcript, follower, leader, member, record, silent, vacant};
use crate::anchor::objects::AnchorRecord;
use crate::replica::machine::steps::ReplicaStep;

const WAITS: &str = "wait for Anchor";

fn waiting(replica: &Transcript) -> Vec<String> {
    replica.record.clone().unwrap().waiting
}

fn record_with(address: &str) -> AnchorRecord {
    record(1).with_waiting(address).unwrap()
}

#[test]
fn a_member_that_has_moved_notes_its_address_at_once_and_keeps_the_nonce() {
    let mut replica = Transcript::anchored(member(1).moved(), record(1));
    replica.at(0, [silent(1), silent(2), silent(3)], WAITS);
    assert_eq!(replica.record, Some(record_with("moved1:1")));
    replica.at(20, [silent(1), silent(2), silent(3)], WAITS);
    assert_eq!(waiting(&replica), ["moved1:1"]);
}

#[test]
fn a_replica_notes_no_address_if_it_is_recorded_has_no_data_or_finds_its_leader() {
    for (own, other) in
        [(member(1), silent(2)), (vacant(4).moved(), silent(2)), (member(1).moved(), leader(2))]
    {
        let mut replica = Transcript::anchored(own, record(1));
        replica.next(0, vec![other.clone()]);
        replica.next(20, vec![other]);
        assert!(waiting(&replica).is_empty());
    }
}

#[test]
fn a_member_notes_its_address_only_if_no_recorded_replica_has_data_as_new() {
    let mut replica = Transcript::anchored(member(2).moved(), record_with("moved1:1"));
    replica.at(0, [member(1).moved()], WAITS);
    assert_eq!(waiting(&replica), ["moved1:1"]);
    for other in [member(1).at_index(9).moved(), member(1).of(OTHER).moved(), silent(1).moved()] {
        let mut replica = Transcript::anchored(member(2).moved(), record_with("moved1:1"));
        replica.at(0, [other], WAITS);
        assert_eq!(waiting(&replica), ["moved2:1", "moved1:1"]);
    }
}

#[test]
fn a_member_that_is_cut_off_notes_its_address_again_only_when_the_renewals_end() {
    let mut replica = Transcript::anchored(member(1).moved(), record(1));
    replica.at(0, [], WAITS);
    replica.at(4, [], WAITS);
    replica.record = Some(record(2));
    replica.at(5, [], WAITS);
    replica.at(9, [], WAITS);
    assert!(waiting(&replica).is_empty());
    replica.at(10, [], WAITS);
    assert_eq!(waiting(&replica), ["moved1:1"]);
}

#[test]
fn a_claimant_first_asks_at_an_address_that_was_noted_in_the_last_moment() {
    let mut replica = Transcript::anchored(vacant(4), record(1));
    replica.at(31, [], WAITS);
    replica.record = Some(record_with("moved1:1"));
    replica.at(32, [], WAITS);
    replica.machine.listed = vec!["moved1:1".to_owned()];
    replica.at(32, [silent(1).moved()], "claim: Expired");
    replica.at(32, [member(1).at_index(11).moved()], WAITS);
}

#[test]
fn a_majority_that_returns_in_the_last_moment_gets_at_most_another_permit_to_resume() {
    let mut replica = Transcript::anchored(member(1), record(1));
    replica.at(31, [silent(2)], WAITS);
    replica.at(32, [member(2).moved()], WAITS);
    replica.at(59, [member(2).moved()], WAITS);
    replica.at(60, [member(2).moved()], "claim: Expired");
}

#[test]
fn a_follower_gives_a_leader_that_it_has_just_found_time_to_renew() {
    let claims = |replica: &mut Transcript, second| {
        let steps = replica.next(second, vec![silent(2)]);
        steps.iter().any(|step| matches!(step, ReplicaStep::Found(_)))
    };
    // The others can elect a leader, which then calls this replica, before any probe reaches them.
    for answer in [member(2).moved(), silent(2)] {
        let mut replica = Transcript::anchored(member(1), record(1));
        replica.next(31, vec![answer]);
        replica.own = follower(1, 2);
        for second in [32, 40, 49] {
            assert!(!claims(&mut replica, second), "it claims at second {second}");
        }
        assert!(claims(&mut replica, 50));
    }

    // A leader that has had the whole permit to renew gets no more time.
    let mut replica = Transcript::anchored(follower(1, 2), record(1));
    assert!(!claims(&mut replica, 31));
    assert!(claims(&mut replica, 32));
}
