//! Identical replicas in this process, which find each other through a shared list.

mod anchored;
mod healing;
mod lists;
mod rollouts;

use crate::kit::{HEARTBEAT, PATIENCE, free_address};
use futures::future::{join_all, try_join_all};
use quorate::admin::Alarm;
use quorate::{Autopilot, Client, Node, NodeBuilder, Problem, Reason, Replica};
use quorate_test_kit::eventually;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// The directories and the list of one service.
struct Service {
    dir: TempDir,
    list: Arc<Mutex<Vec<String>>>,
    adjust: fn(Autopilot) -> Autopilot,
}

struct Pod {
    replica: Replica,
    address: String,
    dir: PathBuf,
}

impl Service {
    fn new(adjust: fn(Autopilot) -> Autopilot) -> Self {
        Self { dir: tempfile::tempdir().unwrap(), list: Arc::default(), adjust }
    }

    fn autopilot(&self, expect: usize) -> Autopilot {
        let list = Arc::clone(&self.list);
        let list = move || std::future::ready(Ok::<_, String>(list.lock().unwrap().clone()));
        (self.adjust)(Autopilot::from_fn(list, expect).leave_within(PATIENCE))
    }

    /// Lists a new address, and returns a builder for it with a new directory.
    fn place(&self) -> (NodeBuilder, String, PathBuf) {
        let address = free_address();
        self.place_in(self.dir.path().join(address.replace(':', "-")), address)
    }

    fn place_in(&self, dir: PathBuf, address: String) -> (NodeBuilder, String, PathBuf) {
        self.list.lock().unwrap().push(address.clone());
        let builder = Node::builder(&dir).listen(&address).group_name("jobs");
        (builder.heartbeat(HEARTBEAT).patience(PATIENCE), address, dir)
    }

    async fn run(&self, (builder, address, dir): (NodeBuilder, String, PathBuf)) -> Pod {
        Pod { replica: builder.autopilot(self.autopilot(3)).await.unwrap(), address, dir }
    }

    /// Starts a replica, and does not wait for its group.
    async fn open(&self, (builder, address, dir): (NodeBuilder, String, PathBuf)) -> Pod {
        Pod { replica: builder.open_replica(self.autopilot(3)).await.unwrap(), address, dir }
    }

    async fn start(&self, count: usize) -> Vec<Pod> {
        join_all((0..count).map(|_| self.run(self.place()))).await
    }

    fn kill(&self, pod: Pod) -> PathBuf {
        self.list.lock().unwrap().retain(|address| *address != pod.address);
        pod.replica.crash();
        pod.dir
    }

    async fn stop(&self, pod: Pod) {
        pod.replica.shutdown().await.unwrap();
        self.list.lock().unwrap().retain(|address| *address != pod.address);
    }
}

/// Waits until the voters are exactly three of `pods`.
async fn until_three_vote(pods: &[Pod]) {
    eventually("three running voters", async || {
        let voters =
            pods[0].replica.client().status().await.map(|it| it.voters).unwrap_or_default();
        let runs = |id: &_| pods.iter().any(|pod| pod.replica.member_id() == Some(*id));
        voters.len() == 3 && voters.iter().all(runs)
    })
    .await;
}

async fn until_majority_is_lost(pod: &Pod) {
    let is_loss = |it: &Problem| matches!(it, Problem::MajorityLost { .. });
    eventually("a lost majority", async || pod.replica.health().problems.iter().any(is_loss)).await;
}

async fn until_it_waits_for(replica: &Replica, words: &str) {
    eventually(words, async || replica.rollout_waits_for().is_some_and(|it| it.contains(words)))
        .await;
}

async fn count(client: &Client) -> u64 {
    client.range("key/".."key0").await.unwrap().count
}

#[tokio::test]
async fn a_rolling_update_and_a_kill_lose_no_write_and_a_remote_client_follows() {
    let service = Service::new(|it| it);
    let mut pods = service.start(3).await;
    let remote = Client::connect([&pods[0].address]).await.unwrap();
    assert!(remote.put("key/first", "").await.unwrap().get() > 1 << 50);
    for step in 0..3 {
        service.stop(pods.remove(0)).await;
        pods.extend(service.start(1).await);
        remote.put(format!("key/{step}"), "").await.unwrap();
    }
    // The start of a replica returns only when the group can lose another one.
    for _ in 0..2 {
        service.kill(pods.remove(0));
        pods.extend(service.start(1).await);
    }
    until_three_vote(&pods).await;
    assert_eq!(count(&pods[2].replica.client()).await, 4);
}

#[tokio::test]
async fn a_client_replica_takes_over_with_its_session_and_watch_when_all_members_leave_at_once() {
    let service = Service::new(|it| it.learners(0));
    let members = service.start(3).await;
    let last = service.start(1).await.remove(0);
    assert_eq!(last.replica.member_id(), None);
    assert!(last.replica.health().is_ready);
    let client = last.replica.client();
    assert_eq!(client.admin().autopilot_status().await.unwrap().unwrap().clients, 1);
    let session = client.session(Duration::from_secs(20)).await.unwrap();
    let (lock, mut watch) =
        (session.lock("job").await.unwrap(), client.watch("key/1").await.unwrap());

    join_all(members.into_iter().map(|pod| service.stop(pod))).await;
    assert_eq!(client.status().await.unwrap().voters, Vec::from_iter(last.replica.member_id()));
    let written = client.txn().when(lock.held()).then(quorate::Op::put("key/1", "")).await.unwrap();
    assert!(written.succeeded);
    watch.recv().await.unwrap();
}

#[tokio::test]
async fn replicas_restart_with_their_directories_at_new_addresses() {
    let service = Service::new(Autopilot::durable_folder);
    let pods = service.start(3).await;
    pods[0].replica.client().put("key/1", "").await.unwrap();
    let ids: Vec<_> = pods.iter().map(|pod| pod.replica.member_id()).collect();
    let dirs: Vec<_> = pods.iter().map(|pod| pod.dir.clone()).collect();
    join_all(pods.into_iter().map(|pod| service.stop(pod))).await;
    let pods =
        join_all(dirs.into_iter().map(|it| service.run(service.place_in(it, free_address()))))
            .await;
    assert_eq!(pods.iter().map(|pod| pod.replica.member_id()).collect::<Vec<_>>(), ids);
    assert_eq!(count(&pods[1].replica.client()).await, 1);
}

#[tokio::test]
async fn a_lost_majority_stops_the_group_until_it_is_refounded_and_a_late_voter_keeps_its_files() {
    let service = Service::new(|it| it);
    let mut pods = service.start(3).await;
    let client = pods[0].replica.client();
    let before = client.put("key/1", "").await.unwrap();
    assert_eq!(count(&client).await, 1);
    assert!(client.admin().refound().await.is_err(), "the group works");
    let late = pods.split_off(1).into_iter().map(|pod| service.kill(pod)).last().unwrap();
    eventually("the health names the command", async || {
        let health = pods[0].replica.health();
        health.problems.contains(&Problem::MajorityLost { copies: 1 })
            && health.to_string().contains("quorate refound")
    })
    .await;
    client.admin().refound().await.unwrap();
    pods[0].replica.ready().await.unwrap();
    assert!(client.put("key/2", "").await.unwrap() > before);

    let late = service.run(service.place_in(late, free_address())).await;
    assert_eq!(count(&late.replica.client()).await, 2);
    let names = std::fs::read_dir(&late.dir).unwrap().map(|it| it.unwrap().file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().starts_with("retired-")).count(), 1);
}

#[tokio::test]
async fn new_replicas_wait_beside_the_last_member_with_data_until_an_operator_refounds() {
    let service = Service::new(|it| it);
    let mut pods = service.start(3).await;
    pods[0].replica.client().put("key/1", "").await.unwrap();
    assert_eq!(count(&pods[0].replica.client()).await, 1);
    pods.split_off(1).into_iter().for_each(|pod| drop(service.kill(pod)));
    pods.extend(join_all((0..2).map(|_| service.open(service.place()))).await);
    until_majority_is_lost(&pods[0]).await;
    assert!(pods.iter().all(|pod| !pod.replica.health().is_ready));
    pods[0].replica.client().admin().refound().await.unwrap();
    try_join_all(pods.iter().map(|pod| pod.replica.ready())).await.unwrap();
    until_three_vote(&pods).await;
    assert_eq!(count(&pods[2].replica.client()).await, 1);
}

#[tokio::test]
async fn a_leader_that_has_only_a_learner_left_reports_the_lost_majority_and_is_refounded() {
    let service = Service::new(|it| it);
    let mut pods = service.start(3).await;
    pods.extend(service.start(1).await);
    let client = pods[3].replica.client();
    client.put("key/1", "").await.unwrap();
    let status = client.status().await.unwrap();
    let is_lost = |pod: &Pod| {
        let id = pod.replica.member_id();
        id != status.leader && id.is_some_and(|id| status.voters.contains(&id))
    };
    let (lost, left): (Vec<_>, Vec<_>) = pods.into_iter().partition(is_lost);
    lost.into_iter().for_each(|pod| drop(service.kill(pod)));
    let reports = |pod: &Pod| {
        pod.replica.health().problems.iter().any(|it| matches!(it, Problem::MajorityLost { .. }))
    };
    eventually("both report the loss", async || left.iter().all(reports)).await;
    left[0].replica.client().admin().refound().await.unwrap();
    try_join_all(left.iter().map(|pod| pod.replica.ready())).await.unwrap();
    assert_eq!(count(&left[1].replica.client()).await, 1);
}

#[tokio::test]
async fn a_client_replica_finds_the_next_leader_and_joins_while_its_lookups_fail() {
    let service = Service::new(|it| it.learners(0));
    let mut pods = service.start(3).await;
    pods.extend(service.start(1).await);
    service.list.lock().unwrap().clear();
    let leader = pods[0].replica.client().status().await.unwrap().leader;
    pods.retain(|pod| pod.replica.member_id() != leader);
    until_three_vote(&pods).await;
}

#[tokio::test]
async fn a_replica_with_an_empty_directory_refuses_the_log_directory_of_another_one() {
    let service = Service::new(|it| it);
    let log_dir = service.dir.path().join("log");
    let node = service.place().0.log_dir(&log_dir).solo().await.unwrap();
    node.shutdown().await.unwrap();
    let error = service.place().0.log_dir(&log_dir).autopilot(service.autopilot(3)).await;
    assert!(matches!(error.unwrap_err().reason(), Reason::BadOption { .. }));
}

#[tokio::test]
async fn the_groups_of_a_split_brain_raise_an_alarm_when_they_meet() {
    let services = [Service::new(|it| it), Service::new(|it| it)];
    let groups = join_all(services.iter().map(|service| service.start(3))).await;
    services[0].list.lock().unwrap().extend(groups[1].iter().map(|pod| pod.address.clone()));
    for pod in groups.iter().flatten() {
        let client = pod.replica.client();
        eventually("the alarm", async || {
            client.status().await.unwrap().alarms.contains(&Alarm::TwoGroups)
        })
        .await;
    }
}

#[tokio::test]
async fn a_formed_group_without_a_name_converts_by_a_rolling_restart() {
    let service = Service::new(Autopilot::durable_folder);
    let places = [service.place(), service.place(), service.place()];
    let list = service.list.lock().unwrap().clone();
    let form = |place: &(NodeBuilder, _, _)| place.0.clone().group_name("").form(list.clone());
    let nodes = try_join_all(places.iter().map(form)).await.unwrap();
    let (remote, mut pods) = (Client::connect(list.clone()).await.unwrap(), Vec::new());
    for (node, place) in nodes.into_iter().zip(places) {
        remote.put(format!("key/{}", node.id()), "").await.unwrap();
        node.shutdown().await.unwrap();
        pods.push(service.run(place).await);
    }
    service.kill(pods.remove(0));
    pods.extend(service.start(1).await);
    until_three_vote(&pods).await;
    assert_eq!(count(&pods[2].replica.client()).await, 3);
}

#[tokio::test]
async fn bad_options_and_lists_get_errors_that_name_them() {
    let service = Service::new(|it| it);
    let refusal =
        async |builder: NodeBuilder, autopilot| builder.autopilot(autopilot).await.unwrap_err();
    let (builder, good) = (service.place().0, service.autopilot(2));
    let nothing = Autopilot::from_fn(|| async { Ok::<_, String>(Vec::new()) }, 3);
    for (builder, autopilot, text) in [
        (builder.clone(), good.clone().voters(4), r#"`voters` is "4": choose 3 or 5"#),
        (builder.clone(), good.clone().voters(9), r#"`voters` is "9""#),
        (builder.clone(), service.autopilot(0), r#"`expect` is "0""#),
        (builder.clone(), good.clone().zone("z".repeat(1000)), "`zone` is"),
        (builder.clone(), good.clone().permit(Duration::from_secs(30)), "with an anchor"),
        (builder.clone(), Autopilot::dns("", 3), "has no address"),
        (builder.clone().group_name(""), good.clone(), "group_name"),
        (builder.clone().patience(Duration::from_secs(2)), nothing, "lists no address"),
    ] {
        let error = refusal(builder, autopilot).await;
        assert!(error.to_string().contains(text), "{error}");
    }
    let other = service.place().0;
    let (one, other) =
        (refusal(builder.clone(), good.clone()), refusal(other, good.clone().voters(5)));
    let error = tokio::select! { error = one => error, error = other => error };
    assert!(error.to_string().contains("the same options"), "{error}");

    let (service, foreign) = (Service::new(|it| it), free_address());
    let node = Node::builder(service.dir.path().join("mail")).listen(&foreign).group_name("mail");
    let _node = node.solo().await.unwrap();
    let error = refusal(service.place().0, Autopilot::dns(foreign, 1)).await;
    assert!(matches!(error.reason(), Reason::FoundersDiffer { .. }), "{error}");
    assert!(error.to_string().contains(r#"belongs to the group "mail""#), "{error}");
}
