//! Tests of instances with a health signal, and of consumers that fall back to all instances.

use futures::{FutureExt, StreamExt};
use quorate::recipes::{Mirror, Registration};
use quorate::testing::Group;
use quorate::{Client, ErrorKind, Event, KeyRange, Session};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tower::discover::Change;

const TTL: Duration = Duration::from_secs(5);
/// Long enough for the next write of a signal, and for the consumers to see it.
const SETTLE: Duration = Duration::from_millis(1500);
const NONE: [&str; 0] = [];

struct Instance {
    session: Session,
    health: watch::Sender<bool>,
    registration: Registration,
}

async fn register(client: &Client, name: &str, is_serving: bool) -> Instance {
    let session = client.session(TTL).await.unwrap();
    let (health, signal) = watch::channel(is_serving);
    let registration = session.register_with_health("mail", &name, signal).await.unwrap();
    Instance { session, health, registration }
}

/// The lists of `discover` and of `discover_or_all`.
async fn discover(client: Client) -> (Mirror<String>, Mirror<String>) {
    (client.discover("mail").await.unwrap(), client.discover_or_all("mail").await.unwrap())
}

fn names(mirror: &Mirror<String>) -> Vec<String> {
    let mut names: Vec<_> = mirror.snapshot().values().map(ToString::to_string).collect();
    names.sort();
    names
}

/// The keys of all services after each revision that has changed one, as `+value` if it serves, and else as `-value`.
async fn history(client: Client) -> Vec<String> {
    let end = client.put("quorate/service~end", "").await.unwrap();
    let first = client.status().await.unwrap().compact_revision;
    let watch = client.watch(KeyRange::prefix("quorate/service")).from(first);
    let (mut watch, mut keys, mut states) = (watch.await.unwrap(), BTreeMap::new(), Vec::new());
    loop {
        let changes = watch.recv().await.unwrap();
        if changes.revision == end {
            return states;
        }
        for event in changes.events {
            match event {
                Event::Put { kv, .. } => {
                    let sign = if kv.key.starts_with(b"quorate/service/") { '+' } else { '-' };
                    let value: String = serde_json::from_slice(&kv.value).unwrap();
                    keys.insert(kv.key, format!("{sign}{value}"))
                }
                deleted => keys.remove(deleted.key()),
            };
        }
        states.push(keys.values().cloned().collect::<Vec<_>>().join(" "));
    }
}

#[tokio::test]
async fn an_instance_is_listed_only_while_it_serves_and_keeps_its_updates() {
    let group = Group::start(1).await.unwrap();
    let run = async |client: Client| {
        let (serving, _) = discover(client.clone()).await;
        let Instance { health, registration, .. } = register(&client, "a", false).await;
        registration.update(&"b").await.unwrap();
        sleep(SETTLE).await;
        assert_eq!(names(&serving), NONE);
        health.send_replace(true);
        sleep(Duration::from_millis(200)).await;
        assert_eq!(
            *serving.get(registration.id()).unwrap().expect("a change is written at once"),
            "b"
        );
        registration.update(&"c").await.unwrap();
        // The same state again needs no write.
        health.send_replace(true);
        sleep(SETTLE).await;
        health.send_replace(false);
        sleep(SETTLE).await;
        assert_eq!(names(&serving), NONE);
        registration.leave().await.unwrap();
        history(client).await
    };
    assert_eq!(group.on(0, run).await, ["-a", "-b", "+b", "+c", "-c", ""]);
}

#[tokio::test]
async fn an_instance_whose_sender_is_dropped_does_not_serve_and_stays_registered() {
    let group = Group::start(1).await.unwrap();
    let run = async |client: Client| {
        let Instance { session, health, registration } = register(&client, "a", true).await;
        drop(health);
        sleep(SETTLE).await;
        let (_, signal) = watch::channel(true);
        let _late = session.register_with_health("mail", &"b", signal).await.unwrap();
        sleep(TTL).await;
        assert!(registration.ended().is_none());
        history(client).await
    };
    assert_eq!(group.on(0, run).await, ["+a", "-a", "-a -b"]);
}

#[tokio::test]
async fn a_flapping_signal_causes_one_write_a_second_and_its_last_state_arrives() {
    for last in [true, false] {
        let group = Group::start(1).await.unwrap();
        let run = async |client: Client| {
            let instance = register(&client, "a", true).await;
            for _ in 0..1000 {
                instance.health.send_modify(|it| *it = !*it);
                sleep(Duration::from_millis(10)).await;
            }
            instance.health.send_replace(last);
            sleep(SETTLE).await;
            history(client).await
        };
        let (began, states) = (group.elapsed(), group.on(0, run).await);
        let seconds = (group.elapsed() - began).as_secs() as usize;
        assert!((5..=seconds + 2).contains(&states.len()), "{states:?} in {seconds} s");
        assert_eq!(states.last().unwrap(), if last { "+a" } else { "-a" });
    }
}

#[tokio::test]
async fn updates_without_a_pause_neither_delay_a_move_nor_are_undone_by_it() {
    let group = Group::start(3).await.unwrap();
    let run = async |client: Client| {
        let instance = register(&client, "0", true).await;
        let (serving, _) = discover(client.clone()).await;
        let updates = async {
            for number in 1..u64::MAX {
                instance.registration.update(&number.to_string()).await.unwrap();
            }
        };
        let changes = async {
            for is_serving in [false, true] {
                instance.health.send_replace(is_serving);
                sleep(SETTLE).await;
                assert_eq!(names(&serving).len(), usize::from(is_serving));
            }
        };
        futures::future::select(updates.boxed(), changes.boxed()).await;
        history(client).await
    };
    let states = group.on(group.add_client().await.unwrap(), run).await;
    let numbers: Vec<u64> = states.iter().map(|it| it[1..].parse().expect(it)).collect();
    assert!(numbers.len() > 20 && numbers.is_sorted(), "{states:?}");
}

#[tokio::test]
async fn after_a_lost_session_an_instance_returns_with_its_present_health() {
    let group = Group::start(3).await.unwrap();
    let instance = group.on(0, async |client| register(&client, "a", false).await).await;
    group.lose_sessions(0).await;
    group.run_for(SETTLE).await;
    instance.health.send_replace(true);
    group.run_for(SETTLE).await;
    // The signal changes while the process is cut off, and its lease expires.
    group.isolate(0).await;
    instance.health.send_replace(false);
    group.run_for(TTL * 3).await;
    group.heal().await;
    group.run_for(TTL * 2).await;
    assert_eq!(group.on(1, history).await, ["-a", "", "-a", "+a", "", "-a"]);
}

#[tokio::test]
async fn a_change_during_a_short_outage_arrives_afterwards() {
    let group = Group::start(3).await.unwrap();
    let leader = group.leader().await;
    let other = (leader + 1) % 3;
    let instance = group.on(other, async |client| register(&client, "a", true).await).await;
    group.pause(leader).await;
    instance.health.send_replace(false);
    group.run_for(TTL * 2).await;
    let mut states = group.on(other, history).await;
    states.dedup();
    assert_eq!(states, ["+a", "-a"]);
}

#[tokio::test]
async fn an_instance_that_is_forced_out_during_a_move_is_always_in_one_place() {
    let group = Group::start(3).await.unwrap();
    let run = async |client: Client| {
        // The move begins at each step of `force_out`.
        let mut all = Vec::new();
        for delay in 0..20 {
            let instance = register(&client, &format!("{delay:02}"), delay % 2 == 0).await;
            sleep(Duration::from_millis(200)).await;
            let change = async {
                sleep(Duration::from_millis(delay)).await;
                instance.health.send_modify(|it| *it = !*it);
            };
            let force = async {
                sleep(Duration::from_millis(5)).await;
                client.force_out(instance.session.lease_id()).await
            };
            futures::join!(force, change).0.unwrap();
            all.push(instance);
        }
        sleep(TTL).await;
        assert!(all.iter().all(|it| !it.session.is_alive()));
        history(client).await
    };
    let states = group.on(group.add_client().await.unwrap(), run).await;
    let counts: Vec<_> = states.iter().map(|it| it.split_whitespace().count()).collect();
    assert!(counts.is_sorted() && counts.last() == Some(&20), "{states:#?}");
    for instance in states.last().unwrap().split(' ') {
        let was_serving = instance[1..].parse::<u64>().unwrap() % 2 == 0;
        assert_eq!(instance.starts_with('-'), was_serving, "{instance}");
    }
}

#[tokio::test]
async fn an_instance_that_ends_during_a_move_leaves_no_key() {
    let group = Group::start(3).await.unwrap();
    let run = async |client: Client| {
        let mut sessions = Vec::new();
        for (delay, is_serving, leaves) in (0..48).map(|it| (it / 4, it % 2 == 0, it % 4 < 2)) {
            let Instance { session, health, registration } =
                register(&client, "a", is_serving).await;
            health.send_replace(!is_serving);
            sleep(Duration::from_millis(delay)).await;
            match leaves {
                true => registration.leave().await.unwrap(),
                false => drop(registration),
            }
            sessions.push(session);
        }
        sleep(SETTLE).await;
        assert!(sessions.iter().all(Session::is_alive));
        history(client).await
    };
    let states = group.on(group.add_client().await.unwrap(), run).await;
    assert_eq!(states.last().unwrap(), "");
}

#[tokio::test]
async fn a_deleted_key_of_an_instance_that_does_not_serve_is_written_again() {
    let group = Group::start(1).await.unwrap();
    let run = async |client: Client| {
        let _instance = register(&client, "a", false).await;
        client.delete(KeyRange::prefix("quorate/service-down/")).await.unwrap();
        sleep(SETTLE).await;
        history(client).await
    };
    assert_eq!(group.on(0, run).await, ["-a", "", "-a"]);
}

#[tokio::test]
async fn a_name_that_is_too_long_for_the_second_key_is_refused_at_once() {
    let group = Group::start(1).await.unwrap();
    let run = async |client: Client| {
        let session = client.session(TTL).await.unwrap();
        let name = "x"
            .repeat(quorate::limits::KEY_BYTES_MAX - "quorate/service//0123456789abcdef-0".len());
        let (_health, signal) = watch::channel(true);
        let error = session.register_with_health(&name, &"a", signal).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        let _plain = session.register(&name, &"b").await.unwrap();
        history(client).await
    };
    assert_eq!(group.on(0, run).await, ["+b"]);
}

/// alibaba/nacos#631: all instances look unhealthy at once, and consumers are left with none.
#[tokio::test]
async fn consumers_fall_back_to_all_instances_while_none_serves() {
    let group = Group::start(3).await.unwrap();
    let (serving, or_all) = group.on(group.add_client().await.unwrap(), discover).await;
    let mut all = Vec::new();
    for (process, name) in ["a", "b", "c"].into_iter().enumerate() {
        all.push(group.on(process, async |client| register(&client, name, true).await).await);
    }
    for (healthy, listed) in [("ab", "ab"), ("", "abc"), ("c", "c"), ("", "abc")] {
        for (instance, name) in all.iter().zip(["a", "b", "c"]) {
            instance.health.send_replace(healthy.contains(name));
        }
        group.run_for(SETTLE).await;
        assert_eq!([&serving, &or_all].map(|it| names(it).concat()), [healthy, listed]);
    }
    let (_, late) = group.on(0, discover).await;
    assert_eq!(names(&late), ["a", "b", "c"]);
    // A dead instance is not among them.
    group.kill(2).await;
    group.run_for(TTL * 3).await;
    assert_eq!([&or_all, &late].map(|it| names(it).concat()), ["ab", "ab"]);
}

#[tokio::test]
async fn a_load_balancer_gets_no_change_for_an_instance_that_moves_and_stays_listed() {
    let group = Group::start(3).await.unwrap();
    let run = async |client: Client| {
        let mut changes = discover(client.clone()).await.1.changes();
        let mut seen = async || {
            let mut seen = Vec::new();
            while let Ok(Some(Ok(change))) = tokio::time::timeout(SETTLE, changes.next()).await {
                seen.push(match change {
                    Change::Insert(_, name) => name.to_string(),
                    Change::Remove(id) => id,
                });
            }
            seen
        };
        let first = register(&client, "a", true).await;
        assert_eq!(seen().await, ["a"]);
        let second = register(&client, "b", false).await;
        assert_eq!(seen().await, NONE);
        first.health.send_replace(false);
        assert_eq!(seen().await, ["b"]);
        second.health.send_replace(true);
        assert_eq!(seen().await, [first.registration.id()]);
        drop(first);
        for is_serving in [false, true, false] {
            second.health.send_replace(is_serving);
            assert_eq!(seen().await, NONE);
        }
        second.registration.update(&"c").await.unwrap();
        assert_eq!(seen().await, ["c"]);
    };
    group.on(group.add_client().await.unwrap(), run).await;
}

/// The consumer's two watches catch up with many moves after each outage, and need not do so at the same speed.
#[tokio::test]
async fn each_list_with_a_fallback_is_that_of_one_revision_also_after_outages() {
    let group = Group::start(3).await.unwrap();
    let remote = group.add_client().await.unwrap();
    let flap = async |index: usize, client: Client| {
        let instance = register(&client, &index.to_string(), true).await;
        loop {
            sleep(Duration::from_millis(1100 + 370 * index as u64)).await;
            instance.health.send_modify(|it| *it = !*it);
        }
    };
    for index in 0..3 {
        group.spawn(index, async move |client| flap(index, client).await).await;
    }
    let (sender, lists) = std::sync::mpsc::channel();
    let consume = async move |client: Client| {
        let mut mirror = client.discover_or_all::<String>("mail").await?;
        loop {
            mirror.changed().await?;
            let list = mirror.snapshot();
            sender.send((list.clone(), list.revision()))?;
        }
    };
    group.spawn(remote, consume).await;
    for _ in 0..3 {
        group.run_for(Duration::from_secs(8)).await;
        group.isolate(remote).await;
        group.run_for(Duration::from_secs(8)).await;
        group.heal().await;
    }
    let lists: Vec<_> = lists.try_iter().collect();
    assert!(lists.len() > 15, "{}", lists.len());
    let check = async |client: Client| {
        for (list, revision) in lists {
            let read = async |prefix| client.range(KeyRange::prefix(prefix)).at(revision).await;
            let mut stored = read("quorate/service/").await.unwrap().entries;
            if stored.is_empty() {
                stored = read("quorate/service-down/").await.unwrap().entries;
            }
            let stored =
                stored.iter().map(|it| serde_json::from_slice::<String>(&it.value).unwrap());
            assert!(stored.eq(list.values().map(ToString::to_string)), "{list:?} at {revision}");
        }
    };
    group.on(0, check).await;
}

#[tokio::test]
async fn a_list_with_a_fallback_is_read_again_after_a_compaction_and_ends_with_its_node() {
    let group = Group::start(3).await.unwrap();
    let cut_off = (group.leader().await + 1) % 3;
    let (remote, other) = (group.add_client().await.unwrap(), (cut_off + 1) % 3);
    let in_shop = async |client: Client| discover(client.namespace("shop/")).await.1;
    let (far, mut near) = (group.on(remote, in_shop).await, group.on(cut_off, in_shop).await);
    group.isolate(remote).await;
    let change = async |client: Client| {
        let shop = client.namespace("shop/");
        let both = (register(&shop, "a", false).await, register(&shop, "b", true).await);
        sleep(Duration::from_secs(30)).await;
        both.1.health.send_replace(false);
        sleep(SETTLE).await;
        client.compact(client.put("other", "").await.unwrap()).await.unwrap();
        both
    };
    let _both = group.on(other, change).await;
    group.heal().await;
    group.run_until(|| !names(&far).is_empty()).await;
    assert_eq!([&far, &near].map(|it| names(it).concat()), ["ab", "ab"]);

    group.shutdown(cut_off).await;
    assert_eq!(near.ended().map(|it| it.kind()), Some(ErrorKind::Closed));
    assert!(near.changed().now_or_never().is_some_and(|it| it.is_err()));
    assert_eq!(names(&near), ["a", "b"]);
}
