//! The pods of the manifests on this machine. Only addresses and the path of the volume differ from the manifests.
//!
//! ```text
//! 0.0.0.0:7401, quorate-0.quorate:7401  ─▶  127.0.0.1:<free port>
//! /data                                 ─▶  <temporary directory>/quorate-0
//! ```

use crate::manifest::{Workload, text};
use crate::pod::Pod;
use crate::{PATIENCE, eventually};
use quorate::Client;
use quorate::admin::Member;
use quorate_test_kit::free_port;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinSet;

pub struct Cluster {
    pub members: Vec<Pod>,
    /// One pod of the `Deployment`. Only the tests that need it start it.
    pub client: Pod,
    /// A free address for another program.
    pub spare_address: SocketAddr,
    /// Declared last, so that it is removed after the processes have ended.
    pub dir: TempDir,
}

impl Cluster {
    /// Prepares the pods, and starts none.
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory is made");
        let free_address = || SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let pod = |name: String, workload: &Workload| {
            let mut pod = Pod::new(name, workload.clone(), dir.path());
            pod.addresses = workload.ports().into_iter().map(|it| (it, free_address())).collect();
            pod
        };
        let (set, deployment) = (Workload::members(), Workload::clients());
        let mut members: Vec<Pod> = set.pod_names().into_iter().map(|it| pod(it, &set)).collect();
        let mut client = pod(deployment.pod_names().remove(0), &deployment);

        let service = text(&set.0["spec"]["serviceName"]);
        let names: Vec<(String, SocketAddr)> = members
            .iter()
            .flat_map(|pod| addresses_under(&format!("{}.{service}", pod.name), pod))
            .collect();
        for pod in members.iter_mut().chain([&mut client]) {
            set_variables(pod, &names);
        }
        Self { members, client, spare_address: free_address(), dir }
    }

    /// Starts all members, and waits until they are ready.
    pub async fn start(mut self) -> Self {
        for pod in &mut self.members {
            pod.start().await;
        }
        self.becomes_ready().await;
        self
    }

    pub async fn becomes_ready(&self) {
        for pod in &self.members {
            pod.becomes_ready().await;
        }
    }

    /// A client in the process of the test.
    pub async fn connect(&self) -> Client {
        let endpoints = self.members.iter().map(|pod| pod.address("quorate").to_string());
        let builder = crate::manifest::client_builder().endpoints(endpoints).timeout(PATIENCE);
        builder.connect().await.expect("a member answers")
    }

    /// The members of the group that have the address of this pod.
    pub async fn members_at(&self, group: &Client, pod: usize) -> Vec<Member> {
        let address = self.members[pod].address("quorate").to_string();
        let members = group.members().await.expect("the group has a leader");
        members.into_iter().filter(|member| member.address == address).collect()
    }

    /// The ordinal of the pod that leads the Raft group.
    pub async fn leader(&self, group: &Client) -> usize {
        let members = group.members().await.expect("the group has a leader");
        let leader =
            members.iter().find(|member| member.is_leader).expect("the leader has answered");
        let is_leader = |pod: &Pod| pod.address("quorate").to_string() == leader.address;
        self.members.iter().position(is_leader).expect("the leader is a pod")
    }

    pub async fn follower(&self, group: &Client) -> usize {
        (self.leader(group).await + 1) % self.members.len()
    }
}

/// For each port of the pod, `host:port` and the local address that stands for it.
fn addresses_under(host: &str, pod: &Pod) -> Vec<(String, SocketAddr)> {
    pod.addresses.iter().map(|(port, local)| (format!("{host}:{port}"), *local)).collect()
}

/// Gives the pod the variables of its manifest. `names` are the addresses of all members.
fn set_variables(pod: &mut Pod, names: &[(String, SocketAddr)]) {
    let known = [names, &addresses_under("0.0.0.0", pod)].concat();
    let local = |item: &str| {
        if let Some((_, address)) = known.iter().find(|(name, _)| name == item) {
            return address.to_string();
        }
        assert!(!item.contains(':'), "{item} is no address of a pod");
        if !item.starts_with('/') {
            return item.to_owned();
        }
        let inside = pod.workload.mount_path().and_then(|mount| item.strip_prefix(mount));
        let inside = inside.unwrap_or_else(|| panic!("{item} is not on the volume"));
        format!("{}{inside}", pod.volume.display())
    };
    let variables = pod.workload.variables(&pod.name).into_iter();
    pod.variables = variables
        .map(|(name, value)| (name, value.split(',').map(local).collect::<Vec<_>>().join(",")))
        .collect();
}

/// The value of the service's counter.
pub async fn counter(group: &Client) -> u64 {
    let read = group.get("counter/value").await.expect("the group answers");
    read.map_or(0, |read| String::from_utf8_lossy(&read.value).parse().expect("it is a number"))
}

/// Waits until a process of the service has counted up by `amount`.
pub async fn counts_up_by(group: &Client, amount: u64) {
    let before = counter(group).await;
    eventually("the counter rises", async || {
        let now = counter(group).await;
        assert!(now >= before, "the counter has fallen from {before} to {now}");
        (now >= before + amount).then_some(()).ok_or(format!("from {before} to {now}"))
    })
    .await;
}

/// Writes one key after the other, with the default timeout, and never repeats a write.
pub struct Writer {
    task: JoinSet<quorate::Result<u64>>,
    is_stopped: Arc<AtomicBool>,
}

impl Writer {
    pub fn start(group: &Client) -> Self {
        let (mut task, is_stopped) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
        let (group, stop) = (group.clone(), Arc::clone(&is_stopped));
        task.spawn(async move {
            let mut written = 0;
            while !stop.load(Ordering::Relaxed) {
                group.put(format!("writer/{written}"), "").timeout(Duration::from_secs(10)).await?;
                written += 1;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            Ok(written)
        });
        Self { task, is_stopped }
    }

    /// Checks that no write has failed, and that the group has all of them.
    pub async fn finish(mut self, group: &Client) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let ended =
            self.task.join_next().await.expect("it was started").expect("it has not panicked");
        let written = ended.expect("no write fails");
        let keys = group.range(quorate::KeyRange::prefix("writer/")).count_only().await;
        assert!(written > 0);
        assert_eq!(keys.expect("the group answers").count, written);
    }
}
