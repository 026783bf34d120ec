//! Tests of the logged clock and deadlines of leases.

use super::kit::{Lab, TERM};
use crate::api::level::Level;
use crate::api::{Command, LeaseTick};
use crate::error::Reason;
use crate::types::LeaseId;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(60);

fn lab_at(level: Level) -> Lab {
    let mut lab = Lab::new();
    lab.apply(Command::RaiseLevel { level }).unwrap();
    lab.apply(Command::Grant { id: Some(LeaseId::from(7)), ttl: TTL }).unwrap();
    lab
}

fn tick(deciding_term: u64, grants: u64, deadline: Option<Duration>) -> Command {
    let deadlines = vec![(LeaseId::from(7), deadline), (LeaseId::from(8), deadline)];
    Command::LeaseTick(LeaseTick { deciding_term, time: TTL / 2, grants, deadlines })
}

/// The logged time, and the deadline of the only lease.
fn logged(lab: &Lab) -> (Duration, Option<Duration>) {
    let view = lab.view();
    let [lease] = view.stored_leases().unwrap()[..] else { panic!("there is one lease") };
    (view.lease_time().time, lease.deadline)
}

#[test]
fn a_tick_sets_and_removes_a_deadline_and_both_survive_a_restart() {
    let mut lab = lab_at(Level::LEASE_TICKS);
    for deadline in [Some(TTL), None, Some(TTL * 2)] {
        lab.apply(tick(TERM, 1, deadline)).unwrap();
        lab.reopen();
        assert_eq!(logged(&lab), (TTL / 2, deadline));
    }
    lab.view().verify().unwrap();
}

#[test]
fn the_tick_of_a_deposed_leader_changes_nothing() {
    let mut lab = lab_at(Level::LEASE_TICKS);
    let hash = lab.view().hash();
    assert_eq!(lab.apply(tick(TERM - 1, 1, Some(TTL))), Err(Reason::LeaderChanged));
    assert_eq!((logged(&lab), lab.view().hash()), ((Duration::ZERO, None), hash));
}

#[test]
fn a_tick_does_not_give_the_deadline_of_a_revoked_lease_to_a_new_lease_with_its_id() {
    let mut lab = lab_at(Level::new(2));
    lab.apply(Command::RaiseLevel { level: Level::LEASE_TICKS }).unwrap();
    lab.apply(tick(TERM, 0, Some(TTL))).unwrap();
    assert_eq!(logged(&lab).1, Some(TTL), "a lease from before the level has risen");
    lab.apply(Command::Revoke(LeaseId::from(7))).unwrap();
    lab.apply(Command::Grant { id: Some(LeaseId::from(7)), ttl: TTL }).unwrap();
    lab.apply(tick(TERM, 0, Some(TTL))).unwrap();
    assert_eq!(logged(&lab).1, None);
}

#[test]
fn a_group_below_level_3_stores_nothing_that_older_versions_cannot_read() {
    let mut lab = lab_at(Level::new(2));
    assert!(lab.apply(tick(TERM, 1, Some(TTL))).is_err());
    assert_eq!(lab.view().lease_time(), crate::mvcc::LeaseTime::default());
    assert_eq!(logged(&lab).1, None);
}
