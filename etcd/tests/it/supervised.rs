//! Tests of what a supervisor and a monitor get from the program.

use crate::kit::*;
use quorate_etcd::messages::PutRequest;

#[tokio::test]
async fn at_sigterm_each_write_that_is_applied_is_answered() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), (free_port(), free_port()));
    let start = || Process::start(PROGRAM, dir.path(), "a", ports, &[]);
    let mut member = start();
    member.ready().await;
    let etcd = Etcd::connect(member.port).await;
    let write = async |writer| {
        let mut answered = 0;
        while etcd.put(PutRequest { key: bytes("k"), ..Default::default() }).await.is_ok() {
            answered += 1;
            if (writer, answered) == (0, 10) {
                // SIGHUP must not end the member.
                member.hang_up();
                member.terminate();
            }
        }
        answered
    };
    let answered: i64 = futures::future::join_all((0..16).map(write)).await.into_iter().sum();
    assert!(member.ended().await.success());
    let member = start();
    member.ready().await;
    assert_eq!(Etcd::connect(member.port).await.list("k").await[0].version, answered);
}

#[tokio::test]
async fn the_metrics_show_the_disk_and_the_peers() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b] = [0; 2].map(|_| (free_port(), free_port()));
    let flags =
        [format!("--initial-cluster=a=http://127.0.0.1:{},b=http://127.0.0.1:{}", a.1, b.1)];
    let [left, other] = [("a", a), ("b", b)]
        .map(|(name, ports)| Process::start(PROGRAM, dir.path(), name, ports, &flags));
    left.ready().await;
    other.ready().await;
    let page = async |port| http(port, "GET /metrics", "").await.1;
    assert!(page(left.port).await.contains("\netcd_server_proposals_failed_total "));
    for series in [
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_backend_commit_duration_seconds_count",
        "etcd_network_peer_sent_bytes_total",
        "etcd_network_peer_received_bytes_total",
        "etcd_network_peer_round_trip_time_seconds_count{To=",
    ] {
        eventually(series, async || {
            let pages = page(left.port).await + &page(other.port).await;
            pages.lines().any(|line| line.starts_with(series) && !line.ends_with(" 0"))
        })
        .await;
    }
}
