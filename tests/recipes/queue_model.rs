//! Random steps of two worker processes on two queues, compared with a model of the manual's rules.
//!
//! The steps cancel each call at each of its `await`s, end sessions, crash processes, and fill the
//! anchor. The model knows nothing of the keys. It only notes what the program has seen and done.

use crate::kit::{MOMENT, SECOND, TTL, begin, cancel_after, fill_anchor, finish};
use crate::queue_failures::with_anchor;
use quorate::recipes::QueueTask;
use quorate::testing::Group;
use quorate::{Client, ErrorKind, KeyRange, Op, Reason, Session};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

const QUEUES: [&str; 2] = ["mail", "print"];
const STEPS: usize = 150;
const DEATHS_MAX: u32 = 5;
/// A process holds no second suspect before this time.
const TURN: Duration = Duration::from_secs(60);
/// More polls than any call needs that does not wait for a task.
const POLLS_MAX: u64 = 100;

#[derive(Debug)]
struct TaskModel {
    queue: &'static str,
    /// The model cannot know whether a full anchor had room to store a drop.
    deliveries: RangeInclusive<u64>,
    deaths: u32,
    is_held: bool,
    may_be_paused: bool,
    /// Whether each attempt to finish the task crashes its process.
    is_poison: bool,
}

struct Worker {
    process: usize,
    session: Session,
    held: Vec<Held>,
    /// Since when the process has held a suspect without a break.
    turn_began: Duration,
}

struct Held {
    task: QueueTask<u32>,
    is_suspect: bool,
    is_beside_suspect: bool,
}

struct Run {
    group: Group,
    dice: u64,
    /// The tasks that are not done, by their id.
    tasks: BTreeMap<u64, TaskModel>,
    is_full: bool,
}

/// A save of the full anchor can take a second, and the steps assume that writes end in a moment.
async fn open_session(group: &Group, process: usize) -> Session {
    group.on(process, async |client| client.unsaved().session(TTL).await).await.unwrap()
}

impl Worker {
    fn holds_suspect(&self) -> bool {
        self.held.iter().any(|held| held.is_suspect)
    }
}

impl TaskModel {
    fn is_waiting_in(&self, queue: &str) -> bool {
        self.queue == queue && !self.is_held && self.deaths < DEATHS_MAX
    }

    fn end_delivery(&mut self, may_not_count: bool) {
        let earlier = *self.deliveries.start();
        self.deliveries = earlier + u64::from(!may_not_count)..=earlier + 1;
        self.is_held = false;
    }
}

impl Run {
    /// A number below `sides`, from a linear congruential generator.
    fn roll(&mut self, sides: u64) -> u64 {
        self.dice = self.dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.dice >> 33) % sides
    }

    fn model(&mut self, id: u64) -> &mut TaskModel {
        self.tasks.get_mut(&id).expect("a task that is done was delivered again")
    }

    async fn step(&mut self, worker: &mut Worker) {
        let queue = QUEUES[self.roll(2) as usize];
        match self.roll(100) {
            0..14 => self.push(queue).await,
            14..56 => self.take(worker, queue).await,
            56..84 => self.finish(worker).await,
            84..88 => self.crash(worker).await,
            88..93 => self.lose_session(worker, queue).await,
            93..98 => self.is_full = !self.is_full,
            _ => self.group.run_for(TURN).await,
        }
        self.group.run_for(MOMENT).await;
        let fill_or_clear = async |client: Client| match self.is_full {
            true => fill_anchor(&client).await,
            false => _ = client.unsaved().delete(KeyRange::prefix("fill/")).await.unwrap(),
        };
        self.group.on(0, fill_or_clear).await;
    }

    async fn push(&mut self, queue: &'static str) {
        match self.group.on(0, async |client| client.queue(queue).push(&0).await).await {
            Ok(id) => {
                let task = TaskModel {
                    queue,
                    deliveries: 0..=0,
                    deaths: 0,
                    is_held: false,
                    may_be_paused: false,
                    is_poison: self.roll(5) == 0,
                };
                self.tasks.insert(id, task);
            }
            Err(error) => assert!(self.is_full && error.kind() == ErrorKind::NoSpace, "{error}"),
        }
    }

    /// Cancels the call after one poll, then after two, and so on until it returns.
    async fn take(&mut self, worker: &mut Worker, queue: &'static str) {
        let began = self.group.elapsed();
        let mut waiting = self.tasks.values().filter(|task| task.is_waiting_in(queue));
        let is_free = |task: &TaskModel| task.deaths == 0 || !worker.holds_suspect();
        let must_find = waiting.clone().any(|task| !task.may_be_paused && is_free(task));
        // A cancelled call can share a turn. The model would miss that if the next call
        // returned a task whose pause has just ended.
        let may_share = worker.holds_suspect() && began + 10 * SECOND > worker.turn_began + TURN;
        let is_cancelled = !(may_share && waiting.any(|task| task.may_be_paused));
        let mut found = None;
        for polls in if is_cancelled { 1 } else { POLLS_MAX }..=POLLS_MAX {
            let take = async |client: Client| match must_find {
                true => client.queue(queue).take(&worker.session).await.map(Some),
                false => client.queue(queue).try_take(&worker.session).await,
            };
            found =
                self.group.on(worker.process, async |c| cancel_after(polls, take(c)).await).await;
            if found.is_some() {
                break;
            }
        }
        if let Some(task) = found.expect("the call waits, though a task is free").unwrap() {
            self.note_taken(worker, task, began);
        }
    }

    fn note_taken(&mut self, worker: &mut Worker, task: QueueTask<u32>, began: Duration) {
        let now = self.group.elapsed();
        let model = self.model(task.id());
        let earlier = task.delivery() - 1;
        assert!(!model.is_held && model.deaths < DEATHS_MAX, "{model:?}");
        assert!(model.deliveries.contains(&earlier), "{earlier} deliveries of {model:?}");
        model.deliveries = earlier..=earlier;
        model.is_held = true;
        let is_suspect = model.deaths > 0;
        let is_beside_suspect = is_suspect && worker.holds_suspect();
        if is_beside_suspect {
            assert!(now >= worker.turn_began + TURN, "a second suspect: {model:?}");
            worker.held.iter_mut().for_each(|held| held.is_beside_suspect |= held.is_suspect);
        } else if is_suspect {
            worker.turn_began = began;
        }
        worker.held.push(Held { task, is_suspect, is_beside_suspect });
    }

    async fn finish(&mut self, worker: &mut Worker) {
        if worker.held.is_empty() {
            return;
        }
        let index = self.roll(worker.held.len() as u64) as usize;
        if self.model(worker.held[index].task.id()).is_poison {
            return self.crash(worker).await;
        }
        let task = worker.held.remove(index).task;
        self.end(worker.process, task).await;
    }

    /// Acknowledges, releases or drops the task. Returns whether it is done.
    async fn end(&mut self, process: usize, task: QueueTask<u32>) -> bool {
        let (id, way) = (task.id(), self.roll(4));
        let polls = if self.roll(2) == 0 { POLLS_MAX } else { self.roll(6) };
        let receipt = format!("done/{id}");
        // The larger receipt needs more room than the task frees.
        let write = Op::put(&receipt, vec![0; if way == 0 { 1000 } else { 0 }]);
        let end = async |_| match way {
            0 | 1 => cancel_after(polls, task.ack_with([write])).await,
            _ => cancel_after(polls, task.release()).await,
        };
        let result = self.group.on(process, end).await;
        self.group.run_for(MOMENT).await;
        let is_done = self.group.on(0, async |client| client.delete(&receipt).await).await;
        let is_done = is_done.unwrap() == 1;
        match result {
            Some(Ok(())) => assert_eq!(is_done, way < 2),
            Some(Err(error)) => {
                let lacks_room = self.is_full && way == 0 && error.kind() == ErrorKind::NoSpace;
                assert!(lacks_room || *error.reason() == Reason::SessionLost, "{error}");
                assert!(!is_done);
            }
            None => {}
        }
        assert!(!(is_done && way == 0 && self.is_full), "the receipt has used the reserve");
        if is_done {
            self.tasks.remove(&id);
        } else {
            let is_full = self.is_full;
            let model = self.model(id);
            model.end_delivery(is_full);
            model.may_be_paused = true;
        }
        is_done
    }

    async fn crash(&mut self, worker: &mut Worker) {
        self.group.restart(worker.process).await.unwrap();
        for held in worker.held.drain(..) {
            let model = self.model(held.task.id());
            // The anchor may have been full when the second suspect was taken.
            model.end_delivery(held.is_beside_suspect);
            model.deaths += u32::from(!held.is_beside_suspect);
        }
        self.group.run_for(TTL + SECOND).await;
        worker.session = open_session(&self.group, worker.process).await;
    }

    /// Ends the session during a `take`. The worker lives, and ends the tasks that it holds.
    async fn lose_session(&mut self, worker: &mut Worker, queue: &'static str) {
        let (polls, began) = (self.roll(10), self.group.elapsed());
        let lose = async |client: Client| {
            let queue = client.queue(queue);
            let mut take = Box::pin(queue.take(&worker.session));
            let taken = cancel_after(polls, &mut take).await;
            worker.session.revoke_after(Duration::ZERO);
            if taken.is_none() {
                assert_eq!(*take.await.unwrap_err().reason(), Reason::SessionLost);
            }
            taken
        };
        if let Some(task) = self.group.on(worker.process, lose).await {
            self.note_taken(worker, task.unwrap(), began);
        }
        self.group.run_for(MOMENT).await;
        for held in std::mem::take(&mut worker.held) {
            assert!(!self.end(worker.process, held.task).await, "an ack without a session");
        }
        worker.session = open_session(&self.group, worker.process).await;
    }

    /// Takes all tasks that are left as one batch, and compares the rest with the model.
    async fn drain(&mut self, worker: &mut Worker) {
        for queue in QUEUES {
            while self.tasks.values().any(|task| task.is_waiting_in(queue)) {
                let began = self.group.elapsed();
                let session = worker.session.clone();
                let take = async move { session.client().queue(queue).take(&session).await };
                let taking = begin(&self.group, worker.process, take).await;
                let task = finish(&self.group, taking).await.unwrap();
                self.note_taken(worker, task, began);
            }
        }
        self.group.run_for(11 * SECOND).await;
        let check = async |client: Client| {
            let usage = client.anchor_status().await?.unwrap().usage.unwrap();
            assert!(usage.bytes <= usage.bytes_max / 16 * 15, "the reserve is used: {usage:?}");
            for held in worker.held.drain(..) {
                self.tasks.remove(&held.task.id());
                held.task.ack().await?;
            }
            for name in QUEUES {
                let queue = client.queue::<u32>(name);
                assert!(queue.try_take(&worker.session).await?.is_none());
                assert_eq!(queue.count().await?, 0);
                let dead = queue.dead().await?.into_iter().map(|(id, _)| id);
                let expected = self.tasks.iter().filter(|(_, task)| task.queue == name);
                assert_eq!(Vec::from_iter(dead), Vec::from_iter(expected.map(|(id, _)| *id)));
            }
            quorate::Result::<()>::Ok(())
        };
        self.group.on(worker.process, check).await.unwrap();
    }
}

/// `SEEDS` sets the number of seeds. A seed fixes the steps, but not which free task a worker gets.
#[tokio::test]
async fn results_and_counts_of_deliveries_agree_with_what_the_workers_did() {
    for seed in 0..std::env::var("SEEDS").map_or(3, |seeds| seeds.parse().unwrap()) {
        println!("seed {seed}");
        let group = with_anchor().await;
        group.add_client().await.unwrap();
        let mut workers = Vec::new();
        for process in [1, 2] {
            let session = open_session(&group, process).await;
            workers.push(Worker { process, session, held: Vec::new(), turn_began: Duration::ZERO });
        }
        let mut run = Run { group, dice: seed, tasks: BTreeMap::new(), is_full: false };
        for queue in QUEUES.repeat(3) {
            run.push(queue).await;
        }
        for _ in 0..STEPS {
            let worker = run.roll(2) as usize;
            run.step(&mut workers[worker]).await;
        }
        run.crash(&mut workers[0]).await;
        run.drain(&mut workers[1]).await;
        println!("{} tasks are dead after {:?}", run.tasks.len(), run.group.elapsed());
    }
}
