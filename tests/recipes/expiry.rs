//! Keys with a deadline: when they end, what keeps the deadline, and which clocks count.

use crate::anchor::{self, serve};
use crate::kit::*;
use quorate::admin::{Alarm, Backup};
use quorate::testing::{Group, MemoryAnchor};
use quorate::{Client, Compare, Event, Expiry, KeyRange, Node, Op, Reason, Result, limits};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, interval, sleep};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const MILLISECOND: Duration = Duration::from_millis(1);

fn in_2100() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(4_102_444_800_250)
}

async fn deadline_of(client: &Client, key: &str) -> Option<SystemTime> {
    client.get(key).await.unwrap().expect("the key exists").expires_at
}

async fn put_for(group: &Group, process: usize, key: &str, time: Duration) {
    group.on(process, async |client| client.put(key, "").ttl(time).await).await.unwrap();
}

/// The members whose clocks the leader reports.
async fn wrong_clocks(group: &Group) -> usize {
    let status = group.on(group.leader().await, async |client| client.status().await).await;
    let alarms = status.unwrap().alarms;
    alarms.iter().filter(|alarm| matches!(alarm, Alarm::WrongClock { .. })).count()
}

#[tokio::test]
async fn a_key_ends_at_its_deadline_for_reads_writes_and_watches_of_each_client() {
    let group = Group::start(3).await.unwrap();
    let remote = group.add_client().await.unwrap();
    let test = async |client: Client| {
        let client = client.namespace("shop/");
        for time in [70 * MILLISECOND, SECOND, 30 * SECOND] {
            let mut watch = client.watch("code").await?;
            let began = Instant::now();
            client.put("code", "492817").ttl(time).await?;
            let written = Instant::now();
            while !matches!(watch.recv().await?.events.last(), Some(Event::Delete { .. })) {}
            assert!(began.elapsed() + 5 * MILLISECOND >= time, "{:?}", began.elapsed());
            assert!(written.elapsed() < time + 50 * MILLISECOND, "{:?}", written.elapsed());
        }
        // Each of these requests arrives before the leader has deleted the key.
        let expire = async || client.put("code", "").expiry(UNIX_EPOCH).await;
        expire().await?;
        assert_eq!(client.get("code").await?, None);
        expire().await?;
        assert_eq!(client.range(..).await?.count, 0);
        expire().await?;
        assert_eq!(client.delete("code").await?, 0);
        expire().await?;
        assert!(client.put_if_absent("code", "").await?.is_some());
        expire().await?;
        let kept = client.put("code", "").expiry(Expiry::Keep).await;
        assert_eq!(*kept.unwrap_err().reason(), Reason::KeyNotFound);
        assert_eq!(client.lease_list().await?, []);
        Result::<()>::Ok(())
    };
    for process in [0, 1, 2, remote] {
        group.on(process, test).await.unwrap();
    }
}

#[tokio::test]
async fn the_rate_limiter_of_the_manual_is_right_with_a_window_of_one_second() {
    let group = with_clients(1).await;
    let refused_of_50 = async |client: Client, pause: Duration| {
        let requests = client.map::<u32>(format!("{pause:?}/")).ttl(SECOND);
        let mut ticks = interval(pause);
        let mut refused = 0;
        for _ in 0..50 {
            ticks.tick().await;
            let count = requests.update("ann", |count| Some(count.unwrap_or(0) + 1)).await;
            refused += u32::from(count.unwrap() > Some(10));
        }
        refused
    };
    for process in [0, 1] {
        // At 70 ms a window has 15 requests, so three full windows refuse five each.
        for (pause, expected) in [(200, 0), (70, 15)] {
            let run = async |client| refused_of_50(client, pause * MILLISECOND).await;
            assert_eq!(group.on(process, run).await, expected, "one each {pause} ms");
        }
        group.run_for(SECOND).await;
    }
}

#[tokio::test]
async fn each_write_can_set_or_keep_a_deadline_and_a_plain_put_removes_it() {
    let group = with_clients(1).await;
    let test = async |client: Client| {
        let end = Some(in_2100());
        let rounded_down = in_2100() + Duration::from_micros(999);
        let create = client.txn().when(Compare::absent("a"));
        _ = create.then(Op::put("a", "1").expiry(rounded_down)).await?;
        client.put("a", "2").expiry(Expiry::Keep).await?;
        _ = client.txn().then(Op::put("a", "3").keep_deadline()).await?;
        let keep = client.transact(async |tx| {
            tx.put("a", "4");
            tx.set_expiry("a", Expiry::Keep).await
        });
        assert!(keep.await?);
        let numbers = client.map::<u32>("");
        let mirror = numbers.mirror().await?;
        let (_, revision) = numbers.update("a", |it| Some(it? + 1)).with_revision().await?;
        let entry = numbers.entry("a").await?.unwrap();
        assert_eq!((entry.value, entry.expires_at), (5, end));
        mirror.wait_for(revision).await?;
        assert_eq!(mirror.entry("a")?.unwrap().expires_at, end);

        numbers.set_ttl("a", 30 * 24 * HOUR).await?;
        let left = numbers.time_to_live("a").await?.unwrap();
        assert!((30 * 24 * HOUR - SECOND..=30 * 24 * HOUR).contains(&left), "{left:?}");
        numbers.put_with_expiry("a", &6, SECOND).await?;
        let (_, before) = client.put("a", "7").prev().await?;
        assert!(before.unwrap().expires_at.is_some());
        sleep(2 * SECOND).await;
        assert_eq!(deadline_of(&client, "a").await, None);
        Result::<()>::Ok(())
    };
    group.on(1, test).await.unwrap();
}

#[tokio::test]
async fn a_bad_deadline_gets_a_clear_error_and_writes_nothing() {
    let group = Group::start(1).await.unwrap();
    let test = async |client: Client| {
        let put = || client.put("key", "");
        for (put, words) in [
            (put().ttl(Duration::ZERO), "is zero"),
            (put().ttl(Duration::MAX), "longer than 100 years"),
            (put().expiry(in_2100() + 100 * limits::TTL_MAX), "longer than 100 years"),
            (put().ttl(MINUTE).lease(7.into()), "leave out `lease`"),
            (put().ignore_lease().ttl(MINUTE), "leave out `lease`"),
            (client.put("", "").ttl(MINUTE), "at least one byte"),
        ] {
            assert_refused(&put.await.unwrap_err(), words);
        }
        assert_eq!(client.range(..).await.unwrap().count, 0);
        put().ttl(limits::TTL_MAX).await.unwrap();
    };
    group.on(0, test).await;
}

#[tokio::test]
async fn a_setting_keeps_its_deadline_in_an_update_and_a_whole_value_has_to_say_so() {
    let group = with_clients(1).await;
    let test = async |client: Client| {
        let limit = client.config_with("limit", 20_u32).await?;
        let first = limit.set(&1).await?;
        sleep(3 * SECOND).await; // until the history has it
        limit.with_expiry(MINUTE).set(&5000).await?;
        let deadline = deadline_of(&client, "limit").await;
        limit.update(|value| *value += 1).await?;
        let revision = client.get("limit").await?.unwrap().mod_revision;
        for refused in [
            limit.set(&2).await.map(drop),
            limit.replace(&2).await.map(drop),
            limit.set_if(&2, revision).await.map(drop),
            limit.rollback(first).await.map(drop),
        ] {
            assert_eq!(*refused.unwrap_err().reason(), Reason::KeyExpires);
        }
        limit.with_expiry(Expiry::Keep).replace(&4000).await?;
        assert!(deadline.is_some() && deadline_of(&client, "limit").await == deadline);
        sleep(MINUTE + SECOND).await;
        assert_eq!(*limit.get(), 20);
        limit.with_expiry(MINUTE).set(&3).await?;
        limit.with_expiry(Expiry::Never).set(&3).await?;
        assert_eq!(deadline_of(&client, "limit").await, None);
        Result::<()>::Ok(())
    };
    group.on(1, test).await.unwrap();
}

#[tokio::test]
async fn time_passes_during_an_outage_and_the_first_request_sees_no_expired_key() {
    for members in [1, 3] {
        let group = Group::start(members).await.unwrap();
        let fill = async |client: Client| {
            for first in (0..5000).step_by(100) {
                let puts = (first..first + 100).map(|it| Op::put(format!("code/{it}"), ""));
                _ = puts.fold(client.txn(), |txn, put| txn.then(put.ttl(30 * SECOND))).await?;
            }
            client.put("trial", "").ttl(HOUR).await
        };
        group.on(0, fill).await.unwrap();
        for member in 0..members {
            group.kill(member).await;
        }
        group.run_for(45 * SECOND).await;
        for member in 0..members {
            group.restart(member).await.unwrap();
        }
        let first_requests = async |client: Client| {
            let write = client.put_if_absent("code/4999", "").into_future();
            tokio::try_join!(client.get("code/4998").into_future(), write)
        };
        let (read, written) = group.on(members - 1, first_requests).await.unwrap();
        assert!(read.is_none() && written.is_some());
        assert_eq!(count(&group, "").await, 2);
    }
}

#[tokio::test]
async fn an_anchor_and_a_backup_keep_the_deadlines() {
    let group = anchor::start(1, &MemoryAnchor::default()).await.unwrap();
    let mut bytes = Vec::new();
    let write = async |client: Client| {
        client.put("k/trial", "").expiry(in_2100()).await?;
        client.put("k/past", "").expiry(SystemTime::now() + 20 * SECOND).await?;
        client.backup(&mut bytes).await
    };
    group.on(0, write).await.unwrap();
    group.kill(0).await;
    group.run_for(MINUTE).await;
    let next = group.add_replica(serve).await.unwrap();
    let read = async |client: Client| client.range(KeyRange::prefix("k/")).await.unwrap().entries;
    let entries = group.on(next, read).await;
    assert_eq!(Vec::from_iter(entries.iter().map(|it| it.expires_at)), [Some(in_2100())]);

    let dir = tempfile::tempdir().unwrap();
    let [file, restored] = ["backup", "restored"].map(|name| dir.path().join(name));
    std::fs::write(&file, bytes).unwrap();
    Backup::restore(&file, &restored).await.unwrap();
    let node = Node::builder(restored).solo().await.unwrap();
    assert_eq!(deadline_of(&node.client(), "k/trial").await, Some(in_2100()));
    node.client().put("k/new", "").ttl(MILLISECOND).await.unwrap();
}

#[tokio::test]
async fn an_anchor_names_the_leases_that_take_its_room() {
    let group = anchor::start(1, &MemoryAnchor::default()).await.unwrap();
    let grant = async |client: Client| {
        client.put("hosts/a", "seen").await?;
        let grants = (0..2000).map(|_| client.lease_grant(HOUR).into_future());
        futures::future::try_join_all(grants).await?;
        sleep(MINUTE).await;
        client.anchor_status().await
    };
    let usage = group.on(0, grant).await.unwrap().unwrap().usage.unwrap().to_string();
    assert!(usage.contains("most of it in leases"), "{usage}");
}

#[tokio::test]
async fn the_jump_of_one_clock_deletes_nothing_delays_nothing_and_raises_an_alarm() {
    for (members, is_forward) in [1, 2, 3].into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let group = Group::start(members).await.unwrap();
        let leader = group.leader().await;
        put_for(&group, leader, "before", MINUTE).await;
        let now = group.on(leader, async |client| client.system_time()).await;
        group.set_clock(leader, if is_forward { now + HOUR } else { now - HOUR }).await;
        put_for(&group, leader, "after", MINUTE).await;
        group.run_for(10 * SECOND).await;
        assert_eq!(wrong_clocks(&group).await, 1);
        if members > 1 {
            let take_over = async |it: Client| it.admin().move_leader(it.status().await?.id).await;
            group.on((leader + 1) % members, take_over).await.unwrap();
        }
        group.run_for(45 * SECOND).await;
        assert_eq!(count(&group, "").await, 2, "{members} members, forward: {is_forward}");
        group.run_for(6 * SECOND).await;
        assert_eq!(count(&group, "").await, 0, "{members} members, forward: {is_forward}");
    }
}

#[tokio::test]
async fn a_jump_counts_once_a_second_voter_confirms_it() {
    let group = Group::start(3).await.unwrap();
    put_for(&group, 0, "key", MINUTE).await;
    put_for(&group, 0, "far", 2 * HOUR).await;
    let later = group.on(0, async |client| client.system_time()).await + HOUR;
    for member in [0, 1] {
        group.set_clock(member, later).await;
    }
    group.run_for(5 * SECOND).await;
    assert_eq!(count(&group, "").await, 1);
    assert_eq!(wrong_clocks(&group).await, 1, "now the third clock is the wrong one");
}

#[tokio::test]
async fn an_idle_group_with_far_deadlines_writes_nothing_and_raises_no_alarm() {
    let group = Group::builder(3).node(|node| node.keep_all_history()).start().await.unwrap();
    put_for(&group, 0, "key", HOUR).await;
    let leader = group.leader().await;
    let index = async || group.on(leader, async |it| it.status().await.unwrap().last_index).await;
    let before = index().await;
    group.run_for(2 * MINUTE).await;
    assert_eq!((index().await, wrong_clocks(&group).await), (before, 0));
}
