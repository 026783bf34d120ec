//! The client is at `a`, and `b` leads. Three calls within 200 ms make a client busy.

use super::rig::Behaviour::Hangs;
use super::rig::{MS, Rig, SECOND, proposal, put, write};
use crate::api::RequestOrigin;
use crate::client::router::events::CallEnd;
use crate::error::Reason;
use crate::types::Op;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps the client busy. Returns where the last put has gone, and the transcript.
fn write_for(rig: &mut Rig, millis: u32) -> (char, Vec<String>) {
    let mut transcript = Vec::new();
    for _ in 0..millis / 20 {
        rig.send(&put(TIMEOUT));
        transcript.extend(rig.run(20 * MS));
    }
    (rig.send(&put(TIMEOUT)), transcript)
}

fn elect(rig: &mut Rig, leader: char) {
    rig.leader = leader;
    rig.term += 1;
}

fn with_route() -> Rig {
    let mut rig = Rig::of("abc");
    elect(&mut rig, 'b');
    assert_eq!(write_for(&mut rig, 100).0, 'b');
    rig
}

#[test]
fn each_burst_gets_a_route_at_once_and_an_idle_client_closes_it() {
    let mut rig = with_route();
    for _ in 0..10 {
        rig.run(TIMEOUT + SECOND);
        assert!(rig.run(rig.until_check() + SECOND).iter().all(|it| it == "load of a?"));
        assert_eq!([(); 2].map(|()| rig.send(&put(TIMEOUT))), ['a'; 2]);
        rig.expect(SECOND, "");
        assert_eq!([(); 3].map(|()| rig.send(&put(TIMEOUT))), ['a'; 3]);
        rig.expect(10 * MS, "status of a?, status of b?");
        assert_eq!(rig.send(&put(TIMEOUT)), 'b');
    }
}

#[test]
fn a_client_at_the_leader_or_at_a_proxy_opens_no_route() {
    assert_eq!(write_for(&mut Rig::of("abc"), 100).1, ["status of a?"]);
    assert_eq!(write_for(&mut Rig::new(0, "p", "abc"), 1000).0, 'p');
}

#[test]
fn a_write_is_direct_only_if_it_is_small_can_be_retried_and_is_no_repetition() {
    let mut rig = with_route();
    let small = || proposal(Op::put("k", "v"));
    let repeated = small().origin().map(|origin| RequestOrigin { again: true, ..origin });
    assert_eq!(rig.send(&put(400 * MS)), 'a');
    assert_eq!(rig.send(&write(small().with_origin(None), TIMEOUT)), 'a');
    assert_eq!(rig.send(&write(small().with_origin(repeated), TIMEOUT)), 'a');
    assert_eq!(rig.send(&write(proposal(Op::put("k", "v").prev()), TIMEOUT)), 'a');
    assert_eq!(rig.send(&write(small(), TIMEOUT)), 'b');
}

#[test]
fn a_route_opens_only_if_the_endpoint_and_the_leader_agree_on_the_leader() {
    let mut rig = with_route();
    elect(&mut rig, 'c');
    rig.dissent = [('b', 'b')].into();
    assert_eq!(write_for(&mut rig, 400).0, 'c');
    rig.dissent = [('c', 'b')].into();
    assert_eq!(write_for(&mut rig, 400).0, 'a');
    // The endpoint has missed the election.
    rig.leader = 'b';
    rig.term -= 1;
    assert_eq!(write_for(&mut rig, 10_000).0, 'a');
}

#[test]
fn a_call_to_a_leader_that_hangs_is_abandoned_only_after_an_election() {
    let abandons = |transcript: Vec<String>| transcript.contains(&"abandon a call at b".into());
    for successor in ['a', 'c'] {
        let mut rig = with_route();
        rig.set("b", Hangs);
        let (last, transcript) = write_for(&mut rig, 3000);
        assert!(last == 'a' && !abandons(transcript));
        elect(&mut rig, successor);
        assert!(abandons(rig.run(SECOND)));
    }
}

#[test]
fn a_failure_of_the_leader_closes_the_route_for_a_while() {
    let mut rig = with_route();
    rig.end_call(&put(TIMEOUT), CallEnd::WriteFailed(&Reason::TooManyRequests.into()));
    assert_eq!(rig.send(&put(TIMEOUT)), 'a');
    assert_eq!(write_for(&mut rig, 800).0, 'b');
}

#[test]
fn connections_to_an_unreachable_leader_back_off_until_the_next_term() {
    let mut rig = with_route();
    rig.set("b", Hangs);
    let attempts = write_for(&mut rig, 60_000).1.iter().filter(|it| *it == "status of b?").count();
    assert!((6..=17).contains(&attempts), "{attempts}");
    elect(&mut rig, 'c');
    assert_eq!(write_for(&mut rig, 800).0, 'c');
}
