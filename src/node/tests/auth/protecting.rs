//! Tests of `initial_policy` and `require_auth`.

use super::*;
use crate::node::Login;
use crate::types::Alarm;
use crate::types::Consistency;

/// A remote client without credentials, and such a caller of a server in the member's process.
async fn strangers(group: &Group) -> [Client; 2] {
    let remote = Client::builder().endpoints(&group.addresses).timeout(LONG).connect().await;
    [remote.unwrap(), group.node(0).authenticator().client_as(&Login::anonymous())]
}

async fn assert_shut_out(client: &Client) {
    let auth = client.auth();
    let calls = tokio::join!(
        client.put("k", "stranger").into_future(),
        client.get("k").consistency(Consistency::Serializable).into_future(),
        async { timeout(LONG, client.watch("k").await?.recv()).await.expect("it is served") },
        auth.add_user(User::new("stranger")),
        auth.policy(),
    );
    for error in [calls.0.err(), calls.1.err(), calls.2.err(), calls.3.err(), calls.4.err()] {
        assert_eq!(error.as_ref().map(Error::kind), Some(ErrorKind::Unauthenticated), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_initial_policy_holds_from_the_first_request_and_undoes_no_later_change() {
    let mut group = Group::start_with(3, |_, it| it.initial_policy(policy())).await;
    let [remote, local] = strangers(&group).await;
    let auth = group.node(1).client().auth();
    let (removed, ..) =
        tokio::join!(auth.remove_user("bob"), assert_shut_out(&remote), assert_shut_out(&local));
    removed.unwrap();
    group.shutdown().await;
    group.start_all().await;
    let auth = group.node(1).client().auth();
    assert!(auth.disable().await.unwrap_err().to_string().contains("require_auth"));
    assert!(auth.user("ann").await.is_ok() && auth.user("bob").await.is_err());
    group.shutdown().await;

    let wrong = group.builder(0).initial_policy(Policy::new().user(User::new("a").role("b")));
    assert!(wrong.solo().await.unwrap_err().to_string().contains("the initial policy: the role"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_requires_authentication_serves_no_client_until_it_is_on() {
    let mut group = Group::start_with(1, |_, it| it.require_auth()).await;
    let strangers = strangers(&group).await;
    for stranger in &strangers {
        assert_shut_out(stranger).await;
    }
    let node = group.node(0);
    node.authenticator().require(&Login::anonymous(), Permission::Backup).await.unwrap_err();
    until("the alarm", || node.status().alarms.contains(&Alarm::AuthIsOff)).await;
    node.client().auth().apply(policy().anonymous_role("ann")).await.unwrap();
    node.client().auth().enable().await.unwrap();
    for stranger in strangers {
        stranger.put("a/1", "").await.unwrap();
    }
    until("no alarm", || !node.status().alarms.contains(&Alarm::AuthIsOff)).await;
    group.shutdown().await;
}
