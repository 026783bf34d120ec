//! Tests of the metrics: each metric changes when the event that it measures happens, and `docs/metrics.md` lists
//! exactly the metrics that exist.

use super::reports::is_alone;
use super::*;
use crate::telemetry::metrics::names::{RequestKind, RequestOutcome};
use crate::testing::{AnchorFault, MemoryAnchor};
use ::metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// A recorder that keeps the value of each counter and gauge, and the number of samples of each histogram.
#[derive(Default)]
struct Values {
    series: Mutex<BTreeMap<Key, Arc<AtomicU64>>>,
    /// For each metric name, its type (counter, gauge or histogram) and its description.
    described: Mutex<BTreeMap<String, (&'static str, String)>>,
    /// The names of the metrics that the test has checked.
    checked: Mutex<BTreeSet<String>>,
}

struct Samples(Arc<AtomicU64>);

impl HistogramFn for Samples {
    fn record(&self, seconds: f64) {
        assert!((0.0..LONG.as_secs_f64()).contains(&seconds), "{seconds}");
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Values {
    fn of(&self, key: &Key) -> Arc<AtomicU64> {
        Arc::clone(self.series.lock().unwrap().entry(key.clone()).or_default())
    }

    fn describe(&self, kind: &'static str, name: &KeyName, meaning: &str) {
        self.described.lock().unwrap().insert(name.as_str().to_owned(), (kind, meaning.to_owned()));
    }

    /// The sum of a member's time series that match `query`. A query is a metric name without `quorate_`, optionally
    /// followed by labels, as in `requests_total kind=put`.
    fn sum(&self, member: NodeId, query: &str) -> u64 {
        let (member, mut words) = (format!("member={member}"), query.split(' '));
        let name = format!("quorate_{}", words.next().unwrap());
        let labels: Vec<&str> = words.chain([&*member, "group=tested"]).collect();
        let is_gauge = self.described.lock().unwrap()[&name].0 == "gauge";
        self.checked.lock().unwrap().insert(name.clone());
        let has = |key: &Key, label: &str| {
            key.labels().any(|it| label.split_once('=') == Some((it.key(), it.value())))
        };
        let series = self.series.lock().unwrap();
        let matching = series
            .iter()
            .filter(|(key, _)| key.name() == name && labels.iter().all(|label| has(key, label)));
        let values = matching.map(|(_, value)| value.load(Ordering::Relaxed));
        values.map(|bits| if is_gauge { f64::from_bits(bits) as u64 } else { bits }).sum()
    }

    async fn becomes(&self, member: NodeId, query: &str, value: u64) {
        until(&format!("{query} is {value}"), || self.sum(member, query) == value).await;
    }

    async fn reaches(&self, member: NodeId, query: &str, least: u64) {
        until(&format!("{query} reaches {least}"), || self.sum(member, query) >= least).await;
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
        Histogram::from_arc(Arc::new(Samples(self.of(key))))
    }
}

#[test]
fn each_metric_moves_with_its_cause_and_is_on_the_page() {
    if !is_alone("metrics::each_metric_moves_with_its_cause_and_is_on_the_page") {
        return;
    }
    let values = Arc::new(Values::default());
    ::metrics::set_global_recorder(Arc::clone(&values)).map_err(drop).unwrap();
    Runtime::new().unwrap().block_on(async {
        let dir = tempfile::tempdir().unwrap();
        let options = |builder: NodeBuilder| {
            builder.group_name("tested").heartbeat(HEARTBEAT * 2).snapshot_every(20)
        };
        let mut nodes = three(dir.path(), options).await;
        until("one leads", || nodes.iter().any(is_leader)).await;
        nodes.sort_by_key(|node| !is_leader(node));
        let remote = Client::builder().endpoints([nodes[1].local_address().unwrap().to_string()]);
        let remote = remote.only_endpoints().timeout(LONG).connect().await.unwrap();
        let lease = remote.lease_grant(Duration::from_secs(3)).await.unwrap().id;
        remote.lease_keep_alive(lease).await.unwrap();
        requests_and_state(&values, &nodes, &remote).await;
        watches(&values, &nodes[1]).await;
        let learner = options(Node::builder(dir.path().join("learner")));
        let learner = learner.listen(free_addresses(1).remove(0)).snapshot_rate(1 << 20);
        let seed = nodes[0].local_address().unwrap().to_string();
        nodes.push(learner.join([seed]).await.unwrap());
        snapshots_and_leases(&values, &nodes, &remote).await;
        outages(&values, nodes, dir.path()).await;
        replicas(&values, dir.path()).await;
        anchored_replica(&values, dir.path()).await;
    });
    let described = values.described.lock().unwrap().clone();
    let names: BTreeSet<String> = described.keys().cloned().collect();
    assert_eq!(*values.checked.lock().unwrap(), names, "each metric needs a check above");
    let keys: Vec<Key> = values.series.lock().unwrap().keys().cloned().collect();
    compare_with_the_page(&described, &keys);
}

/// A replica founds a group, promotes a second one, and loses the majority with it.
async fn replicas(values: &Values, dir: &std::path::Path) {
    let list = free_addresses(2);
    let start = |index: usize| {
        let builder = Node::builder(dir.join(format!("replica-{index}"))).listen(&list[index]);
        let autopilot = crate::replica::Autopilot::dns(list[..=index].join(","), 1);
        builder.group_name("tested").heartbeat(HEARTBEAT * 2).autopilot(autopilot)
    };
    let (first, second) = (start(0).await.unwrap(), start(1).await.unwrap());
    let id = first.member_id().unwrap();
    values.reaches(id, "autopilot_decisions_total", 1).await;
    until("the leader reports its aim", || {
        let ids = [id].into_iter().chain(second.member_id());
        ids.map(|id| values.sum(id, "autopilot_voters_wanted")).sum::<u64>() == 3
    })
    .await;
    values.becomes(id, "autopilot_clients", 0).await;
    second.crash();
    values.becomes(id, "majority_lost", 1).await;
}

/// A replica gets a permit and saves a write. Then its store goes away.
async fn anchored_replica(values: &Values, dir: &std::path::Path) {
    let anchor = MemoryAnchor::default();
    let autopilot =
        crate::replica::Autopilot::anchor(anchor.clone()).permit(Duration::from_secs(3));
    let builder = Node::builder(dir.join("anchored")).listen(free_addresses(1).remove(0));
    let replica =
        builder.group_name("tested").plaintext().heartbeat(HEARTBEAT).autopilot(autopilot);
    let replica = replica.await.unwrap();
    let id = replica.member_id().unwrap();
    replica.client().put("saved", "").await.unwrap();
    values.becomes(id, "anchor_limit_bytes", 512 << 10).await;
    values.reaches(id, "anchor_used_bytes", 5).await;
    values.becomes(id, "anchor_permit_seconds", 3).await;
    values.reaches(id, "anchor_permit_left_seconds", 2).await;
    anchor.set_fault(Some(AnchorFault::Away));
    replica.client().unsaved().put("not saved", "").await.unwrap();
    values.reaches(id, "anchor_backup_age_seconds", 1).await;
    values.becomes(id, "anchor_permit_left_seconds", 0).await;
    replica.crash();
}

/// The sum of a metric over all members. Use it for metrics that only the leader records, because on a busy machine the
/// leader can change at any time.
fn total(values: &Values, nodes: &[Node], query: &str) -> u64 {
    nodes.iter().map(|node| values.sum(node.id(), query)).sum()
}

async fn requests_and_state(values: &Values, nodes: &[Node], remote: &Client) {
    let asked = nodes[1].id();
    let version = format!("info version={}", env!("CARGO_PKG_VERSION"));
    for (query, value) in
        [(&*version, 1), ("has_leader", 1), ("is_ready", 1), ("voters", 3), ("quorum", 2)]
    {
        values.becomes(asked, query, value).await;
    }
    until("one leads", || total(values, nodes, "is_leader") == 1).await;
    let mut last = Revision::from(0);
    for key in 0..60 {
        last = remote.put(key.to_string(), vec![7; 10 << 10]).await.unwrap();
    }
    remote.get("0").await.unwrap();
    nodes[1].client().get("0").consistency(Consistency::Serializable).await.unwrap();
    remote.range(..).await.unwrap();
    remote.compact(last).await.unwrap();
    remote.get("0").at(Revision::from(2)).await.unwrap_err();
    remote.members().await.unwrap();
    remote.lease_keep_alive(crate::types::LeaseId::from(77)).await.unwrap_err();
    assert_eq!(values.sum(asked, "requests_total kind=put outcome=ok"), 60);
    assert_eq!(total(values, nodes, "requests_total kind=put outcome=ok"), 60, "counted once");
    for (query, least) in [
        ("requests_total kind=get outcome=ok", 2),
        ("requests_total kind=get outcome=compacted", 1),
        ("requests_total kind=range", 1),
        ("requests_total kind=compact", 1),
        ("requests_total kind=members", 1),
        ("requests_total kind=lease_renew outcome=ok", 1),
        ("requests_total kind=lease_renew outcome=not_found", 1),
        ("request_seconds kind=put", 60),
        ("proposals_committed_total", 60),
        ("proposals_applied_total", 60),
        ("revision", last.get()),
        ("compact_revision", last.get()),
        ("log_sync_seconds", 30),
        ("table_flush_seconds", 1),
        ("log_size_bytes", 1),
        ("state_size_bytes", 600 << 10),
        ("state_size_in_use_bytes", 600 << 10),
        ("quota_bytes", 1 << 20),
        ("client_connections", 1),
        ("client_received_bytes_total", 600 << 10),
        ("client_sent_bytes_total", 600 << 10),
        ("peer_received_bytes_total", 600 << 10),
    ] {
        values.reaches(asked, query, least).await;
    }
    assert!(total(values, nodes, "peer_sent_bytes_total") >= 2 * (600 << 10));
}

/// Checks the metrics of watches. The test opens a watch and never fetches its changes, so the watch falls behind.
async fn watches(values: &Values, node: &Node) {
    use crate::api::{Cursor, CursorId, Position, WatchRequest};
    let next = Position::start_of(node.status().revision.next());
    let cursor = Cursor { range: KeyRange::key("w"), next, puts: true, deletes: true, prev: false };
    let (added, removed, wait) = (vec![(CursorId(1), cursor)], Vec::new(), Duration::ZERO);
    let open = WatchRequest {
        stream: 1,
        call: 1,
        after: 0,
        added,
        removed,
        wait,
        bytes_max: 1000,
        pushes: None,
    };
    let streams = node.shared().state.watch_streams();
    streams.follow(open).await.unwrap();
    values.becomes(node.id(), "watches", 1).await;
    assert_eq!(values.sum(node.id(), "watches_behind"), 0);
    for _ in 0..3 {
        node.client().put("w", "v").timeout(LONG).await.unwrap();
    }
    values.becomes(node.id(), "watches_behind", 1).await;
    values.becomes(node.id(), "watch_lag_revisions", 3).await;
    drop(streams);
    values.becomes(node.id(), "watches", 0).await;
}

async fn snapshots_and_leases(values: &Values, nodes: &[Node], remote: &Client) {
    let (asked, learner) = (nodes[1].id(), nodes[3].id());
    values.reaches(learner, "snapshots_received_total", 1).await;
    values.becomes(learner, "is_learner", 1).await;
    until("it was sent", || total(values, nodes, "snapshots_sent_total") > 0).await;
    until("it was timed", || total(values, nodes, "snapshot_send_seconds") > 0).await;
    remote.lease_revoke(remote.lease_grant(LONG).await.unwrap().id).await.unwrap();
    values.becomes(asked, "leases_granted_total", 2).await;
    values.becomes(asked, "leases_revoked_total", 1).await;
    values.becomes(asked, "leases_expired_total", 1).await;
    assert!(total(values, nodes, "leases_renewed_total") > 0);
    values.reaches(asked, &format!("peer_round_trip_seconds peer={}", nodes[0].id()), 1).await;
}

async fn outages(values: &Values, mut nodes: Vec<Node>, dir: &Path) {
    // The disk of the learner hangs, so it falls behind.
    let (learner, disk) = (nodes[3].id(), disk(&dir.join("learner")));
    let (release, released) = std::sync::mpsc::channel::<()>();
    let state = Arc::clone(&nodes[3].shared().state);
    let mut blocked = pin!(state.in_order(move |_| Ok(released.recv().is_ok())));
    assert!(futures::poll!(&mut blocked).is_pending());
    disk.set(Disk::Holds);
    nodes[1].client().put("k", "v").timeout(LONG).await.unwrap();
    values.reaches(learner, "behind_entries", 1).await;
    values.becomes(learner, "alarms name=slow_disk", 1).await;
    values.becomes(learner, "is_ready", 0).await;
    disk.set(Disk::Works);
    drop(release);
    values.becomes(learner, "alarms name=slow_disk", 0).await;

    let (last, gone) = (nodes[1].id(), nodes[0].id());
    let before = ["leader_changes_total", "term"].map(|name| values.sum(last, name));
    nodes[1].client().admin().move_leader(last).timeout(LONG).await.unwrap();
    values.reaches(last, "leader_changes_total", before[0] + 1).await;
    values.reaches(last, "term", before[1] + 1).await;

    let node = nodes.remove(1);
    drop(nodes);
    values.becomes(gone, "has_leader", 0).await;
    values.reaches(last, &format!("peer_failed_calls_total peer={gone}"), 1).await;
    let client = node.client();
    let write = client.put("k", "v").timeout(HEARTBEAT * 20).into_future();
    futures::join!(write, values.becomes(last, "proposals_pending", 1)).0.unwrap_err();
    values.becomes(last, "proposals_pending", 0).await;
    for query in ["proposals_failed_total", "slow_requests_total"] {
        values.reaches(last, query, 1).await;
    }
    values.becomes(last, "has_leader", 0).await;
}

fn compare_with_the_page(described: &BTreeMap<String, (&str, String)>, keys: &[Key]) {
    let page = include_str!("../../../docs/metrics.md");
    let rows = page.lines().filter(|line| line.starts_with("| `quorate_"));
    let cells = |row: &'static str| row.split('|').map(str::trim).collect::<Vec<_>>();
    let on_page: BTreeSet<String> = rows.map(|row| cells(row)[1..5].join(" ")).collect();
    let row = |(name, (kind, meaning)): (&String, &(&str, String))| {
        let key = keys.iter().find(|key| key.name() == name).unwrap();
        let labels: Vec<String> =
            key.labels().skip(2).map(|it| format!("`{}`", it.key())).collect();
        format!("`{name}` {kind} {} {meaning}", labels.join(", "))
    };
    assert_eq!(on_page, described.iter().map(row).collect());
    for (label, names) in [("kind", RequestKind::NAMES), ("outcome", RequestOutcome::NAMES)] {
        let row = format!("| `{label}` | `{}` |", names.join("`, `"));
        assert!(page.contains(&row), "{row}");
    }
}
