//! A group of members and its clients. Each host has its own runtime and clock, and the group moves them all forward.
//!
//! ```text
//! step:  net delivers messages ─▶ host 1 runs for a step of *its* clock ─▶ host 2 … ─▶ clients ─▶ check all members
//! ```
//!
//! A tokio runtime with a paused clock runs until all its tasks wait, and then jumps to the next timer, up to the end
//! of the step. A member with a fast clock gets a longer step. A paused member gets no steps, and its clock jumps
//! forward when it continues, unless its machine was suspended.
//!
//! Invariants
//! - only one thread runs at a time, and the hosts run in a fixed order, so that a run only depends on its seed;
//! - hosts receive messages only between two steps.

use crate::book::Book;
use crate::disk::{self, Trouble};
use crate::failpoints::{Failpoints, Happens};
use crate::history::Moment;
use crate::net::{CLIENT_HOSTS, HostId, Net, SIMULATION, Weather};
use crate::system;
use crate::work::{self, Entrance, Worker};
use futures::FutureExt;
use quorate::{Error, Node, Peek};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::Instant;

/// The host of all remote clients.
pub const CLIENTS: HostId = CLIENT_HOSTS;

/// The highest levels of the two simulated releases. Both serve `OLDEST`.
pub const NEWEST: u16 = 7;
pub const OLDEST: u16 = NEWEST - 1;

/// The quota of a group that is to run out of space.
const TIGHT_BYTES: u64 = 1 << 20;

/// The parameters of a group.
#[derive(Clone, Debug)]
pub struct Setup {
    pub seed: u64,
    pub members: usize,
    pub heartbeat: Duration,
    pub step: Duration,
    pub snapshot_every: u64,
    pub history: History,
    /// Whether clients write large values and the quota is small.
    pub is_tight: bool,
    /// Whether the clients only take locks, under the faults that concern sessions.
    pub is_takeover: bool,
    /// Whether the clients are those of users, and the policy changes.
    pub has_users: bool,
    /// Whether the clients run transactions as closures.
    pub has_closures: bool,
    /// Whether the clients use shards, jobs and the smaller recipes.
    pub has_recipes: bool,
    /// Whether the clients use keys that expire, and a wall clock can jump.
    pub has_deadlines: bool,
    /// Whether the revisions begin at the clock. Otherwise they begin at 1, as in old groups and in
    /// quorate-etcd, and a new member can replay the log from its first entry.
    pub begins_at_clock: bool,
    /// Whether faults begin early and follow each other closely, and the run ends soon after the group has recovered.
    pub is_short: bool,
    pub weather: Weather,
    /// The rate of each clock relative to the simulated time, as a difference in parts per thousand. The last one is
    /// that of the clients.
    pub rates: Vec<i64>,
    pub sync_takes: Vec<Duration>,
    pub workers: usize,
    /// How long the group runs before all faults are healed.
    pub lasts: Duration,
    /// The highest level that each member supports at its first start: members of different versions.
    pub levels: Vec<u16>,
    /// The member that has the oldest version until the end, and keeps the group at its level.
    pub oldest: Option<usize>,
    /// Whether all members get the newest version in the end.
    pub is_upgraded: bool,
    /// The second and third byte of the members' addresses.
    pub network: [u8; 2],
}

impl Setup {
    /// Whether the run takes only a few seconds.
    pub fn is_very_short(&self) -> bool {
        self.has_users || self.has_closures || self.has_recipes || self.has_deadlines
    }

    /// If the clients run closures: the percentage of those that have to compare counts. An old group refuses them.
    fn crowded(&self) -> Option<u64> {
        self.has_closures.then_some(if self.oldest.is_some() { 2 } else { 60 })
    }

    /// The address of a member. Its last byte is the index plus one, by which the network finds the host.
    pub fn address(&self, index: usize) -> String {
        let [high, low] = self.network;
        format!("127.{high}.{low}.{}:7000", index + 1)
    }
}

/// A host: a runtime with its own clock.
pub struct Host {
    pub id: HostId,
    pub runtime: Option<Runtime>,
    began: Option<Instant>,
    /// The time that its clock has reached since its start.
    local: Duration,
    rate: f64,
    /// The time that it has missed during a pause.
    missed: Duration,
    pub paused: bool,
    /// Whether its clock stops too during the pause.
    suspended: bool,
}

/// How much history is kept.
#[derive(Clone, Copy, Debug)]
pub enum History {
    All,
    For(Duration),
    Revisions(u64),
}

/// A member, running or not.
pub struct Member {
    pub index: usize,
    pub dir: PathBuf,
    pub address: String,
    host: Host,
    life: Arc<Mutex<Life>>,
    /// The number of starts.
    pub starts: u32,
    pub sync_takes: Duration,
    /// The highest level that its version supports.
    pub level: u16,
    /// Whether it has lost its disk, and with it its votes, and was not replaced yet.
    pub is_wiped: bool,
    /// Whether it joins as a new member, which replaces the one that it was.
    pub joins: bool,
    /// The node ids that it had when it lost its disk. No member has them again.
    pub lost: BTreeSet<u64>,
    /// Whether the replacement was successful.
    has_replaced: Arc<AtomicBool>,
    /// Whether its disk has write or sync errors.
    pub is_in_trouble: bool,
    /// Whether it reports a wrong state hash, so that it should detect a divergence and fail.
    pub differs: bool,
}

/// The state of a member's node.
#[derive(Debug, Default)]
pub enum Life {
    #[default]
    Starting,
    Up(Box<Node>),
    Refused(Error),
}

pub struct Group {
    pub setup: Setup,
    pub now: Moment,
    pub net: Net,
    pub book: Book,
    pub members: Vec<Member>,
    clients: Host,
    pub failpoints: Failpoints,
    pub steps: u64,
}

impl Host {
    pub fn new(id: HostId, per_mille: i64) -> Self {
        Self {
            id,
            runtime: None,
            began: None,
            local: Duration::ZERO,
            rate: 1.0 + per_mille as f64 / 1000.0,
            missed: Duration::ZERO,
            paused: false,
            suspended: false,
        }
    }

    pub fn start(&mut self) -> &Runtime {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without a driver can be made");
        self.began = Some(runtime.block_on(async { Instant::now() }));
        self.local = Duration::ZERO;
        self.missed = Duration::ZERO;
        self.paused = false;
        self.suspended = false;
        self.runtime.insert(runtime)
    }

    /// Runs the host for `step` of simulated time.
    pub fn step(&mut self, step: Duration, net: &Net) {
        let (Some(runtime), Some(began)) = (&self.runtime, self.began) else { return };
        let step = step.mul_f64(self.rate);
        if self.paused {
            if !self.suspended {
                self.missed += step;
            }
            return;
        }
        net.runs(self.id);
        if !self.missed.is_zero() {
            let missed = std::mem::take(&mut self.missed);
            self.local += missed;
            runtime.block_on(async { tokio::time::advance(missed).await });
        }
        self.local += step;
        runtime.block_on(async { tokio::time::sleep_until(began + self.local).await });
        // Calls outside of a step do not belong to any host.
        net.runs(SIMULATION);
    }
}

/// The files of a directory that this process has open.
fn still_open(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let paths = files.filter_map(|file| std::fs::read_link(file.path()).ok());
    paths.filter(|path| path.starts_with(dir)).collect()
}

impl Member {
    /// Calls `look` with the node, if it runs.
    pub fn with<T>(&self, look: impl FnOnce(&Node) -> T) -> Option<T> {
        let _context = self.host.runtime.as_ref()?.enter();
        match &*self.life.lock().unwrap_or_else(PoisonError::into_inner) {
            Life::Up(node) => Some(look(node)),
            Life::Starting | Life::Refused(_) => None,
        }
    }

    pub fn peek(&self) -> Option<Peek> {
        self.with(Node::peek)
    }

    pub fn is_running(&self) -> bool {
        self.host.runtime.is_some()
    }

    /// Whether its state is marked as untrusted, so that it needs a repair from another member.
    pub fn is_distrusted(&self) -> bool {
        self.dir.join("UNTRUSTED").exists()
    }

    pub fn is_paused(&self) -> bool {
        self.host.paused
    }

    /// The error with which the node has failed, if any.
    pub fn failed(&self) -> Option<Error> {
        self.with(|node| node.failed().now_or_never()).flatten()
    }

    /// The error with which the node could not start, if any.
    pub fn refused(&self) -> Option<Error> {
        match &*self.life.lock().unwrap_or_else(PoisonError::into_inner) {
            Life::Refused(error) => Some(error.clone()),
            Life::Starting | Life::Up(_) => None,
        }
    }
}

/// The directory of a member.
pub fn dir(root: &Path, index: usize) -> PathBuf {
    root.join(format!("m{index}"))
}

impl Group {
    /// Creates a group with no running members. The network and the failpoints are shared by the process.
    pub fn new(setup: Setup, root: &Path, book: Book, net: Net, failpoints: Failpoints) -> Self {
        let member = |index: usize| Member {
            index,
            dir: dir(root, index),
            address: setup.address(index),
            host: Host::new(index as HostId + 1, setup.rates[index]),
            life: Arc::default(),
            starts: 0,
            sync_takes: setup.sync_takes[index],
            level: setup.levels[index],
            is_in_trouble: false,
            differs: false,
            is_wiped: false,
            joins: false,
            lost: BTreeSet::new(),
            has_replaced: Arc::default(),
        };
        let members = (0..setup.members).map(member).collect();
        let clients = Host::new(CLIENTS, setup.rates[setup.members]);
        let now = Moment::ZERO;
        if setup.is_tight {
            book.use_large_values();
        }
        Self { setup, now, net, book, members, clients, failpoints, steps: 0 }
    }

    /// Starts a member from the contents of its disk.
    pub fn start(&mut self, index: usize) {
        if self.members[index].is_distrusted() {
            // The member has detected the wrong hash.
            self.differ(index, false);
        }
        let addresses: Vec<String> = self.members.iter().map(|it| it.address.clone()).collect();
        let member = &mut self.members[index];
        let takes = Trouble { sync_takes: member.sync_takes, ..Trouble::default() };
        disk::trouble(&member.dir, takes);
        member.starts += 1;
        member.is_in_trouble = false;
        *member.life.lock().unwrap_or_else(PoisonError::into_inner) = Life::Starting;
        let life = Arc::clone(&member.life);
        let builder = Node::builder(&member.dir)
            .listen(&*member.address)
            .heartbeat(self.setup.heartbeat)
            .snapshot_every(self.setup.snapshot_every)
            .highest_format_level(member.level)
            .map_size(64 << 20);
        let builder = match self.setup.history {
            History::All => builder.keep_all_history(),
            History::For(time) => builder.keep_history(time),
            History::Revisions(count) => builder.keep_revisions(count),
        };
        let builder =
            if self.setup.begins_at_clock { builder } else { builder.revisions_without_clock() };
        let builder = if self.setup.is_tight { builder.quota(TIGHT_BYTES) } else { builder };
        let name = format!("m{index}.{}", member.starts);
        let seed = self.setup.seed;
        let (workers, locks) = (self.setup.workers, self.setup.is_takeover);
        let (book, has_users) = (self.book.clone(), self.setup.has_users);
        let (host, heartbeat) = (member.host.id, self.setup.heartbeat);
        let (crowded, has_recipes) = (self.setup.crowded(), self.setup.has_recipes);
        let has_deadlines = self.setup.has_deadlines;
        let (joins, own) = (member.joins, member.address.clone());
        let has_replaced = Arc::clone(&member.has_replaced);
        self.net.runs(host);
        let runtime = member.host.start();
        runtime.spawn(async move {
            let started =
                if joins { builder.join(addresses).await } else { builder.form(addresses).await };
            let node = match started {
                Ok(node) => node,
                Err(error) => {
                    *life.lock().unwrap_or_else(PoisonError::into_inner) = Life::Refused(error);
                    return;
                }
            };
            let (client, authenticator) = (node.client(), node.authenticator());
            if joins {
                let id = node.id();
                tokio::spawn(work::replace(client.clone(), id, own, heartbeat, has_replaced));
            }
            *life.lock().unwrap_or_else(PoisonError::into_inner) = Life::Up(Box::new(node));
            let greeter = Worker::new(&book, seed, format!("{name}.g"), host, heartbeat);
            work::write_once(greeter, client.clone());
            if has_users {
                let worker = Worker::new(&book, seed, format!("{name}.a"), host, heartbeat);
                work::administer(worker, client.clone());
            }
            for worker in 0..workers {
                let worker = Worker::new(&book, seed, format!("{name}.w{worker}"), host, heartbeat);
                let worker = if locks { worker.locking() } else { worker };
                let worker = worker.with_deadlines(has_deadlines);
                match has_users {
                    true => work::act_as_users(worker, Entrance::Local(authenticator.clone())),
                    false if has_recipes => {
                        work::use_recipes(worker, Some(client.clone()), Vec::new())
                    }
                    false => work::embedded(worker.transacting(crowded), client.clone()),
                }
            }
        });
        self.book.rise(self.members[index].host.id);
        self.book.say(|| format!("m{index} starts"));
    }

    /// Starts the remote clients.
    pub fn start_clients(&mut self) {
        let addresses: Vec<String> = self.members.iter().map(|it| it.address.clone()).collect();
        let (book, seed, workers) = (self.book.clone(), self.setup.seed, self.setup.workers);
        let heartbeat = self.setup.heartbeat;
        self.net.runs(CLIENTS);
        let runtime = self.clients.start();
        let _context = runtime.enter();
        for worker in 0..=workers {
            let locks = worker == workers || self.setup.is_takeover;
            let worker = Worker::new(&book, seed, format!("remote.w{worker}"), CLIENTS, heartbeat);
            let worker = if locks { worker.locking() } else { worker };
            let worker =
                worker.transacting(self.setup.crowded()).with_deadlines(self.setup.has_deadlines);
            match self.setup.has_users {
                true => work::act_as_users(worker, Entrance::Remote(addresses.clone())),
                false if self.setup.has_recipes => {
                    work::use_recipes(worker, None, addresses.clone())
                }
                false => work::remote(worker, addresses.clone()),
            }
        }
    }

    /// Starts a client of a member that reads constantly.
    pub fn read_constantly(&mut self, index: usize) {
        let member = &self.members[index];
        let Some(client) = member.with(|node| node.client()) else { return };
        let name = format!("m{index}.{:?}", self.now);
        let (seed, heartbeat) = (self.setup.seed, self.setup.heartbeat);
        let worker = Worker::new(&self.book, seed, name, member.host.id, heartbeat);
        let _context = member.host.runtime.as_ref().map(Runtime::enter);
        work::read_constantly(worker, client);
    }

    /// Has a client of the member `asked` request that the member `successor` leads.
    pub fn move_leader(&mut self, asked: usize, successor: usize) {
        let member = &self.members[asked];
        let (Some(client), Some(id)) =
            (member.with(Node::client), self.members[successor].with(Node::id))
        else {
            return;
        };
        let _context = member.host.runtime.as_ref().map(Runtime::enter);
        work::move_leader(client, id, self.setup.heartbeat * 20);
    }

    /// Starts one write at every healthy member. Returns false if any of them does not run.
    pub fn probe(&mut self) -> bool {
        let clients: Vec<_> = self.healthy().map(|it| it.with(Node::client)).collect();
        if clients.iter().any(Option::is_none) {
            return false;
        }
        for (member, client) in self.healthy().zip(clients.into_iter().flatten()) {
            let (seed, heartbeat) = (self.setup.seed, self.setup.heartbeat);
            let name = format!("m{}.probe.{:?}", member.index, self.now);
            let worker = Worker::new(&self.book, seed, name, member.host.id, heartbeat);
            let _context = member.host.runtime.as_ref().map(Runtime::enter);
            work::probe(worker, client);
        }
        true
    }

    /// Ends a member. The contents of its disk were decided before.
    fn end(&mut self, index: usize) {
        let member = &mut self.members[index];
        self.net.runs(member.host.id);
        if let Some(runtime) = member.host.runtime.take() {
            {
                let _context = runtime.enter();
                *member.life.lock().unwrap_or_else(PoisonError::into_inner) = Life::Starting;
            }
            drop(runtime);
        }
        for left in still_open(&member.dir) {
            self.book.violation(format!("leak: m{index} has ended, but {left:?} is still open"));
        }
        disk::restore(&member.dir);
        self.net.runs(SIMULATION);
    }

    /// Kills the process of a member. Its machine still runs.
    pub fn kill(&mut self, index: usize) {
        self.book.say(|| format!("m{index} is killed"));
        disk::killed(&self.members[index].dir);
        self.end(index);
        self.net.reset_all(self.members[index].host.id);
    }

    /// Cuts the power of a member.
    pub fn lose_power(&mut self, index: usize) {
        self.book.say(|| format!("m{index} loses its power"));
        self.net.power_off(self.members[index].host.id);
        disk::lose_power(&self.members[index].dir);
        self.end(index);
    }

    /// Cuts the power of a member and deletes its disk. If `joins` is set, it joins later as a new member.
    pub fn wipe(&mut self, index: usize, joins: bool) {
        let was = self.members[index].peek().map(|peek| peek.node);
        self.lose_power(index);
        self.book.say(|| format!("m{index} loses its disk, and joins: {joins}"));
        let member = &mut self.members[index];
        member.is_wiped = true;
        member.joins = joins;
        // The node id of a founder is its index plus one.
        member.lost.extend(was.into_iter().chain([index as u64 + 1]));
        member.has_replaced = Arc::default();
        self.book.pages().gone.insert(member.address.clone());
        disk::wipe(&member.dir);
    }

    /// Starts a member again with a version that supports this level.
    pub fn change_version(&mut self, index: usize, level: u16) {
        self.kill(index);
        self.book.say(|| format!("m{index} gets a version that supports level {level}"));
        self.members[index].level = level;
    }

    /// Whether all members use the newest level.
    pub fn has_risen(&self) -> bool {
        self.members.iter().all(|it| it.peek().is_some_and(|peek| peek.level == NEWEST))
    }

    /// Sets whether a member reports a wrong state hash.
    pub fn differ(&mut self, index: usize, differs: bool) {
        self.members[index].differs = differs;
        self.failpoints.differ(index, differs);
    }

    /// Marks the state of a member as untrusted, after the member has detected a divergence and ended, and overwrites
    /// the state file.
    pub fn distrust(&mut self, index: usize) {
        self.kill(index);
        self.book.say(|| format!("the state of m{index} is not trusted"));
        let dir = &self.members[index].dir;
        disk::trouble(dir, Trouble::default());
        let write = |path: PathBuf, content: &[u8]| {
            let mut file = std::fs::File::create(path)?;
            std::io::Write::write_all(&mut file, content)?;
            file.sync_all()
        };
        let written = write(dir.join("UNTRUSTED"), b"by the simulation")
            .and_then(|()| std::fs::File::open(dir)?.sync_all())
            .and_then(|()| std::fs::read_to_string(dir.join("CURRENT")))
            .and_then(|current| {
                let name = current.split(' ').next().unwrap_or_default();
                write(dir.join(name).join("data.mdb"), b"rubbish")
            });
        written.expect("the disk of the member cannot be written");
    }

    /// The members that must be healthy at the end of the run.
    pub fn healthy(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_wiped || member.joins)
    }

    /// Starts a member again if it does not run, and turns its power on.
    pub fn restart(&mut self, index: usize) {
        if !self.members[index].is_running() {
            self.net.power_on(self.members[index].host.id);
            self.start(index);
        }
    }

    pub fn pause(&mut self, index: usize, paused: bool) {
        if self.members[index].host.paused != paused {
            self.book
                .say(|| format!("m{index} {}", if paused { "stands still" } else { "goes on" }));
            self.members[index].host.paused = paused;
            self.members[index].host.suspended = false;
        }
    }

    /// Pauses the process of all remote clients, or lets it continue.
    pub fn pause_clients(&mut self, paused: bool) {
        self.clients.paused = paused;
    }

    /// Pauses a member and its clock until it is told to continue.
    pub fn suspend(&mut self, index: usize) {
        self.pause(index, true);
        self.members[index].host.suspended = true;
    }

    pub fn trouble(&mut self, index: usize, trouble: Trouble) {
        self.book.say(|| format!("m{index} {trouble:?}"));
        let member = &mut self.members[index];
        member.is_in_trouble |= trouble.writes_fail.is_some() || trouble.syncs_fail.is_some();
        disk::trouble(&member.dir, trouble);
    }

    /// Moves the simulated time forward by one step.
    pub fn step(&mut self) {
        self.now += self.setup.step;
        self.steps += 1;
        system::set_clock(self.now);
        self.book.turn(self.now);
        self.net.advance(self.now);
        let step = self.setup.step;
        for index in 0..self.members.len() {
            let member = &mut self.members[index];
            member.host.step(step, &self.net);
            if member.is_wiped && member.has_replaced.load(Ordering::Relaxed) {
                member.is_wiped = false;
                self.book.say(|| format!("m{index} is in its own place again"));
            }
            match self.failpoints.happened(index) {
                Some(Happens::PowerLoss) => self.lose_power(index),
                Some(Happens::Kill) => self.kill(index),
                Some(Happens::Stall) => self.pause(index, true),
                None => {}
            }
        }
        self.clients.step(step, &self.net);
    }

    /// Ends all members and clients.
    pub fn stop(&mut self) {
        (0..self.members.len()).for_each(|index| {
            if !disk::is_right(&self.members[index].dir) {
                self.book.violation(format!(
                    "harness: the disk model of m{index} does not match its files"
                ));
            }
            disk::killed(&self.members[index].dir);
            self.end(index);
        });
        drop(self.clients.runtime.take());
    }
}
