//! Complete transcripts. Each line has the phase after the probe, and all steps. Together with the
//! other transcripts they show each transition in the diagram of ARCHITECTURE.md, and each step.

use super::rig::{
    GROUP, OTHER, SECOND, Transcript, client, leader, member, record, silent, vacant,
};
use crate::anchor::objects::AnchorRecord;
use crate::api::locate::Instruction::{Leave, Wait};
use crate::replica::machine::asking::ProbePlan;
use crate::replica::machine::observed::RolloutState::{Holds, Joined, Released};
use crate::replica::machine::observed::{Observed, ServedBy};
use crate::replica::machine::readiness::{DataSize, MemberReadiness, of_member, of_size};
use crate::replica::peers::Listed;
use crate::replica::probe::Probe;
use crate::types::{AnchorStatus, AnchorUsage, Problem};
use crate::wire::PortState::{Accepts, Refuses, Silent};
use std::time::Duration;

const NO_LEADER: &str = "no leader, wait for Peers";

#[test]
fn a_replica_with_a_list_seeks_follows_and_loses_its_group() {
    let mut replica = Transcript::of(vacant(2));
    assert_eq!(replica.phase(), "Starting");
    replica.in_full(0, [], &format!("Seeking: {NO_LEADER}"));
    replica.in_full(
        1,
        [leader(1).seeing_split_brain()],
        "Following: leader, wait for OneGroup, serve",
    );
    replica.in_full(2, [member(1).founding()], "Following: found as named");
    replica.in_full(3, [], &format!("Seeking: {NO_LEADER}"));
    replica.own = member(2);
    replica.machine.note_new_member();
    assert_eq!(replica.phase(), "Starting");
    replica.in_full(4, [leader(1)], "Following: leader, Stay, serve");
    replica.in_full(5, [member(3)], &format!("Lost: {NO_LEADER}"));
    replica.in_full(
        10,
        [member(3)],
        &format!("Lost: {NO_LEADER}, serve without a leader, majority"),
    );
    replica.in_full(11, [leader(3).says(Leave)], "Following: leader, AskForRemoval, serve");
}

#[test]
fn a_founder_without_a_log_gives_up_and_seeks_again() {
    let mut replica = Transcript::of(member(1).blank());
    replica.in_full(0, [vacant(2), vacant(3)], &format!("Lost: {NO_LEADER}"));
    replica.in_full(5, [vacant(2), vacant(3)], &format!("Lost: {NO_LEADER}, leave: Unfounded"));
    replica.own = vacant(1);
    let founds = format!("Seeking: {NO_LEADER}, found with all vacant replicas");
    replica.in_full(6, [vacant(2), vacant(3)], &founds);
}

#[test]
fn a_replica_that_gets_a_group_without_a_leader_is_lost_anew_in_each_group() {
    let mut replica = Transcript::of(vacant(4));
    replica.in_full(0, [], &format!("Seeking: {NO_LEADER}"));
    replica.own = client(4);
    let waits = format!("Lost: {NO_LEADER}, serve without a leader, no majority");
    replica.in_full(5, [vacant(5), vacant(6)], &waits);
    replica.at(10, [vacant(5), vacant(6)], "no majority, wait 25s for sessions");
    replica.at(11, [vacant(5), vacant(6), vacant(7)], "no majority");
    replica.own = client(4).of(OTHER);
    replica.at(16, [vacant(5), vacant(6), vacant(7)], "no majority, wait 25s for sessions");
}

#[test]
fn a_new_replica_outlasts_its_patience_while_others_wait_for_old_sessions() {
    let mut replica = Transcript::of(vacant(1));
    replica.in_full(
        0,
        [client(4), client(5)],
        &format!("Seeking: {NO_LEADER}, renew the patience"),
    );
    replica.in_full(30, [client(4), client(5)], &format!("Seeking: {NO_LEADER}"));
}

#[test]
fn a_joiner_without_an_address_says_that_it_waits_for_one() {
    let mut replica = Transcript::of(vacant(2).without_address());
    replica.in_full(
        0,
        [leader(1).says(Wait)],
        "Following: enter, leader, wait for OwnAddress, Stay",
    );
}

#[test]
fn a_replica_with_an_anchor_is_unserved_until_it_joins_and_again_without_a_leader() {
    let waits = "no leader, wait for Anchor, renew the patience";
    let mut replica = Transcript::anchored(member(2), record(1));
    replica.in_full(0, [leader(1)], "Unserved: leader, Stay, serve");
    replica.rollout = Joined;
    replica.in_full(1, [leader(1)], "Following: leader, Stay, serve");
    replica.in_full(2, [], &format!("Unserved: {waits}"));
    let all =
        format!("Unserved: follow the saved state, write notes, {waits}, serve without a leader");
    replica.in_full(7, [], &all);
    replica.in_full(33, [], "Unserved: claim: Expired");
    replica.machine.note_won_claim();
    assert_eq!(replica.phase(), "Starting");
    replica.own = leader(2);
    replica.record = Some(record(2));
    replica.in_full(34, [], "Following: leader, serve");
}

#[test]
fn a_new_replica_releases_the_rollout_and_takes_that_back_when_it_is_cut_off() {
    let waits = "no leader, wait for Anchor, renew the patience";
    let mut replica = Transcript::anchored(vacant(2), AnchorRecord { saved: None, ..record(1) });
    replica.served_by = Some(ServedBy::RemoteMembers);
    replica.in_full(0, [], &format!("Unserved: {waits}"));
    replica.in_full(6, [], &format!("Unserved: write notes, Released if saved, {waits}"));
    replica.record = Some(AnchorRecord { saved: None, ..record(2) });
    replica.in_full(7, [], &format!("Unserved: Holds, {waits}"));
    replica.in_full(9, [], &format!("Unserved: write notes, {waits}"));
    assert!(replica.record.unwrap().notes.has_cut_off_replica);
}

#[test]
fn a_member_leaves_its_group_when_the_recovered_group_in_the_record_serves() {
    let recovered = AnchorRecord { group: Some(OTHER.into()), saved: None, ..record(2) };
    let mut replica = Transcript::anchored(member(2), recovered);
    replica.at(0, [leader(7).of(OTHER).offers(2)], "leave: Replaced");
}

#[test]
fn a_member_whose_store_is_away_is_ready_only_if_it_has_used_that_store_before() {
    let mut replica = Transcript::anchored(member(1), record(1));
    replica.record = None;
    replica.served_by = Some(ServedBy::OwnMember);
    let readiness = |replica: &Transcript, problems: &[Problem]| {
        of_member(&replica.observe(&Probe::default()), replica.rules.as_ref(), problems)
    };
    assert_eq!(readiness(&replica, &[Problem::NoLeader]), MemberReadiness::Unusable);
    assert_eq!(readiness(&replica, &[Problem::NoPermit]), MemberReadiness::LacksStore);
    replica.in_full(0, [], "Unserved: no leader, wait for Anchor");
    replica.knows_store = true;
    assert_eq!(readiness(&replica, &[Problem::NoPermit]), MemberReadiness::Ready);
    replica.in_full(1, [], "Unserved: Released, no leader, wait for Anchor");
}

#[test]
fn with_consent_only_refused_connections_release_a_rollout_and_a_leader_holds_it_again() {
    let mut replica = Transcript::of(vacant(1));
    replica.accepts_data_loss = true;
    replica.checks_ports(0, vacant(3), Silent, "no proof");
    replica.checks_ports(10, vacant(3), Accepts, "no proof");
    replica.checks_ports(20, vacant(3), Refuses, "no proof");
    replica.checks_ports(25, vacant(3), Refuses, "no proof, Released");
    replica.checks_ports(26, vacant(3), Refuses, "deleted []");
    replica.checks_ports(27, vacant(3), Silent, "deleted [h2:1]");
    replica.checks_ports(86, vacant(3), Silent, "no proof");
    replica.checks_ports(87, leader(3).of(GROUP), Refuses, "no proof");
    assert_eq!(replica.rollout, Released);
    replica.checks_ports(92, leader(3).of(GROUP), Refuses, "no proof, Holds");
    assert_eq!(replica.rollout, Holds);
}

#[test]
fn without_consent_refused_connections_release_no_rollout() {
    let mut replica = Transcript::of(vacant(1));
    replica.checks_ports(0, vacant(3), Refuses, "no proof");
    replica.checks_ports(600, vacant(3), Refuses, "no proof");
    // Only the directories of a group that has had this replica are known to be durable.
    replica.is_directory_durable = true;
    replica.checks_ports(1200, vacant(3), Refuses, "no proof");
    assert_eq!(replica.rollout, Holds);
}

#[test]
fn a_joiner_waits_for_the_size_of_the_data_only_while_its_leader_can_measure_it() {
    let usage = |bytes| AnchorUsage { bytes, bytes_max: 100, largest: Vec::new() };
    let size = |change: &dyn Fn(&mut AnchorStatus)| {
        let mut status = AnchorStatus {
            permit: SECOND * 30,
            permit_left: SECOND * 20,
            backup_age: None,
            lost: None,
            error: None,
            usage: None,
            location: None,
        };
        change(&mut status);
        of_size(Some(&status))
    };
    assert_eq!(size(&|_| {}), DataSize::Unknown);
    assert_eq!(size(&|status| status.usage = Some(usage(100))), DataSize::NoObstacle);
    assert_eq!(size(&|status| status.usage = Some(usage(101))), DataSize::TooLarge(usage(101)));
    assert_eq!(size(&|status| status.permit_left = Duration::ZERO), DataSize::NoObstacle);
    assert_eq!(size(&|status| status.error = Some("away".into())), DataSize::NoObstacle);
    assert_eq!(of_size(None), DataSize::NoObstacle);
}

#[test]
fn a_leaving_member_also_asks_the_unlisted_members_that_its_log_names() {
    let no_probe = Probe::default();
    let mut replica = Transcript::of(member(1));
    let staying = replica.observe(&no_probe);
    let leaving = Observed { is_stopping: true, ..staying.clone() };
    let mut asked = |seen| {
        let lookup = Listed { addresses: ["h1:1".to_owned()].into(), failure: None };
        replica.machine.plan_search(seen, None, lookup, vec!["h4:1".to_owned()]).addresses
    };
    assert_eq!(asked(&staying), ["h1:1"]);
    assert_eq!(asked(&leaving), ["h1:1", "h4:1"]);
}

#[test]
fn a_client_asks_its_leader_first_and_a_leader_searches_only_now_and_then() {
    let no_probe = Probe::default();
    let plan = |replica: &Transcript| replica.machine.plan_probe(&replica.observe(&no_probe), None);
    let search = || ProbePlan { searches: true, ..ProbePlan::default() };
    let mut replica = Transcript::of(client(4));
    replica.at(0, [leader(1)], "Connect, serve");
    let leader_first = ProbePlan { leader: Some("h1:1".into()), asks_members: true, ..search() };
    assert_eq!(plan(&replica), leader_first);

    let mut replica = Transcript::of(leader(1).of_two());
    replica.machine.searched = Some(replica.observe(&no_probe).now);
    assert_eq!(plan(&replica), ProbePlan::default());
    replica.silent_for = SECOND;
    assert_eq!(plan(&replica), ProbePlan { reads_record: true, ..search() });
    replica.silent_for = SECOND / 2;
    replica.at(5, [silent(2)], "serve");
    assert_eq!(plan(&replica), search());
}
