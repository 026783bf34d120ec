//! What happens to the pods in their life: updates, crashes, lost volumes, and wrong variables.

use crate::cluster::{Cluster, Writer, counter, counts_up_by};
use crate::eventually;
use crate::pod::Pod;
use quorate::Client;
use std::time::Duration;

/// The name of the process that leads the election of the service.
async fn counting_process(group: &Client) -> Option<String> {
    let session = group.session(Duration::from_secs(30)).await.expect("the group answers");
    let leader = session.election("counter").leader().await.expect("the group answers");
    leader.map(|leader| leader.name)
}

#[tokio::test]
async fn a_rolling_update_fails_no_write() {
    let mut cluster = Cluster::new().start().await;
    let group = cluster.connect().await;
    counts_up_by(&group, 1).await;
    let writer = Writer::start(&group);
    // As the controller does, but without `minReadySeconds`: the probe alone has to be enough.
    for pod in cluster.members.iter_mut().rev() {
        pod.terminate().await;
        pod.start().await;
        pod.becomes_ready().await;
    }
    counts_up_by(&group, 1).await;
    writer.finish(&group).await;
    let logs: String = cluster.members.iter().map(Pod::log).collect();
    assert!(logs.contains("it has handed the leadership over"), "{logs}");
}

#[tokio::test]
async fn a_killed_pod_returns_as_the_same_member() {
    let mut cluster = Cluster::new().start().await;
    let group = cluster.connect().await;
    counts_up_by(&group, 1).await;
    let (leader, writer) = (cluster.leader(&group).await, Writer::start(&group));
    let id = cluster.members_at(&group, leader).await[0].id;

    cluster.members[leader].kill();
    counts_up_by(&group, 1).await;
    let survivor = &cluster.members[(leader + 1) % 3];
    survivor.becomes_ready().await;
    survivor.logs(&format!("member {id} does not lead any more")).await;

    cluster.members[leader].start().await;
    cluster.becomes_ready().await;
    let returned = cluster.members_at(&group, leader).await;
    assert!(matches!(&returned[..], [it] if it.id == id && it.is_voter), "{returned:?}");
    writer.finish(&group).await;
}

#[tokio::test]
async fn a_pod_without_its_volume_joins_and_is_ready_only_as_a_voter() {
    let mut cluster = Cluster::new().start().await;
    let group = cluster.connect().await;
    let writer = Writer::start(&group);
    // The first founder is the one that could found a second group. At its second loss its id is no founder's.
    for _ in 0..2 {
        let lost = cluster.members_at(&group, 0).await[0].id;
        let advice = format!("make it a voter with `quorate replace {lost} --with ");
        let pod = &mut cluster.members[0];
        pod.kill();
        std::fs::remove_dir_all(&pod.volume).unwrap();
        pod.start().await;
        pod.becomes_unready(&advice).await;
        pod.terminate().await;
        pod.start().await;
        pod.becomes_unready(&advice).await;
        assert_eq!(cluster.members_at(&group, 0).await.len(), 2, "a restart joins no second time");

        group.replace_member(lost).await.unwrap();
        let pod = &mut cluster.members[0];
        pod.becomes_ready().await;
        pod.terminate().await;
        pod.start().await;
        pod.becomes_ready().await;
        let members = group.members().await.unwrap();
        assert!(members.len() == 3 && members.iter().all(|it| it.is_voter && it.id != lost));
    }
    // Now the majority needs the vote of the new member.
    cluster.members[1].kill();
    counts_up_by(&group, 1).await;
    writer.finish(&group).await;
}

#[tokio::test]
async fn a_successor_at_another_address_is_advised_to_replace_the_lost_voter() {
    let mut cluster = Cluster::new().start().await;
    let group = cluster.connect().await;
    let lost = cluster.members_at(&group, 0).await[0].id;
    let (address, pod) = (cluster.spare_address, &mut cluster.members[0]);
    pod.kill();
    std::fs::remove_dir_all(&pod.volume).unwrap();
    let founders = pod.variables.remove("QUORATE_FORM").unwrap();
    pod.set("QUORATE_JOIN", founders);
    pod.set("QUORATE_LISTEN", address);
    pod.set("QUORATE_ADVERTISE", address);
    pod.start().await;
    pod.becomes_unready(&format!("if it is lost, run `quorate replace {lost} --with 1024`")).await;

    group.replace_member(lost).with(1024).await.unwrap();
    pod.becomes_ready().await;
    cluster.members[1].kill();
    group.put("key", "the group survives another loss").await.unwrap();
}

#[tokio::test]
async fn pods_that_lose_all_volumes_one_after_the_other_found_a_new_group() {
    let mut cluster = Cluster::new().start().await;
    cluster.connect().await.put("old", "").await.unwrap();
    cluster.members[..2].iter_mut().for_each(Pod::kill);
    for pod in &mut cluster.members[..2] {
        std::fs::remove_dir_all(&pod.volume).unwrap();
        pod.start().await;
        pod.becomes_unready("is joining again").await;
    }
    // While the third pod is down it may still have the data, so the others wait for it.
    cluster.members[2].kill();
    for pod in &cluster.members[..2] {
        pod.logs("`quorate recover`").await;
        pod.becomes_unready("waits for the other founders").await;
    }
    std::fs::remove_dir_all(&cluster.members[2].volume).unwrap();
    cluster.members[2].start().await;
    cluster.becomes_ready().await;
    assert_eq!(cluster.connect().await.get("old").await.unwrap(), None);
}

#[tokio::test]
async fn the_service_counts_with_the_longest_heartbeat() {
    let mut cluster = Cluster::new();
    let pod = &mut cluster.members[0];
    pod.set("QUORATE_FORM", pod.address("quorate"));
    pod.set("QUORATE_HEARTBEAT", "10s");
    pod.start().await;
    pod.logs("counts now").await;
    pod.terminate().await;
}

#[tokio::test]
async fn a_client_takes_the_work_over_and_follows_the_settings() {
    let mut cluster = Cluster::new().start().await;
    let group = cluster.connect().await;
    cluster.client.start().await;
    cluster.client.becomes_ready().await;
    // Candidates lead in the order of their campaigns, and a member that starts again goes to the end of the queue.
    let name = cluster.client.name.clone();
    eventually("the client leads", async || {
        let leader = counting_process(&group).await.ok_or("no process leads")?;
        if leader == name {
            return Ok(());
        }
        for ordinal in 0..cluster.members.len() {
            if leader == format!("member-{}", cluster.members_at(&group, ordinal).await[0].id) {
                let pod = &mut cluster.members[ordinal];
                pod.terminate().await;
                pod.start().await;
                pod.becomes_ready().await;
            }
        }
        Err(leader)
    })
    .await;

    assert!(counter(&group).await < 1000);
    group.put("counter/settings", r#"{"step":1000}"#).await.unwrap();
    counts_up_by(&group, 1000).await;

    cluster.client.terminate().await;
    assert_ne!(counting_process(&group).await, Some(name), "it has resigned before its exit");
    counts_up_by(&group, 1000).await;
}

#[tokio::test]
async fn the_process_of_a_failed_member_exits_with_the_cause() {
    let mut cluster = Cluster::new().start().await;
    let group = cluster.connect().await;
    let follower = cluster.follower(&group).await;
    group.remove_member(cluster.members_at(&group, follower).await[0].id).await.unwrap();
    let pod = &mut cluster.members[follower];
    assert_eq!(pod.exit().await.code(), Some(1));
    let log = pod.log();
    assert!(log.lines().last().unwrap().contains("removed"), "{log}");
}

#[tokio::test]
async fn a_wrong_variable_ends_the_process_and_is_named() {
    for (is_member, variable, value) in [
        (true, "QUORATE_HEARTBEAT", "often"),
        (true, "HTTP_LISTEN", "8080"),
        (false, "QUORATE_ENDPOINTS", " "),
        (false, "QUORATE_PLAINTEXT", "perhaps"),
        (false, "QUORATE_CERT", "client.pem"),
    ] {
        let mut cluster = Cluster::new();
        let pod = if is_member { &mut cluster.members[0] } else { &mut cluster.client };
        pod.set(variable, value);
        pod.spawn();
        assert_eq!(pod.exit().await.code(), Some(1));
        let log = pod.log();
        assert!(log.lines().last().unwrap().contains(variable), "{log}");
    }
}
