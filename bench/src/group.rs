//! A fresh group of processes of one side, with its callers.
//!
//! ```text
//! Group ─┬─ quorate: three agents, each a member with callers inside (embedded) ─┐
//!        │                                                                       ├─ a fourth agent with remote callers
//!        └─ etcd: three servers ─────────────────────────────────────────────────┘
//! ```
//!
//! Dropping a group kills its processes and deletes its files.

use crate::etcd::server as etcd;
use crate::job::{Act, Job, Place, Reply, Sample};
use crate::proc::{self, Memory};
use crate::recorder::monotonic_ns;
use crate::role::Role;
use crate::store::{Result, Store};
use bytes::Bytes;
use quorate_test_kit::free_port;
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, sleep, timeout};

/// The time limits until a group serves, and until a job ends.
const PATIENCE: Duration = Duration::from_secs(180);
const JOB_PATIENCE: Duration = Duration::from_secs(1800);

/// The settings of all groups of a run.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) members: usize,
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_ms: u64,
    /// The directory for the files of the groups.
    pub(crate) data: PathBuf,
    /// The build of `quorate-bench` that runs members and callers, if not this one.
    pub(crate) agent: Option<PathBuf>,
    /// The etcd binary, if there is one.
    pub(crate) etcd: Option<PathBuf>,
    /// The program `quorate-etcd`, if it takes part.
    pub(crate) quorate_etcd: Option<PathBuf>,
    /// The number of connections of remote callers to each member.
    pub(crate) connections: usize,
    /// How long the members keep history, if not the default.
    pub(crate) history: Option<Duration>,
    /// Whether quorate runs as replicas with default options, instead of as fixed members.
    pub(crate) has_replicas: bool,
}

/// The system that a group runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Quorate,
    Etcd,
    /// The program `quorate-etcd`. It gets etcd's flags and etcd's callers.
    QuorateEtcd,
}

/// The place of the callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Column {
    /// A process next to etcd's servers, connected to all of them.
    Etcd,
    /// The same, connected to the leader.
    EtcdLeader,
    /// The callers of `Etcd`, connected to all members of a `quorate-etcd` group.
    QuorateEtcd,
    /// In the processes of all members of a quorate group.
    Embedded,
    /// In the leader's process.
    EmbeddedLeader,
    /// A process next to quorate's members, connected to all of them.
    Remote,
}

impl Column {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::EtcdLeader => "etcd-leader",
            Self::QuorateEtcd => "quorate-etcd",
            Self::Embedded => "embedded",
            Self::EmbeddedLeader => "embedded-leader",
            Self::Remote => "remote",
        }
    }

    pub(crate) fn side(self) -> Side {
        match self {
            Self::Etcd | Self::EtcdLeader => Side::Etcd,
            Self::Embedded | Self::EmbeddedLeader | Self::Remote => Side::Quorate,
            Self::QuorateEtcd => Side::QuorateEtcd,
        }
    }

    /// The column of etcd with the same callers at the same members, for the ratio.
    pub(crate) fn beside(self) -> Option<Self> {
        match self {
            Self::Etcd | Self::EtcdLeader => None,
            Self::Embedded | Self::Remote | Self::QuorateEtcd => Some(Self::Etcd),
            Self::EmbeddedLeader => Some(Self::EtcdLeader),
        }
    }
}

/// A running group.
pub(crate) struct Group {
    side: Side,
    settings: Settings,
    dir: TempDir,
    /// The ports for clients and, for etcd, for other members.
    ports: Vec<(u16, u16)>,
    members: Vec<Option<Member>>,
    leader: usize,
    /// The remote callers, and the member that led when they connected.
    remote: Option<(Agent, usize)>,
}

enum Member {
    Agent(Agent),
    Server(Child),
}

impl Member {
    fn pid(&self) -> Option<u32> {
        match self {
            Self::Agent(agent) => agent.process.id(),
            Self::Server(process) => process.id(),
        }
    }

    fn process(&mut self) -> &mut Child {
        match self {
            Self::Agent(agent) => &mut agent.process,
            Self::Server(process) => process,
        }
    }
}

impl Group {
    /// Starts the members, and waits until there is a leader.
    pub(crate) async fn start(side: Side, settings: &Settings) -> Result<Self> {
        std::fs::create_dir_all(&settings.data)?;
        let dir = tempfile::Builder::new().prefix("group-").tempdir_in(&settings.data)?;
        let mut group = Self {
            side,
            settings: settings.clone(),
            dir,
            ports: (0..settings.members).map(|_| (free_port(), free_port())).collect(),
            members: Vec::new(),
            leader: 0,
            remote: None,
        };
        for index in 0..settings.members {
            let member = group.spawn(index)?;
            group.members.push(Some(member));
        }
        for index in 0..settings.members {
            group.wait_ready(index).await?;
        }
        group.find_leader().await?;
        Ok(group)
    }

    fn address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index].0)
    }

    fn member_dir(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("member-{index}"))
    }

    fn spawn(&self, index: usize) -> Result<Member> {
        let (dir, joins) = (self.member_dir(index), index >= self.settings.members);
        std::fs::create_dir_all(&dir)?;
        match self.side {
            Side::Quorate if joins => {
                let (address, heartbeat_ms) = (self.address(index), self.settings.heartbeat_ms);
                let role =
                    Role::Joiner { dir, address, seeds: vec![self.address(0)], heartbeat_ms };
                Ok(Member::Agent(Agent::spawn(&self.settings, &role)?))
            }
            Side::Quorate if self.settings.has_replicas => {
                let role =
                    Role::Replica { dir, address: self.address(index), peers: self.addresses() };
                Ok(Member::Agent(Agent::spawn(&self.settings, &role)?))
            }
            Side::Quorate => {
                let founders = (0..self.ports.len()).map(|index| self.address(index)).collect();
                let heartbeat_ms = self.settings.heartbeat_ms;
                let address = self.address(index);
                Ok(Member::Agent(Agent::spawn(
                    &self.settings,
                    &Role::Member {
                        dir,
                        address,
                        founders,
                        heartbeat_ms,
                        history: self.settings.history,
                    },
                )?))
            }
            Side::Etcd | Side::QuorateEtcd => {
                let Settings { etcd, quorate_etcd, .. } = &self.settings;
                let binary = if self.side == Side::Etcd { etcd } else { quorate_etcd };
                let binary = binary.as_ref().ok_or("the program of the server was not found")?;
                let (client_ports, peer_ports): (Vec<u16>, Vec<u16>) =
                    self.ports.iter().copied().unzip();
                let start = etcd::Start {
                    index,
                    dir: &dir,
                    peer_ports: &peer_ports,
                    client_ports: &client_ports,
                    heartbeat_ms: self.settings.heartbeat_ms,
                    election_ms: self.settings.election_ms,
                    history: self.settings.history,
                    joins,
                };
                let mut command = Command::from(etcd::command(binary, &start)?);
                Ok(Member::Server(command.kill_on_drop(true).spawn()?))
            }
        }
    }

    /// Waits until a member takes part in its group.
    async fn wait_ready(&mut self, index: usize) -> Result {
        match self.members[index].as_mut() {
            Some(Member::Agent(agent)) => agent.ready().await,
            Some(Member::Server(_)) => {
                let until = Instant::now() + PATIENCE;
                let address = self.address(index);
                while !etcd::status(&address).await.is_ok_and(|status| status.has_leader) {
                    if Instant::now() > until {
                        return Err(format!("member {index} of etcd does not serve").into());
                    }
                    sleep(Duration::from_millis(10)).await;
                }
                Ok(())
            }
            None => Err(format!("member {index} was not started").into()),
        }
    }

    /// Waits until there is a leader, and returns it.
    pub(crate) async fn find_leader(&mut self) -> Result<usize> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            for index in 0..self.members.len() {
                let address = self.address(index);
                let leads = match &mut self.members[index] {
                    Some(Member::Agent(agent)) => agent.leads().await?,
                    Some(Member::Server(_)) => {
                        etcd::status(&address).await.is_ok_and(|status| status.is_leader)
                    }
                    None => false,
                };
                if leads {
                    self.leader = index;
                    return Ok(index);
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
        Err("the group finds no leader".into())
    }

    /// Runs a job with the callers of a column.
    pub(crate) async fn work(&mut self, column: Column, job: &Job) -> Result<Sample> {
        self.find_leader().await?;
        match column {
            Column::Embedded | Column::EmbeddedLeader => {
                let parts = if column == Column::EmbeddedLeader { 1 } else { self.members.len() };
                self.work_inside(&job.split(parts)).await
            }
            Column::Remote | Column::Etcd | Column::QuorateEtcd => {
                self.remote().await?.ask(job).await
            }
            Column::EtcdLeader => self.remote().await?.ask(&job.clone().at(Place::Leader)).await,
        }
    }

    /// Runs each of `jobs` in the process of a member, all at the same time. The first one runs at the leader.
    async fn work_inside(&mut self, jobs: &[Job]) -> Result<Sample> {
        let count = self.members.len();
        let order: Vec<usize> = (0..count).map(|offset| (self.leader + offset) % count).collect();
        for (job, index) in jobs.iter().zip(&order) {
            self.agent(*index)?.tell(job).await?;
        }
        let mut done: Option<Sample> = None;
        let mut failed = None;
        for (_, index) in jobs.iter().zip(&order) {
            // Read all replies, so that none of them is taken for the reply to the next job.
            match self.agent(*index)?.hear().await {
                Ok(sample) => {
                    done = Some(match done {
                        Some(before) => before.beside(sample),
                        None => sample,
                    });
                }
                Err(error) => failed = Some(error),
            }
        }
        failed.map_or_else(|| done.ok_or_else(|| "the job had no part for any member".into()), Err)
    }

    /// The agent in the process of a member.
    pub(crate) fn agent(&mut self, index: usize) -> Result<&mut Agent> {
        match &mut self.members[index] {
            Some(Member::Agent(agent)) => Ok(agent),
            _ => Err(format!("no agent is at member {index}").into()),
        }
    }

    /// The remote callers, connected to all members, with the leader first.
    async fn remote(&mut self) -> Result<&mut Agent> {
        if self.remote.as_ref().is_none_or(|(_, leader)| *leader != self.leader) {
            let others = (0..self.members.len()).filter(|index| *index != self.leader);
            let order: Vec<usize> = std::iter::once(self.leader).chain(others).collect();
            self.remote = Some((self.callers(&order).await?, self.leader));
        }
        Ok(&mut self.remote.as_mut().expect("the agent was just started").0)
    }

    /// Starts new remote callers, connected to these members.
    pub(crate) async fn callers(&self, members: &[usize]) -> Result<Agent> {
        let addresses = members.iter().map(|index| self.address(*index)).collect();
        let connections = self.settings.connections;
        let role = match self.side {
            Side::Quorate => Role::Remote { addresses, connections },
            Side::Etcd | Side::QuorateEtcd => Role::Etcd { addresses, connections },
        };
        let mut agent = Agent::spawn(&self.settings, &role)?;
        agent.ready().await?;
        Ok(agent)
    }

    // ----------------------------------------------------------------------------------- stopping and starting members

    /// Kills a member at once.
    pub(crate) async fn kill(&mut self, index: usize) -> Result {
        if let Some(mut member) = self.members[index].take() {
            member.process().kill().await?;
        }
        Ok(())
    }

    /// Tells a member to shut down, and does not wait for its end.
    pub(crate) async fn ask_to_stop(&mut self, index: usize) -> Result {
        match &mut self.members[index] {
            Some(Member::Agent(agent)) => agent.tell(&Job::ShutDown).await,
            Some(Member::Server(_)) => self.signal(index, Signal::TERM),
            None => Ok(()),
        }
    }

    /// Sends a signal to the process of a member.
    pub(crate) fn signal(&self, index: usize, signal: Signal) -> Result {
        let id = self.members[index].as_ref().and_then(Member::pid);
        let pid = id.and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or("it has ended")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Starts killed members. Returns the time until the first one served a linearizable read, or, if all members were
    /// killed, until a write was acknowledged.
    pub(crate) async fn start_again(&mut self, members: &[usize]) -> Result<Duration> {
        let all = members.len() == self.members.len();
        let began = monotonic_ns();
        for index in members {
            self.members[*index] = Some(self.spawn(*index)?);
        }
        let limit_ms = PATIENCE.as_millis() as u64;
        let at = match self.side {
            Side::Quorate => {
                for index in members {
                    self.agent(*index)?.ready().await?;
                }
                let probe =
                    if all { Job::FirstWrite { limit_ms } } else { Job::FirstRead { limit_ms } };
                let sample = self.agent(members[0])?.ask(&probe).await?;
                sample.at_ns.ok_or("no time was told")?
            }
            Side::Etcd | Side::QuorateEtcd => self.first_answer_of_etcd(members[0], all).await?,
        };
        for index in members {
            if matches!(self.side, Side::Etcd | Side::QuorateEtcd) {
                self.wait_ready(*index).await?;
            }
        }
        Ok(Duration::from_nanos(at.saturating_sub(began)))
    }

    /// Adds a member with an empty directory. Returns the time until it served a linearizable read.
    pub(crate) async fn add_member(&mut self) -> Result<Duration> {
        let index = self.members.len();
        self.ports.push((free_port(), free_port()));
        self.members.push(None);
        if let Some(binary) = &self.settings.etcd {
            etcd::add_member(binary, &self.address(0), index, self.ports[index].1).await?;
        }
        self.start_again(&[index]).await
    }

    pub(crate) async fn back_up(&self, file: &Path) -> Result {
        if let Some(binary) = &self.settings.etcd {
            return etcd::save_snapshot(binary, &self.address(0), file).await;
        }
        let client = quorate::Client::connect([self.address(0)]).await?;
        client.backup(tokio::fs::File::create(file).await?).await?;
        Ok(())
    }

    /// Replaces the data of the only member by a backup. Returns the time from the start of the
    /// restore until a write was acknowledged.
    pub(crate) async fn restore(&mut self, file: &Path) -> Result<Duration> {
        self.kill(0).await?;
        let dir = self.member_dir(0);
        std::fs::remove_dir_all(&dir)?;
        let began = Instant::now();
        match &self.settings.etcd {
            Some(binary) => etcd::restore_snapshot(binary, file, &dir, self.ports[0].1).await?,
            None => _ = quorate::admin::Backup::restore(file, dir).await?,
        }
        Ok(began.elapsed() + self.start_again(&[0]).await?)
    }

    async fn first_answer_of_etcd(&self, index: usize, write: bool) -> Result<u64> {
        let (until, address) = (Instant::now() + PATIENCE, self.address(index));
        while Instant::now() < until {
            let answer = async {
                let store = crate::etcd::Etcd::connect(&address).await?;
                match write {
                    true => store.put(&Bytes::from_static(b"p/0"), &Bytes::from_static(b"")).await,
                    false => {
                        // A get would fail if no earlier row has written the key. A count does not.
                        store.count(&Bytes::from_static(b"k/00000000")).await?;
                        Ok(())
                    }
                }
            };
            if let Ok(Ok(())) = timeout(Duration::from_millis(500), answer).await {
                return Ok(monotonic_ns());
            }
            sleep(Duration::from_millis(5)).await;
        }
        Err("etcd does not serve again".into())
    }

    // -------------------------------------------------------------------------------------------- use of resources

    /// The addresses of the members for clients.
    pub(crate) fn addresses(&self) -> Vec<String> {
        (0..self.ports.len()).map(|index| self.address(index)).collect()
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members.iter().flatten().filter_map(Member::pid).collect()
    }

    /// The average memory of a member.
    pub(crate) fn memory(&self) -> Memory {
        let pids = self.pids();
        let all: Vec<Memory> = pids.iter().map(|pid| proc::memory(*pid)).collect();
        let mean =
            |of: fn(&Memory) -> u64| all.iter().map(of).sum::<u64>() / all.len().max(1) as u64;
        Memory { resident: mean(|it| it.resident), anonymous: mean(|it| it.anonymous) }
    }

    /// The average numbers of threads and open files of a member.
    pub(crate) fn threads_and_descriptors(&self) -> (f64, f64) {
        let pids = self.pids();
        let mean = |of: fn(u32) -> u64| {
            pids.iter().map(|pid| of(*pid)).sum::<u64>() as f64 / pids.len().max(1) as f64
        };
        (mean(proc::threads), mean(proc::descriptors))
    }

    /// The number of open files and sockets of each running member.
    pub(crate) fn descriptors(&self) -> Vec<u64> {
        self.pids().into_iter().map(proc::descriptors).collect()
    }

    /// The processor time of all members so far.
    pub(crate) fn processor_ns(&self) -> u64 {
        self.pids().into_iter().map(proc::processor_ns).sum()
    }

    /// How often the threads of all members have been scheduled so far.
    pub(crate) fn wake_ups(&self) -> u64 {
        self.pids().into_iter().map(proc::wake_ups).sum()
    }

    /// The processor time of the remote callers so far.
    pub(crate) fn callers_processor_ns(&self) -> u64 {
        let pid = self.remote.as_ref().and_then(|(agent, _)| agent.process.id());
        pid.map_or(0, proc::processor_ns)
    }

    /// Starts or stops counting allocations in the members and the remote callers. Returns their sums since the last
    /// call.
    pub(crate) async fn count_allocations(&mut self, on: bool) -> Result<Sample> {
        let job = Job::CountAllocations { on };
        let members = self.work_inside(&vec![job.clone(); self.size()]).await?;
        match &mut self.remote {
            Some((callers, _)) => Ok(members.beside(callers.ask(&job).await?)),
            None => Ok(members),
        }
    }

    /// The bytes that were written to the disk of the members so far, by all processes of the machine.
    pub(crate) fn disk_written_bytes(&self) -> Result<u64> {
        proc::disk_written_bytes(self.dir.path())
    }

    /// The average disk space of the files of a member.
    pub(crate) fn file_bytes(&self) -> u64 {
        use std::os::unix::fs::MetadataExt;
        fn of(dir: &Path) -> u64 {
            let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
            entries
                .map(|entry| match entry.metadata() {
                    Ok(data) if data.is_dir() => of(&entry.path()),
                    Ok(data) => data.blocks() * 512,
                    Err(_) => 0,
                })
                .sum()
        }
        of(self.dir.path()) / self.members.len() as u64
    }

    pub(crate) fn side(&self) -> Side {
        self.side
    }

    pub(crate) fn size(&self) -> usize {
        self.members.len()
    }

    /// The process ids, to attach a profiler.
    pub(crate) fn processes(&self) -> String {
        let name = |index: usize| if index == self.leader { "leader" } else { "follower" };
        let members = self.members.iter().enumerate();
        let members = members.filter_map(|(index, member)| Some((index, member.as_ref()?.pid()?)));
        let mut said: Vec<String> =
            members.map(|(index, pid)| format!("{} {pid}", name(index))).collect();
        said.extend(
            self.remote.as_ref().and_then(|(it, _)| Some(format!("callers {}", it.process.id()?))),
        );
        said.join(", ")
    }

    /// Ends all processes, and waits for them.
    pub(crate) async fn end(mut self) -> Result {
        drop(self.remote.take());
        for index in 0..self.members.len() {
            self.kill(index).await?;
        }
        Ok(())
    }
}

/// The controller's side of an agent process.
pub(crate) struct Agent {
    process: Child,
    orders: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
}

impl Agent {
    fn spawn(settings: &Settings, role: &Role) -> Result<Self> {
        let mut command =
            Command::new(settings.agent.clone().map_or_else(std::env::current_exe, Ok)?);
        command.arg("agent").arg(serde_json::to_string(role)?);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn()?;
        let orders = process.stdin.take().ok_or("it is piped")?;
        let replies = BufReader::new(process.stdout.take().ok_or("it is piped")?).lines();
        Ok(Self { process, orders, replies })
    }

    async fn ready(&mut self) -> Result {
        match self.reply(PATIENCE).await? {
            Reply::Ready => Ok(()),
            other => Err(format!("an agent begins with {other:?}").into()),
        }
    }

    async fn leads(&mut self) -> Result<bool> {
        self.tell(&Job::Leads).await?;
        match self.reply(PATIENCE).await? {
            Reply::Leads(leads) => Ok(leads),
            other => {
                Err(format!("an agent was asked whether its member leads, and replied {other:?}")
                    .into())
            }
        }
    }

    pub(crate) async fn ask(&mut self, job: &Job) -> Result<Sample> {
        self.tell(job).await?;
        self.hear().await
    }

    async fn tell(&mut self, job: &Job) -> Result {
        let line = serde_json::to_string(job)? + "\n";
        Ok(self.orders.write_all(line.as_bytes()).await?)
    }

    async fn hear(&mut self) -> Result<Sample> {
        match self.reply(JOB_PATIENCE).await? {
            Reply::Done(sample) => Ok(sample),
            other => Err(format!("a job ended with {other:?}").into()),
        }
    }

    async fn reply(&mut self, patience: Duration) -> Result<Reply> {
        let line = timeout(patience, self.replies.next_line()).await;
        let line = line.map_err(|_| "an agent does not answer")??;
        match serde_json::from_str(&line.ok_or("an agent has ended")?)? {
            Reply::Failed(error) => Err(error.into()),
            reply => Ok(reply),
        }
    }
}

/// A load with the usual parameters.
pub(crate) fn load(act: Act, callers: usize) -> crate::job::Load {
    crate::job::Load {
        act,
        callers,
        place: Place::Spread,
        keys: 10_000,
        value_bytes: 256,
        warm_ms: 100,
        run_ms: 500,
    }
}
