//! Tests of long leases under changes of the leader, of puts with a time to live below the
//! level of deadlines, and of comparisons of counts.

use futures::future::try_join_all;
use quorate::testing::Group;
use quorate::{Client, Compare, Event, KeyRange, LeaseId, Op, limits};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const MINUTE: Duration = Duration::from_secs(60);
/// The index of the process with the remote client.
const REMOTE: usize = 3;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Members that store no deadlines, as during an upgrade from 0.2, and a remote client.
async fn start_at_older_level(members: usize) -> Group {
    let group =
        Group::builder(members).node(|node| node.hold_format_level()).start().await.unwrap();
    group.add_client().await.unwrap();
    group
}

/// Three members at the newest format level, and a remote client.
async fn start() -> Group {
    let group = Group::start(3).await.unwrap();
    assert_eq!(group.add_client().await.unwrap(), REMOTE);
    group
}

async fn log_index(group: &Group) -> u64 {
    let leader = group.leader().await;
    group.on(leader, async |client| client.status().await.unwrap().last_index.unwrap()).await
}

async fn lease_of(client: &Client, key: &str) -> Option<LeaseId> {
    client.get(key).await.unwrap().expect("the key exists").lease
}

/// A key under a lease of a minute, which the remote client watches.
struct LeasedKey {
    lease: LeaseId,
    /// When the client has sent the grant or the last renewal.
    renewed: Instant,
    deleted: Arc<OnceLock<Instant>>,
}

impl LeasedKey {
    async fn new(group: &Group) -> Self {
        let make = async |client: Client| {
            let renewed = Instant::now();
            let lease = client.lease_grant(MINUTE).await.unwrap().id;
            client.put("key", "").lease(lease).await.unwrap();
            let mut watch = client.watch("key").await.unwrap();
            let deleted = Arc::new(OnceLock::new());
            let noted = Arc::clone(&deleted);
            tokio::spawn(async move {
                let changes = watch.recv().await.unwrap();
                assert!(matches!(changes.events[..], [Event::Delete { .. }]));
                noted.set(Instant::now())
            });
            Self { lease, renewed, deleted }
        };
        group.on(REMOTE, make).await
    }

    async fn renew(&mut self, group: &Group) {
        let renew = async |client: Client| {
            self.renewed = Instant::now();
            client.lease_keep_alive(self.lease).await.unwrap();
        };
        group.on(REMOTE, renew).await;
    }

    /// Calls `change` every five seconds until the key is deleted. Returns the key's life since its last renewal.
    async fn life_under(&self, group: &Group, mut change: impl AsyncFnMut(&Group)) -> Duration {
        for _ in 0..20 {
            let next = group.elapsed() + seconds(5);
            change(group).await;
            group.run_for(next.saturating_sub(group.elapsed())).await;
            if let Some(deleted) = self.deleted.get() {
                return *deleted - self.renewed;
            }
        }
        panic!("the lease does not expire");
    }
}

#[track_caller]
fn assert_within(life: Duration, least: u64, most: u64) {
    println!("the key has lived for {life:?}");
    assert!((seconds(least)..=seconds(most)).contains(&life), "the key has lived for {life:?}");
}

async fn kill_leader(group: &Group) {
    let old = group.leader().await;
    group.kill(old).await;
    assert_ne!(group.leader().await, old);
    group.restart(old).await.unwrap();
}

// Each election renews all leases: etcd-io/etcd#9888.
#[tokio::test]
async fn a_lease_of_60_s_expires_within_65_s_although_the_leader_is_killed_every_5_s() {
    let group = start().await;
    assert_within(LeasedKey::new(&group).await.life_under(&group, kill_leader).await, 60, 65);
}

#[tokio::test]
async fn a_lease_of_60_s_expires_within_65_s_although_the_leader_falls_silent_every_5_s() {
    let group = start().await;
    let pause = async |group: &Group| {
        let old = group.leader().await;
        group.pause(old).await;
        group.run_for(seconds(4)).await;
        assert_ne!(group.leader().await, old);
        group.resume(old).await;
    };
    // Read at the leader, because the watch may wait at a paused member.
    let key = LeasedKey::new(&group).await;
    let granted = group.elapsed();
    let exists = async || {
        group.on(group.leader().await, async |it| it.get("key").await.unwrap().is_some()).await
    };
    for round in 1..=11 {
        pause(&group).await;
        group.run_for((granted + seconds(5 * round)).saturating_sub(group.elapsed())).await;
    }
    pause(&group).await;
    assert!(exists().await, "after 59 s");
    // Only 15 heartbeats of an election count against the lease. Each election that takes longer delays its end by 2 s.
    while exists().await && group.elapsed() <= granted + seconds(65) {
        group.run_for(Duration::from_millis(100)).await;
    }
    assert_within(group.elapsed() - granted, 59, 65);
    group.run_until(|| key.deleted.get().is_some()).await;
    assert!(*key.deleted.get().unwrap() - key.renewed >= MINUTE);
}

#[tokio::test]
async fn a_lease_of_60_s_expires_within_65_s_although_the_leader_is_moved_every_5_s() {
    let group = start().await;
    let hand_over = async |group: &Group| {
        let next = (group.leader().await + 1) % 3;
        let take_over = async |it: Client| it.admin().move_leader(it.status().await?.id).await;
        group.on(next, take_over).await.unwrap();
    };
    assert_within(LeasedKey::new(&group).await.life_under(&group, hand_over).await, 60, 65);
}

#[tokio::test]
async fn a_lease_of_60_s_expires_within_65_s_although_the_leader_restarts_every_5_s() {
    let group = start().await;
    let restart = async |group: &Group| {
        let old = group.leader().await;
        group.shutdown(old).await;
        group.restart(old).await.unwrap();
    };
    assert_within(LeasedKey::new(&group).await.life_under(&group, restart).await, 60, 65);
}

// Checkpoints are lost in a restart, and the lease gets its full time again: etcd-io/etcd#17132.
#[tokio::test]
async fn a_lease_continues_its_time_after_a_restart_of_the_whole_group() {
    let group = start().await;
    let key = LeasedKey::new(&group).await;
    group.run_for(seconds(40)).await;
    for member in 0..3 {
        group.kill(member).await;
    }
    group.run_for(MINUTE).await;
    for member in 0..3 {
        group.restart(member).await.unwrap();
    }
    assert_within(key.life_under(&group, async |_| ()).await - MINUTE, 60, 66);
}

#[tokio::test]
async fn a_renewal_just_before_the_leader_is_killed_gives_the_lease_its_full_time() {
    let group = start().await;
    let mut key = LeasedKey::new(&group).await;
    group.run_for(seconds(50)).await;
    key.renew(&group).await;
    assert_within(key.life_under(&group, kill_leader).await, 60, 65);
}

#[tokio::test]
async fn steady_renewals_write_nothing_and_the_lease_still_expires_after_they_stop() {
    let group = start().await;
    let session = group.on(1, async |client| client.session(MINUTE).await.unwrap()).await;
    let mut key = LeasedKey::new(&group).await;
    let mut indexes = Vec::new();
    for _ in 0..6 {
        group.run_for(seconds(20)).await;
        key.renew(&group).await;
        indexes.push(log_index(&group).await);
    }
    assert_eq!(indexes[1], indexes[5], "{indexes:?}");
    group.on(1, async |_| session.close().await.unwrap()).await;
    assert_within(key.life_under(&group, kill_leader).await, 60, 65);
}

#[tokio::test]
async fn sessions_and_short_leases_cause_no_entries_even_after_a_change_of_the_leader() {
    let group = start().await;
    let open = async |client: Client| {
        client.lease_grant(seconds(29)).await.unwrap();
        client.session(MINUTE).await.unwrap()
    };
    let session = group.on(REMOTE, open).await;
    // A new group raises its level once.
    group.run_for(seconds(2)).await;
    let before = log_index(&group).await;
    group.run_for(seconds(18)).await;
    kill_leader(&group).await;
    group.run_for(seconds(25)).await;
    assert_eq!(log_index(&group).await, before + 1, "only the first entry of the new leader");
    group.on(REMOTE, async |_| session.close().await.unwrap()).await;
}

// Many leases that expire together slow the group: etcd-io/etcd#9360.
#[tokio::test]
async fn thousands_of_long_leases_share_their_entries_and_do_not_hold_up_writes() {
    let group = start().await;
    let leader = group.leader().await;
    let grant = async |client: Client| {
        let grants = (0..4000).map(|_| client.lease_grant(seconds(30)).into_future());
        try_join_all(grants).await.unwrap();
    };
    group.on(leader, grant).await;
    let before = log_index(&group).await;
    group.run_for(seconds(29)).await;
    let write = async |client: Client| {
        for _ in 0..30 {
            client.put("other", "").timeout(Duration::from_millis(200)).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(client.lease_list().await.unwrap(), []);
    };
    group.on(leader, write).await;
    let idle = log_index(&group).await;
    assert!(idle - before < 150, "{} entries", idle - before);
    group.run_for(seconds(10)).await;
    assert_eq!(log_index(&group).await, idle, "the ticks end with the last long lease");
}

#[tokio::test]
async fn at_the_older_level_keys_share_leases_and_live_their_time_and_at_most_a_tenth_more() {
    let group = start_at_older_level(3).await;
    let test = async |client: Client| {
        let client = client.namespace("shop/");
        let puts =
            (0..500).map(|it| client.put(format!("many/{it}"), "").ttl(MINUTE).into_future());
        try_join_all(puts).await.unwrap();
        assert_eq!(client.lease_list().await.unwrap().len(), 1);
        let lives = (0..40).map(async |number| {
            sleep(Duration::from_millis(500 * number)).await;
            let (key, time) = (format!("key/{number}"), seconds(20 + number % 3));
            let (mut watch, began) = (client.watch(&key[..]).await?, Instant::now());
            client.put(&key, "").ttl(time).await?;
            let lease = lease_of(&client, &key).await;
            while !matches!(watch.recv().await?.events.last(), Some(Event::Delete { .. })) {}
            let most = time + time / 10 + Duration::from_millis(300);
            assert!((time..most).contains(&began.elapsed()), "{time:?}: {:?}", began.elapsed());
            Ok::<_, quorate::Error>(lease)
        });
        let leases: std::collections::BTreeSet<_> =
            try_join_all(lives).await.unwrap().into_iter().collect();
        assert!(leases.len() <= 20, "{} leases", leases.len());
    };
    group.on(REMOTE, test).await;
}

#[tokio::test]
async fn a_put_with_a_ttl_takes_a_new_lease_after_the_shared_one_was_revoked() {
    let group = start_at_older_level(3).await;
    let test = async |client: Client| {
        client.put("a", "1").ttl(MINUTE).await.unwrap();
        let first = lease_of(&client, "a").await.unwrap();
        client.lease_revoke(first).await.unwrap();
        assert!(client.put_if_absent("a", "2").ttl(MINUTE).await.unwrap().is_some());
        let second = lease_of(&client, "a").await;
        assert!(second.is_some_and(|it| it != first));
        let (_, prev) = client.put("a", "3").ttl(MINUTE).prev().await.unwrap();
        assert_eq!(prev.unwrap().value, "2");
        let map = client.map::<u8>("");
        map.put_with_ttl("b", &1, MINUTE).await.unwrap();
        map.update("b", |_| Some(2)).await.unwrap();
        assert_eq!((lease_of(&client, "a").await, lease_of(&client, "b").await), (second, second));
        client.put("a", "4").await.unwrap();
        assert_eq!(lease_of(&client, "a").await, None);
    };
    group.on(1, test).await;
}

#[tokio::test]
async fn a_put_with_a_ttl_takes_a_new_lease_if_the_shared_one_is_full() {
    let group = start_at_older_level(1).await;
    let test = async |client: Client| {
        let hour = MINUTE * 60;
        client.put("first", "").ttl(hour).await.unwrap();
        let full = lease_of(&client, "first").await.unwrap();
        let numbers: Vec<_> = (1..limits::LEASE_KEYS_MAX).collect();
        let fill = numbers.chunks(limits::TXN_OPERATIONS_MAX).map(|numbers| {
            let puts = numbers.iter().map(|it| Op::put(it.to_string(), "").lease(full));
            puts.fold(client.txn(), |txn, put| txn.then(put)).into_future()
        });
        try_join_all(fill).await.unwrap();
        client.put("last", "").ttl(hour).await.unwrap();
        assert!(lease_of(&client, "last").await.is_some_and(|it| it != full));
    };
    group.on(0, test).await;
}

#[tokio::test]
async fn at_the_older_level_a_short_ttl_is_raised_and_a_moment_is_refused() {
    let group = start_at_older_level(1).await;
    let test = async |client: Client| {
        let moment = client.put("a", "").expiry(client.system_time() + MINUTE).await;
        assert_eq!(*moment.unwrap_err().reason(), quorate::Reason::DeadlinesNotSupported);
        client.put("a", "").ttl(Duration::from_millis(1)).await.unwrap();
        client.put("b", "").ttl(seconds(1)).await.unwrap();
        assert_eq!(lease_of(&client, "a").await, lease_of(&client, "b").await);
        sleep(seconds(3)).await;
        assert_eq!(client.range(..).await.unwrap().count, 2);
        sleep(seconds(1)).await;
        assert_eq!(client.range(..).await.unwrap().count, 0);
    };
    group.on(0, test).await;
}

#[tokio::test]
async fn concurrent_writes_that_compare_a_count_fill_a_range_exactly_in_a_new_group() {
    let group = Group::start(3).await.unwrap();
    let test = async |root: Client| {
        let (client, seats) = (root.namespace("hall/"), || KeyRange::prefix("seats/"));
        root.put("seats/outside", "").await.unwrap();
        let take = |number| {
            let has_room = Compare::count(seats()).below(5u64);
            client.txn().when(has_room).then(Op::put(format!("seats/{number}"), "")).into_future()
        };
        let outcomes = try_join_all((0..20).map(take)).await.unwrap();
        assert_eq!(outcomes.iter().filter(|it| it.succeeded).count(), 5);
        for (compare, holds) in [
            (Compare::count(seats()).equals(5u64), true),
            (Compare::count(seats()).differs(5u64), false),
            (Compare::count(seats()).above(4u64), true),
            (Compare::count(seats()).above(u64::MAX), false),
            (Compare::count("missing").equals(0u64), true),
        ] {
            assert_eq!(client.txn().when(compare).await.unwrap().succeeded, holds);
        }
    };
    group.on(1, test).await;
}
