//! Tests of the choice of endpoints.

use super::*;

fn router_of(configured: &[String]) -> Router {
    let (runtime, security) = (Handle::current(), Security::Loopback);
    let first = configured[1].clone();
    let (identity, safe) = (WireEndpoint::client(), security.clone());
    let stub = RpcClient::new(first.clone(), identity, safe, runtime.clone());
    let status = crate::client::fake::Fake::status_of(1);
    Router::new(
        &runtime,
        ((security, None), None),
        (configured.to_vec(), true),
        (first, stub),
        &status,
    )
}

/// The error comes from a removed member, whose address the router has already dropped from its endpoints.
#[tokio::test]
async fn an_error_from_a_removed_member_is_retryable_if_other_endpoints_remain() {
    let configured: Vec<String> = (1..=3).map(|port| format!("127.0.0.1:{port}")).collect();
    let router = router_of(&configured);
    let removed = Error::new(Reason::MemberRemoved { node: 9.into() });
    let error = router.0.with_all_failures("127.0.0.1:9", removed);
    assert!(matches!(error.reason(), Reason::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn the_search_asks_a_name_again_that_has_led_to_a_removed_member() {
    let configured = ["127.0.0.1:1".to_owned(), "localhost:2".to_owned()];
    let router = router_of(&configured);
    router.0.mark_failed(&configured[0], &Reason::DiskFailed { detail: String::new() }.into());
    router.0.mark_failed(&configured[1], &Reason::MemberRemoved { node: 9.into() }.into());
    assert_eq!(configured.map(|it| router.0.has_failed(&it)), [true, false]);
}

/// A member stops at a log entry that only a newer version can read. Other members may run that version and still work.
#[test]
fn an_unreadable_format_error_counts_as_a_failure_of_the_endpoint() {
    assert!(is_endpoint_failure(&Reason::UnreadableFormat { detail: String::new() }.into()));
}

/// A member that has missed membership changes may list only former members. So a list that is not known to be up to
/// date (`false` below) may add endpoints, but must not remove any.
#[tokio::test]
async fn endpoints_are_removed_only_by_a_member_list_that_is_known_to_be_up_to_date() {
    let configured: Vec<String> = (1..=2).map(|port| format!("127.0.0.1:{port}")).collect();
    let router = router_of(&configured);
    let of = |ports: std::ops::RangeInclusive<u64>| Status {
        members: ports.map(|port| (port.into(), format!("127.0.0.1:{port}"))).collect(),
        ..crate::client::fake::Fake::status_of(1)
    };
    let known = |port: u64| router.0.known(&format!("127.0.0.1:{port}")).is_some();
    router.0.update_members(&of(6..=8), true);
    router.0.update_members(&of(3..=5), false);
    assert!((1..=8).all(known), "it may be the others who are there");
    router.0.update_members(&of(3..=5), true);
    assert!((1..=5).all(known) && !(6..=8).any(known));
    // The error is retryable because other endpoints are left.
    let failed = Error::new(Reason::DiskFailed { detail: String::new() });
    assert!(router.0.with_all_failures(&configured[1], failed).is_retryable());
}

/// If the error were retryable, the client would keep retrying although no endpoint can serve it.
#[tokio::test]
async fn the_error_is_not_retryable_once_all_endpoints_belong_to_another_group() {
    let configured: Vec<String> = (1..=3).map(|port| format!("127.0.0.1:{port}")).collect();
    let router = router_of(&configured);
    for (position, address) in configured.iter().enumerate() {
        let error = Error::new(Reason::GroupMismatch);
        router.0.mark_failed(address, &error);
        let is_last = position + 1 == configured.len();
        assert_eq!(router.0.with_all_failures(address, error).is_retryable(), !is_last);
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_mismatch_at_one_endpoint_is_final_after_30_s_of_silence_from_our_group() {
    let configured: Vec<String> = (1..=3).map(|port| format!("127.0.0.1:{port}")).collect();
    let router = router_of(&configured);
    router.0.task.lock().unwrap().abort_all();
    let is_final = || {
        let refused = Error::new(Reason::Unreachable { detail: "refused".to_owned() });
        router.0.mark_failed(&configured[0], &Reason::GroupMismatch.into());
        configured[1..].iter().for_each(|address| router.0.mark_failed(address, &refused));
        *router.0.with_all_failures(&configured[1], refused).reason() == Reason::GroupMismatch
    };
    assert!(!is_final());
    tokio::time::advance(Duration::from_secs(29)).await;
    router.0.update_members(&crate::client::fake::Fake::status_of(1), false);
    assert!(!is_final());
    tokio::time::advance(Duration::from_secs(29)).await;
    assert!(!is_final(), "the own group has answered in between");
    tokio::time::advance(Duration::from_secs(1)).await;
    assert!(is_final());

    let members = vec![(2.into(), configured[1].clone()), (3.into(), configured[2].clone())];
    router.0.update_members(&Status { members, ..crate::client::fake::Fake::status_of(1) }, true);
    assert!(!is_final());
    tokio::time::advance(Duration::from_secs(31)).await;
    assert!(!is_final(), "the endpoint was not that of a member");
}

/// If clients always took the next endpoint, a rolling restart would leave all of them at the same member.
#[tokio::test]
async fn a_client_whose_endpoint_fails_switches_to_a_random_other_endpoint() {
    let configured: Vec<String> = (1..=4).map(|port| format!("127.0.0.1:{port}")).collect();
    let mut current = std::collections::BTreeMap::<String, usize>::new();
    for _ in 0..100 {
        let router = router_of(&configured);
        assert_eq!(router.0.current().1.group(), 1, "it was starting when it was connected to");
        let error = Error::new(Reason::ConnectionLost);
        router.0.mark_failed(&configured[1], &error);
        *current.entry(router.0.current().0).or_default() += 1;
        // An endpoint that has just failed is avoided while there are others.
        let second = router.0.current().0;
        router.0.mark_failed(&second, &error);
        let third = router.0.current().0;
        assert!(third != second && third != configured[1], "{third}");
    }
    assert!(current.len() == 3 && current.values().all(|count| *count > 10), "{current:?}");
}

#[tokio::test]
async fn a_client_that_cannot_reach_members_directly_fails_over_only_between_its_proxies() {
    let configured: Vec<String> = (1..=2).map(|port| format!("127.0.0.1:{port}")).collect();
    let router = router_of(&configured);
    // Give the member an address that refuses connections.
    let members = [(1.into(), crate::wire::ports::free_address())].into();
    router.0.update_members(&Status { members, ..crate::client::fake::Fake::status_of(1) }, true);
    let noticed = async {
        while !router.0.endpoints().is_behind_proxy {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    futures::future::select(pin!(noticed), pin!(notice_proxy(Arc::downgrade(&router.0)))).await;
    for _ in 0..10 {
        let before = router.0.current().0;
        router.0.mark_failed(&before, &Error::new(Reason::NoLeader));
        let after = router.0.current().0;
        assert!(after != before && configured.contains(&after), "{after}");
    }
}

/// The first member that answers in a new group may not know the members yet.
#[tokio::test(start_paused = true)]
async fn a_client_that_learns_member_addresses_late_keeps_using_its_load_balancer() {
    let balancer = "127.0.0.1:1".to_owned();
    let router = router_of(&[balancer.clone(), balancer.clone()]);
    tokio::task::yield_now().await;
    let members = (2..=4).map(|port: u64| (port.into(), format!("127.0.0.1:{port}"))).collect();
    router.0.update_members(&Status { members, ..crate::client::fake::Fake::status_of(1) }, true);
    router.0.mark_failed(&balancer, &Reason::ConnectionLost.into());
    assert_eq!(router.0.current().0, balancer);
}

/// If each client of a failed member connected to all others, they would stay busy until sessions expire.
#[tokio::test]
async fn a_client_in_a_crowd_waits_for_one_busy_member_unless_its_sessions_are_short() {
    let long = Duration::from_secs(60);
    for (rush, patience, asks_both) in
        [(long, long, false), (Duration::ZERO, long, true), (long, Duration::ZERO, true)]
    {
        let bind = async || tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ports = [bind().await, bind().await, bind().await];
        let configured = ports.each_ref().map(|it| it.local_addr().unwrap().to_string());
        let router = router_of(&configured);
        router.0.endpoints().rush = rush;
        router.0.endpoints().renewal_patience = patience;
        router.0.mark_failed(&configured[1], &Reason::ConnectionLost.into());
        let first = configured.iter().position(|it| *it == router.0.current().0).unwrap();
        let _silent = ports[first].accept().await.unwrap();
        let second = timeout(REFRESH_TIMEOUT * 3 / 2, ports[2 - first].accept()).await;
        assert_eq!(second.is_ok(), asks_both, "{rush:?}, {patience:?}");
    }
}
