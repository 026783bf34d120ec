//! The application in a replica, and the resolver that lists its peers.

use super::EXPECT;
use crate::book::Book;
use crate::dice::Dice;
use crate::history::Moment;
use crate::net::HostId;
use quorate::admin::Status;
use quorate::{App, Autopilot, Client, Error, Node, Replica};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

pub const HEARTBEAT: Duration = Duration::from_millis(200);

/// An acknowledged write.
#[derive(Clone, Debug)]
pub struct Ack {
    pub key: String,
    pub group: u128,
    pub revision: u64,
    pub start: Moment,
    pub end: Moment,
}

/// What all processes of a run share.
pub struct Shared {
    pub dice: Dice,
    /// The hosts of the replicas that exist, running or not.
    pub existing: BTreeSet<HostId>,
    /// The hosts of former replicas, and until when the lists have them.
    pub stale: BTreeMap<HostId, Moment>,
    /// The hosts that the list of a host omits.
    pub hidden: BTreeMap<HostId, Vec<HostId>>,
    /// When the next lookup of a host is answered.
    pub delayed: BTreeMap<HostId, Moment>,
    /// The hosts on which one lookup fails every 100 heartbeats, and when the next one does.
    pub failing: BTreeMap<HostId, Moment>,
    /// The percentage of lookups that are slow. A tenth as many fail.
    pub slow: u64,
    /// In the order of their ends.
    pub acks: Vec<Ack>,
    /// The writes of other services.
    pub foreign_acks: Vec<Ack>,
}

/// What the simulation sees of a process.
#[derive(Default)]
pub struct Seen {
    pub replica: Option<Replica>,
    /// Set in place of `replica` if a service owns the replica.
    pub app: Option<App>,
    /// The result of a start that has failed, or of a shutdown.
    pub ended: Option<Result<(), Error>>,
    /// The start of the latest acknowledged write, and the status after it.
    pub wrote: Option<(Moment, Status)>,
}

#[derive(Clone)]
pub struct Process {
    pub host: HostId,
    pub is_outsider: bool,
    pub book: Book,
    pub shared: Arc<Mutex<Shared>>,
    pub seen: Arc<Mutex<Seen>>,
}

fn address(host: HostId) -> String {
    format!("127.0.0.{host}:7000")
}

impl Process {
    /// Starts the replica, and writes every few heartbeats.
    pub async fn run(self, dir: PathBuf, learners: usize, leave_within: Duration) {
        let resolver = self.clone();
        let autopilot = Autopilot::from_fn(move || resolver.clone().look_up(), EXPECT)
            .learners(learners)
            .leave_within(leave_within);
        let replica = match self.builder(dir).autopilot(autopilot).await {
            Ok(replica) => replica,
            Err(error) => return self.seen.lock().unwrap().ended = Some(Err(error)),
        };
        let client = replica.client();
        self.seen.lock().unwrap().replica = Some(replica);
        self.book.say(|| format!("h{} has started", self.host));
        loop {
            if let Err(error) = self.write(&client).await {
                self.book.say(|| format!("h{} cannot write: {error}", self.host));
            }
            sleep(HEARTBEAT * 6).await;
        }
    }

    pub fn builder(&self, dir: PathBuf) -> quorate::NodeBuilder {
        Node::builder(dir)
            .listen(&*address(self.host))
            .group_name("sim")
            .heartbeat(HEARTBEAT)
            .patience(HEARTBEAT * 150)
            .map_size(64 << 20)
    }

    /// A write counts only if the replica has the same group before and after it.
    pub async fn write(&self, client: &Client) -> Result<(), Error> {
        let limit = HEARTBEAT * 10;
        let group = client.status().timeout(limit).await?.group;
        let start = self.book.stamp();
        let key = format!("h{}/{start:?}", self.host);
        let revision = client.put(&key, "written").timeout(limit).await?.get();
        let status = client.status().timeout(limit).await?;
        if status.group == group && !self.book.has_stopped(self.host) {
            let ack = Ack { key, group, revision, start, end: self.book.stamp() };
            self.book.say(|| format!("{ack:?}, voters {:?}", status.voters));
            match self.is_outsider {
                false => self.shared.lock().unwrap().acks.push(ack),
                true => self.shared.lock().unwrap().foreign_acks.push(ack),
            }
            self.seen.lock().unwrap().wrote = Some((start, status));
        }
        Ok(())
    }

    /// A slow answer lists the replicas of the time of the question.
    async fn look_up(self) -> Result<Vec<String>, &'static str> {
        let (listed, delay, fails) = {
            let (now, shared) = (self.book.stamp(), &mut *self.shared.lock().unwrap());
            let stale = shared.stale.iter().filter(|(_, until)| now < **until).map(|it| it.0);
            let is_shown =
                |it: &&HostId| shared.hidden.get(&self.host).is_none_or(|all| !all.contains(it));
            let listed = shared.existing.iter().chain(stale).filter(is_shown);
            let listed: Vec<_> = listed.map(|host| address(*host)).collect();
            let is_slow = shared.dice.percent(shared.slow);
            let delay = is_slow.then(|| HEARTBEAT * shared.dice.within(1, 30) as u32 / 10);
            let held = shared.delayed.remove(&self.host).map(|until| until.saturating_sub(now));
            let mut fails = is_slow && shared.dice.percent(10);
            if let Some(next) = shared.failing.get_mut(&self.host).filter(|next| **next <= now) {
                *next = now + HEARTBEAT * 100;
                fails = true;
            }
            (listed, held.or(delay), fails)
        };
        if let Some(delay) = delay {
            sleep(delay).await;
        }
        if fails { Err("the resolver does not answer") } else { Ok(listed) }
    }
}
