//! The processes of a scenario: three members and a remote client, with their disks and their store.

use crate::disk::Disk;
use crate::network::{self, CLIENT_HOST, Host, MEMBER_HOSTS, STORE};
use crate::process::{self, Connection};
use crate::workload::Workload;
use quorate_histories_process::{Answer, Member, Order};
use quorate_test_kit::{ChildProcess, Postgres, Signal, eventually, until};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{env, io};
use tokio::time::Instant;

/// The shortest permit. With the default, each recovery of a group would wait for 30 s.
const PERMIT: &str = "6s";

pub(crate) struct Setup<'a> {
    pub(crate) program: &'a Path,
    /// The directory for the logs.
    pub(crate) out: &'a Path,
    /// Whether the members are replicas with an anchor, or else fixed members.
    pub(crate) has_anchor: bool,
    /// Whether the data directories are on disks whose power can be cut, or else in memory.
    pub(crate) has_disks: bool,
}

pub(crate) struct Group {
    pub(crate) workload: Workload,
    running: BTreeMap<Host, (ChildProcess, Connection)>,
    disks: BTreeMap<Host, Disk>,
    store: Option<Postgres>,
    program: PathBuf,
    out: PathBuf,
    secret: String,
    /// The variable with which a member finds its group, and its value.
    discovery: (&'static str, String),
}

impl Group {
    pub(crate) async fn found(setup: &Setup<'_>, workload: Workload) -> Self {
        network::create();
        let founders = &MEMBER_HOSTS[..3];
        let mut group = Self {
            workload,
            running: BTreeMap::new(),
            disks: BTreeMap::new(),
            store: None,
            program: setup.program.to_owned(),
            out: setup.out.to_owned(),
            secret: new_secret(),
            discovery: ("QUORATE_FORM", addresses(founders)),
        };
        if setup.has_anchor {
            let mut store = Postgres::new().await;
            store.listen_also_at(STORE).await;
            let url = format!("postgres://postgres@{STORE}:{}?sslmode=disable", store.port());
            group.discovery = ("QUORATE_ANCHOR", url);
            group.store = Some(store);
        }
        for host in MEMBER_HOSTS {
            if setup.has_disks {
                group.disks.insert(host, Disk::new(&root_of(host)));
            } else {
                fs::create_dir(root_of(host)).expect("the directory is new");
            }
        }
        for &host in founders.iter().chain(&[CLIENT_HOST]) {
            group.start(host);
        }
        group
    }

    pub(crate) fn start(&mut self, host: Host) {
        self.note("start", host);
        let mut command = host.enter();
        command.arg(&self.program).env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("QUORATE_SECRET", &self.secret);
        if host == CLIENT_HOST {
            command.env("QUORATE_ENDPOINTS", addresses(&MEMBER_HOSTS));
        } else {
            command.env(self.discovery.0, &self.discovery.1);
            command.env("QUORATE_LISTEN", host.address()).env("QUORATE_DATA_DIR", data_of(host));
            command.envs(self.has_anchor().then_some(("QUORATE_PERMIT", PERMIT)));
        }
        let log = File::options().create(true).append(true).open(self.log_of(host));
        let (child, connection) = process::spawn(command.stderr(log.expect("the log opens")));
        self.workload.add(host, &connection);
        assert!(self.running.insert(host, (child, connection)).is_none(), "{host} runs twice");
    }

    /// Starts a process with an empty directory on the host that has none, and returns that host.
    pub(crate) fn start_spare(&mut self) -> Host {
        let spare = MEMBER_HOSTS.into_iter().find(|host| !self.running.contains_key(host));
        let spare = spare.expect("a host is free");
        if !self.has_anchor() {
            // The manual prescribes this for all members, once the founders are not the members.
            self.discovery = ("QUORATE_JOIN", addresses(&MEMBER_HOSTS));
        }
        self.wipe(spare);
        self.start(spare);
        spare
    }

    /// All processes get the signal before the first is waited for, so that they end together.
    pub(crate) fn kill(&mut self, hosts: &[Host]) {
        for &host in hosts {
            self.signal(host, Signal::KILL);
        }
        for &host in hosts {
            self.running.remove(&host);
            self.note("kill", host);
        }
    }

    /// Sends SIGTERM, and waits for the orderly end.
    pub(crate) async fn shut_down(&mut self, host: Host) {
        self.note("shut-down", host);
        let (mut child, _) = self.running.remove(&host).expect("it runs");
        child.signal(Signal::TERM);
        child.ended().await;
    }

    /// Kills the process of a removed member, unless that has already ended by itself.
    pub(crate) fn discard(&mut self, host: Host) {
        self.running.remove(&host);
        self.note("discard", host);
    }

    pub(crate) fn pause(&self, host: Host) {
        self.signal(host, Signal::STOP);
        self.note("pause", host);
    }

    pub(crate) fn resume(&mut self, host: Host) {
        self.workload.queue_read(host, &self.running[&host].1);
        self.note("resume", host);
        self.signal(host, Signal::CONT);
    }

    /// Deletes the data of a process that has ended.
    pub(crate) fn wipe(&self, host: Host) {
        self.note("wipe", host);
        if let Err(error) = fs::remove_dir_all(data_of(host)) {
            assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}");
        }
        // Otherwise a cut of power could bring the old data back.
        File::open(root_of(host)).and_then(|root| root.sync_all()).expect("the disk works");
    }

    pub(crate) fn disk(&self, host: Host) -> &Disk {
        &self.disks[&host]
    }

    pub(crate) fn has_anchor(&self) -> bool {
        self.store.is_some()
    }

    pub(crate) fn store(&mut self) -> &mut Postgres {
        self.store.as_mut().expect("the group has an anchor")
    }

    /// The hosts on which a member or a replica runs.
    pub(crate) fn member_hosts(&self) -> Vec<Host> {
        self.running.keys().copied().filter(|host| *host != CLIENT_HOST).collect()
    }

    /// Asks the remote client until `find` returns something for the list of the members.
    pub(crate) async fn find_in_members<T>(
        &self,
        what: &str,
        find: impl Fn(&[Member]) -> Option<T>,
    ) -> T {
        eventually(what, async || match self.client().call(&Order::ListMembers).await {
            Answer::Members(members) => find(&members).ok_or_else(|| format!("{members:?}")),
            other => Err(format!("{other:?}")),
        })
        .await
    }

    /// Repeats the order until it succeeds, as the manual tells an operator to.
    pub(crate) async fn change_members(&self, order: &Order) {
        self.workload.note("change-members", &format!("{order:?}"));
        eventually("the members change", async || match self.client().call(order).await {
            Answer::MembersChanged => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }

    /// Waits until each process has committed a new append. So a group that stays down fails the
    /// test, although its history would be valid.
    pub(crate) async fn settle(&mut self) {
        let since = Instant::now();
        until("each process commits an append", || {
            self.check_running();
            let is_idle = |host: &&Host| !self.workload.has_appended_since(**host, since);
            self.running.keys().find(is_idle).map_or(Ok(()), |host| Err(format!("{host} has not")))
        })
        .await;
    }

    /// Waits until the history has that many committed transactions.
    pub(crate) async fn work_until(&mut self, committed: usize) {
        while self.workload.committed() < committed {
            self.settle().await;
        }
    }

    /// Completes the history, and ends all processes.
    pub(crate) async fn finish(mut self) {
        let client = self.client().clone();
        self.workload.finish(CLIENT_HOST, &client).await;
        self.check_running();
    }

    pub(crate) fn note(&self, action: &str, host: Host) {
        self.workload.note(action, &host.to_string());
    }

    fn check_running(&self) {
        for (&host, (_, connection)) in &self.running {
            assert!(connection.is_open(), "{host} has ended: {}", self.log_of(host).display());
        }
    }

    fn signal(&self, host: Host, signal: Signal) {
        self.running[&host].0.signal(signal);
    }

    fn client(&self) -> &Connection {
        &self.running[&CLIENT_HOST].1
    }

    fn log_of(&self, host: Host) -> PathBuf {
        self.out.join(format!("{host}.log"))
    }
}

fn root_of(host: Host) -> PathBuf {
    env::temp_dir().join(host.to_string())
}

fn data_of(host: Host) -> PathBuf {
    root_of(host).join("data")
}

fn addresses(hosts: &[Host]) -> String {
    hosts.iter().map(|host| host.address()).collect::<Vec<_>>().join(",")
}

/// The same as `quorate secret` prints.
fn new_secret() -> String {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the system has random numbers");
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
