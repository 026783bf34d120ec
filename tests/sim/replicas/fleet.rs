//! The orchestrator of a run: starts and ends replicas, moves their time forward, and observes them.
//!
//! Invariant: a replica counts as existing from before its first start until its directory is gone.

use super::anchored_work::AnchoredWork;
use super::process::{Ack, HEARTBEAT, Process, Seen, Shared};
use super::traps::{Effect, Traps, copy_directory, image_of};
use crate::book::Book;
use crate::dice::Dice;
use crate::group::Host;
use crate::history::Moment;
use crate::net::{HostId, Net, SIMULATION, Weather};
use crate::system;
use futures::FutureExt;
use futures::future::join_all;
use quorate::admin::{Alarm, Status};
use quorate::{Client, Error, Problem, Reason, Replica};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Its host refuses connections afterwards.
    Kill,
    /// Its host is silent afterwards.
    PowerLoss,
}

/// A replica, running or not.
struct Pod {
    host: Host,
    dir: PathBuf,
    seen: Arc<Mutex<Seen>>,
    /// When its pause ends, or when it starts again.
    resumes: Option<Moment>,
    is_leaving: bool,
    /// Whether its directory is the copy of a running member's directory.
    is_copy: bool,
    /// Whether both objects of the anchor were deleted since its process began.
    was_anchor_wiped: bool,
    has_been_ready: bool,
}

pub struct Fleet {
    pub now: Moment,
    pub net: Net,
    pub book: Book,
    pub traps: Traps,
    /// Set if the replicas have an anchor in place of a list.
    pub anchored: Option<AnchoredWork>,
    pub learners: usize,
    pub leave_within: Duration,
    /// Whether the faults can keep a shutdown from giving its vote back.
    pub may_keep_votes: bool,
    /// How many starts have failed because their `patience` was over.
    pub timed_out_starts: u32,
    /// The number of replicas that have ended for good, or were told to.
    pub lost_directories: usize,
    dice: Dice,
    root: PathBuf,
    step: Duration,
    pods: BTreeMap<HostId, Pod>,
    last_host: HostId,
    shared: Arc<Mutex<Shared>>,
}

impl Pod {
    fn with<T>(&self, look: impl FnOnce(&Replica) -> T) -> Option<T> {
        let _context = self.host.runtime.as_ref()?.enter();
        let seen = self.seen.lock().unwrap();
        match &seen.app {
            Some(app) => quorate::sim::with_replica(app, look),
            None => seen.replica.as_ref().map(look),
        }
    }

    /// The status after the latest write, if that write began at `since` or later.
    fn status(&self, since: Moment) -> Option<Status> {
        self.seen.lock().unwrap().wrote.clone().filter(|it| it.0 >= since).map(|it| it.1)
    }
}

/// Faults and replacements.
impl Fleet {
    pub fn new(seed: &Dice, root: &Path, book: Book) -> Self {
        let (mut dice, millis) = (seed.fork("fleet"), Duration::from_millis);
        let latency = (millis(1), millis(*dice.pick(&[5, 10, 30])));
        let net =
            Net::new(seed.fork("net"), Weather { latency, loss: 0, twice: 0, again: HEARTBEAT });
        let traps = Traps::new(net.clone(), book.clone());
        quorate::sim::install(net.clone());
        quorate::sim::install_hook(traps.clone());
        let shared = Shared {
            dice: seed.fork("resolver"),
            existing: BTreeSet::new(),
            stale: BTreeMap::new(),
            failing: BTreeMap::new(),
            hidden: BTreeMap::new(),
            delayed: BTreeMap::new(),
            slow: *dice.pick(&[0, 0, 2, 5]),
            acks: Vec::new(),
            foreign_acks: Vec::new(),
        };
        Self {
            now: Moment::ZERO,
            net,
            book,
            traps,
            anchored: None,
            leave_within: HEARTBEAT * 40,
            may_keep_votes: false,
            timed_out_starts: 0,
            lost_directories: 0,
            root: root.to_owned(),
            step: millis(*dice.pick(&[10, 20, 20])),
            learners: *dice.pick(&[0, 1, 4]),
            dice,
            pods: BTreeMap::new(),
            last_host: SIMULATION,
            shared: Arc::new(Mutex::new(shared)),
        }
    }

    pub fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap()
    }

    fn pod(&mut self, host: HostId) -> &mut Pod {
        self.pods.get_mut(&host).expect("the replica exists")
    }

    pub fn new_host(&mut self) -> HostId {
        self.last_host += 1;
        self.last_host
    }

    /// Starts a replica with an empty directory. Some get the address of a former replica.
    pub fn add(&mut self) -> HostId {
        let new = self.new_host();
        let former = self.shared().stale.keys().copied().find(|it| !self.pods.contains_key(it));
        let host = former.filter(|_| self.dice.percent(25)).unwrap_or(new);
        self.start(host, self.root.join(format!("r{new}")));
        host
    }

    pub fn new_directory(&mut self) -> PathBuf {
        let number = self.new_host();
        self.root.join(format!("r{number}"))
    }

    pub fn copy_of(&mut self, original: HostId) -> PathBuf {
        let dir = self.new_directory();
        copy_directory(&self.pods[&original].dir, &dir);
        dir
    }

    pub fn start_copy(&mut self, original: HostId) -> HostId {
        let dir = self.copy_of(original);
        let host = self.new_host();
        self.start(host, dir);
        self.pod(host).is_copy = true;
        host
    }

    pub fn start(&mut self, id: HostId, dir: PathBuf) {
        self.book.say(|| format!("h{id} starts with {:?}", dir.file_name()));
        self.shared().existing.insert(id);
        self.traps.state().dirs.insert(id, dir.clone());
        self.net.power_on(id);
        self.book.rise(id);
        let (mut host, seen) = (Host::new(id, self.dice.within(0, 20) as i64 - 10), Arc::default());
        let (book, shared) = (self.book.clone(), Arc::clone(&self.shared));
        let is_outsider = self.anchored.as_ref().is_some_and(|it| it.is_outsider);
        let process = Process { host: id, is_outsider, book, shared, seen: Arc::clone(&seen) };
        match self.anchored.clone() {
            Some(work) => host.start().spawn(work.run(process, dir.clone(), self.learners)),
            None => host.start().spawn(process.run(dir.clone(), self.learners, self.leave_within)),
        };
        let pod = Pod {
            host,
            dir,
            seen,
            resumes: None,
            is_leaving: false,
            is_copy: false,
            was_anchor_wiped: false,
            has_been_ready: false,
        };
        self.pods.insert(id, pod);
    }

    fn end(&mut self, host: HostId, end: End) {
        self.book.say(|| format!("h{host} ends: {end:?}"));
        self.net.power_off(host);
        self.net.runs(host);
        let pod = self.pod(host);
        if let Some(runtime) = pod.host.runtime.take() {
            let _context = runtime.enter();
            let seen = std::mem::take(&mut *pod.seen.lock().unwrap());
            drop(seen);
        }
        self.net.runs(SIMULATION);
        if end == End::Kill {
            self.net.power_on(host);
        }
    }

    /// Ends a replica, and deletes its directory.
    pub fn remove(&mut self, host: HostId, end: End) {
        let _ = std::fs::remove_dir_all(self.take_directory(host));
        if end == End::Kill {
            self.net.power_on(host);
        }
        self.lost_directories += 1;
    }

    /// Ends a replica, and returns its directory. The lists keep its address for a while.
    pub fn take_directory(&mut self, host: HostId) -> PathBuf {
        self.end(host, End::PowerLoss);
        let until = self.now + HEARTBEAT * *self.dice.pick(&[0, 0, 5, 30]);
        self.shared().existing.remove(&host);
        self.shared().stale.insert(host, until);
        self.pods.remove(&host).expect("the replica exists").dir
    }

    /// Kills a replica, and starts it with its directory after so many heartbeats.
    pub fn restart(&mut self, host: HostId, beats: u64) {
        self.end(host, End::Kill);
        self.pod(host).resumes = Some(self.now + HEARTBEAT * beats as u32);
    }

    /// A replica that starts may have read the record before both objects were deleted. It then
    /// misses the saved state, and rightly refuses to start. Its next start has to succeed.
    pub fn note_wipe(&mut self) {
        self.pods.values_mut().for_each(|pod| pod.was_anchor_wiped = true);
    }

    pub fn pause(&mut self, host: HostId, beats: u64) {
        self.book.say(|| format!("h{host} is paused for {beats} heartbeats"));
        self.pod(host).host.paused = true;
        self.pod(host).resumes = Some(self.now + HEARTBEAT * beats as u32);
    }

    /// Begins an orderly shutdown. A replica whose start has not returned is killed.
    pub fn shut_down(&mut self, host: HostId) {
        self.book.say(|| format!("h{host} shuts down"));
        let pod = self.pod(host);
        let seen = Arc::clone(&pod.seen);
        let replica = seen.lock().unwrap().replica.take();
        let app = seen.lock().unwrap().app.take();
        let shutdown = match app {
            Some(app) => Some(async move { app.shutdown().await }.boxed()),
            None => replica.map(|replica| replica.shutdown().boxed()),
        };
        let Some((shutdown, runtime)) = shutdown.zip(pod.host.runtime.as_ref()) else {
            return self.remove(host, End::Kill);
        };
        runtime.spawn(shutdown.map(move |it| seen.lock().unwrap().ended = Some(it)));
        pod.is_leaving = true;
        self.lost_directories += 1;
    }

    /// Sends an operator's request to refound the group. A refusal shows as a group that does not become ready.
    pub fn refound(&self, host: HostId) {
        let pod = &self.pods[&host];
        if let Some((client, runtime)) = pod.with(Replica::client).zip(pod.host.runtime.as_ref()) {
            runtime.spawn(async move { client.admin().refound().await });
        }
    }

    pub fn cut(&self, one: &[HostId], other: &[HostId]) {
        self.book.say(|| format!("{one:?} are cut off from {other:?}"));
        for (from, to) in one.iter().flat_map(|from| other.iter().map(move |to| (*from, *to))) {
            self.net.cut(from, to);
            self.net.cut(to, from);
        }
    }

    fn isolate(&self, host: HostId) {
        let others: Vec<_> = self.hosts().into_iter().filter(|it| *it != host).collect();
        self.cut(&[host], &others);
    }

    pub fn hide(&self, from: HostId, hidden: &[HostId]) {
        self.book.say(|| format!("the list of h{from} omits {hidden:?}"));
        self.shared().hidden.insert(from, hidden.to_vec());
    }

    /// Holds back the answer to the next lookup of each of `hosts`, until `beats` heartbeats from now.
    pub fn delay_lookups(&self, hosts: &[HostId], beats: u64) {
        self.book.say(|| format!("the next lookups of {hosts:?} take {beats} heartbeats"));
        let until = self.now + HEARTBEAT * beats as u32;
        self.shared().delayed.extend(hosts.iter().map(|host| (*host, until)));
    }

    pub fn heal(&mut self) {
        self.book.say(|| "everything heals".to_owned());
        self.net.mend();
        self.traps.state().armed.clear();
        self.traps.state().stalled.clear();
        self.traps.state().full.clear();
        let mut shared = self.shared();
        shared.hidden.clear();
        shared.slow = 0;
    }

    /// Ends all replicas, and returns the statistics of the run.
    pub fn stop(&mut self) -> BTreeMap<String, u64> {
        self.hosts().into_iter().for_each(|host| self.end(host, End::PowerLoss));
        let mut counts = std::mem::take(&mut self.traps.state().counts);
        counts.insert("acknowledged writes".to_owned(), self.shared().acks.len() as u64);
        counts
    }
}

/// Time.
impl Fleet {
    /// Runs until `is_done`, which is asked once per heartbeat, for at most `beats`. A violation ends the wait.
    pub fn until(&mut self, beats: u64, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        for _ in 0..beats {
            if !self.book.pages().violations.is_empty() || is_done(self) {
                return true;
            }
            (0..HEARTBEAT.as_millis() / self.step.as_millis()).for_each(|_| self.step());
            self.hosts().into_iter().for_each(|host| self.supervise(host));
        }
        false
    }

    /// The same, with the violation `otherwise` if the time runs out.
    pub fn require(&mut self, beats: u64, otherwise: &str, is_done: impl FnMut(&Self) -> bool) {
        if !self.until(beats, is_done) {
            self.violation(&format!("liveness: {otherwise}"));
        }
    }

    /// Runs `work` with the client of a replica. Returns `None`, after a violation, if it fails.
    pub fn request<T: Send + 'static, F>(
        &mut self,
        host: HostId,
        work: impl FnOnce(Client) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let pod = &self.pods[&host];
        let task = pod.host.runtime.as_ref()?.spawn(work(pod.with(Replica::client)?));
        self.require(100, "a request does not end", |_| task.is_finished());
        let result = task.now_or_never()?.expect("the request does not panic");
        result.map_err(|error| self.violation(&format!("liveness: {error}"))).ok()
    }

    pub fn violation(&self, what: &str) {
        let state = |pod: &Pod| pod.with(|it| (it.member_id(), it.health().problems));
        let states: Vec<_> = self.pods.iter().map(|(host, pod)| (host, state(pod))).collect();
        self.book.violation(format!("{what}: {states:?}"));
    }

    fn step(&mut self) {
        self.now += self.step;
        system::set_clock(self.now);
        self.book.turn(self.now);
        self.net.advance(self.now);
        self.pods.values_mut().for_each(|pod| pod.host.step(self.step, &self.net));
        let fired = std::mem::take(&mut self.traps.state().fired);
        for (host, effect) in fired {
            let beats = self.dice.within(1, 40);
            match effect {
                Effect::Restart => {
                    self.restart(host, beats / 4);
                    let dir = &self.pods[&host].dir;
                    let _ = std::fs::remove_dir_all(dir);
                    std::fs::rename(image_of(dir), dir).expect("the failpoint has made a copy");
                }
                Effect::Replace => {
                    self.remove(host, End::Kill);
                    self.add();
                }
                Effect::Pause => self.pause(host, beats),
                Effect::Isolate => self.isolate(host),
                Effect::IsolateOther(other) => self.isolate(other),
            }
        }
    }

    /// Resumes a replica whose time has come, and handles the end of its process.
    fn supervise(&mut self, host: HostId) {
        let now = self.now;
        let is_wiped =
            self.anchored.as_ref().is_some_and(|work| work.done.lock().unwrap().is_wiped);
        // Only worker threads can stall. So the test write of a stalled disk finds it full.
        if self.pods[&host].with(Replica::member_id) == Some(None)
            && self.traps.state().stalled.contains(&host)
        {
            self.traps.state().full.insert(host);
        }
        let pod = self.pod(host);
        if pod.resumes.take_if(|at| *at <= now).is_some() {
            pod.host.paused = false;
            if pod.host.runtime.is_none() {
                let dir = pod.dir.clone();
                return self.start(host, dir);
            }
        }
        let health = pod.with(Replica::health);
        pod.has_been_ready |= health.as_ref().is_some_and(|it| it.is_ready);
        let may_miss_saved_state = pod.was_anchor_wiped && !pod.has_been_ready;
        let failure = health.filter(|it| !it.is_alive).map(|it| format!("{it:?}"));
        let (ended, is_copy) = (pod.seen.lock().unwrap().ended.take(), pod.is_copy);
        match ended {
            None => match failure {
                Some(health)
                    if may_miss_saved_state && health.contains("saved state is missing") =>
                {
                    self.restart(host, 0)
                }
                Some(health) if is_wiped && health.contains("has had data") => {
                    self.restart(host, 0)
                }
                Some(health) => {
                    self.book.violation(format!("failure: h{host} has failed: {health}"))
                }
                None => {}
            },
            Some(Ok(())) => self.remove(host, End::Kill),
            Some(Err(error)) => match error.reason() {
                Reason::BadMembers { .. } if is_copy => self.remove(host, End::Kill),
                Reason::Unreachable { .. } if !pod.is_leaving => {
                    self.timed_out_starts += 1;
                    self.restart(host, 0);
                }
                Reason::DeadlinePassed { .. } if self.may_keep_votes => {
                    self.remove(host, End::Kill)
                }
                _ => self.book.violation(format!("failure: h{host} has ended with: {error}")),
            },
        }
    }
}

/// Observations.
impl Fleet {
    pub fn hosts(&self) -> Vec<HostId> {
        self.pods.keys().copied().collect()
    }

    pub fn acks(&self) -> Vec<Ack> {
        self.shared().acks.clone()
    }

    /// The groups that have acknowledged writes which began at `since` or later.
    pub fn groups(&self, since: Moment) -> BTreeSet<u128> {
        self.shared().acks.iter().filter(|it| it.start >= since).map(|it| it.group).collect()
    }

    pub fn is_voter(&self, host: HostId) -> bool {
        let pod = &self.pods[&host];
        let known = pod.status(Moment::ZERO).zip(pod.with(Replica::member_id).flatten());
        known.is_some_and(|(status, id)| status.voters.contains(&id))
    }

    pub fn leads(&self, host: HostId) -> bool {
        let leads = |it: &Replica| it.status().is_some_and(|own| own.leader == it.member_id());
        self.pods[&host].with(leads) == Some(true)
    }

    pub fn retired_directories(&self, host: HostId) -> usize {
        let entries = std::fs::read_dir(&self.pods[&host].dir).into_iter().flatten().flatten();
        entries.filter(|it| it.file_name().to_string_lossy().starts_with("retired-")).count()
    }

    /// Whether no replica is paused, waits for its restart, or shuts down.
    pub fn all_stay(&self) -> bool {
        self.pods.values().all(|pod| pod.resumes.is_none() && !pod.is_leaving)
    }

    pub fn all_have_started(&self) -> bool {
        self.pods.values().all(|pod| pod.with(|_| ()).is_some())
    }

    /// Whether each replica is ready, and has written since then.
    pub fn all_write(&self, since: Moment) -> bool {
        let is_ready = |pod: &Pod| pod.with(|it| it.health().is_ready) == Some(true);
        self.pods.values().all(|pod| pod.status(since).is_some() && is_ready(pod))
    }

    /// Whether each replica has seen three voters since then, all of which run.
    pub fn has_voters(&self, since: Moment) -> bool {
        let ids: Vec<_> =
            self.pods.values().filter_map(|it| it.with(Replica::member_id)?).collect();
        let has_three =
            |it: Status| it.voters.len() == 3 && it.voters.iter().all(|id| ids.contains(id));
        self.pods.values().all(|pod| pod.status(since).is_some_and(has_three))
    }

    /// Whether the process exists, and has no replica.
    pub fn is_starting(&self, host: HostId) -> bool {
        self.pods.get(&host).is_some_and(|pod| pod.with(|_| ()).is_none())
    }

    /// The verdict of `quorate health`, without the alarms that say nothing about the saved state.
    pub fn is_healthy(&self) -> bool {
        let is_calm = |it: Status| {
            it.alarms.iter().all(|it| matches!(it, Alarm::AnchorNearlyFull | Alarm::ReplicaLost))
        };
        let is_healthy = |it: &Replica| it.health().is_ready && it.status().is_none_or(is_calm);
        self.pods.values().all(|pod| pod.with(is_healthy) == Some(true))
    }

    pub fn look<T>(&self, host: HostId, look: impl FnOnce(&Replica) -> T) -> Option<T> {
        self.pods.get(&host)?.with(look)
    }

    pub fn has_written(&self, host: HostId, since: Moment) -> bool {
        self.pods[&host].status(since).is_some()
    }

    pub fn has_alarm(&self) -> bool {
        let mut statuses = self.pods.values().filter_map(|pod| pod.status(Moment::ZERO));
        statuses.any(|it| it.alarms.contains(&Alarm::TwoGroups))
    }

    pub fn reports_lost_majority(&self) -> bool {
        let problems = self.pods.values().filter_map(|pod| pod.with(|it| it.health().problems));
        problems.flatten().any(|it| matches!(it, Problem::MajorityLost { .. }))
    }

    /// Checks that the group of the first replica has each write that it has acknowledged, and the writes `kept`.
    pub fn read_back(&mut self, kept: &[Ack]) {
        let Some(pod) = self.pods.values().next() else { return };
        let (Some(client), Some(status), Some(runtime)) =
            (pod.with(Replica::client), pod.status(Moment::ZERO), &pod.host.runtime)
        else {
            return;
        };
        let read = |ack: Ack| {
            let (client, book) = (client.clone(), self.book.clone());
            async move {
                loop {
                    match client.get(&ack.key).await {
                        Ok(Some(_)) => return,
                        Ok(None) => return book.violation(format!("lost writes: {ack:?}")),
                        Err(_) => tokio::time::sleep(HEARTBEAT).await,
                    }
                }
            }
        };
        let acks = self.acks().into_iter().filter(|it| it.group == status.group);
        let reads = runtime.spawn(join_all(acks.chain(kept.iter().cloned()).map(read)));
        self.require(100, "the writes cannot be read", |_| reads.is_finished());
    }
}
