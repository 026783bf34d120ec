//! Tests of the rules. A member is written as its role (`v` or `l`), its zone, and flags: `-` leaving, `!` leaving for
//! long, `?` silent, `x` silent for an hour, `<` behind, `+` just known to the leader. The ids count from 1,
//! and member 1 leads. A digit names the host. `c` has just crashed, `e` has crashed a minute
//! earlier, `s` lacks the store, and `~` drains.

use super::*;
use crate::api::locate::{AnchorReport, ReplicaDetails, ReplicaOptions};

fn group(members: &str) -> Situation {
    let seconds = Duration::from_secs;
    let seat = |(id, text): (u64, &str)| {
        let (zone, leave_within) = (text[1..2].to_owned(), seconds(20));
        let options =
            ReplicaOptions { voters: 3, learners: 1, zone, leave_within, ..Default::default() };
        let flag = |flag, time| text.contains(flag).then(|| seconds(time));
        let leaving_for = flag('~', 0).or(flag('-', 1)).or(flag('!', 15));
        let host = text.matches(char::is_numeric).collect();
        let faults = ReplicaFaults {
            crashed_ago: flag('c', 1).or(flag('e', 60)),
            lacks_store: text.contains('s'),
            lacks_disk: false,
        };
        let anchor =
            Some(AnchorReport { permit_left: seconds(9), nonces: Vec::new(), timeline: None });
        let details = ReplicaDetails { host, faults, anchor, ..Default::default() };
        Seat {
            id,
            is_voter: text.starts_with('v'),
            silent_for: flag('?', 2).or(flag('x', 3600)).unwrap_or_default(),
            known_for: Duration::from_millis(if text.contains('+') { 0 } else { 1500 }),
            has_caught_up: !text.contains('<'),
            report: Some(ReplicaPresence { options, leaving_for, details, ..Default::default() }),
        }
    };
    let seats = (1..).zip(members.split(' ')).map(seat).collect();
    Situation {
        leader: 1,
        heartbeat: Duration::from_millis(200),
        seats,
        lacks_store: members.starts_with("vAs"),
        permit: members.starts_with("vAs").then(|| seconds(30)),
        permit_left: seconds(18),
        ..Default::default()
    }
}

#[test]
fn a_member_that_drains_gives_its_vote_only_to_a_replica_that_stays() {
    let voters = |ids: &[u64]| Some(Step::SetVoters(ids.iter().copied().collect()));
    for (members, expected) in [
        ("vA vA vA~ lA", voters(&[1, 2, 4])),
        ("vA vA vA lA~", None),
        ("vA vA vA~", None),
        ("vA vA~", voters(&[1])),
        ("vA~ vA", Some(Step::HandOver(2))),
        ("vA~ vA~ vA~ lA<", None),
        ("vA- lA~", voters(&[1, 2])),
        ("vA- lA~ lA<", voters(&[1, 2])),
    ] {
        let step = group(members).for_changes().next_step().map(|(step, _)| step);
        assert_eq!(step, expected, "{members}");
    }
}

#[test]
fn each_situation_leads_to_its_change() {
    let voters = |ids: &[u64]| Some(Step::SetVoters(ids.iter().copied().collect()));
    for (members, expected) in [
        ("vA vA vA lA", None),
        ("vA vA vAx", None),
        ("vA vA vA? lA<", None),
        ("vA vA vA? lA", voters(&[1, 2, 4])),
        ("vA vB vC? lC lA", voters(&[1, 2, 4])),
        ("vA lA", voters(&[1, 2])),
        ("vA vA vA- lA", voters(&[1, 2, 4])),
        ("vA vA vA- lA<", None),
        ("vA vA vA! lA<", voters(&[1, 2])),
        ("vA vA vA-", voters(&[1, 2])),
        ("vA+ vA+ vA-+", None),
        ("vA vA? vA-", voters(&[1])),
        ("vA- vA vA", Some(Step::HandOver(3))),
        ("vA- lA", voters(&[1, 2])),
        ("vA!", None),
        ("vA vA vA lA-", Some(Step::Remove(4))),
        ("vA vA vA lAx", Some(Step::Remove(4))),
        ("vA vA vB lC", voters(&[1, 3, 4])),
        ("vA vA vB lB", None),
        ("vA vB vB vC", voters(&[1, 3, 4])),
        ("vA1 vA1 vA2 lA3", voters(&[1, 3, 4])),
        ("vA1 vA1 vA2 lA2", None),
        ("vA1 vA2 vA3- lA3 lA1", voters(&[1, 2, 4])),
        ("vA1 vA1 vB2 lA3 lB2", voters(&[1, 3, 4])),
        ("vA1 vB1 vC2 lC3", None),
        ("vAs vAs vA", Some(Step::HandOver(3))),
        ("vAs vAs vAs", None),
        ("vA vAc vAc", voters(&[1, 2])),
        ("vA vAc lAc", None),
        ("vA lAc", voters(&[1, 2])),
        ("vA vA vAc", None),
        ("vAc vAc vAc", None),
        ("vAc vAc vAe", voters(&[1, 3])),
        ("vAe vAc lAc", None),
        ("vAs vA? vA", None),
        ("vA vAc vA- lAc", voters(&[1, 2])),
    ] {
        assert_eq!(group(members).next_step().map(|(step, _)| step), expected, "{members}");
    }
}

#[test]
fn a_client_joins_only_if_a_member_or_its_zone_or_host_is_missing() {
    for (members, zone, expected) in [
        ("vA vA vA", "A", Some(Instruction::Join)),
        ("vA vA vA lA", "A", None),
        ("vA vA vA lA", "B", Some(Instruction::Join)),
        ("vA vB vC lA", "D", None),
        ("vA1 vA1 vA2 lA2", "A3", Some(Instruction::Join)),
        ("vA1 vA2 vA3 lA2", "A4", None),
        ("vA vA vA lA-", "A", Some(Instruction::Join)),
        ("vA vA vA? lA?", "A", Some(Instruction::Join)),
        ("vA lA< lA< lA<", "A", Some(Instruction::Wait)),
        ("vA vA vA? lA", "A", Some(Instruction::Wait)),
    ] {
        let place = group(&format!("l{zone}")).seats[0].place();
        let instruction = group(members).instruct_client(&place, Duration::from_secs(1));
        assert_eq!(instruction, expected, "{members} and {zone}");
    }
}

#[test]
fn a_surplus_learner_of_the_fullest_zone_leaves_while_all_voters_work() {
    assert_eq!(group("vA vA vA lA").surplus(), None);
    assert_eq!(group("vA vA vA lA lB").surplus(), Some(4));
    assert_eq!(group("vA1 vA1 vA2 lA2 lA3").surplus(), Some(4));
    assert_eq!(group("vA vA vA? lA lA lA").surplus(), None);
}

#[test]
fn a_learner_is_not_ready_while_the_group_needs_it_as_a_voter() {
    let wait = Some(Instruction::Wait);
    for (members, expected) in [
        ("vA vA vA lA", None),
        ("vA vA vA? lA", wait),
        ("vA vA vA- lA", wait),
        ("vA vA lA< lA", wait),
        ("vA vA? vA? vA", None),
    ] {
        assert_eq!(group(members).instruct_member(4), expected, "{members}");
    }
    assert_eq!(Situation { is_changing: true, ..group("vA vA vA") }.instruct_member(3), wait);
}

#[test]
fn the_summary_names_a_host_with_a_majority_of_the_voters() {
    assert!(group("vA1 vA2 vA2").summary().contains(r#"most on host "2""#));
    for members in ["vA1 vA2 vA3", "vA vA vA"] {
        assert_eq!(group(members).summary(), "3 of 3 wanted voters work");
    }
}

#[test]
fn a_replica_without_a_disk_waits_while_a_voter_is_missing() {
    assert_eq!(group("vA vA vA").instruct_without_disk(), None);
    assert_eq!(group("vA vA vA-").instruct_without_disk(), Some(Instruction::Wait));
}
