//! When a replica holds a rolling update, and when it lets the update go on.

use super::*;
use quorate::admin::SessionOwner;

async fn until_released(pod: &Pod) {
    eventually("the rollout goes on", async || pod.replica.rollout_waits_for().is_none()).await;
}

/// Opens a port and fills its backlog, so that the kernel drops further attempts to connect.
fn silence(address: &str) -> impl Sized + use<> {
    let address = address.parse().unwrap();
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    let port = socket.listen(0).unwrap();
    let connect = || std::net::TcpStream::connect_timeout(&address, HEARTBEAT).ok();
    (port, Vec::from_iter(std::iter::from_fn(connect)))
}

/// Checks the probe after twice the time in which it would have changed.
async fn assert_holds(service: &Service, (builder, address, dir): (NodeBuilder, String, PathBuf)) {
    let pod = service.open((builder.patience(HEARTBEAT * 50), address, dir)).await;
    let error = pod.replica.started().await.unwrap_err();
    assert!(pod.replica.rollout_waits_for().is_some(), "{error}");
    service.stop(pod).await;
}

#[tokio::test]
async fn a_release_that_changes_the_port_is_not_ready_and_names_the_way_out() {
    let service = Service::new(|it| it);
    let old = service.start(3).await;
    old[0].replica.client().put("key/1", "").await.unwrap();
    // The release looks for the old processes at a port that they do not use.
    let release = Service::new(|it| it);
    let _old_at_new_port = [(); 3].map(|()| release.place());
    let (builder, address, dir) = release.place();
    let pod = release.open((builder.patience(HEARTBEAT * 75), address, dir)).await;
    let error = pod.replica.started().await.unwrap_err().to_string();
    for answer in [error, pod.replica.rollout_waits_for().unwrap()] {
        assert!(answer.contains("set the option `accept_data_loss` for one rollout"), "{answer}");
    }
    assert_eq!(count(&old[0].replica.client()).await, 1);
}

#[tokio::test]
async fn replicas_that_start_one_after_the_other_become_ready_with_their_first_group() {
    let service = Service::new(|it| it);
    let [first, second, third] = [(); 3].map(|()| service.place());
    let mut pods = vec![service.open(first).await, service.open(second).await];
    until_it_waits_for(&pods[0].replica, "accept_data_loss").await;
    pods.push(service.open(third).await);
    join_all(pods.iter().map(until_released)).await;
    assert!(pods.iter().all(|pod| pod.replica.member_id().is_some()));
}

#[tokio::test]
async fn the_repair_of_a_release_that_crashes_goes_on_only_if_the_data_may_go() {
    let mut service = Service::new(|it| it);
    let crashing = service.start(3).await;
    crashing[0].replica.client().put("key/1", "").await.unwrap();
    crashing.into_iter().for_each(|pod| pod.replica.crash());
    assert_holds(&service, service.place()).await;

    service.adjust = Autopilot::accept_data_loss;
    let mut pods = Vec::new();
    for _ in 0..3 {
        let pod = service.open(service.place()).await;
        until_released(&pod).await;
        service.list.lock().unwrap().remove(0);
        pods.push(pod);
    }
    pods[0].replica.started().await.unwrap();
    assert_eq!(count(&pods[0].replica.client()).await, 0);
}

#[tokio::test]
async fn the_repair_of_a_release_that_crashes_needs_no_consent_on_volumes() {
    let service = Service::new(Autopilot::durable_folder);
    let mut crashing = service.start(3).await;
    crashing.extend(service.start(1).await);
    crashing[3].replica.client().put("key/1", "").await.unwrap();
    let mut places = Vec::new();
    for pod in crashing {
        pod.replica.crash();
        places.push((pod.dir, pod.address));
    }
    // The learner comes first, as the last pod of a StatefulSet does.
    let mut pods = Vec::new();
    for (dir, address) in places.into_iter().rev() {
        let pod = service.open(service.place_in(dir, address)).await;
        until_released(&pod).await;
        pods.push(pod);
    }
    assert_eq!(count(&pods[3].replica.client()).await, 1);
}

#[tokio::test]
async fn a_rollout_replaces_processes_without_a_member_and_the_group_is_founded_after_the_last() {
    let service = Service::new(Autopilot::accept_data_loss);
    let old = service.place().1;
    let pods = join_all((0..3).map(|_| service.open(service.place()))).await;
    let client = pods[0].replica.client();
    join_all(pods.iter().map(until_released)).await;
    assert!(
        pods.iter().all(|it| !it.replica.health().is_ready && it.replica.member_id().is_none())
    );

    service.list.lock().unwrap().retain(|address| *address != old);
    let session = client.session(Duration::from_secs(20)).await.unwrap();
    let owner = client.status().await.unwrap().session_owner(session.lease_id());
    assert_eq!(owner, Some(SessionOwner::RemoteClient));
}

#[tokio::test]
async fn a_silent_address_holds_a_new_replica_and_leaves_a_released_one_ready() {
    let service = Service::new(Autopilot::accept_data_loss);
    let _old = [(); 2].map(|()| service.place().1);
    let released = service.open(service.place()).await;
    until_released(&released).await;
    let silent = free_address();
    let _port = silence(&silent);
    service.list.lock().unwrap().push(silent);
    assert_holds(&service, service.place()).await;
    assert_eq!(released.replica.rollout_waits_for(), None);
}

#[tokio::test]
async fn a_list_that_lacks_the_new_replica_holds_the_rollout() {
    let service = Service::new(Autopilot::accept_data_loss);
    let place = service.place();
    *service.list.lock().unwrap() = vec![free_address(), free_address(), free_address()];
    assert_holds(&service, place).await;
}

#[tokio::test]
async fn after_a_lost_majority_the_survivor_stays_ready_and_a_new_replica_protects_its_data() {
    let service = Service::new(|it| it);
    let mut pods = service.start(3).await;
    pods[0].replica.client().put("key/1", "").await.unwrap();
    assert_eq!(count(&pods[0].replica.client()).await, 1);
    pods.drain(1..).for_each(|pod| pod.replica.crash());
    until_majority_is_lost(&pods[0]).await;
    assert_eq!(pods[0].replica.rollout_waits_for(), None);
    assert_holds(&service, service.place()).await;

    let dir = service.kill(pods.remove(0));
    until_released(&service.open(service.place_in(dir, free_address())).await).await;
}

#[tokio::test]
async fn a_list_with_only_the_new_replica_holds_the_rollout() {
    let service = Service::new(Autopilot::accept_data_loss);
    assert_holds(&service, service.place()).await;
}

#[tokio::test]
async fn the_patience_of_a_start_begins_again_with_each_step_of_a_rollout() {
    let service = Service::new(Autopilot::accept_data_loss);
    let [(builder, address, dir), second, _] = [(); 3].map(|()| service.place());
    let patience = HEARTBEAT * 60;
    let first = service.open((builder.patience(patience), address, dir)).await;
    until_released(&first).await;
    let step = async {
        tokio::time::sleep(patience / 6).await;
        (tokio::time::Instant::now(), service.open(second).await)
    };
    let (started, (stepped, _second)) = tokio::join!(first.replica.started(), step);
    assert!(matches!(started.unwrap_err().reason(), Reason::Unreachable { .. }));
    assert!(stepped.elapsed() >= patience);
}

#[tokio::test]
async fn the_second_step_of_a_rollout_does_not_wait_for_the_list_to_change() {
    let service = Service::new(Autopilot::accept_data_loss);
    let [deleted, _] = [(); 2].map(|()| service.place().1);
    let first = service.open(service.place()).await;
    until_released(&first).await;
    let _silent = silence(&deleted);
    let place = service.place();
    service.list.lock().unwrap().pop();
    until_released(&service.open(place).await).await;
}

#[tokio::test]
async fn a_port_that_has_opened_again_holds_the_second_step_of_a_rollout() {
    let service = Service::new(Autopilot::accept_data_loss);
    let [restarted, _] = [(); 2].map(|()| service.place().1);
    let first = service.open(service.place()).await;
    until_released(&first).await;
    let port = tokio::net::TcpListener::bind(restarted).await.unwrap();
    tokio::select! {
        () = async { while port.accept().await.is_ok() {} } => panic!("the port has failed"),
        () = assert_holds(&service, service.place()) => {}
    }
}
