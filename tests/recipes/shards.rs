//! Tests of shards. In each test, the work itself checks that its shard has no second owner, and that tokens rise.

use crate::kit::*;
use quorate::recipes::shards::shard_of;
use quorate::recipes::{Shard, Shards};
use quorate::testing::Group;
use quorate::{Client, KeyRange, Node, Op, Reason, Result};
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

const SETTLE: Duration = Duration::from_millis(500);

/// What the work of all processes has seen.
#[derive(Clone, Default)]
struct Owners(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// For each shard whose work runs: its process.
    working: BTreeMap<u32, (usize, Arc<Shard>)>,
    /// For each shard: its last token, and how often its work has started.
    starts: BTreeMap<u32, (u64, u32)>,
    /// A process whose work cannot end, although its session is lost.
    paused: Option<usize>,
    /// How long the work takes to stop.
    stop_takes: Duration,
}

struct Working(Owners, Arc<Shard>);

impl Drop for Working {
    fn drop(&mut self) {
        let working = &mut self.0.seen().working;
        if working.get(&self.1.index()).is_some_and(|it| Arc::ptr_eq(&it.1, &self.1)) {
            working.remove(&self.1.index());
        }
    }
}

impl Owners {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(|it| it.into_inner())
    }

    async fn work(&self, process: usize, shard: Arc<Shard>) -> Result<()> {
        let _working = {
            let mut seen = self.seen();
            let other = seen.working.insert(shard.index(), (process, shard.clone())).map(|it| it.0);
            assert!(
                other.is_none() || other == seen.paused,
                "{other:?} and {process} own {}",
                shard.index()
            );
            let (token, starts) = seen.starts.entry(shard.index()).or_default();
            assert!(*token < shard.token().get());
            (*token, *starts) = (shard.token().get(), *starts + 1);
            Working(self.clone(), shard.clone())
        };
        shard.stop_requested().await;
        let stop_takes = self.seen().stop_takes;
        sleep(stop_takes).await;
        Ok(())
    }

    /// The number of shards of each process that has any.
    fn loads(&self) -> Vec<(usize, usize)> {
        let mut loads = BTreeMap::new();
        self.seen().working.values().for_each(|it| *loads.entry(it.0).or_default() += 1);
        loads.into_iter().collect()
    }

    fn one_of(&self, process: usize) -> Arc<Shard> {
        self.seen().working.values().find(|it| it.0 == process).unwrap().1.clone()
    }

    fn moves_max(&self) -> u32 {
        self.seen().starts.values().map(|it| it.1 - 1).max().unwrap()
    }
}

struct Fleet {
    group: Group,
    owners: Owners,
    count: u32,
    ttl: Duration,
    draining: watch::Sender<Vec<usize>>,
}

impl Fleet {
    fn new(group: Group, count: u32) -> Self {
        Self {
            group,
            owners: Owners::default(),
            count,
            ttl: TTL,
            draining: watch::Sender::default(),
        }
    }

    /// The processes from 1 to `size`, with four shards each.
    async fn settled(size: usize) -> Self {
        let fleet = Self::new(with_clients(0).await, 4 * size as u32);
        for _ in 0..size {
            fleet.add().await;
        }
        fleet.until(&Vec::from_iter((1..=size).map(|it| (it, 4)))).await;
        fleet
    }

    async fn add(&self) -> usize {
        let process = self.group.add_client().await.unwrap();
        self.join(process, |it| it).await;
        process
    }

    async fn join(&self, process: usize, options: fn(Shards) -> Shards) {
        let (owners, count, ttl, mut draining) =
            (self.owners.clone(), self.count, self.ttl, self.draining.subscribe());
        let service = async move |client: Client| {
            let session = client.session(ttl).await?;
            let shards = options(
                session.shards("orders", count).settle_after(SETTLE).stop_within(2 * SECOND),
            );
            let drain = draining.wait_for(|it| it.contains(&process));
            shards
                .own_until(process.to_string(), drain, async |it| owners.work(process, it).await)
                .await?;
            assert!(owners.loads().iter().all(|it| it.0 != process));
            pending().await // keeps the session, so that its end cannot be what frees the shards
        };
        self.group.spawn(process, service).await;
    }

    fn drain(&self, process: usize) {
        self.draining.send_modify(|it| it.push(process));
    }

    /// Returns how long it has taken.
    async fn until(&self, loads: &[(usize, usize)]) -> Duration {
        let began = self.group.elapsed();
        self.group.run_until(|| self.owners.loads() == loads).await;
        self.group.elapsed() - began
    }

    async fn delete(&self, prefix: &str) {
        let range = KeyRange::prefix(format!("quorate/shards/orders/{prefix}"));
        assert!(self.group.on(0, async |it| it.delete(range).await).await.unwrap() > 0);
    }
}

#[tokio::test]
async fn shards_follow_the_weights_and_any_client_finds_their_owners() {
    let fleet = Fleet::new(with_clients(2).await, 400);
    let lookup = fleet.group.on(0, async |it| it.shard_owners("orders").await).await.unwrap();
    assert_eq!((lookup.count(), lookup.owner_of("a")), (None, None));
    fleet.join(1, |it| it).await;
    fleet.join(2, |it| it.weight(3)).await;
    fleet.until(&[(1, 100), (2, 300)]).await;
    fleet.group.run_for(MOMENT).await;

    let status = fleet
        .group
        .on(0, async |it| it.admin().shard_status("orders").await)
        .await
        .unwrap()
        .unwrap();
    assert_eq!((status.count, status.processes[1].weight, lookup.owner(400)), (400, 3, None));
    for key in (0..100).map(|it| format!("customer-{it}")) {
        let (process, shard) = fleet.owners.seen().working[&shard_of(&key, 400)].clone();
        assert!(shard.contains(&key));
        assert_eq!(lookup.owner_of(&key), Some(process.to_string()));
        assert_eq!(status.processes[process - 1].shards[&shard.index()], shard.token());
    }
    let quiet = revision(&fleet.group).await;
    fleet.group.run_for(3 * SECOND).await;
    assert_eq!(revision(&fleet.group).await, quiet);
}

#[tokio::test]
async fn the_shards_of_each_killed_member_work_again_within_its_time_to_live_and_half_a_second() {
    // One of the three leads the Raft group, and one is the oldest process, which usually writes the plan.
    let fleet = Fleet::new(Group::start(3).await.unwrap(), 12);
    for process in 0..3 {
        fleet.join(process, |it| it).await;
    }
    for round in 0..4 {
        fleet.until(&[(0, 4), (1, 4), (2, 4)]).await;
        fleet.group.run_for(SECOND + MOMENT * round as u32).await;
        let killed = if round < 3 { round } else { fleet.group.leader().await };
        fleet.group.kill(killed).await;
        let took =
            fleet.until(&Vec::from_iter((0..3).filter(|it| *it != killed).map(|it| (it, 6)))).await;
        println!(
            "with a time to live of {TTL:?}, the shards of a killed member work after {took:?}"
        );
        assert!(took <= TTL + SECOND / 2, "{took:?}");
        fleet.group.restart(killed).await.unwrap();
    }
}

#[tokio::test]
async fn a_rolling_update_of_ten_processes_moves_each_shard_at_most_twice() {
    for (starts_first, pause, moves_max) in
        [(true, MOMENT / 2, 1), (true, SETTLE + MOMENT, 2), (false, MOMENT / 2, 2)]
    {
        let fleet = Fleet::new(with_clients(0).await, 64);
        for _ in 0..10 {
            fleet.add().await;
        }
        fleet.group.run_until(|| fleet.owners.seen().working.len() == 64).await;
        for old in 1..=10 {
            for is_start in [starts_first, !starts_first] {
                if is_start {
                    fleet.add().await;
                } else {
                    fleet.drain(old);
                }
                fleet.group.run_for(pause).await;
                // The planner may balance after each step, but not between a quick start and its stop.
                if !is_start && moves_max == 1 {
                    fleet.group.run_for(SETTLE).await;
                }
            }
            fleet.group.kill(old).await;
        }
        fleet.group.run_for(SECOND).await;
        let loads = fleet.owners.loads();
        assert!(
            loads.len() == 10 && loads.iter().all(|it| matches!(it, (11.., 6 | 7))),
            "{loads:?}"
        );
        // One move means that no shard went to a process that stopped later.
        assert_eq!(
            (loads.iter().map(|it| it.1).sum::<usize>(), fleet.owners.moves_max()),
            (64, moves_max)
        );
    }
}

#[tokio::test]
async fn the_first_process_after_a_stop_of_all_does_not_get_all_shards() {
    let fleet = Fleet::settled(3).await;
    (1..=3).for_each(|it| fleet.drain(it));
    fleet.group.run_for(SECOND).await;
    fleet.owners.seen().starts.clear();
    for _ in 0..3 {
        fleet.add().await;
        fleet.group.run_for(MOMENT).await;
    }
    fleet.until(&[(4, 4), (5, 4), (6, 4)]).await;
    assert_eq!(fleet.owners.moves_max(), 0);
}

#[tokio::test]
async fn a_process_that_keeps_restarting_does_not_prevent_the_first_plan() {
    let fleet = Fleet::new(with_clients(0).await, 8);
    let (_, looping) = (fleet.add().await, fleet.add().await);
    while fleet.owners.loads().is_empty() {
        assert!(fleet.group.elapsed() < 10 * SETTLE);
        fleet.group.shutdown(looping).await;
        fleet.group.restart(looping).await.unwrap();
        fleet.group.run_for(MOMENT).await;
    }
}

#[tokio::test]
async fn an_owner_that_is_cut_off_stops_before_the_next_begins_and_later_takes_part_again() {
    let fleet = Fleet::settled(2).await;
    fleet.owners.seen().stop_takes = SECOND;
    fleet.group.isolate(1).await;
    fleet.until(&[(2, 8)]).await;
    fleet.group.heal().await;
    fleet.until(&[(1, 4), (2, 4)]).await;
}

#[tokio::test]
async fn a_paused_owner_is_fenced() {
    let fleet = Fleet::settled(2).await;
    let stale = fleet.owners.one_of(1);
    fleet.owners.seen().paused = Some(1);
    fleet.group.pause(1).await;
    fleet.until(&[(2, 8)]).await;
    fleet.group.resume(1).await;
    let write = async |client: Client| {
        assert!(stale.is_stop_requested());
        client.txn().when(stale.held()).then(Op::put("k", "")).await
    };
    assert!(!fleet.group.on(1, write).await.unwrap().succeeded);
}

#[tokio::test]
async fn a_process_that_restarts_within_its_time_to_live_works_again_with_new_tokens() {
    let fleet = Fleet::settled(2).await;
    fleet.group.restart(1).await.unwrap();
    assert!(fleet.until(&[(1, 4), (2, 4)]).await <= TTL + SECOND / 2);
}

#[tokio::test]
async fn a_hand_over_ends_although_its_owner_dies_or_ignores_the_request_to_stop() {
    for dies in [true, false] {
        let fleet = Fleet::settled(2).await;
        let shard = fleet.owners.one_of(1);
        fleet.owners.seen().stop_takes = 1000 * SECOND;
        fleet.drain(1);
        fleet.group.run_for(SECOND).await;
        assert_eq!(fleet.owners.loads(), [(1, 4), (2, 4)]);
        if dies {
            fleet.group.kill(1).await;
        }
        assert!(fleet.until(&[(2, 8)]).await < if dies { TTL } else { SECOND } + MOMENT);
        fleet.group.on(0, async |_| shard.lost().await).await;
    }
}

#[tokio::test]
async fn a_paused_planner_neither_delays_nor_overwrites_the_plan_of_another() {
    let fleet = Fleet::settled(3).await;
    fleet.group.pause(1).await;
    fleet.drain(3);
    assert!(fleet.until(&[(1, 4), (2, 6)]).await < MOMENT);
    let plan =
        async |client: Client| client.get("quorate/shards/orders/plan/shards").await.unwrap();
    let before = fleet.group.on(0, plan).await;
    fleet.group.resume(1).await;
    fleet.until(&[(1, 6), (2, 6)]).await;
    fleet.group.run_for(SECOND).await;
    assert_eq!(fleet.group.on(0, plan).await, before);
}

#[tokio::test]
async fn a_process_that_has_missed_a_plan_keeps_its_shards_until_it_lets_go() {
    let mut fleet = Fleet::new(with_clients(0).await, 8);
    fleet.ttl = 60 * SECOND;
    fleet.add().await;
    fleet.until(&[(1, 8)]).await;
    fleet.group.isolate(1).await;
    fleet.add().await;
    fleet.group.run_for(2 * SECOND).await;
    assert_eq!(fleet.owners.loads(), [(1, 8)]);

    // The second process now misses the deletions, which are compacted before it watches again.
    fleet.group.heal().await;
    fleet.group.pause(2).await;
    fleet.group.restart(0).await.unwrap();
    fleet.until(&[(1, 4)]).await;
    fleet.group.run_for(SECOND).await;
    fleet.group.on(0, compact).await;
    fleet.group.resume(2).await;
    assert!(fleet.until(&[(1, 4), (2, 4)]).await < 5 * SECOND);
}

#[tokio::test]
async fn the_shards_get_owners_again_after_an_operator_has_deleted_or_damaged_keys() {
    let fleet = Fleet::settled(2).await;
    for step in ["owner/0", "plan/shards", "plan/process/", "", "damage", "force out"] {
        let shard = fleet.owners.one_of(1);
        let operate = async |client: Client| match step {
            "damage" => client
                .put("quorate/shards/orders/plan/shards", r#"{"shares":{},"vacancies":[]}"#)
                .await
                .map(drop),
            _ => {
                client
                    .force_out(
                        client.admin().shard_status("orders").await?.unwrap().processes[0]
                            .lease
                            .unwrap(),
                    )
                    .await
            }
        };
        match step {
            "damage" | "force out" => fleet.group.on(0, operate).await.unwrap(),
            prefix => fleet.delete(prefix).await,
        }
        fleet.group.on(1, async |_| shard.lost().await).await;
        fleet.group.run_for(2 * SECOND).await;
        assert_eq!(fleet.owners.loads(), [(1, 4), (2, 4)], "{step}");
    }
}

#[tokio::test]
async fn another_count_or_a_bad_option_is_refused_and_changes_nothing() {
    let fleet = Fleet::settled(1).await;
    let (before, session) = (revision(&fleet.group).await, session(&fleet.group, 0, TTL).await);
    let cases = [
        (session.shards("orders", 5), "have the count 4, and this process asks for 5"),
        (session.shards("new", 0), "give 1 to 65536"),
        (session.shards("new", u32::MAX), "give 1 to 65536"),
        (session.shards("new", 1).weight(0), "the weight is 0"),
        (session.shards("new", 1).settle_after(Duration::MAX), "at most an hour"),
    ];
    for (shards, words) in cases {
        let owned = fleet.group.on(0, async |_| shards.own("x", async |_| Ok(())).await).await;
        assert_refused(&owned.unwrap_err(), words);
    }
    assert_eq!(revision(&fleet.group).await, before);
}

#[tokio::test]
async fn work_that_returns_starts_again_and_work_that_fails_drains_the_process() {
    let group = with_clients(0).await;
    let shards = session(&group, 0, TTL)
        .await
        .shards("orders", 2)
        .settle_after(Duration::ZERO)
        .stop_within(Duration::MAX);
    let (starts, has_stopped) = (Mutex::new(Vec::new()), Mutex::new(false));
    let work = async |shard: Arc<Shard>| {
        if shard.index() == 0 {
            shard.stop_requested().await;
            sleep(SECOND).await;
            *has_stopped.lock().unwrap() = true;
            return Ok(());
        }
        starts.lock().unwrap().push(Instant::now());
        if starts.lock().unwrap().len() < 3 { Ok(()) } else { Err("the disk is full") }
    };
    let error = group.on(0, async |_| shards.own("x", work).await).await.unwrap_err();
    assert_eq!(error.to_string(), "the disk is full");
    assert!(
        *has_stopped.lock().unwrap()
            && starts.lock().unwrap().windows(2).all(|it| it[1] - it[0] >= SECOND)
    );
    assert_eq!(count(&group, "quorate/shards/").await, 2, "only the count and the plan stay");
}

#[tokio::test]
async fn dropping_the_future_at_any_moment_or_closing_the_session_frees_the_shards() {
    let group = with_clients(1).await;
    let session = session(&group, 1, TTL).await;
    let shards = session.shards("orders", 3).settle_after(Duration::ZERO);
    for millis in (0..60).rev().step_by(2) {
        let own = shards.own("x", async |_| pending::<Result<()>>().await);
        group
            .on(1, async |_| tokio::time::timeout(Duration::from_millis(millis), own).await)
            .await
            .unwrap_err();
        group.run_for(MOMENT).await;
        assert_eq!(count(&group, "quorate/shards/").await, 2, "after {millis} ms");
    }
    let own = async move { shards.own("x", async move |_| pending::<Result<()>>().await).await };
    let task = begin(&group, 1, own).await;
    group.on(1, async |_| session.close().await).await.unwrap();
    assert_eq!(*finish(&group, task).await.unwrap_err().reason(), Reason::SessionLost);
}

/// Three real members and 100 clients with connections of their own, on loopback and in real time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement, which `make measure ONLY=shards` runs"]
async fn ten_thousand_shards_settle_on_a_hundred_processes() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = quorate_test_kit::free_addresses(3);
    let start = |it: &String| Node::builder(dir.path().join(it)).listen(it).form(addresses.clone());
    let nodes = futures::future::try_join_all(addresses.iter().map(start)).await.unwrap();
    nodes[0].ready().await.unwrap();
    for (name, first_count) in [("together", 100), ("after one", 1), ("after fifty", 50)] {
        let (owners, mut tasks) = (Owners::default(), tokio::task::JoinSet::new());
        let before = nodes[0].status();
        for process in 0..100 {
            while process == first_count && owners.seen().working.len() < 10_000 {
                sleep(MOMENT).await;
            }
            let client = Client::connect([addresses[process % 3].clone()]).await.unwrap();
            let (shards, owners) =
                (client.session(10 * SECOND).await.unwrap().shards(name, 10_000), owners.clone());
            tasks.spawn(async move {
                shards.own("x", async move |it| owners.work(process, it).await).await
            });
        }
        let joined = Instant::now();
        while owners.loads() != Vec::from_iter((0..100).map(|it| (it, 100))) {
            assert!(joined.elapsed() < 60 * SECOND && tasks.try_join_next().is_none());
            sleep(Duration::from_millis(50)).await;
        }
        let (took, after) = (joined.elapsed(), nodes[0].status());
        let (revisions, entries) = (
            after.revision.get() - before.revision.get(),
            after.applied_index.unwrap() - before.applied_index.unwrap(),
        );
        println!(
            "100 processes join {name}: settled after {took:.2?}, with {revisions} revisions in {entries} log entries"
        );
        assert!(revisions <= 1000);
        tasks.shutdown().await;
        while !nodes[0].client().lease_list().without_keys().await.unwrap().is_empty() {
            sleep(MOMENT).await;
        }
    }
}

#[tokio::test]
async fn a_solo_service_plans_its_shards_without_waiting_for_other_processes() {
    let app = quorate::testing::app().await.unwrap();
    let (begun, mut shards) = tokio::sync::mpsc::unbounded_channel();
    app.spawn_shards("tenants", 16, begun, async |begun, shard| {
        begun.send(shard.index())?;
        shard.stop_requested().await;
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(())
    });
    // Other services wait three seconds for the first plan.
    let first = tokio::time::timeout(Duration::from_millis(2900), shards.recv()).await;
    assert!(first.unwrap().is_some());
    app.shutdown().await.unwrap();
}
