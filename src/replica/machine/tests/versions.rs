//! Transcripts of replicas that find a process whose version they cannot talk to.

use super::rig::{Transcript, leader, member, record, silent, too_old, vacant};
use crate::replica::machine::observed::RolloutState::Holds;

#[test]
fn a_start_beside_a_version_that_is_too_old_fails_and_founds_nothing() {
    for own in [vacant(1), member(1).told_to_refound()] {
        let mut replica = Transcript::of(own);
        replica.at(0, [vacant(2), vacant(3), too_old(4)], "wait for Peers");
        replica.at(5, [vacant(2), vacant(3), too_old(4)], "fail: too old");
    }
}

#[test]
fn a_stale_address_with_an_old_version_does_not_disturb_a_replica_that_has_a_leader() {
    let mut replica = Transcript::of(member(2));
    replica.at(0, [silent(1), too_old(4)], "wait for Peers");
    replica.at(9, [leader(1), too_old(4)], "serve");
}

#[test]
fn one_voter_of_two_does_not_claim_the_record_from_an_old_version() {
    let mut replica = Transcript::anchored(member(1).of_two(), record(1));
    replica.at(0, [too_old(2)], "wait for Anchor");
    replica.at(2, [too_old(2)], "wait for Anchor");
    replica.at(5, [too_old(2)], "fail: too old");
}

#[test]
fn an_unrenewed_record_does_not_let_a_rollout_replace_an_old_version() {
    let mut replica = Transcript::anchored(vacant(2), record(1));
    replica.at(10, [too_old(1)], "wait for Anchor");
    assert!(replica.rollout == Holds);
}
