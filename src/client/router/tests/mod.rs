//! Transcripts of the router's decisions. `status of b?` is a request of the router itself.

mod direct_writes;
mod errors;
mod recovery;
mod rig;

use self::rig::Behaviour::*;
use self::rig::{MS, Rig, SECOND, addresses, put, renewal, watch};
use super::events::CallEnd;
use crate::error::Reason;

#[test]
fn an_idle_client_asks_only_for_the_load_until_the_members_change() {
    let mut rig = Rig::of("abc");
    rig.expect(rig.until_check() + SECOND, "load of a?");
    rig.members = "abd".to_owned();
    rig.expect(rig.until_check() + SECOND, "load of a?, status of a?, quorum of a?, status of a?");
    rig.expect(rig.until_check() + SECOND, "load of a?");
}

#[test]
fn watches_leave_a_member_that_hangs_only_after_the_next_one_has_shown_a_quorum() {
    let mut rig = Rig::of("ab");
    rig.set("a", Hangs);
    rig.send(&watch());
    rig.send(&put(SECOND));
    rig.expect(
        4 * SECOND,
        "requests go to b
         status of b?, quorum of b?, status of b?, quorum of a?
         watches go to b, abandon a call at a",
    );
}

#[test]
fn watches_follow_the_requests_at_once_if_their_own_call_fails() {
    let mut rig = Rig::of("ab");
    rig.set("a", Refuses);
    rig.send(&watch());
    rig.expect(10 * MS, "requests go to b, watches go to b, status of b?");
}

#[test]
fn after_an_outage_of_the_group_requests_return_to_the_watches() {
    let mut rig = Rig::of("ab");
    rig.end_call(&put(SECOND), CallEnd::Failed(&Reason::NoLeader.into()));
    rig.expect(
        2 * SECOND,
        "requests go to b
         status of b?, quorum of b?, status of b?, quorum of a?
         requests go to a",
    );
}

#[test]
fn a_client_that_drops_its_calls_leaves_a_member_without_a_quorum() {
    let mut rig = Rig::of("abc");
    rig.set("ab", CutOff);
    rig.end_call(&put(SECOND), CallEnd::Dropped);
    rig.expect(
        6 * SECOND,
        "status of a?, quorum of a?
         quorum of b?, quorum of c?
         quorum of a?, requests go to c, watches go to c",
    );
}

#[test]
fn a_client_with_short_timeouts_stays_if_no_member_has_a_quorum() {
    let mut rig = Rig::of("ab");
    rig.set("ab", CutOff);
    rig.send(&put(100 * MS));
    rig.expect(10 * SECOND, "status of a?, quorum of a?, quorum of b?");
}

#[test]
fn the_search_passes_silent_and_unready_members_and_ends_the_calls_that_wait_there() {
    let mut rig = Rig::of("ab");
    rig.set("ab", Silent);
    rig.set("c", CutOff);
    rig.looked_up = "cd".to_owned();
    rig.handle(|it| it.take_goodbye("a", &[]));
    rig.send(&put(SECOND));
    rig.expect(
        110 * MS,
        "requests go to b
         status of b?, status of a?, look up, status of c?, status of d?
         requests go to d, abandon a call at b",
    );
}

#[test]
fn a_goodbye_leads_to_a_member_that_the_client_did_not_know() {
    let mut rig = Rig::of("a");
    rig.handle(|it| it.take_goodbye("a", &addresses("b")));
    rig.expect(10 * MS, "requests go to b, status of b?");
}

#[test]
fn the_search_skips_a_failed_member_but_not_a_name_that_has_led_to_a_removed_one() {
    let failed = Reason::UnreadableFormat { detail: String::new() };
    let removed = Reason::MemberRemoved { node: 9.into() };
    for (reason, transcript) in [(failed, "look up"), (removed, "status of a?")] {
        assert!(super::is_endpoint_failure(&reason.clone().into()));
        let mut rig = Rig::of("a");
        rig.end_call(&put(SECOND), CallEnd::WriteFailed(&reason.into()));
        rig.expect(10 * MS, transcript);
    }
}

#[test]
fn the_repetition_of_a_late_renewal_goes_to_another_member() {
    let mut rig = Rig::of("ab");
    rig.set("a", Hangs);
    for expected in ['a', 'a', 'b', 'b'] {
        assert_eq!(rig.send(&renewal(400 * MS)), expected);
        rig.run(100 * MS);
    }
}

#[test]
fn a_client_stays_at_its_load_balancer_and_reconnects_after_a_late_renewal() {
    // The first member that answers in a new group may not know the members yet.
    let mut rig = Rig::new(0, "p", "");
    rig.members = "abc".to_owned();
    rig.set("abc", Silent);
    rig.run(2 * SECOND);
    rig.set("p", Hangs);
    rig.send(&renewal(SECOND));
    rig.run(SECOND / 2);
    assert_eq!(rig.send(&renewal(SECOND)), 'p');
    assert_eq!(rig.run(MS)[0], "reconnect to p");
}

#[test]
fn a_client_fails_over_only_between_its_proxies_until_a_member_has_answered() {
    let mut rig = Rig::new(0, "pq", "a");
    rig.set("a", Refuses);
    rig.expect(10 * MS, "status of a?");
    rig.end_call(&put(SECOND), CallEnd::Failed(&Reason::ConnectionLost.into()));
    for _ in 0..3 {
        rig.end_call(&put(SECOND), CallEnd::Failed(&Reason::NoLeader.into()));
    }
    rig.expect(MS, "requests go to q, requests go to p, requests go to q");
    rig.set("pq", Refuses);
    rig.set("a", Works);
    rig.run(20 * SECOND);
    assert_eq!(rig.places(), ['a'; 2]);
}

#[test]
fn clients_of_a_failed_member_take_random_others_and_avoid_recent_failures() {
    let mut seconds = String::new();
    for seed in 0..100 {
        let mut rig = Rig::new(seed, "a", "abcd");
        let [second, third] = [(); 2].map(|()| {
            rig.end_call(&put(SECOND), CallEnd::Failed(&Reason::NoLeader.into()));
            rig.places()[0]
        });
        assert!(third != second && third != 'a');
        seconds.push(second);
    }
    assert!("bcd".chars().all(|it| seconds.matches(it).count() > 20), "{seconds}");
}

#[test]
fn a_client_leaves_a_crowded_member_unless_calls_depend_on_the_connection() {
    let moves = "load of a?, load of b?, quorum of b?, requests go to b, watches go to b";
    for is_busy in [false, true] {
        let mut rig = Rig::of("ab");
        rig.connections = [('a', 1000), ('b', 0)].into();
        rig.is_busy = is_busy;
        let transcript = if is_busy { "load of a?" } else { moves };
        rig.expect(rig.until_check() + SECOND, transcript);
    }
}

#[test]
fn a_client_in_a_crowd_waits_for_one_busy_member_unless_its_sessions_are_short() {
    for (clients, timeout, waits) in [(3000, 6, true), (1, 6, false), (3000, 1, false)] {
        let mut rig = Rig::of("ab");
        rig.connections = [('a', clients), ('b', clients)].into();
        rig.send(&renewal(timeout * SECOND));
        rig.run(rig.until_check() + SECOND);
        rig.set("ab", Hangs);
        rig.end_call(&put(SECOND), CallEnd::Failed(&Reason::ConnectionLost.into()));
        rig.expect(MS, "requests go to b, status of b?");
        rig.expect(SECOND, if waits { "" } else { "status of a?, look up" });
    }
}

#[test]
fn only_a_list_of_members_that_is_up_to_date_removes_endpoints() {
    let mut rig = Rig::new(0, "ap", "abc");
    rig.members = "de".to_owned();
    let status = rig.status('a');
    for (is_latest, expected) in [(false, "deapbc"), (true, "deap")] {
        rig.routing.update_members(&status, is_latest);
        let known: String = rig.routing.endpoints.usable().map(|it| it.address()).collect();
        assert_eq!(known, expected);
    }
}

#[test]
fn a_late_renewal_that_is_not_repeated_makes_the_client_reconnect_to_its_load_balancer() {
    let mut rig = Rig::new(0, "p", "");
    rig.set("p", Hangs);
    rig.send(&renewal(400 * MS));
    rig.expect(400 * MS, "reconnect to p");
}

#[test]
fn a_slow_write_leaves_a_silent_member_but_not_one_that_waits_for_a_leader() {
    let leaves = "status of a?, status of a?, status of b?
                  requests go to b, watches go to b, abandon a call at a";
    for (members, behaviour, transcript) in
        [("ab", Hangs, leaves), ("ab", CutOff, "status of a?"), ("a", Hangs, "")]
    {
        let mut rig = Rig::of(members);
        rig.set("a", behaviour);
        rig.send(&put(3 * SECOND));
        for _ in 0..100 {
            rig.handle(|it| it.take_slow_call(&it.current.clone()));
        }
        rig.expect(SECOND / 2, transcript);
    }
}

#[test]
fn a_write_that_is_large_or_has_no_request_id_or_no_time_stays_at_its_member() {
    use super::events::can_move;
    let of_size = |bytes| rig::proposal(crate::types::Op::put("k", vec![0; bytes]));
    assert!(can_move(&rig::write(of_size(1), 3 * SECOND)));
    assert!(!can_move(&rig::write(of_size(1), SECOND)));
    assert!(!can_move(&rig::write(of_size(100_000), 3 * SECOND)));
    assert!(!can_move(&rig::write(of_size(1).with_origin(None), 3 * SECOND)));
}

#[test]
fn a_client_returns_to_its_member_if_a_late_renewal_overtakes_its_repetition() {
    for (of_other, expected) in [(Hangs, 'a'), (Works, 'b')] {
        let mut rig = Rig::of("ab");
        rig.set("b", of_other);
        rig.is_busy = true;
        let late = rig.handle(|it| it.route(&renewal(2 * SECOND)));
        rig.run(SECOND);
        assert_eq!(rig.send(&renewal(SECOND)), 'b');
        rig.run(10 * MS);
        rig.handle(|it| it.end_call(&late, CallEnd::Renewed));
        assert_eq!(rig.places()[0], expected);
    }
}
