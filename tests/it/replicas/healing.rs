//! Replicas and remote clients after members have left or were lost.

use super::*;
use quorate::GroupEvent;

#[tokio::test]
async fn an_idle_remote_client_follows_when_all_members_are_replaced_at_once() {
    let service = Service::new(|it| it);
    let mut pods = service.start(3).await;
    let remote = Client::connect([&pods[0].address]).await.unwrap();
    remote.put("key/1", "").await.unwrap();
    for _ in 0..2 {
        let old = std::mem::replace(&mut pods, service.start(3).await);
        join_all(old.into_iter().map(|pod| service.stop(pod))).await;
    }
    assert_eq!(count(&remote).await, 1);
}

#[tokio::test]
async fn a_remote_client_learns_of_a_refounding_although_an_endpoint_is_a_client_replica() {
    let service = Service::new(|it| it.learners(0));
    let mut pods = service.start(3).await;
    pods.extend(service.start(1).await);
    let remote = Client::connect(pods.iter().map(|pod| &pod.address)).await.unwrap();
    remote.put("key/1", "").await.unwrap();
    assert_eq!(count(&pods[2].replica.client()).await, 1);
    let lost: Vec<_> =
        pods.drain(..2).map(|pod| (pod.address.clone(), service.kill(pod))).collect();
    until_majority_is_lost(&pods[0]).await;
    pods[0].replica.client().admin().refound().await.unwrap();
    let places = lost.into_iter().map(|(at, it)| service.place_in(it.join("new"), at));
    pods.extend(join_all(places.map(|place| service.run(place))).await);
    eventually("GroupMismatch", async || {
        *remote.get("key/1").await.unwrap_err().reason() == Reason::GroupMismatch
    })
    .await;
}

#[tokio::test]
async fn a_voter_without_a_majority_waits_for_all_of_its_time_and_reports_its_vote() {
    const LEAVE_WITHIN: Duration = Duration::from_secs(5);
    let service = Service::new(|it| it);
    let autopilot = service.autopilot(3).leave_within(LEAVE_WITHIN);
    let (last, others) = tokio::join!(service.place().0.autopilot(autopilot), service.start(2));
    others.into_iter().for_each(|pod| pod.replica.crash());
    let error = last.unwrap().shutdown().await.unwrap_err();
    let Reason::DeadlinePassed { waited } = error.reason() else { panic!("{error}") };
    assert!(*waited >= LEAVE_WITHIN);
    assert!(error.to_string().contains("the group still counts on member"), "{error}");
}

#[tokio::test]
async fn the_last_replica_shuts_down_without_an_error() {
    let service = Service::new(|it| it);
    let autopilot = service.autopilot(1).leave_within(HEARTBEAT);
    service.place().0.autopilot(autopilot).await.unwrap().shutdown().await.unwrap();
}

#[tokio::test]
async fn a_member_of_a_lost_group_says_why_it_cannot_refound_and_then_joins_the_new_group() {
    let service = Service::new(|it| it);
    let old = service.start(3).await;
    old[2].replica.client().put("key/old", "").await.unwrap();
    assert_eq!(count(&old[2].replica.client()).await, 1);
    let mut dirs: Vec<_> = old.into_iter().map(|pod| service.kill(pod)).collect();
    let _new = service.start(3).await;

    // A listed address that does not answer could have another voter of the old group.
    let silent = service.place().1;
    let late = service.run(service.place_in(dirs.remove(2), free_address())).await;
    until_majority_is_lost(&late).await;
    let refusal = late.replica.client().admin().refound().await.unwrap_err();
    assert!(refusal.to_string().contains("another group of this name has a leader"), "{refusal}");

    let mut events = late.replica.events();
    service.list.lock().unwrap().retain(|address| *address != silent);
    eventually("the new group", async || late.replica.health().is_ready).await;
    while !matches!(events.recv().await.unwrap(), GroupEvent::Refounded { .. }) {}
    assert_eq!(count(&late.replica.client()).await, 0);
}

#[tokio::test]
async fn client_replicas_on_other_hosts_get_the_votes_of_a_crowded_host() {
    let service = Service::new(|it| it.learners(0));
    let start = |host| service.place().0.autopilot(service.autopilot(3).host_id(host));
    let crowded = try_join_all(["a", " A", "a\r\n"].map(start)).await.unwrap();
    let others = try_join_all(["b", "c"].map(start)).await.unwrap();
    eventually("one member on each host", async || {
        let voters = others[0].client().status().await.unwrap().voters;
        others.iter().all(|it| it.member_id().is_some_and(|id| voters.contains(&id)))
            && crowded.iter().filter_map(Replica::member_id).count() == 1
    })
    .await;
}

#[tokio::test]
async fn a_refounding_from_one_of_two_voters_has_every_lock() {
    let service = Service::new(|it| it);
    let start = async || {
        let (builder, address, dir) = service.place();
        Pod { replica: builder.autopilot(service.autopilot(2)).await.unwrap(), address, dir }
    };
    let (one, other) = tokio::join!(start(), start());
    let leader = one.replica.client().status().await.unwrap().leader;
    let (left, lost) = if one.replica.member_id() == leader { (one, other) } else { (other, one) };
    let session = left.replica.client().session(Duration::from_secs(3600)).await.unwrap();
    let lock = session.lock("job").await.unwrap();
    service.kill(lost);
    until_majority_is_lost(&left).await;
    left.replica.client().admin().refound().await.unwrap();
    let new = start().await;
    assert!(new.replica.client().txn().when(lock.held()).await.unwrap().succeeded);
}

#[tokio::test]
async fn a_dropped_replica_gives_its_vote_back_whether_it_follows_or_leads() {
    let service = Service::new(|it| it);
    let start = async || service.place().0.autopilot(service.autopilot(1)).await.unwrap();
    let old = start().await;
    old.client().put("key/1", "").await.unwrap();
    drop(start().await);
    old.client().put("key/2", "").await.unwrap();
    let new = start().await;
    drop(old);
    assert_eq!(count(&new.client()).await, 2);
    let status = new.status().unwrap();
    assert_eq!(status.members, [(status.id, new.address().unwrap())]);
    assert_eq!(new.backup(Vec::new()).await.unwrap().revision, status.revision);
}

#[tokio::test]
async fn a_new_group_is_protected_if_all_members_are_lost_right_after_enable() {
    use quorate::auth::{Policy, User};
    let service = Service::new(|it| it.learners(0));
    let members = service.start(3).await;
    members[0].replica.client().auth().apply(Policy::new().user(User::root())).await.unwrap();
    let survivor = service.start(1).await.remove(0);
    assert_eq!(survivor.replica.member_id(), None);
    members[0].replica.client().auth().enable().await.unwrap();
    for pod in members {
        service.kill(pod);
    }

    let pods = service.start(3).await;
    let remote = Client::connect(pods.iter().map(|pod| &pod.address)).await.unwrap();
    let refused = remote.put("key/1", "").timeout(PATIENCE).await.unwrap_err();
    assert_eq!(refused.kind(), quorate::ErrorKind::Unauthenticated, "{refused}");
}
