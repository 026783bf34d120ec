//! The configuration of Prometheus and the alert rules, compared with real members and with `docs/metrics.md`.

use crate::cluster::Cluster;
use crate::eventually;
use crate::manifest::{self, items, text};
use crate::pod::http_get;
use quorate_test_kit::{ChildProcess, needs};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use yaml_rust2::Yaml;

fn rules() -> Vec<Yaml> {
    let file = manifest::documents("alerts.yml").remove(0);
    items(&file["groups"]).iter().flat_map(|group| items(&group["rules"]).to_vec()).collect()
}

/// The names of the series that the rules read.
fn series_of_rules() -> BTreeSet<String> {
    let expressions: String =
        rules().iter().map(|rule| format!("{} ", text(&rule["expr"]))).collect();
    let words = expressions.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    let series: BTreeSet<String> =
        words.filter(|it| it.starts_with("quorate_")).map(str::to_owned).collect();
    assert!(series.contains("quorate_has_leader"), "the series are not found any more");
    series
}

fn targets(file: &str) -> Vec<String> {
    let job = &manifest::documents(file)[0]["scrape_configs"][0];
    items(&job["static_configs"][0]["targets"]).iter().map(|it| text(it).to_owned()).collect()
}

#[test]
fn each_metric_and_alarm_of_the_rules_is_documented() {
    let page = manifest::read("../../docs/metrics.md");
    for series in series_of_rules() {
        let row = match series.strip_suffix("_bucket") {
            Some(name) => format!("| `{name}` | histogram |"),
            None => format!("| `{series}` |"),
        };
        assert!(page.contains(&row), "docs/metrics.md has no row {row}");
    }
    let documented = page.lines().find(|line| line.starts_with("| `name` |")).unwrap();
    let file = manifest::read("alerts.yml");
    let patterns = file.split("~\"").skip(1).filter_map(|rest| rest.split('"').next());
    for alarm in patterns.flat_map(|pattern| pattern.split('|')) {
        assert!(documented.contains(&format!("`{alarm}`")), "there is no alarm {alarm}");
    }
}

#[test]
fn each_rule_fires_in_a_test() {
    let tests = manifest::read("alerts.test.yml");
    for rule in rules() {
        let name = text(&rule["alert"]);
        assert!(tests.contains(&format!("alertname=\"{name}\"")), "{name} has no test");
    }
}

#[test]
fn the_compose_file_names_one_service_as_peers_and_as_targets() {
    let replica = &manifest::documents("compose.yaml")[0]["services"]["replica"];
    let port = text(&replica["environment"]["QUORATE_LISTEN"]).rsplit(':').next().unwrap();
    assert_eq!(text(&replica["environment"]["QUORATE_PEERS"]), format!("replica:{port}"));
    for shared in ["container_name", "hostname", "ports", "volumes"] {
        assert!(replica[shared].is_badvalue(), "with `--scale`, all replicas would share {shared}");
    }
    let image = manifest::read("Dockerfile");
    let http =
        image.lines().find_map(|line| line.strip_prefix("ENV HTTP_LISTEN=0.0.0.0:")).unwrap();
    let job = &manifest::documents("prometheus.compose.yml")[0]["scrape_configs"][0];
    let lookup = &job["dns_sd_configs"][0];
    assert_eq!(text(&lookup["names"][0]), "replica");
    assert_eq!(manifest::number(&lookup["port"]).to_string(), http);
}

struct Prometheus {
    _process: ChildProcess,
    address: SocketAddr,
}

impl Prometheus {
    /// Starts Prometheus with `prometheus.yml`, whose targets are replaced by the members of `cluster`.
    fn start(cluster: &Cluster) -> Self {
        let (dir, address) = (cluster.dir.path(), cluster.spare_address);
        let (mut configuration, targets) =
            (manifest::read("prometheus.yml"), targets("prometheus.yml"));
        assert_eq!(targets.len(), cluster.members.len());
        for (target, pod) in targets.iter().zip(&cluster.members) {
            configuration = configuration.replace(target, &pod.address("http").to_string());
        }
        fs::write(dir.join("prometheus.yml"), configuration).unwrap();
        fs::copy(manifest::path("alerts.yml"), dir.join("alerts.yml")).unwrap();
        let mut command = Command::new("prometheus");
        command
            .current_dir(dir)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=samples"]);
        command.arg(format!("--web.listen-address={address}"));
        Self {
            _process: ChildProcess::with_log(&mut command, &dir.join("prometheus.log")),
            address,
        }
    }

    /// The present value of `expression` for each instance.
    async fn query(&self, expression: &str) -> Result<BTreeMap<String, f64>, String> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let answer = http_get(self.address, &format!("/api/v1/query?query={encoded}")).await?;
        let json: serde_json::Value =
            serde_json::from_str(&answer.body).map_err(|_| &answer.body)?;
        let samples = json["data"]["result"].as_array().ok_or(answer.body)?.iter();
        let instance =
            |sample: &serde_json::Value| sample["metric"]["instance"].as_str().unwrap().to_owned();
        Ok(samples
            .map(|it| (instance(it), it["value"][1].as_str().unwrap().parse().unwrap()))
            .collect())
    }

    /// Waits until `expression` has a result for exactly these instances, and returns the values.
    async fn shows(&self, expression: &str, instances: &[&String]) -> BTreeMap<String, f64> {
        let expected: BTreeSet<&String> = instances.iter().copied().collect();
        eventually(&format!("{expression} is true for {instances:?}"), async || {
            let found = self.query(expression).await?;
            if found.keys().eq(expected.iter().copied()) {
                Ok(found)
            } else {
                Err(format!("{found:?}"))
            }
        })
        .await
    }
}

#[needs(prometheus)]
#[tokio::test]
async fn prometheus_shows_a_killed_leader_and_its_successor() {
    let cluster = Cluster::new();
    let prometheus = Prometheus::start(&cluster);
    let mut cluster = cluster.start().await;
    let group = cluster.connect().await;
    let instances: Vec<String> =
        cluster.members.iter().map(|pod| pod.address("http").to_string()).collect();
    let all: Vec<&String> = instances.iter().collect();

    // Waits until Prometheus and the group name the same leader.
    let shown_leader = async |cluster: &Cluster| {
        eventually("Prometheus shows the leader", async || {
            let (leader, found) =
                (cluster.leader(&group).await, prometheus.query("quorate_is_leader == 1").await?);
            found.keys().eq([all[leader]]).then_some(leader).ok_or(format!("{found:?}"))
        })
        .await
    };

    prometheus.shows("quorate_is_ready == 1", &all).await;
    let changes = prometheus.shows("quorate_leader_changes_total > 0", &all).await;
    let leader = shown_leader(&cluster).await;

    cluster.members[leader].kill();
    prometheus.shows("up == 0", &[all[leader]]).await;
    prometheus.shows(r#"ALERTS{alertname="QuorateMemberDown"}"#, &[all[leader]]).await;
    let successor = all[shown_leader(&cluster).await];
    assert_ne!(successor, all[leader]);
    let (own, before) = (format!(r#"instance="{successor}""#), changes[successor]);
    let has_changed = format!("quorate_leader_changes_total{{{own}}} > {before}");
    prometheus.shows(&has_changed, &[successor]).await;
    let is_missed = format!(r#"quorate_alarms{{{own}, name="unreachable"}} == 1"#);
    prometheus.shows(&is_missed, &[successor]).await;

    // Checked last, because `quorate_alarms` exists only from the first alarm on.
    // This service has no jobs, shards or queues. `make replicas ONLY=alerts` tries the first two.
    let all_series = series_of_rules();
    let is_used = |series: &&String| {
        // A rule also reads the quantiles that another exporter gives in place of buckets.
        let is_summary = all_series.contains(&format!("{series}_bucket"));
        !is_summary && ["_job_", "_shards_", "_queue_"].iter().all(|part| !series.contains(part))
    };
    for series in all_series.iter().filter(is_used) {
        let is_exported = async || prometheus.query(series).await?.pop_first().ok_or(String::new());
        eventually(&format!("{series} is exported"), is_exported).await;
    }
}
