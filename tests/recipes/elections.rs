//! Elections with priorities, conditions, planned hand-overs and views, and the metrics of the application's side.

use futures::FutureExt;
use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use quorate::auth::{AccessRole, Credentials, Permission, User};
use quorate::recipes::{Election, LeaderView, Leadership};
use quorate::testing::Group;
use quorate::{Client, ErrorKind, KeyRange, Reason};
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(3);

/// What the work of all candidates has done. It panics at two working leaders, and at a token that does not rise.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Terms>>);

#[derive(Default)]
struct Terms {
    leaders: Vec<usize>,
    working: Option<usize>,
    token: u64,
    views: BTreeMap<usize, LeaderView>,
}

struct Working(Log);

impl Drop for Working {
    fn drop(&mut self) {
        self.0.0.lock().unwrap().working = None;
    }
}

impl Log {
    fn begin(&self, index: usize, leadership: &Leadership) -> Working {
        let mut terms = self.0.lock().unwrap();
        let (other, token) = (terms.working.replace(index), leadership.token().get());
        let earlier = std::mem::replace(&mut terms.token, token);
        terms.leaders.push(index);
        drop(terms);
        assert_eq!(other, None, "{index} begins while another leader works");
        assert!(earlier < token);
        Working(self.clone())
    }

    fn leaders(&self) -> Vec<usize> {
        self.0.lock().unwrap().leaders.clone()
    }

    fn working(&self) -> Option<usize> {
        self.0.lock().unwrap().working
    }

    fn view(&self, index: usize) -> LeaderView {
        self.0.lock().unwrap().views[&index].clone()
    }

    /// Starts a candidate whose work needs a second to stop.
    async fn stand(
        &self,
        group: &Group,
        index: usize,
        options: impl Fn(Election) -> Election + Clone + Send + 'static,
    ) {
        let log = self.clone();
        let candidate = async move |client: Client| {
            let (election, view) = loop {
                let opened = async {
                    let election = options(client.session(TTL).await?.election("e"));
                    election.view().await.map(|view| (election, view))
                };
                match opened.await {
                    Err(it) if it.is_retryable() || *it.reason() == Reason::SessionLost => {
                        sleep(SECOND).await;
                    }
                    opened => break opened?,
                }
            };
            log.0.lock().unwrap().views.insert(index, view);
            let work = async |leadership: Arc<Leadership>| {
                let _working = log.begin(index, &leadership);
                leadership.stop_requested().await;
                sleep(SECOND).await;
                Ok(())
            };
            election.run_as_leader(index.to_string(), work).await?;
            Err("a candidate campaigns again after each hand-over".into())
        };
        group.spawn(index, candidate).await;
        group.run_for(SECOND / 2).await;
    }
}

/// A group of one member, with remote clients as the processes 1 and up.
async fn with_clients(clients: usize) -> (Group, Log) {
    let group = Group::start(1).await.unwrap();
    for _ in 0..clients {
        group.add_client().await.unwrap();
    }
    (group, Log::default())
}

async fn keys(client: &Client, prefix: &str) -> Vec<quorate::KeyValue> {
    client.range(KeyRange::prefix(prefix)).read_all().await.unwrap().0
}

#[tokio::test]
async fn the_highest_priority_leads_next_and_a_leader_does_not_yield_by_default() {
    let (group, log) = with_clients(4).await;
    log.stand(&group, 1, |it| it).await;
    log.stand(&group, 2, |it| it).await;
    log.stand(&group, 3, |it| it.priority(9)).await;
    log.stand(&group, 4, |it| it.priority(10)).await;
    group.run_for(SECOND * 15).await;
    assert_eq!(log.leaders(), [1]);
    let read = async |client| {
        (
            keys(&client, "quorate/election/").await,
            keys(&client, "quorate/election-priority/").await,
        )
    };
    let (entries, priorities) = group.on(0, read).await;
    assert_eq!((entries.len(), priorities.len()), (4, 2));
    let entry = entries.iter().find(|it| it.value == "4").unwrap();
    let priority = priorities.iter().find(|it| it.value == "10").unwrap();
    assert_eq!(
        priority.key["quorate/election-priority".len()..],
        entry.key["quorate/election".len()..]
    );
    assert_eq!(priority.lease, entry.lease);
    for index in [1, 4, 3] {
        group.shutdown(index).await;
        group.run_for(SECOND).await;
    }
    assert_eq!(log.leaders(), [1, 4, 3, 2]);
}

/// Priorities caused several elections in a short time: tikv/pd#4402.
#[tokio::test]
async fn rising_priorities_cause_one_hand_over_and_a_flapping_candidate_none() {
    let (group, log) = with_clients(4).await;
    for index in 1..=3 {
        log.stand(&group, index, move |it| it.priority(index as u32).yield_after(SECOND * 5)).await;
    }
    group.run_for(SECOND * 3).await;
    assert_eq!(log.leaders(), [1], "the time has not passed");
    group.run_for(SECOND * 15).await;
    assert_eq!(log.leaders(), [1, 3]);
    let (health, signal) = watch::channel(false);
    log.stand(&group, 4, move |it| it.priority(4).eligible(signal.clone())).await;
    for step in 0..10 {
        health.send_replace(step % 2 == 0);
        group.run_for(SECOND * 3).await;
    }
    assert_eq!(log.leaders(), [1, 3]);
    health.send_replace(true);
    group.run_for(SECOND * 8).await;
    assert_eq!(log.leaders(), [1, 3, 4]);
}

/// The preferred candidate was gone, and no other one became the leader: kubernetes/kubernetes#138066.
#[tokio::test]
async fn another_candidate_leads_if_the_preferred_one_dies_during_the_hand_over() {
    let (group, log) = with_clients(2).await;
    log.stand(&group, 1, |it| it.yield_after(SECOND)).await;
    log.stand(&group, 2, |it| it.priority(1)).await;
    group.kill(2).await;
    group.run_for(TTL * 2).await;
    assert_eq!((log.leaders(), log.working()), (vec![1, 1], Some(1)));
}

/// As above, but only the entry is gone: kubernetes/kubernetes#138066.
#[tokio::test]
async fn a_priority_without_an_entry_or_without_a_number_is_ignored() {
    let (group, log) = with_clients(2).await;
    let put = async |client: Client| {
        client.put("quorate/election-priority/e/gone", "99").await.unwrap();
        client.put("quorate/election-priority/e/text", "high").await.unwrap();
    };
    group.on(0, put).await;
    log.stand(&group, 1, |it| it.yield_after(SECOND)).await;
    log.stand(&group, 2, |it| it).await;
    group.run_for(SECOND * 5).await;
    group.shutdown(1).await;
    group.run_for(SECOND).await;
    assert_eq!(log.leaders(), [1, 2]);
}

#[tokio::test]
async fn an_ineligible_leader_finishes_its_work_and_no_candidate_leads_until_one_is_eligible() {
    let (group, log) = with_clients(2).await;
    let health = [watch::Sender::new(true), watch::Sender::new(true)];
    for (index, signal) in (1..).zip(health.iter().map(watch::Sender::subscribe)) {
        log.stand(&group, index, move |it| it.priority(1).eligible(signal.clone())).await;
    }
    health.iter().for_each(|it| _ = it.send_replace(false));
    group.run_for(SECOND / 2).await;
    assert_eq!(log.working(), Some(1));
    assert!(group.on(1, async |_| log.view(1).is_leader()).await);
    group.run_for(SECOND * 2).await;
    assert_eq!(log.working(), None);
    assert!(group.on(0, async |it| keys(&it, "quorate/election").await).await.is_empty());
    health[0].send_replace(true);
    group.run_for(SECOND).await;
    assert_eq!(log.leaders(), [1, 1]);
}

#[tokio::test]
async fn a_dropped_sender_stops_the_leader_and_fails_the_campaign() {
    let (group, _) = with_clients(0).await;
    let test = async |client: Client| {
        let (health, signal) = watch::channel(true);
        let election = client.session(TTL).await.unwrap().election("e").eligible(signal);
        let mut health = Some(health);
        let work = async |leadership: Arc<Leadership>| {
            drop(health.take().expect("the work runs once"));
            leadership.stop_requested().await;
            Ok(())
        };
        let error = election.run_as_leader("me", work).await.unwrap_err();
        assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error}");
        assert_eq!(election.leader().await.unwrap(), None);
    };
    group.on(0, test).await;
}

#[tokio::test]
async fn a_shutdown_waits_for_the_work_until_the_grace_time_has_passed() {
    let (group, _) = with_clients(0).await;
    let test = async |client: Client| {
        let election = client.session(TTL).await.unwrap().election("e").stop_within(SECOND * 4);
        let clean = async |leadership: Arc<Leadership>| {
            leadership.stop_requested().await;
            sleep(SECOND * 3).await;
            Ok(client.txn().when(leadership.held()).await?.succeeded)
        };
        let was_held = election.run_as_leader_until("me", sleep(SECOND), clean).await;
        assert_eq!(was_held.unwrap(), Some(true));
        assert_eq!(election.leader().await.unwrap(), None);

        let (began, endless) = (Instant::now(), async |_| pending::<quorate::Result<()>>().await);
        assert_eq!(election.run_as_leader_until("me", sleep(SECOND), endless).await.unwrap(), None);
        assert_eq!(began.elapsed().as_secs(), 5);

        let _other = election.campaign("other").await.unwrap();
        let began = Instant::now();
        assert_eq!(election.run_as_leader_until("me", sleep(SECOND), endless).await.unwrap(), None);
        assert_eq!(began.elapsed().as_secs(), 1, "a waiting candidate returns at once");
    };
    group.on(0, test).await;
}

#[tokio::test]
async fn work_that_finishes_without_having_seen_the_request_does_not_run_again() {
    let (group, _) = with_clients(0).await;
    let test = async |client: Client| {
        let (health, signal) = watch::channel(true);
        let election = client.session(TTL).await.unwrap().election("e").eligible(signal);
        let work = async |_| {
            health.send_replace(false);
            sleep(SECOND).await;
            Ok(7)
        };
        assert_eq!(election.run_as_leader("me", work).await.unwrap(), 7);
    };
    group.on(0, test).await;
}

#[tokio::test]
async fn a_user_with_rights_for_the_queue_only_leads_in_its_turn_and_cannot_set_a_priority() {
    let (group, _) = with_clients(0).await;
    let addresses = group.addresses();
    let test = async |root: Client| {
        let (auth, queue) = (root.auth(), KeyRange::prefix("quorate/election/e/"));
        auth.add_role(AccessRole::new("app").allow(Permission::read_write(queue))).await.unwrap();
        auth.add_user_with_password(User::new("app").role("app"), "secret").await.unwrap();
        auth.add_user(User::root()).await.unwrap();
        auth.enable().await.unwrap();
        let builder = Client::builder().endpoints(addresses).plaintext();
        let app =
            builder.credentials(Credentials::password("app", "secret")).connect().await.unwrap();
        let limited = app.session(TTL).await.unwrap().election("e");
        let denied = limited.clone().priority(1).campaign("app").await.unwrap_err();
        assert_eq!(denied.kind(), ErrorKind::PermissionDenied);

        let preferred = root.session(TTL).await.unwrap().election("e").priority(9);
        let first = preferred.campaign("first").await.unwrap();
        let mut second = Box::pin(limited.campaign("app"));
        timeout(SECOND, &mut second).await.unwrap_err();
        let mut third = Box::pin(preferred.campaign("third"));
        timeout(SECOND, &mut third).await.unwrap_err();
        first.resign().await.unwrap();
        second.await.unwrap().resign().await.unwrap();
        third.await.unwrap().resign().await.unwrap();
        assert!(keys(&root, "quorate/election").await.is_empty());
    };
    group.on(0, test).await;
}

#[test]
fn a_campaign_with_a_shutdown_can_be_spawned() {
    fn is_send(_: impl Future + Send + 'static) {}
    let _ = |election: Election| {
        is_send(async move {
            let work = async move |leadership: Arc<Leadership>| {
                leadership.stop_requested().await;
                leadership.proclaim("stopping").await
            };
            election.run_as_leader_until("me", sleep(SECOND), work).await
        });
    };
}

#[tokio::test]
async fn a_view_follows_the_leader_through_an_isolation_and_a_new_session() {
    let (group, log) = with_clients(2).await;
    log.stand(&group, 1, |it| it).await;
    log.stand(&group, 2, |it| it).await;
    let seen = async |index| {
        let view = log.view(index);
        group.on(index, async |_| (view.is_leader(), view.leader().map(|it| it.name))).await
    };
    assert_eq!(
        [seen(1).await, seen(2).await],
        [(true, Some("1".into())), (false, Some("1".into()))]
    );
    group.isolate(1).await;
    group.run_for(TTL * 2).await;
    assert_eq!([seen(1).await, seen(2).await], [(false, None), (true, Some("2".into()))]);
    group.heal().await;
    group.shutdown(2).await;
    group.run_until(|| log.working() == Some(1)).await;
    assert_eq!(seen(1).await, (true, Some("1".into())));
}

/// The thread of this runtime is blocked, so neither a timer nor a task can tell the view of the deadline.
#[tokio::test]
async fn a_view_does_not_lead_in_the_first_instant_after_a_pause() {
    let dir = tempfile::tempdir().unwrap();
    let node = quorate::Node::builder(dir.path()).listen("127.0.0.1:0").solo().await.unwrap();
    let client = Client::connect([node.local_address().unwrap().to_string()]).await.unwrap();
    let election = client.session(TTL).await.unwrap().election("e");
    let (view, leadership) =
        (election.view().await.unwrap(), election.campaign("me").await.unwrap());
    assert_eq!(view.token(), Some(leadership.token()));
    #[allow(clippy::disallowed_methods)] // the pause is the subject of this test
    std::thread::sleep(TTL);
    assert!(!view.is_leader() && view.held().is_none() && view.leader().is_none());
    assert!(leadership.stop_requested().now_or_never().is_some());
    node.shutdown().await.unwrap();
}

/// `SEEDS` sets the number of seeds.
#[tokio::test]
async fn under_random_faults_leaders_never_overlap_and_the_best_eligible_candidate_leads_in_the_end()
 {
    for seed in 0..std::env::var("SEEDS").map_or(4, |it| it.parse().unwrap()) {
        eprintln!("seed {seed}");
        let mut state: u64 = seed;
        let mut below = |limit: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % limit
        };
        let (group, log) = (Group::start(3).await.unwrap(), Log::default());
        group.add_client().await.unwrap();
        let health = [(); 4].map(|()| watch::Sender::new(true));
        let priorities = [(); 4].map(|()| below(3) as u32);
        for index in 0..4 {
            let (signal, priority) = (health[index].subscribe(), priorities[index]);
            let options = move |it: Election| {
                it.priority(priority).eligible(signal.clone()).yield_after(SECOND * 2)
            };
            log.stand(&group, index, options).await;
        }
        for _ in 0..15 {
            let (index, time) = (below(4), Duration::from_millis(below(4000) as u64));
            match below(4) {
                0 => {
                    group.kill(index).await;
                    group.run_for(time).await;
                    group.restart(index).await.unwrap();
                }
                1 => {
                    group.isolate(index).await;
                    group.run_for(time * 2).await;
                    group.heal().await;
                }
                _ => health[index].send_modify(|it| *it = !*it),
            }
            group.run_for(time / 2).await;
        }
        group.run_for(SECOND * 25).await;
        let best = (0..4).filter(|it| *health[*it].borrow()).map(|it| priorities[it]).max();
        assert_eq!(log.working().map(|it| priorities[it]), best, "seed {seed}");
        assert!(log.working().is_none_or(|it| *health[it].borrow()), "seed {seed}");
        let leaders = log.leaders();
        group.run_for(SECOND * 5).await;
        assert_eq!(log.leaders(), leaders, "seed {seed}: a quiet group keeps its leader");
    }
}

/// A recorder that keeps counters, gauges, and the sum of each histogram in whole seconds.
#[derive(Default)]
struct Values {
    series: Mutex<BTreeMap<String, Arc<AtomicU64>>>,
    described: Mutex<BTreeMap<String, (&'static str, String)>>,
}

struct Seconds(Arc<AtomicU64>);

impl HistogramFn for Seconds {
    fn record(&self, seconds: f64) {
        self.0.fetch_add(seconds as u64, Ordering::Relaxed);
    }
}

impl Values {
    fn of(&self, key: &Key) -> Arc<AtomicU64> {
        let labels: String =
            key.labels().map(|it| format!(" {}={}", it.key(), it.value())).collect();
        self.series.lock().unwrap().entry(format!("{}{labels}", key.name())).or_default().clone()
    }

    fn get(&self, series: &str) -> u64 {
        self.series.lock().unwrap()[series].load(Ordering::Relaxed)
    }

    fn describe(&self, kind: &'static str, name: &KeyName, meaning: &str) {
        self.described.lock().unwrap().insert(name.as_str().to_owned(), (kind, meaning.to_owned()));
    }
}

impl Recorder for Values {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, meaning: SharedString) {
        self.describe("counter", &name, &meaning);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, meaning: SharedString) {
        self.describe("gauge", &name, &meaning);
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, meaning: SharedString) {
        self.describe("histogram", &name, &meaning);
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.of(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.of(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Arc::new(Seconds(self.of(key))))
    }
}

#[tokio::test]
async fn a_remote_client_reports_elections_locks_and_lost_sessions_without_their_names() {
    let (group, _) = with_clients(1).await;
    let values = Values::default();
    let _local = metrics::set_default_local_recorder(&values);
    let leading = || f64::from_bits(values.get("quorate_election_leading election=indexer"));
    let work = async |client: Client| {
        client.session(TTL).await.unwrap().close().await.unwrap();
        let session = client.session(TTL).await.unwrap();
        for order in 0..3 {
            let lock = session.lock(format!("order/{order}")).await.unwrap();
            timeout(SECOND * 3 / 2, session.lock(format!("order/{order}"))).await.unwrap_err();
            sleep(SECOND).await;
            lock.release().await.unwrap();
        }
        let election = |name| session.election(name).metrics_label("indexer");
        let first = election("a").campaign("me").await.unwrap();
        let second = election("b").campaign("me").await.unwrap();
        assert_eq!(leading(), 2.0);
        first.resign().await.unwrap();
        second
    };
    let _leadership = group.on(1, work).await;
    assert_eq!((leading(), values.get("quorate_sessions_lost_total")), (1.0, 0));
    group.isolate(1).await;
    group.run_for(TTL).await;
    assert_eq!((leading(), values.get("quorate_sessions_lost_total")), (0.0, 1));
    assert_eq!(values.get("quorate_election_leader_changes_total election=indexer"), 2);
    assert_eq!(values.get("quorate_lock_wait_seconds"), 3);
    assert_eq!(values.get("quorate_lock_held_seconds"), 6);
    assert_eq!(values.series.lock().unwrap().len(), 5);
    compare_with_the_page(&values);
}

#[tokio::test]
async fn a_revocation_that_a_lock_notices_first_counts_as_one_lost_session() {
    let (group, _) = with_clients(1).await;
    let values = Values::default();
    let _local = metrics::set_default_local_recorder(&values);
    let lost = || values.get("quorate_sessions_lost_total");
    for (holds, closes) in [(false, false), (false, true), (true, false), (true, true)] {
        let work = async |client: Client| {
            let session = client.session(SECOND * 60).await.unwrap();
            let (lock, before) = (session.lock("held").await.unwrap(), lost());
            client.lease_revoke(session.lease_id()).await.unwrap();
            match holds {
                true => lock.lost().await,
                false => drop(session.lock("next").await.unwrap_err()),
            }
            if closes {
                session.close().await.unwrap();
            }
            before
        };
        let before = group.on(1, work).await;
        group.run_for(SECOND).await;
        assert_eq!(lost(), before + 1, "holds {holds}, closes {closes}");
    }
    let give_up = async |client: Client| {
        drop(client.session(TTL).await.unwrap());
        client.session(TTL).await.unwrap().revoke_after(TTL);
        let revoked_twice = client.session(TTL).await.unwrap();
        revoked_twice.revoke_after(Duration::ZERO);
        revoked_twice.close().await.unwrap();
    };
    group.on(1, give_up).await;
    group.run_for(TTL * 2).await;
    assert_eq!(lost(), 4, "the client has ended these sessions itself");
}

fn compare_with_the_page(values: &Values) {
    let page = include_str!("../../docs/metrics.md");
    for (name, (kind, meaning)) in &*values.described.lock().unwrap() {
        let row = page.lines().find(|it| it.contains(&format!("| `{name}` | {kind} |")));
        assert!(row.is_some_and(|it| it.ends_with(&format!("| {meaning} |"))), "{name}");
    }
}

#[tokio::test]
async fn jobs_and_shards_report_their_work() {
    let (group, _) = with_clients(1).await;
    let values = Values::default();
    let _local = metrics::set_default_local_recorder(&values);
    let gauge = |series| f64::from_bits(values.get(series));
    let work = async |client: Client| {
        let session = client.session(TTL).await?;
        let job = session.job("a", quorate::recipes::Schedule::every(SECOND)?).metrics_label("x");
        let mut runs = 0;
        let running = job.run_until("me", sleep(5 * SECOND), async |run| {
            runs += 1;
            if runs == 1 {
                return Err("the first run fails");
            }
            run.stop_requested().await;
            assert_eq!(gauge("quorate_job_running job_name=x"), 1.0);
            run.mark_complete();
            Ok(())
        });
        running.await?;
        let drain = async {
            sleep(5 * SECOND).await;
            assert_eq!(gauge("quorate_shards_owned shards="), 3.0);
        };
        let shards = session.shards("a", 3);
        shards
            .own_until("me", drain, async |shard| {
                shard.stop_requested().await;
                Err("each shard fails")
            })
            .await
    };
    group.on(1, work).await.unwrap_err();
    for (series, value) in [
        ("job_runs_total job_name=x", 2),
        ("job_failures_total job_name=x", 1),
        ("job_running job_name=x", 0),
        ("shards_owned shards=", 0),
        ("shard_starts_total shards=", 3),
        ("shard_failures_total shards=", 3),
    ] {
        assert_eq!(values.get(&format!("quorate_{series}")), value, "{series}");
    }
    assert!(gauge("quorate_job_last_success_timestamp_seconds job_name=x") > 0.0);
    compare_with_the_page(&values);
}
