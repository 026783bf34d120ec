//! Tests of the deadlines on the leader.

use super::*;

const TTL: Duration = Duration::from_secs(5);

fn id(number: u64) -> LeaseId {
    LeaseId::from(number)
}

fn load(lessor: &Lessor, term: u64, leases: Vec<(LeaseId, Duration)>) {
    let leases = leases.into_iter().map(|(id, ttl)| StoredLease { id, ttl, deadline: None });
    lessor.begin(term, &leases.collect::<Vec<_>>(), LeaseTime::default(), Interregnum::default());
}

/// Begins a term in which a majority always answers.
fn begin(lessor: &Lessor, term: u64, leases: Vec<(LeaseId, Duration)>) {
    load(lessor, term, leases);
    lessor.run_clock(term, Duration::from_secs(3600));
}

#[tokio::test(start_paused = true)]
async fn time_without_a_majority_does_not_count_towards_a_lease_ttl() {
    let (lessor, second) = (Lessor::default(), Duration::from_secs(1));
    load(&lessor, 7, vec![(id(1), TTL), (id(2), TTL)]);
    lessor.run_clock(7, second);
    assert!(tokio::time::timeout(TTL * 3, lessor.due()).await.is_err());
    lessor.run_clock(7, TTL);
    assert_eq!(lessor.renew(7, &[id(2)]).unwrap().results, [Ok(TTL)]);
    let back = Instant::now();
    assert_eq!(lessor.due().await, (7, vec![id(1)]));
    assert_eq!(back.elapsed(), TTL - second);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_shortens_unrenewed_sessions_by_the_time_since_the_last_renewal() {
    let lessor = Lessor::default();
    let seconds = Duration::from_secs;
    lessor.note(&[LeaseChange::Granted { id: id(1), ttl: TTL }], LeaseTime::default());
    tokio::time::advance(seconds(3)).await;
    lessor.note(&[LeaseChange::Granted { id: id(2), ttl: TTL }], LeaseTime::default());
    tokio::time::advance(seconds(1)).await;
    begin(&lessor, 8, (1..=4).map(|number| (id(number), TTL)).collect());
    lessor.renew(8, &[id(4)]);
    lessor.shorten_sessions(8, seconds(2), |lease| lease != id(3));
    let left = lessor.remaining(None).unwrap();
    let left: Vec<_> = left.into_iter().map(|(_, left)| left.unwrap().left).collect();
    assert_eq!(left, [seconds(3), seconds(4), TTL, TTL]);
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_due_one_ttl_after_its_last_renewal() {
    let lessor = Lessor::default();
    begin(&lessor, 7, vec![]);
    lessor.note(&[LeaseChange::Granted { id: id(1), ttl: TTL }], LeaseTime::default());
    let start = Instant::now();
    tokio::time::advance(Duration::from_secs(4)).await;
    assert_eq!(lessor.renew(7, &[id(1)]).unwrap().results, [Ok(TTL)]);
    assert_eq!(lessor.due().await, (7, vec![id(1)]));
    assert_eq!(start.elapsed().as_secs(), 9);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_gives_each_lease_its_full_ttl() {
    let lessor = Lessor::default();
    let start = Instant::now();
    begin(&lessor, 8, vec![(id(1), TTL)]);
    assert_eq!(lessor.due().await, (8, vec![id(1)]));
    assert_eq!(start.elapsed().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn an_overdue_lease_cannot_be_renewed_even_if_proposing_its_expiry_fails() {
    let lessor = Lessor::default();
    begin(&lessor, 7, vec![(id(1), TTL)]);
    let (term, due) = lessor.due().await;
    let gone = Reason::LeaseNotFound { lease: id(1) };
    assert_eq!(lessor.renew(7, &[id(1)]).unwrap().results, [Err(gone.clone())]);
    lessor.retry(term, &due, Duration::from_millis(200));
    assert_eq!(lessor.renew(7, &[id(1)]).unwrap().results, [Err(gone)]);
    assert_eq!(lessor.due().await, (7, vec![id(1)]));
    lessor.note(&[LeaseChange::Ended { id: id(1) }], LeaseTime::default());
    assert!(!lessor.any_due(&[id(1)]));
}

/// In this test a proposal to expire a lease seems to fail but is committed. A client is then granted a new lease
/// with the same id, which the retry of the proposal must not expire.
#[tokio::test(start_paused = true)]
async fn a_retried_expiry_does_not_shorten_a_new_lease_with_the_same_id() {
    let lessor = Lessor::default();
    begin(&lessor, 7, vec![(id(1), TTL)]);
    let (term, due) = lessor.due().await;
    lessor.retry(term, &due, Duration::from_millis(200));
    lessor.note(&[LeaseChange::Ended { id: id(1) }], LeaseTime::default());
    lessor.note(&[LeaseChange::Granted { id: id(1), ttl: TTL }], LeaseTime::default());
    let start = Instant::now();
    assert_eq!(lessor.due().await, (7, vec![id(1)]));
    assert_eq!(start.elapsed(), TTL);
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_the_leader_ends_early_expires_at_once_and_cannot_be_renewed() {
    let lessor = Lessor::default();
    assert_eq!(lessor.end_early(7, |_| true), None);
    begin(&lessor, 7, (1..4).map(|n| (id(n), TTL)).collect());
    assert_eq!(lessor.end_early(6, |_| true), None);
    assert_eq!(lessor.end_early(7, |lease| lease != id(2)), Some(vec![id(1), id(3)]));
    let gone = Err(Reason::LeaseNotFound { lease: id(1) });
    assert_eq!(lessor.renew(7, &[id(1), id(2)]).unwrap().results, [gone, Ok(TTL)]);
    let start = Instant::now();
    assert_eq!(lessor.due().await, (7, vec![id(1), id(3)]));
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(lessor.due().await, (7, vec![id(2)]));
}

#[tokio::test(start_paused = true)]
async fn a_renewal_is_rejected_unless_this_member_is_the_leader_of_the_given_term() {
    let lessor = Lessor::default();
    assert!(lessor.renew(7, &[id(1)]).is_none());
    begin(&lessor, 7, vec![(id(1), TTL)]);
    assert!(lessor.renew(6, &[id(1)]).is_none());
    lessor.end();
    assert!(lessor.renew(7, &[id(1)]).is_none());
}

#[tokio::test(start_paused = true)]
async fn many_due_leases_are_returned_in_bounded_batches() {
    let lessor = Lessor::default();
    begin(&lessor, 7, (0..2500).map(|n| (id(n), TTL)).collect());
    let sizes = [lessor.due().await.1, lessor.due().await.1, lessor.due().await.1];
    assert_eq!(sizes.map(|due| due.len()), [1000, 1000, 500]);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_counts_the_time_since_the_last_tick_only_as_far_as_it_is_certain() {
    let seconds = Duration::from_secs;
    let lease = StoredLease { id: id(1), ttl: seconds(60), deadline: Some(seconds(130)) };
    let logged = LeaseTime { time: seconds(100), ticks: 9, grants: 1 };
    for (what, applied_tick, since, outage, left) in [
        ("an election", 9, 2, 0, 28),
        ("an outage", 9, 20, 17, 27),
        ("an earlier leader without a majority", 9, 20, 0, 26),
        ("a later tick in a snapshot", 8, 2, 0, 30),
    ] {
        let lessor = Lessor::default();
        lessor.note(&[], LeaseTime { ticks: applied_tick, ..logged });
        tokio::time::advance(seconds(since)).await;
        let before = Interregnum { election: seconds(3), outage: seconds(outage) };
        lessor.begin(8, &[lease], logged, before);
        assert_eq!(lessor.remaining(None).unwrap()[0].1.unwrap().left, seconds(left), "{what}");
    }
}
