//! What the probes and the configurations of one or two replicas show while no group serves them.

use crate::anchor::{serve, start};
use crate::kit::SECOND;
use quorate::admin::Alarm;
use quorate::anchor::AnchorSlot;
use quorate::recipes::Config;
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{Problem, Result};

async fn open_limit(group: &Group, index: usize) -> Config<u32> {
    let app = group.app(index).await;
    group.on(index, async |_| app.config("limit", 1).await).await.unwrap()
}

async fn set_limit(group: &Group, index: usize, value: u32) {
    let limit = open_limit(group, index).await;
    group.on(index, async |_| limit.set(&value).await).await.unwrap();
}

async fn readiness(group: &Group, index: usize) -> Result<()> {
    let app = group.app(index).await;
    group.on(index, async |_| app.readiness()).await
}

#[tokio::test]
async fn the_successor_of_the_only_replica_is_ready_before_it_has_a_group() {
    let group = start(1, &MemoryAnchor::default()).await.unwrap();
    set_limit(&group, 0, 2).await;
    group.kill(0).await;
    let lost_at = group.elapsed();
    let next = group.open_replica(serve).await.unwrap();
    let limit = open_limit(&group, next).await;
    assert!(readiness(&group, next).await.is_err(), "a group may still renew the record");
    group.run_for(lost_at + SECOND * 7 - group.elapsed()).await;
    readiness(&group, next).await.unwrap();
    assert!(*limit.get() == 2 && limit.is_stale());
}

#[tokio::test]
async fn a_missing_saved_state_holds_the_rollout() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    set_limit(&group, 0, 2).await;
    group.kill(0).await;
    anchor.delete(AnchorSlot::Backup);
    let next = group.open_replica(serve).await.unwrap();
    group.run_for(SECOND * 15).await;
    assert!(readiness(&group, next).await.is_err());
}

#[tokio::test]
async fn in_an_outage_of_the_store_a_restarted_replica_is_ready_and_a_new_one_is_not() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    set_limit(&group, 0, 2).await;
    group.run_for(SECOND * 2).await;
    anchor.set_fault(Some(AnchorFault::Away));
    group.restart(0).await.unwrap();
    let new = group.open_replica(serve).await.unwrap();
    group.run_for(SECOND * 7).await;
    readiness(&group, 0).await.unwrap();
    assert_eq!(*open_limit(&group, 0).await.get(), 2);
    let error = readiness(&group, new).await.unwrap_err();
    assert!(error.to_string().contains("store is not reached"), "{error}");
}

#[tokio::test]
async fn the_wait_for_a_permit_outlasts_the_patience() {
    let impatient = Group::builder(1).node(|it| it.patience(SECOND * 5));
    let group = impatient.anchor(MemoryAnchor::default()).start_service(serve).await.unwrap();
    set_limit(&group, 0, 2).await;
}

#[tokio::test]
async fn a_cut_off_replica_follows_the_saved_state_and_both_sides_report_the_fault() {
    let group = start(3, &MemoryAnchor::default()).await.unwrap();
    let leader = group.leader().await;
    let lost = (leader + 1) % 3;
    let limit = open_limit(&group, lost).await;
    let app = group.app(lost).await;
    let alarms = async || group.on(leader, async |it| it.status().await).await.unwrap().alarms;
    group.isolate(lost).await;
    group.run_for(SECOND * 20).await;
    let health = group.on(lost, async |_| app.health()).await.unwrap();
    assert!(health.problems.contains(&Problem::CutOff), "{health}");
    assert!(alarms().await.contains(&Alarm::ReplicaLost));

    set_limit(&group, leader, 2).await;
    group.run_for(SECOND * 5).await;
    assert_eq!(*limit.get(), 2);
    group.on(leader, async |it| it.delete("limit").await).await.unwrap();
    group.run_for(SECOND * 5).await;
    assert_eq!(*limit.get(), 1);

    group.heal().await;
    group.run_for(SECOND * 65).await;
    assert_eq!(alarms().await, []);
    set_limit(&group, leader, 3).await;
    group.run_until(|| *limit.get() == 3).await;
}

#[tokio::test]
async fn a_process_that_has_passed_its_probe_outlasts_its_patience() {
    let dir = tempfile::tempdir().unwrap();
    let peers = quorate_test_kit::free_addresses(3);
    let variables = [
        ("QUORATE_PEERS", &*peers.join(",")),
        ("QUORATE_ACCEPT_DATA_LOSS", "true"),
        ("QUORATE_LISTEN", &peers[0]),
        ("QUORATE_HEARTBEAT", "20ms"),
        ("QUORATE_PATIENCE", "5s"),
        ("QUORATE_DATA_DIR", dir.path().to_str().unwrap()),
    ];
    let run = quorate::App::from_vars("shop", variables).unwrap().run(async |app| {
        while app.readiness().is_err() && !app.is_stopping() {
            tokio::time::sleep(SECOND / 20).await;
        }
        tokio::time::sleep(SECOND * 6).await;
        app.readiness()
    });
    run.await.unwrap();
}
