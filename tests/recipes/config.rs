//! Configurations with a check, a history and derived values, in groups of real members.

use quorate::auth::{AccessRole, Credentials, Permission, User};
use quorate::recipes::Config;
use quorate::testing::Group;
use quorate::{Client, ErrorKind, KeyRange, Reason, Result};
use quorate_test_kit::until;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const KEY: &str = "api/workers";
const DEFAULT: u32 = 4;
/// Longer than a reader waits before it writes a copy.
const HISTORY_TIME: Duration = Duration::from_millis(2500);

fn check(workers: &u32) -> Result<(), &'static str> {
    assert_ne!(*workers, 13, "a panic that this test wants");
    if *workers > 0 { Ok(()) } else { Err("at least one worker is needed") }
}

async fn open(client: &Client) -> Config<u32> {
    client.config_with(KEY, DEFAULT).validate(check).await.unwrap()
}

async fn values(config: &Config<u32>) -> Vec<u32> {
    config.history().await.unwrap().iter().map(|version| version.value).collect()
}

/// The values of all copies, in the order of their keys.
async fn copies(client: &Client) -> Vec<String> {
    let page = client.range(KeyRange::prefix("quorate/config/")).await.unwrap();
    page.entries.iter().map(|it| String::from_utf8_lossy(&it.value).into_owned()).collect()
}

async fn revision(client: &Client) -> u64 {
    client.range(KEY).await.unwrap().revision.get()
}

async fn compact_all(client: &Client) {
    client.compact(client.put("other", "").await.unwrap()).await.unwrap();
}

async fn alone(test: impl AsyncFnOnce(Client)) {
    Group::start(1).await.unwrap().on(0, test).await;
}

/// valkey-io/valkey-operator#209: a value that the running process had refused took effect at its next start.
#[tokio::test]
async fn a_refused_value_does_not_take_effect_at_a_restart() {
    let group = Group::start(3).await.unwrap();
    let before = async |client: Client| {
        let config = open(&client).await;
        let good = client.put(KEY, "8").await.unwrap();
        client.put(KEY, "0").await.unwrap();
        sleep(HISTORY_TIME).await;
        assert_eq!((config.current(), copies(&client).await.len()), ((Arc::new(8), good), 1));
        compact_all(&client).await;
        good
    };
    let good = group.on(0, before).await;
    group.kill(0).await;
    group.restart(0).await.unwrap();
    let after = async |client: Client| {
        let config = open(&client).await;
        assert_eq!(config.current(), (Arc::new(8), good));
        let error = config.last_error().unwrap().to_string();
        assert_eq!(
            error,
            "the value of api/workers fails its check: at least one worker is needed"
        );
    };
    group.on(0, after).await;
}

/// apache/pulsar#725: a new release did not accept a value that the old one had stored.
#[tokio::test]
async fn a_new_release_that_refuses_the_stored_value_takes_the_newest_one_that_it_accepts() {
    alone(async |client| {
        let old = open(&client).await;
        old.set(&8).await.unwrap();
        let large = old.set(&500).await.unwrap();
        compact_all(&client).await;
        let stricter = |it: &u32| if *it <= 100 { Ok(()) } else { Err("at most 100") };
        let new =
            client.config_with(KEY, DEFAULT).validate(check).validate(stricter).await.unwrap();
        assert_eq!((*new.get(), *old.get(), values(&new).await), (8, 500, vec![8, 4]));
        assert!(new.last_error().unwrap().to_string().ends_with("at most 100"));
        let error = new.rollback(large).await.unwrap_err();
        assert!(matches!(error.reason(), Reason::ValueRefused { .. }), "{error}");
        assert_eq!(client.get(KEY).await.unwrap().unwrap().mod_revision, large);
    })
    .await;
}

#[tokio::test]
async fn a_start_finds_a_good_value_that_no_reader_has_seen_and_a_plain_config_keeps_no_history() {
    alone(async |client| {
        for value in ["7", "8", "0", "no JSON"] {
            client.put(KEY, value).await.unwrap();
        }
        client.config(KEY, DEFAULT).await.unwrap_err();
        assert_eq!(*open(&client).await.get(), 8);
        client.put(KEY, "8").await.unwrap();
        let plain = client.config(KEY, DEFAULT).await.unwrap();
        plain.set(&9).await.unwrap();
        sleep(HISTORY_TIME).await;
        assert!(copies(&client).await.is_empty());
    })
    .await;
}

#[tokio::test]
async fn bad_input_gets_an_error_and_writes_nothing() {
    alone(async |client| {
        let before = revision(&client).await;
        let errors = [
            (client.config_with(KEY, 0).validate(check).await, "the default of api/workers fails"),
            (client.config_with(KEY, 1).keep(101).await, "at most 100"),
            (client.config_with("/".repeat(400), 1).await, "shorter key"),
            (client.namespace("n".repeat(1000)).config_with("k", 1).await, "shorter key"),
            (client.config_with("", 1).await, "at least one byte"),
        ];
        for (opened, words) in errors {
            let error = opened.unwrap_err();
            assert!(
                error.kind() == ErrorKind::InvalidInput && error.to_string().contains(words),
                "{error}"
            );
        }
        assert_eq!(revision(&client).await, before);

        let config = open(&client).await;
        let before = revision(&client).await;
        for value in [0, 13] {
            assert_eq!(config.set(&value).await.unwrap_err().kind(), ErrorKind::InvalidInput);
            assert!(config.set_if(&value, config.revision()).await.is_err());
        }
        assert_eq!(revision(&client).await, before);
    })
    .await;
}

#[tokio::test]
async fn a_check_that_panics_refuses_the_value_and_reloads_go_on() {
    alone(async |client| {
        let mut config = open(&client).await;
        client.put(KEY, "13").await.unwrap();
        until("the change arrives", || config.last_error().is_some()).await;
        assert!(config.last_error().unwrap().to_string().ends_with("has panicked"));
        // A retry could never succeed, so `false` would make the application loop.
        assert!(config.set_if(&5, config.revision()).await.is_err());
        client.put(KEY, "14").await.unwrap();
        assert_eq!(*config.changed().await.unwrap(), 14);
        assert_eq!(values(&config).await, [14, 4]);
    })
    .await;
}

#[tokio::test]
async fn the_history_has_the_last_20_values_and_a_rollback_to_an_older_one_fails() {
    alone(async |client| {
        let config = open(&client).await;
        let first = config.set(&100).await.unwrap();
        for value in 101..=125 {
            config.set(&value).await.unwrap();
        }
        assert!(values(&config).await.into_iter().eq((106..=125).rev()));
        let before = revision(&client).await;
        let error = config.rollback(first).await.unwrap_err();
        assert_eq!(*error.reason(), Reason::NotInHistory { revision: first });
        assert_eq!(revision(&client).await, before);

        config.rollback(config.history().await.unwrap()[19].revision).await.unwrap();
        sleep(HISTORY_TIME).await;
        assert_eq!((*config.get(), copies(&client).await.len()), (106, 20));
    })
    .await;
}

#[tokio::test]
async fn concurrent_writers_never_exceed_the_length_of_the_history() {
    alone(async |client| {
        let write = async |writer: u32| {
            let config = client.config_with(KEY, DEFAULT).keep(3).await.unwrap();
            for value in 0..5 {
                config.set(&(writer * 10 + value)).await.unwrap();
            }
        };
        let first = revision(&client).await;
        futures::future::join_all((0..6).map(write)).await;
        for at in first..=revision(&client).await {
            let read = client.range(KeyRange::prefix("quorate/config/")).at(at.into());
            assert!(read.await.unwrap().count <= 3, "at revision {at}");
        }
        let (copies, stored) = (copies(&client).await, client.get(KEY).await.unwrap().unwrap());
        assert_eq!((copies.len(), copies[2].as_bytes()), (3, &stored.value[..]));
    })
    .await;
}

#[tokio::test]
async fn few_of_a_thousand_readers_write_the_copy() {
    let group = Group::start(3).await.unwrap();
    let remote = group.add_client().await.unwrap();
    let test = async |client: Client| {
        let _first = open(&client).await;
        let readers = futures::future::join_all((0..1000).map(|_| open(&client))).await;
        sleep(HISTORY_TIME).await;
        let before = client.status().await.unwrap().applied_index.unwrap();
        client.put(KEY, "8").await.unwrap();
        until("the change arrives", || readers.iter().all(|reader| *reader.get() == 8)).await;
        sleep(HISTORY_TIME).await;
        assert_eq!(copies(&client).await, ["8"]);
        let entries = client.status().await.unwrap().applied_index.unwrap() - before;
        assert!(entries <= 20, "{entries} log entries");
    };
    group.on(remote, test).await;
}

#[tokio::test]
async fn a_copy_is_written_after_an_outage() {
    let group = Group::start(3).await.unwrap();
    let remote = group.add_client().await.unwrap();
    let accept = async |client: Client| {
        let mut config = open(&client).await;
        client.put(KEY, "8").await.unwrap();
        config.changed().await.unwrap();
        config
    };
    let _config = group.on(remote, accept).await;
    group.isolate(remote).await;
    group.run_for(Duration::from_secs(30)).await;
    group.heal().await;
    group.run_for(Duration::from_secs(20)).await;
    assert_eq!(group.on(0, async |client| copies(&client).await).await, ["8"]);
}

#[tokio::test]
async fn after_a_deletion_all_processes_use_the_default_until_a_rollback() {
    alone(async |client| {
        let running = open(&client).await;
        let good = running.set(&8).await.unwrap();
        client.delete(KEY).await.unwrap();
        client.put(KEY, "0").await.unwrap();
        client.put(KEY, "0").await.unwrap();
        compact_all(&client).await;
        until("the change arrives", || running.last_error().is_some()).await;
        assert_eq!(*running.get(), DEFAULT);
        client.config_with(KEY, DEFAULT).validate(check).await.unwrap_err();
        running.rollback(good).await.unwrap();
        assert_eq!(*open(&client).await.get(), 8);
    })
    .await;
}

#[tokio::test]
async fn similar_keys_namespaces_and_foreign_keys_do_not_mix_with_a_history() {
    alone(async |client| {
        client.put(b"quorate/config/a/\xff", "77").await.unwrap();
        client.put("quorate/config/a/00000000009000000000", "78").await.unwrap();
        let shop = client.namespace(b"shop\xff/");
        let mut configs = Vec::new();
        for (client, key) in [(&client, "a"), (&client, "a/b"), (&client, "a%2Fb"), (&shop, "a")] {
            let config = client.config_with(key, 99).keep(1).await.unwrap();
            config.set(&(configs.len() as u32)).await.unwrap();
            configs.push(config);
        }
        for (value, config) in (0..).zip(&configs) {
            assert_eq!(values(config).await, [value]);
        }
    })
    .await;
}

#[tokio::test]
async fn a_derived_value_outlasts_errors_panics_its_config_and_a_restart() {
    alone(async |client| {
        let build = |workers: &u32| {
            assert_ne!(*workers, 9, "a panic that this test wants");
            workers.checked_sub(2).ok_or("fewer than two")
        };
        let mut spare = open(&client).await.map(build).await.unwrap();
        client.put(KEY, "8").await.unwrap();
        assert_eq!(*spare.changed().await.unwrap(), 6);
        for (value, words) in [("9", "has panicked"), ("1", "fewer than two")] {
            client.put(KEY, value).await.unwrap();
            until("the change arrives", || {
                spare.last_error().is_some_and(|it| it.to_string().ends_with(words))
            })
            .await;
            let restarted = open(&client).await.map(build).await.unwrap();
            assert_eq!(
                (*spare.get(), *restarted.get(), restarted.revision()),
                (6, 6, spare.revision())
            );
            assert!(restarted.last_error().is_some());
        }
        client.put(KEY, "3").await.unwrap();
        assert_eq!((*spare.changed().await.unwrap(), spare.last_error().is_none()), (1, true));
        let never = open(&client).await.map(|_| Err::<(), _>("never")).await.unwrap_err();
        assert!(matches!(never.reason(), Reason::ValueRefused { .. }));
    })
    .await;
}

#[tokio::test]
async fn a_user_that_may_only_read_the_key_gets_each_value_and_a_prefix_gives_it_the_history() {
    let group = Group::start(1).await.unwrap();
    let addresses = group.addresses();
    let test = async |root: Client| {
        let auth = root.auth();
        auth.add_role(AccessRole::new("app").allow(Permission::read(KEY))).await.unwrap();
        auth.add_user_with_password(User::new("app").role("app"), "secret").await.unwrap();
        auth.add_user(User::root()).await.unwrap();
        auth.enable().await.unwrap();
        let login = Credentials::password("app", "secret");
        let builder = Client::builder().endpoints(addresses).plaintext().credentials(login);
        let app = builder.connect().await.unwrap();

        let mut config = open(&app).await;
        assert!(config.last_error().is_none());
        for value in [7, 8] {
            root.put(KEY, value.to_string()).await.unwrap();
            assert_eq!(*config.changed().await.unwrap(), value);
            sleep(HISTORY_TIME).await;
        }
        assert_eq!(config.history().await.unwrap_err().kind(), ErrorKind::PermissionDenied);
        root.put(KEY, "0").await.unwrap();
        assert_eq!(*open(&app).await.get(), 8);
        compact_all(&root).await;
        app.config_with(KEY, DEFAULT).validate(check).await.unwrap_err();

        let history = "read-write prefix quorate/config/api%252Fworkers/".parse().unwrap();
        auth.grant("app", history).await.unwrap();
        assert_eq!(values(&config).await[0], 8);
    };
    group.on(0, test).await;
}

/// Keeps the counters and gauges of configurations, by name and label.
#[derive(Default)]
struct Series(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Series {
    fn cell(&self, key: &metrics::Key) -> Arc<AtomicU64> {
        let labels: Vec<_> = key.labels().map(|label| label.value()).collect();
        self.0.lock().unwrap().entry(format!("{} {labels:?}", key.name())).or_default().clone()
    }

    /// The revision, the staleness, the refusing and the refused.
    fn of_workers(&self) -> [u64; 4] {
        let all = self.0.lock().unwrap();
        let bits =
            |name| all[&format!("quorate_config_{name} [\"workers\"]")].load(Ordering::SeqCst);
        let gauge = |name| f64::from_bits(bits(name)) as u64;
        [gauge("revision"), gauge("stale"), gauge("refusing"), bits("refused_total")]
    }
}

impl metrics::Recorder for Series {
    fn describe_counter(
        &self,
        _: metrics::KeyName,
        _: Option<metrics::Unit>,
        _: metrics::SharedString,
    ) {
    }
    fn describe_gauge(
        &self,
        _: metrics::KeyName,
        _: Option<metrics::Unit>,
        _: metrics::SharedString,
    ) {
    }
    fn describe_histogram(
        &self,
        _: metrics::KeyName,
        _: Option<metrics::Unit>,
        _: metrics::SharedString,
    ) {
    }

    fn register_counter(&self, key: &metrics::Key, _: &metrics::Metadata<'_>) -> metrics::Counter {
        metrics::Counter::from_arc(self.cell(key))
    }

    fn register_gauge(&self, key: &metrics::Key, _: &metrics::Metadata<'_>) -> metrics::Gauge {
        metrics::Gauge::from_arc(self.cell(key))
    }

    fn register_histogram(
        &self,
        _: &metrics::Key,
        _: &metrics::Metadata<'_>,
    ) -> metrics::Histogram {
        metrics::Histogram::noop()
    }
}

#[tokio::test]
async fn a_remote_client_reports_revision_staleness_and_refusals_without_the_key() {
    let group = Group::start(3).await.unwrap();
    let (remote, series) = (group.add_client().await.unwrap(), Series::default());
    let _recorder = metrics::set_default_local_recorder(&series);
    let open_all = async |client: Client| {
        for tenant in 0..10 {
            client.config_with(format!("tenant/{tenant}"), 1).await.unwrap();
        }
        client.config_with(KEY, DEFAULT).validate(check).metrics_label("workers").await.unwrap()
    };
    let config = group.on(remote, open_all).await;
    let names = series.0.lock().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(names.iter().filter(|it| it.starts_with("quorate_config")).count(), 7, "{names:?}");
    let put = async |value| group.on(0, async |client| client.put(KEY, value).await).await.unwrap();

    put("0").await;
    group.run_until(|| series.of_workers() == [config.revision().get(), 0, 1, 1]).await;
    let good = put("8").await.get();
    group.run_until(|| series.of_workers() == [good, 0, 0, 1]).await;
    group.isolate(remote).await;
    group.run_until(|| series.of_workers() == [good, 1, 0, 1]).await;
    group.heal().await;
    group.run_until(|| series.of_workers() == [good, 0, 0, 1]).await;
    group.kill(remote).await;
    assert_eq!(series.of_workers()[1], 1, "the value can still be read, and no longer changes");
    drop(config);
    assert_eq!(series.of_workers()[1], 0);
}

#[tokio::test]
async fn a_deletion_of_the_key_deletes_its_history() {
    alone(async |client| {
        let config = open(&client).await;
        config.set(&8).await.unwrap();
        assert_eq!(copies(&client).await, ["8"]);
        // This value still waits for its copy when the key is deleted.
        client.put(KEY, "9").await.unwrap();
        client.delete(KEY).await.unwrap();
        sleep(HISTORY_TIME).await;
        assert_eq!((*config.get(), copies(&client).await), (DEFAULT, Vec::new()));

        config.set(&10).await.unwrap();
        drop(config);
        client.delete(KEY).await.unwrap();
        assert_eq!(values(&open(&client).await).await, [DEFAULT]);
    })
    .await;
}
