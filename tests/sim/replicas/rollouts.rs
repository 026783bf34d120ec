//! `SCENARIO=rollouts`: a service with a job and a queue, under rollouts and outages.
//!
//! | check | holds |
//! |---|---|
//! | no slot runs twice | always |
//! | each slot has run, or the status of the job has named it | always |
//! | no slot counts as interrupted before its work has begun | in a long outage of the store |
//! | each task that was pushed is done or still waits, and none is dead | always |

use super::fleet::End;
use super::process::{HEARTBEAT, Process};
use super::store::StoreFault;
use super::{Plot, Run};
use quorate::recipes::job::{JobStatus, RunOutcome};
use quorate::recipes::{JobRun, Schedule};
use quorate::{App, Client, Error, KeyRange, Op};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::time::sleep;

const PERIOD: Duration = Duration::from_secs(4);
/// The group outlasts the store for long enough to take a start back, as with the default permit.
const LONG_PERMIT: Duration = Duration::from_secs(20);

pub(super) const PLOTS: [(&str, Plot); 5] = [
    ("a rollout", Run::rollout),
    ("a rollout in an outage", Run::rollout_in_outage),
    ("a stop in an outage of the store", Run::stop_in_outage),
    ("all replicas are away", Run::downtime),
    ("the workers' server is away", Run::failing_tasks),
];

/// What the services of all replicas have done.
#[derive(Default)]
pub struct Ledger {
    begun: BTreeSet<SystemTime>,
    /// The slots that a status has named as missed or interrupted.
    named: BTreeSet<SystemTime>,
    interrupted: BTreeSet<SystemTime>,
    pushed: Vec<u64>,
    /// While this is set, the workers drop each task.
    is_server_away: bool,
}

#[derive(Clone)]
pub struct Service {
    pub app: App,
    pub process: Process,
    pub ledger: Arc<Mutex<Ledger>>,
}

impl Ledger {
    fn note(&mut self, status: &JobStatus) {
        for missed in &status.missed {
            let slots = std::iter::successors(Some(missed.first), |slot| Some(*slot + PERIOD));
            self.named.extend(slots.take_while(|slot| *slot <= missed.last));
        }
        let interrupted = status.runs.iter().filter(|run| run.outcome == RunOutcome::Interrupted);
        self.named.extend(interrupted.clone().map(|run| run.slot));
        self.interrupted = interrupted.map(|run| run.slot).collect();
    }
}

impl Service {
    pub async fn run(self) {
        self.app.spawn_job("invoices", Schedule::every(PERIOD).unwrap(), self.clone(), Self::bill);
        let work = async {
            tokio::join!(
                self.repeat(10, Self::push),
                self.repeat(1, Self::take),
                self.repeat(10, Self::read_status),
            )
        };
        // As in `run`, the stop drops the application with the task that it has.
        tokio::select! { biased; () = self.app.stopping() => {}, _ = work => {} }
    }

    async fn repeat(&self, beats: u32, step: impl AsyncFn(&Self) -> Result<(), Error>) {
        loop {
            _ = step(self).await;
            sleep(HEARTBEAT * beats).await;
        }
    }

    fn roll(&self, below: u64) -> u32 {
        self.process.shared.lock().unwrap().dice.roll(below) as u32
    }

    fn has_stopped(&self) -> bool {
        self.process.book.has_stopped(self.process.host)
    }

    async fn bill(self, run: Arc<JobRun>) -> Result<(), Error> {
        if !self.has_stopped() && !self.ledger.lock().unwrap().begun.insert(run.slot()) {
            self.process.book.violation(format!("job: the slot {:?} runs twice", run.slot()));
        }
        // Some runs outlast two periods.
        let longest = if self.roll(8) == 0 { 50 } else { 5 };
        sleep(HEARTBEAT * self.roll(longest)).await;
        Ok(())
    }

    async fn read_status(&self) -> Result<(), Error> {
        if let Some(status) = self.app.client().job_status("invoices").await? {
            self.ledger.lock().unwrap().note(&status);
        }
        Ok(())
    }

    async fn push(&self) -> Result<(), Error> {
        let id = self.app.client().queue("mail").push(&0).await?;
        if !self.has_stopped() {
            self.ledger.lock().unwrap().pushed.push(id);
        }
        Ok(())
    }

    async fn take(&self) -> Result<(), Error> {
        let queue = self.app.client().queue::<u32>("mail");
        let task = queue.take(&self.app.session().await?).await?;
        task.run(sleep(HEARTBEAT * self.roll(3))).await?;
        if self.ledger.lock().unwrap().is_server_away {
            return Ok(());
        }
        let done = Op::put(format!("sent/{:020}", task.id()), "");
        task.ack_with([done]).await
    }
}

/// The plots.
impl Run {
    fn rollout(&mut self) {
        self.found_service();
        self.roll_out();
    }

    fn rollout_in_outage(&mut self) {
        self.found_service();
        let hosts = self.fleet.hosts();
        let (some, others) = self.parts();
        match self.dice.roll(3) {
            0 => self.fleet.cut(&some, &others),
            1 => self.fleet.remove(some[0], End::Kill),
            _ => {
                let fault = *self.dice.pick(&StoreFault::ALL);
                self.break_store(&hosts, fault);
            }
        }
        self.wait(0, 40);
        self.fleet.hosts().into_iter().for_each(|host| {
            self.fleet.shut_down(host);
            self.wait(0, 20);
            self.add(1);
        });
        self.wait(0, 40);
    }

    /// A slot is due while the store is away. The replicas end after the permit has.
    fn stop_in_outage(&mut self) {
        self.work().permit = LONG_PERMIT;
        self.found_service();
        let hosts = self.fleet.hosts();
        // A fault between the save of a start and its answer would leave the runner in doubt.
        let ledger = self.ledger();
        let begun = ledger.lock().unwrap().begun.len();
        self.fleet.require(200, "no slot runs", |_| ledger.lock().unwrap().begun.len() > begun);
        self.break_store(&hosts, StoreFault::Refuses);
        self.wait(105, 130);
        for host in hosts {
            match self.dice.percent(50) {
                true => self.fleet.shut_down(host),
                false => self.fleet.restart(host, self.dice.roll(20)),
            }
        }
        self.wait(0, 60);
        self.await_healing();
        self.wait(40, 40);
        let ledger = ledger.lock().unwrap();
        if let Some(slot) = ledger.interrupted.difference(&ledger.begun).next() {
            self.fleet.book.violation(format!("job: the slot {slot:?} is lost before its work"));
        }
    }

    fn downtime(&mut self) {
        self.found_service();
        let hosts = self.fleet.hosts();
        if self.dice.percent(50) {
            self.shut_down(&hosts)
        } else {
            self.vanish()
        }
        self.wait(20, 100);
    }

    /// The outage outlasts five deliveries of a task, and may have a rollout.
    fn failing_tasks(&mut self) {
        self.found_service();
        self.ledger().lock().unwrap().is_server_away = true;
        if self.dice.percent(50) {
            self.roll_out();
        }
        self.wait(120, 160);
        self.ledger().lock().unwrap().is_server_away = false;
    }
}

/// The parts of the plots, and the checks.
impl Run {
    fn ledger(&mut self) -> Arc<Mutex<Ledger>> {
        Arc::clone(self.work().ledger.get_or_insert_default())
    }

    fn found_service(&mut self) {
        self.ledger();
        let count = self.dice.within(1, 3) as usize;
        self.found(count);
        self.wait(10, 40);
    }

    fn roll_out(&mut self) {
        for host in self.fleet.hosts() {
            self.found(1);
            self.wait(0, 20);
            self.shut_down(&[host]);
        }
    }

    pub(super) fn check_slots_and_tasks(&mut self) {
        let Some(ledger) = self.work().ledger.clone() else { return };
        // The next start records the slots that it passes over.
        let begun = ledger.lock().unwrap().begun.len();
        self.fleet.require(200, "no slot runs", |_| ledger.lock().unwrap().begun.len() > begun + 1);
        let pushed = ledger.lock().unwrap().pushed.clone();
        let last = ledger.lock().unwrap().begun.last().copied();
        let Some(&host) = self.fleet.hosts().first() else { return };
        let Some((status, kept)) = self.fleet.request(host, read_work) else { return };
        let mut ledger = ledger.lock().unwrap();
        status.inspect(|status| ledger.note(status));
        let first = ledger.begun.first().copied();
        let slots = std::iter::successors(first, |slot| Some(*slot + PERIOD));
        for slot in slots.take_while(|slot| Some(*slot) <= last) {
            if !ledger.begun.contains(&slot) && !ledger.named.contains(&slot) {
                self.fleet.book.violation(format!("job: the slot {slot:?} has left no trace"));
            }
        }
        for id in pushed.iter().map(|id| format!("{id:018}")) {
            if !kept.iter().any(|key| key.contains(&id)) {
                self.fleet.book.violation(format!("queue: the task {id} is dead or lost"));
            }
        }
    }
}

/// The job's status, and the keys of the tasks that are done or wait, at one revision.
async fn read_work(client: Client) -> Result<(Option<JobStatus>, Vec<String>), Error> {
    let all = client.range(KeyRange::from("quorate/queue/".."sent0")).keys_only().await?;
    let keys = all.entries.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned());
    let is_kept =
        |key: &String| ["sent/", "/task/", "/retry/"].iter().any(|part| key.contains(part));
    Ok((client.job_status("invoices").await?, keys.filter(is_kept).collect()))
}
