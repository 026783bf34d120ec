//! The application in a replica with an anchor. It holds a lock, runs a job, and saves writes.

use super::acknowledged::Acknowledged;
use super::anchored::PERMIT;
use super::process::{Ack, HEARTBEAT, Process};
use super::readers::Shown;
use super::rollouts::{Ledger, Service};
use super::settings::Settings;
use super::store::{Store, StoreClient};
use crate::deadlines::DeadlineClient;
use crate::dice::Dice;
use crate::group::NEWEST;
use crate::history::Moment;
use crate::net::HostId;
use futures::future::OptionFuture;
use quorate::admin::StoredGroup;
use quorate::recipes::Schedule;
use quorate::{Autopilot, Client, Error, ErrorKind};
use quorate_test_kit::SECRET;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::time::sleep;

/// Longer than a takeover, so that a recovered group finds the same slot due. The first slot is at
/// 10 s, when most plots have their first fault.
const SLOT: Duration = Duration::from_secs(22);

/// The level of 0.1.5, whose leaders do not wait for the anchor. It can leave more data than fits.
const WITHOUT_SAVED_WRITES: u16 = 5;

/// The options of the replicas that start from now on, and what all have done.
#[derive(Clone)]
pub struct AnchoredWork {
    pub store: Arc<Mutex<Store>>,
    pub permit: Duration,
    pub ttl: Duration,
    /// For how many heartbeats a replica holds the lock.
    pub holds: u64,
    pub done: Arc<Mutex<Done>>,
    /// Whether the replicas belong to another service than the checked one. They only write.
    pub is_outsider: bool,
    /// Whether the process is an operator's tool, and no replica.
    pub is_tool: bool,
    /// Whether the replicas also run a service with [`Settings`].
    pub has_settings: bool,
    /// Whether the replicas also use keys that expire.
    pub has_deadlines: bool,
    /// Set if the replicas also run a [`Service`].
    pub ledger: Option<Arc<Mutex<Ledger>>>,
    /// Whether the replicas act as the release before.
    pub is_old: bool,
    /// Whether the replicas keep the group at the level of that release.
    pub holds_level: bool,
    /// Whether the processes have a key for the anchor, unless they act as the release before.
    pub has_key: bool,
}

#[derive(Default)]
pub struct Done {
    /// The highest fencing token, and when its holder has last worked.
    pub held: (u64, Moment),
    pub holder: Option<HostId>,
    /// The longest time between two steps of holders.
    pub longest_gap: Duration,
    pub slots: BTreeSet<SystemTime>,
    /// The unsaved writes for which `saved` has returned.
    pub saved: Vec<Ack>,
    /// Whether the anchor has lost both objects, and so promises nothing about the data.
    pub is_wiped: bool,
    pub acknowledged: Acknowledged,
    pub shown: Shown,
    pub has_old_replicas: bool,
    pub refused_settings: Arc<AtomicU64>,
}

impl AnchoredWork {
    pub async fn run(self, process: Process, dir: PathBuf, learners: usize) {
        let store = StoreClient { host: process.host, store: Arc::clone(&self.store) };
        if self.is_tool {
            return self.run_tool(store, process, dir).await;
        }
        let mut autopilot = Autopilot::anchor(store).permit(self.permit).learners(learners);
        if self.has_key && !self.is_old {
            autopilot = autopilot.anchor_key(SECRET);
        }
        // The new replicas set their level too, or they would refuse the connections of the old ones.
        let level = if self.is_old { WITHOUT_SAVED_WRITES } else { NEWEST };
        let mut builder = process.builder(dir).plaintext().highest_format_level(level);
        if self.holds_level {
            builder = builder.hold_format_level();
        }
        let opened = builder.open_replica(autopilot.leave_within(HEARTBEAT * 40));
        let replica = match opened.await {
            Ok(replica) => replica,
            Err(error) => return process.seen.lock().unwrap().ended = Some(Err(error)),
        };
        let client = replica.client();
        let mut settings = None;
        let mut service = None;
        if (self.has_settings || self.ledger.is_some()) && !self.is_outsider {
            let builder = quorate::sim::service_of(replica).address(format!("h{}", process.host));
            let app = builder.start().await.unwrap();
            process.seen.lock().unwrap().app = Some(app.clone());
            let refusals = Arc::clone(&self.done.lock().unwrap().refused_settings);
            let process = process.clone();
            match self.ledger.clone() {
                Some(ledger) => service = Some(Service { app, process, ledger }.run()),
                None => settings = Some(Settings { app, process, refusals }.run()),
            }
        } else {
            process.seen.lock().unwrap().replica = Some(replica);
        }
        let unsaved = client.unsaved();
        if self.is_outsider {
            return repeat(4, || process.write(&unsaved)).await;
        }
        tokio::join!(
            repeat(4, || process.write(&unsaved)),
            repeat(1, || self.write_saved(&process, &client)),
            repeat(2, || self.read_saved(&process, &client)),
            repeat(1, || self.watch_saved(&process, &client)),
            repeat(7, || self.read_anchor(&process)),
            repeat(15, || self.save(&process, &client)),
            repeat(1, || self.hold(&process, &client)),
            repeat(1, || self.run_job(&process, &client)),
            OptionFuture::from(self.has_deadlines.then(|| use_deadlines(&process, &client))),
            OptionFuture::from(settings),
            OptionFuture::from(service),
        );
    }

    pub fn stored_group(&self, store: StoreClient) -> StoredGroup {
        let group = StoredGroup::new(store, "sim").permit(PERMIT).plaintext();
        if self.has_key { group.key(SECRET).unwrap() } else { group }
    }

    async fn run_tool(&self, store: StoreClient, process: Process, dir: PathBuf) {
        let ended = match super::saves::change_anchor(self.stored_group(store), &process, &dir)
            .await
        {
            Ok(ack) => {
                process.shared.lock().unwrap().acks.push(ack.clone());
                self.done.lock().unwrap().saved.push(ack);
                Ok(())
            }
            // The takeover may fail: a pause of its process lets a replica claim the record.
            Err(error) if error.kind() == ErrorKind::Conflict || error.may_have_applied() => Ok(()),
            Err(error) => Err(error),
        };
        process.seen.lock().unwrap().ended = Some(ended);
    }

    /// Saves a recent write of any replica, which an earlier group may have acknowledged.
    async fn save(&self, process: &Process, client: &Client) -> Result<(), Error> {
        let Some(ack) = process.shared.lock().unwrap().acks.last().cloned() else { return Ok(()) };
        client.saved(ack.revision.into()).await?;
        if !process.book.has_stopped(process.host) {
            self.done.lock().unwrap().saved.push(ack);
        }
        Ok(())
    }

    async fn hold(&self, process: &Process, client: &Client) -> Result<(), Error> {
        let lock = client.session(self.ttl).await?.lock("lock").await?;
        let token = lock.token().get();
        process.book.say(|| format!("h{} holds the lock with {token}", process.host));
        let work = async {
            for _ in 0..self.holds {
                let now = (token, process.book.now());
                if !process.book.has_stopped(process.host) {
                    let mut done = self.done.lock().unwrap();
                    let (last, at) = std::mem::replace(&mut done.held, now);
                    done.holder = Some(process.host);
                    done.longest_gap = done.longest_gap.max(now.1.saturating_sub(at));
                    if last > token {
                        process.book.violation(format!("two holders: {token} works after {last}"));
                    }
                }
                sleep(HEARTBEAT).await;
            }
        };
        lock.run(work).await
    }

    async fn run_job(&self, process: &Process, client: &Client) -> Result<(), Error> {
        let job = client.session(self.ttl).await?.job("job", Schedule::every(SLOT)?);
        let (done, process) = (Arc::clone(&self.done), process.clone());
        let work = move |run: Arc<quorate::recipes::JobRun>| {
            let mut done = done.lock().unwrap();
            if !process.book.has_stopped(process.host)
                && !done.slots.insert(run.slot())
                && !done.is_wiped
            {
                process.book.violation(format!("job: the slot {:?} runs twice", run.slot()));
            }
            std::future::ready(Ok::<_, Error>(()))
        };
        job.run("replica", work).await
    }
}

async fn use_deadlines(process: &Process, client: &Client) {
    let Process { book, host, .. } = process;
    let mut dice = Dice::new(book.now().as_millis() as u64).fork(&host.to_string());
    loop {
        _ = DeadlineClient { book, host: *host, dice: &mut dice }.step(client).await;
        sleep(HEARTBEAT / 10).await;
    }
}

/// Faults make steps fail. The checks notice if none succeeds after the faults.
async fn repeat<F: Future<Output = Result<(), Error>>>(beats: u32, step: impl Fn() -> F) {
    loop {
        _ = step().await;
        sleep(HEARTBEAT * beats).await;
    }
}
