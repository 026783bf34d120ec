//! Tests of permissions under faults, and of changes of the policy under running calls and leases.

use crate::anchor::serve;
use crate::kit::{SECOND, begin, finish};
use quorate::auth::{AccessRole, Credentials, Permission, Policy, User};
use quorate::recipes::Schedule;
use quorate::testing::Group;
use quorate::{Client, ClientBuilder, Consistency, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const PASSWORD: &str = "correct horse battery";
/// Longer than each partition.
const TIMEOUT: Duration = Duration::from_secs(50);

/// A group with a user `root` that has a password, and with authentication off. Also returns a process without a member.
async fn prepared(members: usize) -> (Group, usize) {
    let group = Group::start(members).await.unwrap();
    let prepare = async |client: Client| {
        client.auth().apply(Policy::new().user(User::root())).await?;
        client.auth().set_password("root", PASSWORD).await
    };
    group.run_for(Duration::from_secs(3)).await;
    group.on(0, prepare).await.unwrap();
    let remote = group.add_client().await.unwrap();
    (group, remote)
}

fn only(group: &Group, member: usize) -> ClientBuilder {
    let endpoints = [group.addresses().remove(member)];
    Client::builder().endpoints(endpoints).only_endpoints().plaintext().timeout(TIMEOUT)
}

#[tokio::test]
async fn an_operators_call_at_a_deposed_leader_or_its_follower_is_checked_by_the_new_policy() {
    for asks_leader in [true, false] {
        let (group, remote) = prepared(5).await;
        let leader = group.leader().await;
        let (follower, other) = ((leader + 1) % 5, (leader + 2) % 5);
        let builder = only(&group, if asks_leader { leader } else { follower });
        let anonymous = group.on(remote, async |_| builder.connect().await).await.unwrap();
        let id = group.on(follower, async |it| it.status().await).await.unwrap().id;

        group.partition(&[leader, follower, remote]).await;
        let calls = async move {
            tokio::join!(
                anonymous.remove_member(id).into_future(),
                anonymous.admin().move_leader(id).into_future()
            )
        };
        let mut task = None;
        group.on(remote, async |_| task = Some(tokio::spawn(calls))).await;
        group.run_for(Duration::from_secs(5)).await;
        group.on(other, async |it| it.auth().enable().await).await.unwrap();
        group.heal().await;

        let (removed, moved) = group.on(remote, async |_| task.unwrap().await).await.unwrap();
        assert_eq!(removed.unwrap_err().kind(), ErrorKind::Unauthenticated);
        assert_eq!(moved.unwrap_err().kind(), ErrorKind::Unauthenticated);
        assert_eq!(group.on(other, async |it| it.members().await).await.unwrap().len(), 5);
    }
}

#[tokio::test]
async fn an_operators_call_without_a_majority_fails_as_unavailable_and_has_no_effect() {
    let (group, remote) = prepared(3).await;
    let leader = group.leader().await;
    let builder = only(&group, leader).timeout(Duration::from_secs(5));
    let anonymous = group.on(remote, async |_| builder.connect().await).await.unwrap();
    let id = group.on((leader + 1) % 3, async |it| it.status().await).await.unwrap().id;
    group.partition(&[leader, remote]).await;
    let error = group.on(remote, async |_| anonymous.remove_member(id).await).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    group.heal().await;
    assert_eq!(group.on(leader, async |it| it.members().await).await.unwrap().len(), 3);
}

/// The leader sends a removed member no more entries, so that member can never catch up.
#[tokio::test]
async fn a_removed_follower_forwards_an_operators_call_while_authentication_is_off() {
    let (group, remote) = prepared(2).await;
    let leader = group.leader().await;
    let builder = only(&group, 1 - leader).timeout(Duration::from_secs(5));
    let anonymous = group.on(remote, async |_| builder.connect().await).await.unwrap();
    let id = group.on(1 - leader, async |it| it.status().await).await.unwrap().id;
    group.on(remote, async |_| anonymous.remove_member(id).await).await.unwrap();
    group.on(leader, async |it| it.put("later", "").await).await.unwrap();
    // Only the leader knows that it has nothing to do.
    group.on(remote, async |_| anonymous.remove_member(id).await).await.unwrap();
}

#[tokio::test]
async fn a_write_whose_login_ends_on_its_way_is_repeated_after_a_new_login_and_applied_once() {
    // Each new password ends the login. The client can log in again only if it is the same text.
    for password in [PASSWORD, "another password"] {
        let (group, remote) = prepared(3).await;
        let leader = group.leader().await;
        let follower = (leader + 1) % 3;
        group.on(leader, async |it| it.auth().enable().await).await.unwrap();
        let builder = only(&group, follower).credentials(Credentials::password("root", PASSWORD));
        let root = group.on(remote, async |_| builder.connect().await).await.unwrap();
        group.on(remote, async |_| root.put("k", "first").await).await.unwrap();

        // The follower admits the write under the old login, and holds it until it reaches the leader.
        group.partition(&[follower, remote]).await;
        group.run_for(Duration::from_secs(5)).await;
        let mut task = None;
        let put = async move { root.put("k", "second").await };
        group.on(remote, async |_| task = Some(tokio::spawn(put))).await;
        group.run_for(Duration::from_millis(200)).await;
        group.on(leader, async |it| it.auth().set_password("root", password).await).await.unwrap();
        group.heal().await;

        let written = group.on(remote, async |_| task.unwrap().await).await.unwrap();
        let stored = group.on(leader, async |it| it.get("k").await).await.unwrap().unwrap();
        if password == PASSWORD {
            assert_eq!((written.unwrap(), stored.version), (stored.mod_revision, 2));
        } else {
            assert_eq!(
                (written.unwrap_err().kind(), stored.version),
                (ErrorKind::Unauthenticated, 1)
            );
        }
    }
}

#[tokio::test]
async fn a_forwarded_write_is_refused_at_once_if_the_anonymous_role_ends_on_its_way() {
    let (group, remote) = prepared(3).await;
    let leader = group.leader().await;
    let follower = (leader + 1) % 3;
    let policy = || {
        Policy::new()
            .user(User::root())
            .role(AccessRole::new("guest").allow(Permission::write("k")))
    };
    group
        .on(leader, async |it| it.auth().apply(policy().anonymous_role("guest")).await)
        .await
        .unwrap();
    group.on(leader, async |it| it.auth().enable().await).await.unwrap();
    let builder = only(&group, follower);
    let anonymous = group.on(remote, async |_| builder.connect().await).await.unwrap();
    group.on(remote, async |_| anonymous.put("k", "first").await).await.unwrap();

    group.partition(&[follower, remote]).await;
    group.run_for(Duration::from_secs(5)).await;
    let mut task = None;
    let put = async move { anonymous.put("k", "second").await };
    group.on(remote, async |_| task = Some(tokio::spawn(put))).await;
    group.run_for(Duration::from_millis(200)).await;
    group.on(leader, async |it| it.auth().apply(policy()).await).await.unwrap();
    let log_index =
        async || group.on(leader, async |it| it.status().await.unwrap().last_index.unwrap()).await;
    let before = log_index().await;
    group.heal().await;

    let error = group.on(remote, async |_| task.unwrap().await).await.unwrap().unwrap_err();
    assert_eq!((error.kind(), error.may_have_applied()), (ErrorKind::Unauthenticated, false));
    assert_eq!(log_index().await, before + 1, "the follower forwards the write once");
}

#[tokio::test]
async fn a_denied_serializable_read_counts_as_one_request() {
    let (group, remote) = prepared(1).await;
    group.on(0, async |it| it.auth().enable().await).await.unwrap();
    let requests = async || group.on(0, async |it| it.status().await.unwrap().requests).await;
    let before = requests().await;
    let read = async |it: Client| it.get("k").consistency(Consistency::Serializable).await;
    assert_eq!(group.on(remote, read).await.unwrap_err().kind(), ErrorKind::Unauthenticated);
    assert_eq!(requests().await, before + 1);
}

/// Switches authentication on. Returns a client of a user that has a password, and may take the lock `nightly`.
async fn log_in_as_ann(group: &Group, remote: usize) -> Client {
    let protect = async |client: Client| {
        let policy = Policy::new().user(User::root()).user(User::new("ann").role("ann"));
        let role = AccessRole::new("ann").allow(Permission::lock("nightly"));
        client.auth().apply(policy.role(role)).await?;
        client.auth().set_password("ann", PASSWORD).await?;
        client.auth().enable().await
    };
    group.on(0, protect).await.unwrap();
    let builder = Client::builder().endpoints(group.addresses()).plaintext();
    let builder = builder.credentials(Credentials::password("ann", PASSWORD));
    group.on(remote, async |_| builder.connect().await).await.unwrap()
}

/// The expiry of leases needed a valid token: etcd-io/etcd#13975.
#[tokio::test]
async fn a_long_lease_expires_on_time_after_its_owner_and_its_leader_are_gone() {
    let (group, remote) = prepared(3).await;
    let ann = log_in_as_ann(&group, remote).await;
    let grant = async |_| ann.lease_grant(Duration::from_secs(30)).await.unwrap().id;
    let lease = group.on(remote, grant).await;
    let leader = group.leader().await;
    group.on(leader, async |it| it.put("k", "").lease(lease).await).await.unwrap();
    group.on(leader, async |it| it.auth().remove_user("ann").await).await.unwrap();
    group.run_for(Duration::from_secs(15)).await;
    group.kill(leader).await;
    for (seconds, exists) in [(14, true), (4, false)] {
        group.run_for(Duration::from_secs(seconds)).await;
        let read = group.on((leader + 1) % 3, async |it| it.get("k").await).await;
        assert_eq!(read.unwrap().is_some(), exists);
    }
}

#[tokio::test]
async fn a_session_logs_in_on_each_new_connection_and_keeps_its_lock() {
    let (group, remote) = prepared(3).await;
    let (ann, ttl) = (log_in_as_ann(&group, remote).await, Duration::from_secs(5));
    let lock = group.on(remote, async |_| ann.session(ttl).await?.lock("nightly").await).await;
    for member in 0..3 {
        group.kill(member).await;
        group.run_for(ttl).await;
        group.restart(member).await.unwrap();
        group.run_for(Duration::from_secs(2)).await;
    }
    group.on(remote, async |_| lock?.release().await).await.unwrap();
}

#[tokio::test]
async fn work_stops_during_a_short_denial_and_goes_on_after_it_but_a_long_one_ends_it() {
    for recipe in ["job", "shards", "election"] {
        let (group, remote) = prepared(1).await;
        let ann = log_in_as_ann(&group, remote).await;
        let right: Permission = format!("{recipe} work").parse().unwrap();
        let allow = async |is_allowed| {
            let change = async |it: Client| match is_allowed {
                true => it.auth().grant("ann", right.clone()).await,
                false => it.auth().revoke("ann", right.clone()).await,
            };
            group.on(0, change).await.unwrap();
        };
        allow(true).await;
        let steps = Arc::new(AtomicU32::new(0));
        let own = Arc::clone(&steps);
        let task = begin(&group, remote, async move {
            let session = ann.session(5 * SECOND).await?;
            match recipe {
                "job" => {
                    session
                        .job("work", Schedule::every(SECOND)?)
                        .run("a", async move |_| count(&own).await)
                        .await
                }
                "shards" => {
                    session.shards("work", 1).own("a", async move |_| count(&own).await).await
                }
                _ => {
                    session
                        .election("work")
                        .run_as_leader("a", async move |_| count(&own).await)
                        .await
                }
            }
        })
        .await;
        let works_after = async |seconds: u32| {
            group.run_for(seconds * SECOND).await;
            steps.store(0, Ordering::Relaxed);
            group.run_for(3 * SECOND).await;
            steps.load(Ordering::Relaxed) > 0
        };
        assert!(works_after(5).await, "{recipe}");
        allow(false).await;
        assert!(!works_after(1).await, "{recipe}");
        allow(true).await;
        assert!(works_after(10).await, "{recipe}");
        allow(false).await;
        group.run_for(60 * SECOND).await;
        assert_eq!(finish(&group, task).await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    }
}

async fn count(steps: &AtomicU32) -> quorate::Result<()> {
    loop {
        steps.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(SECOND).await;
    }
}

#[tokio::test]
async fn client_replicas_found_a_protected_group_only_if_the_lost_one_was_protected() {
    for is_protected in [true, false] {
        let group = Group::builder(3).timeout(300 * SECOND).start_service(serve).await.unwrap();
        group.on(0, async |it| it.auth().add_user(User::root()).await).await.unwrap();
        group.on(0, async |it| it.auth().enable().await).await.unwrap();
        for _ in 3..10 {
            group.add_replica(serve).await.unwrap();
        }
        if !is_protected {
            group.on(0, async |it| it.auth().disable().await).await.unwrap();
        }
        group.run_for(3 * SECOND).await;
        let members = group.on(0, async |it| it.members().await).await.unwrap();
        let first = group.addresses().remove(0);
        let addresses: Vec<_> =
            (1..=10).map(|it| first.replace(".1:", &format!(".{it}:"))).collect();
        for member in members {
            group.kill(addresses.iter().position(|it| *it == member.address).unwrap()).await;
        }
        let stranger = Client::builder().endpoints(addresses).plaintext().timeout(60 * SECOND);
        let write = async |_| stranger.connect().await?.put("k", "").await;
        let refusal = group.on(9, write).await.err().map(|it| it.kind());
        assert_eq!(refusal, is_protected.then_some(ErrorKind::Unauthenticated));
    }
}
