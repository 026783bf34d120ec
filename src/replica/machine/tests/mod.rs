//! Transcripts of a replica's decisions. Each line has a time in seconds, the answers of the other
//! replicas in a probe that ends then, and the steps that follow. A heartbeat is 0.2 s.

mod anchored;
mod moved;
mod phases;
mod rig;
mod sources;
mod versions;

use crate::api::locate::Instruction::{Join, Stop, Wait};
use rig::{GROUP, OTHER, Transcript, client, leader, member, silent, vacant};

#[test]
fn the_lowest_process_founds_when_the_same_replicas_have_answered_for_five_seconds() {
    let mut replica = Transcript::of(vacant(1));
    replica.at(0, [vacant(2)], "wait for Peers");
    replica.at(9, [vacant(2)], "wait for Peers");
    replica.at(10, [vacant(2), vacant(3)], "wait for Peers");
    replica.at(14, [vacant(2), vacant(3), silent(4)], "wait for Peers");
    replica.at(15, [vacant(2), vacant(3)], "wait for Peers");
    replica.at(20, [vacant(2), vacant(3)], "found with all vacant replicas");
}

#[test]
fn a_replica_with_a_restored_backup_founds_in_place_of_the_lowest() {
    let mut lowest = Transcript::of(vacant(1));
    lowest.at(0, [vacant(2), vacant(3).restored()], "wait for Peers");
    lowest.at(5, [vacant(2), vacant(3).restored()], "wait for Peers");
    let mut restored = Transcript::of(vacant(3).restored());
    restored.at(0, [vacant(1), vacant(2)], "wait for Peers");
    restored.at(5, [vacant(1), vacant(2)], "found with all vacant replicas");
}

#[test]
fn a_new_replica_follows_the_instructions_of_the_leader() {
    let mut replica = Transcript::of(vacant(3));
    replica.at(0, [leader(1).says(Wait)], "enter, wait for Voters");
    replica.own = client(3);
    replica.at(1, [leader(1).says(Join)], "Join");
    replica.own = member(3);
    replica.at(2, [leader(1)], "serve");
    replica.at(3, [leader(1).says(Stop)], "DeleteMember, serve");
}

#[test]
fn one_voter_of_three_refounds_only_on_request_and_renumbers_its_tail() {
    let mut replica = Transcript::of(member(1));
    replica.at(0, [silent(2), silent(3)], "wait for Peers");
    replica.at(5, [silent(2), silent(3)], "no majority");
    replica.at(600, [vacant(4), vacant(5)], "no majority");
    replica.own = member(1).told_to_refound();
    replica.at(601, [], "no majority, refound at 5000 and Renumber the tail");
}

#[test]
fn one_voter_of_two_keeps_its_tail_but_does_not_refound_behind_its_revision() {
    let mut replica = Transcript::of(member(1).of_two().told_to_refound());
    replica.at(0, [], "wait for Peers");
    replica.revision = 5000;
    replica.at(5, [], "no majority: fencing tokens would go back");
    replica.revision = 4999;
    replica.at(6, [], "no majority, refound at 5000 and Keep the tail");
}

#[test]
fn a_better_survivor_that_falls_silent_gets_thirty_seconds_to_refound() {
    let mut replica = Transcript::of(member(1).told_to_refound());
    replica.at(0, [member(4).at_index(11)], "wait for Peers");
    replica.at(5, [member(4).at_index(11)], "no majority");
    replica.at(34, [silent(4)], "no majority");
    replica.at(35, [silent(4)], "no majority, refound at 5000 and Renumber the tail");
}

#[test]
fn a_leader_in_between_restarts_the_wait_for_the_sessions_of_a_lost_group() {
    let mut replica = Transcript::of(client(4));
    let new = || [vacant(5), vacant(6)];
    replica.at(0, new(), "wait for Peers");
    replica.at(20, new(), "no majority, wait 10s for sessions");
    replica.at(21, [leader(1)], "Connect, serve");
    replica.at(22, new(), "wait for Peers");
    replica.at(51, new(), "no majority, wait 1s for sessions");
    replica.at(52, new(), "no majority, leave: Lost");
    replica.own = vacant(4);
    replica.at(53, new(), "found with all vacant replicas");
}

#[test]
fn a_member_joins_a_recovered_group_at_once_and_another_group_only_without_a_majority() {
    let mut replica = Transcript::of(member(1));
    replica.at(0, [member(2), leader(7).of(OTHER)], "wait for Peers");
    replica.at(9, [member(2), leader(7).of(OTHER)], "wait for Peers");
    replica.at(
        10,
        [leader(7).of(OTHER)],
        "no majority: another group of this name has a leader at h7",
    );
    replica.at(15, [leader(7).of(OTHER)], "leave: Lost");

    let recovered = super::GroupOrigin { id: GROUP.recovered_group_id(1), revision: 200 };
    Transcript::of(member(1)).at(0, [member(7).of(recovered)], "leave: Refounded");
}
