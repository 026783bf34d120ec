//! Reads from the manifests what Kubernetes would do with a pod: its variables, ports, probes and time limits.

use std::path::{Path, PathBuf};
use std::time::Duration;
use yaml_rust2::{Yaml, YamlLoader};

/// The value of the Secret that the manifests name.
const SECRET: &str = "0123456789abcdef0123456789abcdef";

pub fn client_builder() -> quorate::ClientBuilder {
    quorate::Client::builder().tls(quorate::Tls::secret(SECRET))
}

/// A file in `examples/kubernetes`.
pub fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../kubernetes").join(file)
}

pub fn read(file: &str) -> String {
    std::fs::read_to_string(path(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

pub fn documents(file: &str) -> Vec<Yaml> {
    YamlLoader::load_from_str(&read(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The object of this kind. The manifests have one of each kind.
pub fn object(kind: &str) -> Yaml {
    let all = ["manifests/members.yaml", "manifests/clients.yaml"].into_iter().flat_map(documents);
    let mut found = all.filter(|object| text(&object["kind"]) == kind);
    found.next().unwrap_or_else(|| panic!("the manifests have no {kind}"))
}

#[track_caller]
pub fn text(value: &Yaml) -> &str {
    value.as_str().expect("the field is a string")
}

#[track_caller]
pub fn number(value: &Yaml) -> u64 {
    value.as_i64().and_then(|number| number.try_into().ok()).expect("the field is a number")
}

/// The items of a list; none if the field is missing.
pub fn items(value: &Yaml) -> &[Yaml] {
    value.as_vec().map_or(&[], Vec::as_slice)
}

/// A `StatefulSet` or `Deployment` whose pods have one container.
#[derive(Clone)]
pub struct Workload(pub Yaml);

/// An HTTP probe of a container.
pub struct Probe {
    pub path: String,
    pub port: u64,
    pub timeout: Duration,
}

impl Workload {
    pub fn members() -> Self {
        Self(object("StatefulSet"))
    }

    pub fn clients() -> Self {
        Self(object("Deployment"))
    }

    pub fn replicas() -> Self {
        Self(documents("replicas.yaml").remove(1))
    }

    pub fn pod_names(&self) -> Vec<String> {
        let name = text(&self.0["metadata"]["name"]);
        (0..number(&self.0["spec"]["replicas"]))
            .map(|ordinal| format!("{name}-{ordinal}"))
            .collect()
    }

    pub fn template(&self) -> &Yaml {
        &self.0["spec"]["template"]
    }

    fn container(&self) -> &Yaml {
        &self.template()["spec"]["containers"][0]
    }

    pub fn ports(&self) -> Vec<u64> {
        items(&self.container()["ports"])
            .iter()
            .map(|port| number(&port["containerPort"]))
            .collect()
    }

    pub fn port(&self, name: &str) -> u64 {
        let port =
            items(&self.container()["ports"]).iter().find(|port| text(&port["name"]) == name);
        number(&port.unwrap_or_else(|| panic!("no port is named {name}"))["containerPort"])
    }

    /// `field` is `livenessProbe` or `readinessProbe`.
    pub fn probe(&self, field: &str) -> Probe {
        let probe = &self.container()[field];
        Probe {
            path: text(&probe["httpGet"]["path"]).to_owned(),
            port: self.port(text(&probe["httpGet"]["port"])),
            timeout: Duration::from_secs(number(&probe["timeoutSeconds"])),
        }
    }

    /// The time between SIGTERM and SIGKILL.
    pub fn grace_period(&self) -> Duration {
        Duration::from_secs(number(&self.template()["spec"]["terminationGracePeriodSeconds"]))
    }

    /// Where the volume of the claim template is mounted.
    pub fn mount_path(&self) -> Option<&str> {
        let claim = &self.0["spec"]["volumeClaimTemplates"][0]["metadata"]["name"];
        let mount = items(&self.container()["volumeMounts"]).iter().find(|it| it["name"] == *claim);
        mount.map(|mount| text(&mount["mountPath"]))
    }

    /// The variables of a pod. As in Kubernetes, `$(NAME)` stands for a variable that is defined further up.
    pub fn variables(&self, pod: &str) -> Vec<(String, String)> {
        let mut variables: Vec<(String, String)> = Vec::new();
        for entry in items(&self.container()["env"]) {
            let mut value = match entry["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name" | "spec.nodeName") => pod.to_owned(),
                Some("metadata.labels['topology.kubernetes.io/zone']") => String::new(),
                Some(other) => panic!("the tests do not know the field {other}"),
                None if !entry["valueFrom"]["secretKeyRef"].is_badvalue() => SECRET.to_owned(),
                None => text(&entry["value"]).to_owned(),
            };
            for (name, earlier) in &variables {
                value = value.replace(&format!("$({name})"), earlier);
            }
            variables.push((text(&entry["name"]).to_owned(), value));
        }
        variables
    }
}

#[test]
fn selectors_choose_the_members_and_no_clients() {
    let (members, clients) = (Workload::members(), Workload::clients());
    let selects = |selector: &Yaml, pods: &Workload| {
        let labels = &pods.template()["metadata"]["labels"];
        selector.as_hash().unwrap().iter().all(|(key, value)| labels[text(key)] == *value)
    };
    let (service, budget) = (object("Service"), object("PodDisruptionBudget"));
    let apart = &members.template()["spec"]["affinity"]["podAntiAffinity"];
    for selector in [
        &members.0["spec"]["selector"]["matchLabels"],
        &service["spec"]["selector"],
        &budget["spec"]["selector"]["matchLabels"],
        &apart["requiredDuringSchedulingIgnoredDuringExecution"][0]["labelSelector"]["matchLabels"],
    ] {
        assert!(selects(selector, &members) && !selects(selector, &clients), "{selector:?}");
    }
    let selector = &clients.0["spec"]["selector"]["matchLabels"];
    assert!(selects(selector, &clients) && !selects(selector, &members));
}

#[test]
fn founders_start_together_find_each_other_and_keep_a_majority() {
    let (members, service) = (Workload::members(), object("Service"));
    assert_eq!(text(&members.0["spec"]["podManagementPolicy"]), "Parallel");
    assert_eq!(members.0["spec"]["serviceName"], service["metadata"]["name"]);
    assert_eq!(text(&service["spec"]["clusterIP"]), "None");
    assert_eq!(service["spec"]["publishNotReadyAddresses"], Yaml::Boolean(true));
    for port in items(&service["spec"]["ports"]) {
        // A headless service maps no ports.
        assert_eq!(number(&port["port"]), members.port(text(&port["targetPort"])));
    }
    let evicted = number(&object("PodDisruptionBudget")["spec"]["maxUnavailable"]);
    assert!(evicted > 0 && evicted * 2 < members.pod_names().len() as u64);
}
