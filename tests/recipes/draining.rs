//! Replicas between `App::stop` and their shutdown: they give up their votes, and keep their locks.

use crate::kit::SECOND;
use quorate::admin::Status;
use quorate::recipes::LockGuard;
use quorate::testing::{Group, MemoryAnchor};
use quorate::{App, AppBuilder, Result};
use std::future::pending;

/// A service whose drain lasts until the test ends it.
async fn drains_for_ever(_: usize, builder: AppBuilder) -> Result<()> {
    builder.start().await?;
    pending().await
}

async fn drains_inside_run(_: usize, builder: AppBuilder) -> Result<()> {
    builder.stop_within(3600 * SECOND).run(async |_| pending::<Result<()>>().await).await
}

async fn start(count: usize, has_anchor: bool) -> Group {
    let mut builder = Group::builder(count);
    if has_anchor {
        builder = builder.anchor(MemoryAnchor::default());
    }
    let group = builder.start_service(drains_for_ever).await.unwrap();
    group.run_for(3 * SECOND).await;
    group
}

/// A process that has been stopped while it holds a lock.
struct Stopped {
    index: usize,
    app: App,
    lock: LockGuard,
}

impl Stopped {
    async fn new(group: &Group, index: usize) -> Self {
        let app = group.app(index).await;
        let lock = group.on(index, async |_| app.lock(format!("held/{index}")).await).await;
        group.on(index, async |_| app.stop()).await;
        Self { index, app, lock: lock.unwrap() }
    }

    async fn check_locks(&self, group: &Group) {
        let check = async |_| {
            self.app.lock("new").await.unwrap().release().await.unwrap();
            assert!(self.lock.is_held(), "process {}", self.index);
        };
        group.on(self.index, check).await;
    }
}

async fn status(group: &Group, index: usize) -> Status {
    group.on(index, async |client| client.status().await).await.unwrap()
}

async fn votes(group: &Group, index: usize) -> bool {
    let app = group.app(index).await;
    let own = group.on(index, async |_| app.status()).await;
    own.is_some_and(|status| status.voters.contains(&status.id))
}

/// Kills the stopped processes, and checks that the process `index` keeps its lock.
async fn outlasts_kills(group: &Group, index: usize, stopped: &[Stopped]) {
    let app = group.app(index).await;
    let lock = group.on(index, async |_| app.lock("survivor").await).await.unwrap();
    let before = status(group, index).await.group;
    for process in stopped {
        process.check_locks(group).await;
        assert!(!votes(group, process.index).await, "process {}", process.index);
    }
    for process in stopped {
        group.kill(process.index).await;
    }
    group.run_for(10 * SECOND).await;
    assert!(group.on(index, async |_| lock.is_held()).await);
    assert_eq!(status(group, index).await.group, before);
}

async fn stop_all(group: &Group, count: usize) -> Vec<Stopped> {
    let mut stopped = Vec::new();
    for index in 0..count {
        stopped.push(Stopped::new(group, index).await);
        group.run_for(SECOND / 2).await;
    }
    group.run_for(5 * SECOND).await;
    stopped
}

#[tokio::test]
async fn the_new_replicas_outlast_a_kill_of_all_old_ones_during_their_drain() {
    for (count, has_anchor) in [(2, true), (3, false)] {
        let group = start(count, has_anchor).await;
        for _ in 0..count {
            group.add_replica(drains_for_ever).await.unwrap();
        }
        let stopped = stop_all(&group, count).await;
        outlasts_kills(&group, count, &stopped).await;
    }
}

#[tokio::test]
async fn a_replica_that_comes_after_the_stop_of_all_others_gets_the_only_vote() {
    // Of eight replicas, one is no member.
    for (count, has_anchor) in [(1, true), (1, false), (8, false)] {
        let group = start(count, has_anchor).await;
        let stopped = stop_all(&group, count).await;
        group.run_for(20 * SECOND).await;
        for process in &stopped {
            process.check_locks(&group).await;
        }
        let new = group.add_replica(drains_for_ever).await.unwrap();
        group.run_for(5 * SECOND).await;
        outlasts_kills(&group, new, &stopped).await;
    }
}

#[tokio::test]
async fn a_service_of_run_gives_up_its_vote_while_it_drains() {
    let group = Group::builder(1).start_service(drains_inside_run).await.unwrap();
    let new = group.add_replica(drains_inside_run).await.unwrap();
    outlasts_kills(&group, new, &stop_all(&group, 1).await).await;
}

#[tokio::test]
async fn the_longest_drain_keeps_its_locks_while_all_other_replicas_shut_down() {
    for (count, has_anchor) in [(2, true), (3, false), (8, true)] {
        let group = start(count, has_anchor).await;
        let mut stopped = stop_all(&group, count).await;
        // The first one to stop has given up its vote. Of eight replicas, one is no member.
        group.on(0, async |_| stopped.sort_by_key(|process| process.app.status().is_some())).await;
        while stopped.len() > 1 {
            let Stopped { index, app, .. } = stopped.pop().unwrap();
            group.on(index, async |_| app.shutdown().await).await.unwrap();
            group.kill(index).await;
            stopped[0].check_locks(&group).await;
        }
        group.run_for(10 * SECOND).await;
        stopped[0].check_locks(&group).await;
    }
}

#[tokio::test]
async fn a_replica_that_is_stopped_before_it_has_joined_gets_its_locks() {
    let group = start(1, true).await;
    let index = group.open_replica(drains_for_ever).await.unwrap();
    let app = group.app(index).await;
    assert!(group.on(index, async |_| app.status()).await.is_none());
    group.on(index, async |_| app.stop()).await;
    group.run_for(10 * SECOND).await;
    group.on(index, async |_| app.lock("new").await.map(drop)).await.unwrap();
    assert!(!votes(&group, index).await);
}

#[tokio::test]
async fn a_replica_keeps_its_locks_if_its_member_is_removed_during_the_drain() {
    let group = start(4, false).await;
    let stopped = Stopped::new(&group, 0).await;
    group.run_for(5 * SECOND).await;
    let id = group.on(0, async |_| stopped.app.status()).await.unwrap().id;
    group.on(1, async |client| client.remove_member(id).await).await.unwrap();
    group.run_for(10 * SECOND).await;
    stopped.check_locks(&group).await;
    group.on(0, async |_| stopped.app.shutdown().await).await.unwrap();
}
