//! The probes during outages, as `docs/health.md` describes them.
//!
//! Each look at a pod also checks that it is alive, and that both probes answer within their `timeoutSeconds`: see
//! `Pod::readiness`.

use crate::cluster::{Cluster, Writer, counts_up_by};
use crate::eventually;
use crate::pod::{Pod, http_get};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const NO_LEADER: &str = "no leader is known";
const DISK_HANGS: &str = "a write has waited for the disk for ";

#[tokio::test]
async fn pods_that_wait_for_a_founder_are_alive_and_can_be_stopped() {
    let mut cluster = Cluster::new();
    for (pod, reason) in [
        (&mut cluster.client, "waiting for the group"),
        (&mut cluster.members[0], "waits for the other founders"),
    ] {
        pod.start().await;
        pod.becomes_unready(reason).await;
        pod.terminate().await;
    }
    cluster.client.start().await;
    let cluster = cluster.start().await;
    cluster.client.becomes_ready().await;
}

#[tokio::test]
async fn without_a_majority_pods_are_alive_and_not_ready() {
    let mut cluster = Cluster::new().start().await;
    let group = cluster.connect().await;
    cluster.client.start().await;
    cluster.client.becomes_ready().await;

    // The leader is left, because it has no silent leader by which to notice the loss.
    let leader = cluster.leader(&group).await;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.members[first].kill();
    cluster.members[second].kill();
    cluster.members[leader].becomes_unready(NO_LEADER).await;
    cluster.client.becomes_unready("may be out of date").await;

    // A member that starts without a majority answers in the same way.
    cluster.members[leader].terminate().await;
    cluster.members[first].start().await;
    cluster.members[first].becomes_unready(NO_LEADER).await;
    assert_eq!(cluster.client.readiness().await.code, 503);

    cluster.members[second].start().await;
    for pod in [&cluster.members[first], &cluster.members[second], &cluster.client] {
        pod.becomes_ready().await;
    }
    counts_up_by(&group, 1).await;
}

/// The disk of this pod hangs while this file exists.
fn hang_file(pod: &Pod) -> PathBuf {
    pod.volume.with_extension("hangs")
}

async fn cluster_with_disks_that_can_hang() -> Cluster {
    let mut cluster = Cluster::new();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/deployment/hang.c");
    let library = cluster.dir.path().join("hang.so");
    let compiled =
        Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(compiled.expect("cc is installed").success());
    for pod in &mut cluster.members {
        pod.set("LD_PRELOAD", library.display());
        pod.set("HANG_WHILE", hang_file(pod).display());
    }
    let cluster = cluster.start().await;
    // A new group purges its first entries at once. A follower whose disk hangs before it has
    // acknowledged them needs a snapshot, and so cannot serve the counter if that runs there.
    counts_up_by(&cluster.connect().await, 2).await;
    cluster
}

#[tokio::test]
async fn a_follower_whose_disk_hangs_is_alive_and_not_ready() {
    let cluster = cluster_with_disks_that_can_hang().await;
    let group = cluster.connect().await;
    let pod = &cluster.members[cluster.follower(&group).await];

    fs::write(hang_file(pod), "").unwrap();
    pod.becomes_unready(DISK_HANGS).await;
    // A member whose threads are blocked for fifty heartbeats is not alive. A hanging disk must not count as that.
    eventually("the disk has hung for more than fifty heartbeats", async || {
        let answer = pod.readiness().await;
        assert_eq!(answer.code, 503);
        let lasted = answer.body.split_once(DISK_HANGS).and_then(|(_, rest)| rest.split_once('.'));
        let seconds: u64 = lasted.and_then(|(whole, _)| whole.parse().ok()).expect(&answer.body);
        (seconds >= 11).then_some(()).ok_or(answer.body)
    })
    .await;
    for other in cluster.members.iter().filter(|other| other.name != pod.name) {
        other.becomes_ready().await;
    }
    counts_up_by(&cluster.connect().await, 1).await;

    fs::remove_file(hang_file(pod)).unwrap();
    cluster.becomes_ready().await;
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_hands_over_and_is_not_ready() {
    let cluster = cluster_with_disks_that_can_hang().await;
    let group = cluster.connect().await;
    let leader = cluster.leader(&group).await;
    let id = cluster.members_at(&group, leader).await[0].id;
    let (pod, writer) = (&cluster.members[leader], Writer::start(&group));

    fs::write(hang_file(pod), "").unwrap();
    pod.becomes_unready(DISK_HANGS).await;
    pod.logs(&format!("member {id} does not lead any more: it has handed the leadership over"))
        .await;
    for other in cluster.members.iter().filter(|other| other.name != pod.name) {
        other.becomes_ready().await;
    }
    assert_ne!(cluster.leader(&group).await, leader);
    counts_up_by(&group, 1).await;
    writer.finish(&group).await;
    assert_eq!(pod.readiness().await.code, 503);

    fs::remove_file(hang_file(pod)).unwrap();
    cluster.becomes_ready().await;
}

#[tokio::test]
async fn a_member_that_receives_a_snapshot_is_alive_and_not_ready() {
    let mut cluster = Cluster::new();
    for pod in &mut cluster.members {
        pod.set("QUORATE_SNAPSHOT_EVERY", 20);
        pod.set("QUORATE_SNAPSHOT_RATE", "1MiB");
    }
    let mut cluster = cluster.start().await;
    let group = cluster.connect().await;
    let follower = cluster.follower(&group).await;
    cluster.members[follower].terminate().await;

    // Five seconds' worth of state, and then enough entries that the leader purges those that the follower lacks.
    for number in 0..20 {
        group.put(format!("large/{number}"), vec![number; 256 << 10]).await.unwrap();
    }
    let mut revision = group.put("small", "").await.unwrap();
    for _ in 0..100 {
        revision = group.put("small", "").await.unwrap();
    }

    // A follower that returned before the purge would get the entries instead of a snapshot. Either of the others may lead.
    for other in (0..cluster.members.len()).filter(|other| *other != follower) {
        eventually("the large entries are purged", async || {
            let page = http_get(cluster.members[other].address("http"), "/metrics").await?.body;
            let gauge = |name: &str| {
                let line = page.lines().find(|line| line.starts_with(name));
                line.and_then(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
                    .ok_or(format!("no {name}"))
            };
            let (applied, bytes) = (gauge("quorate_revision")?, gauge("quorate_log_size_bytes")?);
            let is_purged = applied >= revision.get() && bytes < 2 << 20;
            is_purged.then_some(()).ok_or(format!("revision {applied}, {bytes} bytes"))
        })
        .await;
    }

    let pod = &mut cluster.members[follower];
    pod.start().await;
    eventually("the snapshot is received", async || {
        let answer = pod.readiness().await;
        assert_eq!(answer.code, 503, "it is ready before it has the state");
        answer.body.contains("a snapshot is being received").then_some(()).ok_or(answer.body)
    })
    .await;
    pod.becomes_ready().await;
    let own = crate::manifest::client_builder().endpoints([pod.address("quorate").to_string()]);
    let status = own.only_endpoints().connect().await.unwrap().status().await.unwrap();
    assert!(status.revision >= revision, "it is ready, and lacks writes: {status:?}");
}
