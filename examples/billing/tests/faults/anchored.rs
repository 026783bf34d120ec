//! One and two processes whose anchor is in their own database. `--nocapture` shows the times.

use super::{SETTINGS, Service, check_data, number};
use quorate::Client;
use quorate::admin::Backup;
use quorate_test_kit::{Signal, free_address, needs};
use tokio::time::Instant;

impl Service {
    /// Ends the oldest processes, and then starts as many with empty directories.
    async fn replace(&mut self, count: usize, signal: Signal) {
        let mut old: Vec<_> = self.pods.drain(..count).collect();
        old.iter().for_each(|pod| pod.process.signal(signal));
        for pod in &mut old {
            assert_eq!(pod.process.ended().await.success(), signal == Signal::TERM);
        }
        let began = Instant::now();
        for _ in 0..count {
            let pod = self.add(&self.postgres.url());
            self.pods.push(pod);
        }
        self.works().await;
        println!("{signal:?} for {count} of {}: {:.1?}", self.pods.len(), began.elapsed());
    }
}

async fn survives(count: usize) {
    let mut service = Service::start(count, true).await;
    let client = Client::connect(&service.peers).await.unwrap();
    client.put("billing/settings", SETTINGS).await.unwrap();

    service.restart_database().await;
    service.works().await;
    service.update().await;
    service.replace(count, Signal::TERM).await;
    if count == 2 {
        service.pods[0].answer("GET /readyz").await;
        service.pods[1].answer("GET /readyz").await;
        service.replace(1, Signal::KILL).await;
    }
    let client = Client::connect(&service.peers).await.unwrap();
    assert_eq!(client.anchor_status().await.unwrap().unwrap().lost, None);

    service.replace(count, Signal::KILL).await;
    let client = Client::connect(&service.peers).await.unwrap();
    assert!(client.anchor_status().await.unwrap().unwrap().lost.is_some());
    check_data(service, &client).await;
}

#[needs(postgres)]
#[tokio::test]
async fn one_process_with_an_anchor_needs_no_operator() {
    survives(1).await;
}

#[needs(postgres)]
#[tokio::test]
async fn two_processes_with_an_anchor_need_no_operator() {
    survives(2).await;
}

/// The relay and the charges work only with tokens above those in the table `fences`.
#[needs(postgres)]
#[tokio::test]
async fn the_fences_accept_a_service_that_is_restored_after_a_restart_and_restored_again() {
    let mut service = Service::start(1, true).await;
    let db = service.database().await;
    let file = service.dir.path().join("backup");
    let client = Client::connect(&service.peers).await.unwrap();
    client.put("billing/settings", SETTINGS).await.unwrap();
    client.backup(tokio::fs::File::create(&file).await.unwrap()).await.unwrap();
    client.delete("billing/settings").await.unwrap();
    service.replace(1, Signal::TERM).await;

    for _ in 0..2 {
        let mut old = service.pods.remove(0);
        old.process.signal(Signal::TERM);
        assert!(old.process.ended().await.success());
        let highest = number(&db, "SELECT max(token) FROM fences").await;
        let address = free_address();
        Backup::restore(&file, service.directory_of(&address)).await.unwrap();
        db.batch_execute("DELETE FROM quorate.quorate_anchor WHERE name = 'billing'")
            .await
            .unwrap();
        service.pods.push(service.spawn(&address, &service.postgres.url()));
        service.peers = vec![address];
        service.works().await;
        assert!(number(&db, "SELECT min(token) FROM fences").await > highest);
    }
    let client = Client::connect(&service.peers).await.unwrap();
    assert_eq!(client.get("billing/settings").await.unwrap().unwrap().value, SETTINGS);
    service.postgres.stop().await;
}
