//! Founders that lose the first founder before it has sent them a log entry.

use crate::kit::{SECOND, with_clients};
use quorate::Node;
use quorate::admin::Status;
use quorate::testing::Group;
use std::sync::{Arc, Mutex};
use tokio::time::sleep;

/// The latest status of each founder whose start has returned.
type Statuses = Arc<Mutex<[Option<Status>; 3]>>;

/// Starts three founders in the processes 1 to 3. The test group's own member takes no part.
async fn begin_founding() -> (Group, Statuses) {
    let group = with_clients(3).await;
    let statuses = Statuses::default();
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let addresses = ["127.0.0.2:7000", "127.0.0.3:7000", "127.0.0.4:7000"];
    for (place, address) in addresses.into_iter().enumerate() {
        let statuses = Arc::clone(&statuses);
        let dir = Arc::clone(&dir);
        let founder = async move |_| {
            let builder = Node::builder(dir.path().join(place.to_string())).map_size(1 << 26);
            let node = builder.listen(address).form(addresses).await?;
            loop {
                statuses.lock().unwrap()[place] = Some(node.status());
                sleep(SECOND / 1000).await;
            }
        };
        group.spawn(place + 1, founder).await;
    }
    (group, statuses)
}

fn leads(status: &Option<Status>) -> bool {
    status.as_ref().is_some_and(|status| status.leader == Some(status.id))
}

/// Ends the first founder as soon as `is_time` holds, and later starts it again.
async fn lose_first_founder(is_time: fn(&[Option<Status>]) -> bool) {
    let (group, statuses) = begin_founding().await;
    while !is_time(&*statuses.lock().unwrap()) {
        group.run_for(SECOND / 1000).await;
    }
    group.isolate(1).await;
    group.kill(1).await;
    let applied = |place: usize| statuses.lock().unwrap()[place].as_ref()?.applied_index;
    assert_eq!([applied(1), applied(2)], [None, None]);
    group.run_until(|| applied(1).is_some() && applied(2).is_some()).await;
    assert!(statuses.lock().unwrap()[1..].iter().any(leads));

    group.heal().await;
    group.restart(1).await.unwrap();
    group.run_until(|| applied(0) == applied(1)).await;
}

#[tokio::test]
async fn the_other_founders_elect_a_leader_if_the_first_one_ends_right_after_its_election() {
    lose_first_founder(|statuses| leads(&statuses[0])).await;
}

#[tokio::test]
async fn the_other_founders_elect_a_leader_if_the_first_one_ends_before_its_campaign() {
    lose_first_founder(|statuses| statuses[1..].iter().all(Option::is_some)).await;
}

#[tokio::test]
async fn without_a_fault_the_first_founder_wins_the_only_election() {
    let group = Group::start(5).await.unwrap();
    group.run_for(10 * SECOND).await;
    assert_eq!(group.leader().await, 0);
    assert_eq!(group.on(0, async |client| client.status().await).await.unwrap().term, 1);
}
