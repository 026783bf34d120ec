//! The pods of `replicas.yaml`. A list of loopback addresses stands for the name of the headless service.

use crate::eventually;
use crate::manifest::{self, Workload, text};
use crate::pod::{Pod, http_get};
use quorate_test_kit::free_addresses;
use std::net::SocketAddr;
use yaml_rust2::Yaml;

#[test]
fn the_name_of_the_peers_lists_every_replica() {
    let (service, replicas) =
        (manifest::documents("replicas.yaml").remove(0), Workload::replicas());
    assert_eq!(text(&service["spec"]["clusterIP"]), "None");
    assert_eq!(service["spec"]["publishNotReadyAddresses"], Yaml::Boolean(true));
    assert_eq!(service["spec"]["selector"], replicas.template()["metadata"]["labels"]);
    let name = format!("{}:{}", text(&service["metadata"]["name"]), replicas.port("quorate"));
    assert!(replicas.variables("pod").contains(&("QUORATE_PEERS".to_owned(), name)));
}

#[tokio::test]
async fn the_counter_goes_on_after_a_rolling_update_with_new_addresses_and_empty_directories() {
    let (dir, workload) = (tempfile::tempdir().unwrap(), Workload::replicas());
    let addresses = free_addresses(12);
    let address = |at: usize| addresses[at].parse::<SocketAddr>().unwrap();
    let peers: Vec<_> = (0..6).map(|at| address(at).to_string()).collect();
    let pod = |at: usize| {
        let mut pod = Pod::new(format!("counter-{at}"), workload.clone(), dir.path());
        pod.variables = workload.variables(&pod.name).into_iter().collect();
        pod.addresses.insert(workload.port("http"), address(6 + at));
        pod.set("HTTP_LISTEN", address(6 + at));
        pod.set("QUORATE_LISTEN", address(at));
        // Replicas found a group only if all listed addresses answer, so the founders must not list the later pods.
        pod.set("QUORATE_PEERS", peers[..if at < 3 { 3 } else { 6 }].join(","));
        pod.set("QUORATE_DATA_DIR", pod.volume.display().to_string());
        pod.set("QUORATE_HEARTBEAT", "100ms");
        pod.set("QUORATE_LEAVE_WITHIN", "5s");
        pod
    };
    let (mut old, mut new): (Vec<_>, Vec<_>) =
        ((0..3).map(pod).collect(), (3..6).map(pod).collect());
    old[0].start().await;
    eventually("the probe names the way out", async || {
        let answer = http_get(old[0].address("http"), "/rolloutz").await?;
        let names_it = answer.code == 503 && answer.body.contains("QUORATE_ACCEPT_DATA_LOSS=true");
        names_it.then_some(()).ok_or(answer.body)
    })
    .await;
    old[0].terminate().await;
    old[0].set("QUORATE_ACCEPT_DATA_LOSS", "true");
    old[0].start().await;
    old[0].becomes_ready().await;
    for pod in &mut old[1..] {
        pod.start().await;
    }
    for pod in &old {
        eventually("the group is founded", async || {
            let answer = http_get(pod.address("http"), "/readyz").await?;
            (answer.code == 200).then_some(()).ok_or(answer.body)
        })
        .await;
    }
    let client = crate::manifest::client_builder().endpoints(&peers).connect().await.unwrap();
    client.put("kept", "yes").await.unwrap();

    for (old, new) in old.iter_mut().zip(&mut new) {
        new.start().await;
        new.becomes_ready().await;
        old.terminate().await;
    }
    let count = async || client.get("counter/value").await.unwrap().map(|it| it.value);
    let before = count().await;
    eventually("a new pod counts", async || {
        (count().await != before).then_some(()).ok_or(String::new())
    })
    .await;
    assert!(client.get("kept").await.unwrap().is_some());

    new[0].kill();
    new[1].kill();
    eventually("/readyz names the command", async || {
        let answer = http_get(new[2].address("http"), "/readyz").await?;
        let names_it = answer.code == 503 && answer.body.contains("quorate refound");
        names_it.then_some(()).ok_or(answer.body)
    })
    .await;
    assert_eq!(new[2].readiness().await.code, 200, "the pod stays in its load balancer");
    eventually("the metrics show the lost majority", async || {
        let metrics = http_get(new[2].address("http"), "/metrics").await?.body;
        let is_lost = |it: &str| it.starts_with("quorate_majority_lost{") && it.ends_with(" 1");
        metrics.lines().any(is_lost).then_some(()).ok_or(metrics)
    })
    .await;
    assert_eq!(new[2].stop().await.code(), Some(1));
    new[2].logs("could not give its vote back").await;
}
