//! Tests of changes of the policy under running clients, of recipes, and of restored groups.

use super::*;
use crate::api::{Applied, Proposal, RequestOrigin};
use crate::replica::ReplicaFiles;
use crate::types::{Alarm, Compare};
use futures::future::join_all;

const TTL: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switching_on_loses_no_permitted_session_or_watch_and_ends_the_others() {
    let mut it = Protected::prepared(3, policy()).await;
    let follower = it.group.follower();
    let ann = it.ann(follower).await;
    // This user does not exist yet when its client connects.
    let late = it.log_in(follower, Credentials::password("late", PASSWORD)).await.unwrap();
    let open = it.connect(follower, it.authority.anonymous(), None).await.unwrap();
    let session = ann.session(TTL).await.unwrap();
    let lock = session.lock("nightly").await.unwrap();
    let mut watches = Vec::new();
    for client in [&ann, &late, &open] {
        client.put("a/1", "").await.unwrap();
        watches.push(client.watch("a/2").await.unwrap());
    }

    it.auth().add_user_with_password(User::new("late").role("ann"), PASSWORD).await.unwrap();
    it.auth().enable().await.unwrap();
    assert_eq!(refusal(open.put("a/2", "").await), LoginRefusal::NoCredentials);
    assert_eq!(refusal(watches.pop().unwrap().recv().await), LoginRefusal::NoCredentials);
    late.put("a/2", "").await.unwrap();
    for watch in &mut watches {
        watch.recv().await.unwrap();
    }
    ann.lease_keep_alive(session.lease_id()).await.unwrap();
    assert!(ann.txn().when(lock.held()).then(Op::put("a/3", "")).await.unwrap().succeeded);
    lock.release().await.unwrap();
    assert!(it.group.running().all(|node| !node.status().alarms.contains(&Alarm::AuthWithoutTls)));

    // With a role for anonymous callers, clients can get their credentials one at a time.
    it.auth().apply(it.auth().policy().await.unwrap().anonymous_role("bob")).await.unwrap();
    open.put("b/1", "").await.unwrap();
    assert_denied(open.put("a/1", "").await);
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_ends_only_the_watches_that_it_concerns_without_a_write() {
    let mut it = Protected::start(3, policy()).await;
    let ann = it.ann(it.group.follower()).await;
    let shared = || Permission::read("shared");
    it.auth().grant("ann", shared()).await.unwrap();
    let (mut own, mut revoked) =
        (ann.watch("a/1").await.unwrap(), ann.watch("shared").await.unwrap());
    // The right to read one key gives no right to the keys after it.
    let wider = async { ann.watch("shared"..).await?.recv().await };
    assert_denied(wider.await);
    it.trusted().put("shared", "").await.unwrap();
    revoked.recv().await.unwrap();

    it.auth().revoke("ann", shared()).await.unwrap();
    // A watch call waits for ten seconds or more, so only the change of the policy can end it in this time.
    assert_denied(timeout(Duration::from_secs(5), revoked.recv()).await.unwrap());
    assert_denied(ann.get("shared").at(Revision::from(2)).await);
    ann.put("a/1", "").await.unwrap();
    own.recv().await.unwrap();

    it.auth().remove_user("ann").await.unwrap();
    it.trusted().put("a/1", "after").await.unwrap();
    refusal(own.recv().await);
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recipes_are_allowed_by_name_and_another_user_cannot_end_a_session() {
    let recipes = [
        Permission::election("boss"),
        Permission::register("mail"),
        Permission::lock("a b").within("shop/"),
    ];
    let seeing = [Permission::observe("boss"), Permission::discover("mail")];
    let mut it = Protected::start(1, policy()).await;
    for (role, permission) in
        recipes.map(|it| ("ann", it)).into_iter().chain(seeing.map(|it| ("bob", it)))
    {
        it.auth().grant(role, permission).await.unwrap();
    }
    let (ann, bob) = (it.ann(0).await, it.by_certificate(0, "bob").await);
    let (session, other) = (ann.session(TTL).await.unwrap(), bob.session(TTL).await.unwrap());

    let lock = session.lock("nightly").await.unwrap();
    let second = ann.session(TTL).await.unwrap();
    let (next, released) = futures::join!(second.lock("nightly"), lock.release());
    let (held, ()) = (next.unwrap(), released.unwrap());
    ann.namespace("shop/")
        .session(TTL)
        .await
        .unwrap()
        .lock("a b")
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    assert_denied(session.lock("a b").await);
    assert_denied(other.lock("nightly").await);

    let _leadership = session.election("boss").campaign("ann").await.unwrap();
    assert!(other.election("boss").leader().await.unwrap().is_some());
    assert_denied(other.election("boss").campaign("bob").await);
    let _registration = session.register("mail", &"host:1").await.unwrap();
    assert_eq!(bob.discover::<String>("mail").await.unwrap().snapshot().len(), 1);
    assert_denied(other.register("mail", &"host:2").await);
    assert_denied(bob.discover::<String>("other").await);

    for lease in [session.lease_id(), second.lease_id()] {
        assert_denied(bob.lease_keep_alive(lease).await);
        assert_denied(bob.lease_revoke(lease).await);
    }
    let error = bob.lease_time_to_live(second.lease_id()).await.unwrap_err();
    assert!(matches!(
        error.reason(),
        Reason::PermissionDenied { needs: MissingRight::LeaseKeys(_), .. }
    ));
    assert!(!error.to_string().contains("nightly"), "{error}");
    // A denied lock leaves no cleanup behind that is repeated for ever.
    bob.clear_up().await.unwrap();
    // A holder that may no longer watch its key has to stop.
    it.auth().revoke("ann", Permission::lock("nightly")).await.unwrap();
    timeout(LONG, held.lost()).await.expect("the holder goes on");
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissions_by_name_cover_the_priorities_of_an_election_and_the_health_of_instances() {
    let mut it = Protected::start(
        1,
        policy().user(User::new("eve").role("eve")).role(AccessRole::new("eve")),
    )
    .await;
    let grants = [
        ("ann", Permission::election("boss")),
        ("ann", Permission::register("mail")),
        ("bob", Permission::observe("boss")),
        ("bob", Permission::discover("mail")),
        ("eve", Permission::Monitor),
        ("eve", Permission::read_write(KeyRange::prefix("quorate/service/"))),
    ];
    for (role, permission) in grants {
        it.auth().grant(role, permission).await.unwrap();
    }
    let (ann, bob) = (it.ann(0).await, it.by_certificate(0, "bob").await);
    let eve = it.by_certificate(0, "eve").await;
    let session = ann.session(TTL).await.unwrap();

    let _leadership = session.election("boss").priority(10).campaign("ann").await.unwrap();
    let priorities = || KeyRange::prefix("quorate/election-priority/boss/");
    for reader in [&bob, &eve] {
        assert_eq!(reader.range(priorities()).await.unwrap().count, 1);
        assert_denied(reader.delete(priorities()).await);
    }
    assert_denied(ann.put("quorate/election-priority/other/a", "").await);

    let (health, signal) = tokio::sync::watch::channel(false);
    let registration = session.register_with_health("mail", &"a", signal.clone()).await.unwrap();
    assert_eq!(bob.discover_or_all::<String>("mail").await.unwrap().snapshot().len(), 1);
    let mut serving = bob.discover::<String>("mail").await.unwrap();
    health.send_replace(true);
    timeout(LONG, serving.changed()).await.unwrap().unwrap();
    registration.update(&"b").await.unwrap();
    registration.leave().await.unwrap();
    assert_denied(bob.put("quorate/service-down/mail/a", "").await);
    assert_denied(ann.put("quorate/service-down/other/a", "").await);

    // A role that has only the first prefix is refused at once, and not when the instance has to leave the list.
    let session = eve.session(TTL).await.unwrap();
    assert_denied(session.register_with_health("mail", &"c", signal).await);
    assert_denied(eve.discover_or_all::<String>("mail").await);
    session.register("mail", &"c").await.unwrap().leave().await.unwrap();
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_write_in_a_batch_has_its_own_caller() {
    let mut it = Protected::start(3, policy()).await;
    let follower = it.group.follower();
    let (node, password) = (it.group.node(follower), Credentials::password("ann", PASSWORD));
    node.ready().await.unwrap();
    let authenticator = node.authenticator();
    let local = authenticator.client_as(&authenticator.log_in(&password).await.unwrap());
    let anonymous = authenticator.client_as(&Login::anonymous());
    let clients = [
        anonymous,
        local,
        node.client(),
        it.ann(follower).await,
        it.by_certificate(follower, "bob").await,
    ];
    let puts = (0..200).map(|number| {
        let client = clients[number % 5].clone();
        async move { client.put(format!("{}/{number}", ["a", "b"][number % 2]), "").await.is_ok() }
    });
    for (number, is_written) in join_all(puts).await.into_iter().enumerate() {
        let is_allowed =
            [[false, false], [true, false], [true, true], [true, false], [false, true]];
        assert_eq!(is_written, is_allowed[number % 5][number % 2], "{number}");
    }
    assert_eq!(node.client().range(..).await.unwrap().count, 100);
    // Callers without rights cannot fill the log.
    let index = node.status().last_index;
    assert_denied(clients[4].txn().when(Compare::absent("a/0")).then(Op::put("b/0", "")).await);
    assert_eq!(node.status().last_index, index);
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_majority_logs_in_and_denies_by_its_last_policy() {
    let mut it = Protected::start(3, policy()).await;
    it.group.node(0).ready().await.unwrap();
    it.group.stop(1).await;
    it.group.stop(2).await;
    let ann = it.ann(0).await;
    ann.get("a/1").consistency(Consistency::Serializable).await.unwrap();
    assert_denied(ann.get("b/1").consistency(Consistency::Serializable).await);
    assert_denied(ann.backup(Vec::new()).await);
    // It cannot know that a password is wrong, because the password may be newer than its state.
    until("the loss of the leader", || !it.group.node(0).health().is_ready).await;
    let login = it.group.node(0).authenticator().log_in(&Credentials::password("ann", "new")).await;
    assert!(login.unwrap_err().is_retryable());
    it.by_certificate(0, "root").await.backup(Vec::new()).await.unwrap();
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_or_recovered_group_still_denies_unless_it_is_restored_without_authentication() {
    let mut it = Protected::start(1, policy()).await;
    let token = it.ann(0).await.auth().token().await.unwrap();
    let (file, dir) = (it.authority.path("backup"), |name: &str| it.authority.path(name));
    let mut bytes = Vec::new();
    it.group.node(0).backup(&mut bytes).await.unwrap();
    std::fs::write(&file, bytes).unwrap();
    it.group.shutdown().await;
    Backup::restore(&file, dir("restored")).await.unwrap();
    Backup::restore_without_auth(&file, dir("open")).await.unwrap();
    // A refounding of replicas recovers a member's directory in this way.
    let files = ReplicaFiles { data: it.group.data(0), log_dir: None, map_bytes: 64 << 20 };
    let staged = files.stage_member(crate::api::founding::Tail::Keep, None).unwrap();
    files.replace(staged.revision, staged.revision + 1, Default::default()).unwrap();

    for (data, is_enabled) in
        [(dir("restored"), true), (it.group.data(0), true), (dir("open"), false)]
    {
        let node = Node::builder(data).listen("127.0.0.1:0").solo().await.unwrap();
        let builder = Client::builder().endpoints([node.local_address().unwrap().to_string()]);
        let connect = |login| builder.clone().credentials(login).connect();
        assert_eq!(node.client().auth().policy().await.unwrap().users.len(), 3);
        let ann = connect(Credentials::password("ann", PASSWORD)).await.unwrap();
        ann.put("a/1", "").await.unwrap();
        if is_enabled {
            assert_denied(ann.put("b/1", "").await);
            assert_eq!(
                refusal(builder.clone().connect().await.unwrap().get("a/1").await),
                LoginRefusal::NoCredentials
            );
            refusal(connect(Credentials::token(&token)).await);
            until("the alarm", || node.status().alarms.contains(&Alarm::AuthWithoutTls)).await;
        } else {
            ann.put("b/1", "").await.unwrap();
        }
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_retry_of_a_write_from_before_a_revocation_gets_its_result() {
    let mut it = Protected::start(1, policy()).await;
    let tls = Security::Tls(it.authority.as_named("ann", Some("ann"), &[]));
    let stub =
        RpcClient::new(it.group.addresses[0].clone(), Endpoint::client(), tls, Handle::current());
    let propose = async |proposal: Proposal| {
        let request = Request::Propose { proposals: vec![proposal.into()], forwarded: false };
        match stub.call(Call { request, timeout: LONG }).await.unwrap() {
            Response::Propose(mut outcomes) => outcomes.remove(0),
            other => panic!("{other:?}"),
        }
    };
    let Ok(Applied::Registered { client, .. }) = propose(Command::Register.into()).await else {
        panic!()
    };
    let put = |sequence, again| Proposal {
        origin: Some(RequestOrigin { client, sequence, lowest_outstanding: 1, again }),
        command: Command::Txn(TxnOp::single(Op::put("a/1", "").0)),
    };
    let first = propose(put(1, false)).await.unwrap();
    it.auth().revoke_role("ann", "ann").await.unwrap();
    assert_eq!(propose(put(1, true)).await.unwrap(), first);
    assert_denied(propose(put(2, true)).await);
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_member_serves_nothing_from_before_authentication_while_it_replays_the_log() {
    let mut it = Protected::prepared(1, policy()).await;
    for _ in 0..20 {
        join_all(
            (0..50)
                .map(|_| it.trusted())
                .map(async |it| it.put("secret", vec![7; 2000]).await.unwrap()),
        )
        .await;
    }
    it.auth().enable().await.unwrap();
    it.group.addresses.push(free_address());
    let joined = it.group.builder(1).join(&it.group.addresses[..1]).await.unwrap();
    let anonymous = joined.authenticator().client_as(&Login::anonymous());
    let error = anonymous.get("secret").consistency(Consistency::Serializable).await.unwrap_err();
    assert!(error.reason().is_denial() || *error.reason() == Reason::Starting, "{error}");
    it.group.nodes.push(Some(joined));
    it.group.shutdown().await;
}
