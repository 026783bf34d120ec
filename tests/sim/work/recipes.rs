//! A process that uses shards, a job and the smaller recipes, all at once. [`crate::recipes`] has the rules.

use super::Worker;
use crate::recipes::{ACT_EVERY, DONE, Holding, PERMITS, SHARDS, Sharing};
use quorate::recipes::{Missed, Schedule};
use quorate::{Client, ErrorKind, FencingToken, Op, Result, Session};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[derive(Clone, Copy, Debug)]
enum Part {
    Shards,
    Job,
    Semaphore,
    RwLockOrWorkerId,
    NumbersAndPushes,
    Tasks,
    Lock,
    /// Several callers of one of the other parts, which share their requests.
    Crowd,
}

/// Starts a task for each part. A remote process has no `client`, and connects to `addresses`.
pub fn use_recipes(mut worker: Worker, mut client: Option<Client>, addresses: Vec<String>) {
    tokio::spawn(async move {
        let client = loop {
            if let Some(client) = client {
                break client;
            }
            // A short timeout leaves the outcome of many writes unknown.
            let builder =
                Client::builder().endpoints(addresses.clone()).timeout(worker.millis(200, 1500));
            sleep(worker.heartbeat).await;
            client = builder.connect().await.ok();
        };
        use Part::*;
        for part in [Shards, Job, Semaphore, RwLockOrWorkerId, NumbersAndPushes, Tasks, Crowd] {
            tokio::spawn(worker.fork(part).repeat(part, client.clone()));
        }
    });
}

fn alone(token: FencingToken) -> Sharing {
    Sharing::Alone { token: token.get() }
}

impl Worker {
    fn fork(&mut self, part: Part) -> Self {
        let name = format!("{}.{part:?}", self.name);
        Self::new(&self.book, self.dice.next(), name, self.host, self.heartbeat)
    }

    fn millis(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.dice.within(low, high))
    }

    async fn repeat(mut self, part: Part, client: Client) {
        let mut kept: Option<Session> = None;
        // Shards and tasks go on until the end, so that the run can wait for them.
        while !self.book.is_closing() || matches!(part, Part::Shards | Part::Tasks) {
            sleep(self.millis(1, 300)).await;
            if !kept.as_ref().is_some_and(Session::is_alive) {
                kept = client.session(self.millis(300, 1500)).await.ok();
            }
            let Some(session) = &kept else { continue };
            // Some calls are dropped at a random moment.
            let is_dropped = self.dice.percent(20) && !self.book.is_closing();
            let longest = *self.dice.pick(&[50, 1000]);
            let patience =
                if is_dropped { self.millis(1, longest) } else { Duration::from_secs(3600) };
            let result = timeout(patience, self.step(part, session)).await;
            self.book.say(|| format!("{}: {result:?}", self.name));
            if let Ok(Err(error)) = result
                && matches!(
                    error.kind(),
                    ErrorKind::InvalidInput | ErrorKind::Codec | ErrorKind::Compacted
                )
            {
                self.book.violation(format!("recipes: {} has failed: {error}", self.name));
            }
        }
    }

    async fn step(&mut self, part: Part, session: &Session) -> Result<()> {
        match part {
            Part::Shards => self.own_shards(session).await,
            Part::Job => self.run_job(session).await,
            Part::Semaphore => self.hold_permit(session).await,
            Part::RwLockOrWorkerId => self.hold_lock_or_worker_id(session).await,
            Part::NumbersAndPushes => self.count_and_push(session.client()).await,
            Part::Tasks => self.do_task(session).await,
            Part::Lock => {
                let (lock, time) = (session.lock("x").await?, self.millis(1, 30));
                lock.run(self.hold(("lock", 0), alone(lock.token()), sleep(time))).await?;
                lock.release().await
            }
            Part::Crowd => Box::pin(self.call_in_crowd(session)).await,
        }
    }

    async fn call_in_crowd(&mut self, session: &Session) -> Result<()> {
        use Part::*;
        let part = *self.dice.pick(&[Lock, Semaphore, RwLockOrWorkerId, NumbersAndPushes, Tasks]);
        // The waiters for a lock share a copy of its queue only from eight on.
        let count = if matches!(part, Lock) { 10 } else { 3 };
        let callers = (0..count).map(|_| (self.fork(part), self.millis(1, 2000)));
        let calls = callers.map(async |(mut caller, patience)| {
            timeout(patience, caller.step(part, session)).await.unwrap_or(Ok(()))
        });
        futures::future::join_all(calls).await.into_iter().collect()
    }

    /// Acts as a holder until `end` completes or this future is dropped. It never checks the session itself.
    async fn hold(&self, what: (&'static str, u64), mode: Sharing, end: impl Future<Output = ()>) {
        let acts = async {
            let mut position = None;
            self.book.say(|| format!("{} holds {what:?}, {mode:?}", self.name));
            while !self.book.has_stopped(self.host) {
                {
                    let now = self.book.stamp();
                    let holdings = &mut self.book.pages().recipes.holdings;
                    let position = *position.get_or_insert_with(|| {
                        holdings.push(Holding { what, mode, first: now, last: now });
                        holdings.len() - 1
                    });
                    holdings[position].last = now;
                }
                sleep(ACT_EVERY).await;
            }
        };
        tokio::select! { biased; () = acts => {}, () = end => {} }
    }

    fn note_given(&self, kind: &'static str, what: &str) {
        if !self.book.has_stopped(self.host)
            && !self.book.pages().recipes.given.insert((kind, what.to_owned()))
        {
            self.book.violation(format!("recipes: the {kind} {what} was given twice"));
        }
    }

    async fn own_shards(&mut self, session: &Session) -> Result<()> {
        let shards = session.shards("s", SHARDS).weight(*self.dice.pick(&[1, 1, 1, 2]));
        let shards = shards.settle_after(self.millis(0, 200)).stop_within(self.millis(50, 150));
        let (lasts, stop_takes, holder) =
            (self.millis(200, 4000), self.millis(0, 150), Arc::new(self.fork(Part::Shards)));
        let drain = async {
            sleep(lasts).await;
            if self.book.is_closing() {
                pending::<()>().await;
            }
        };
        let own = shards.own_until(self.name.clone(), drain, async move |shard| {
            let stopped = async {
                shard.stop_requested().await;
                sleep(stop_takes).await;
            };
            holder.hold(("shard", shard.index().into()), alone(shard.token()), stopped).await;
            Ok(())
        });
        own.await
    }

    async fn run_job(&mut self, session: &Session) -> Result<()> {
        let period = Duration::from_millis(*self.dice.pick(&[200, 200, 200, 300]));
        let missed = *self.dice.pick(&[
            Missed::RunLatest,
            Missed::RunUpTo(3),
            Missed::SkipAfter(Duration::from_secs(1)),
        ]);
        let job = session
            .job("j", Schedule::every(period)?)
            .missed(missed)
            .retry_interrupted(self.dice.roll(2) as u32);
        let (lasts, mut holder) = (self.millis(500, 4000), self.fork(Part::Job));
        let shutdown = timeout(lasts, async {
            while !self.book.is_closing() {
                sleep(self.heartbeat).await;
            }
        });
        let run = job.run_until(self.name.clone(), shutdown, async move |run| {
            holder.note_given("slot", &format!("{:?}, attempt {}", run.slot(), run.attempt()));
            let longest = *holder.dice.pick(&[1, 300]);
            let end = sleep(holder.millis(0, longest));
            holder.hold(("job", 0), alone(run.token()), end).await;
            Ok(())
        });
        run.await
    }

    async fn hold_permit(&mut self, session: &Session) -> Result<()> {
        let permit = session.semaphore("p", PERMITS).acquire().await?;
        let end = sleep(self.millis(1, 400));
        permit.run(self.hold(("permit", 0), Sharing::Among(PERMITS), end)).await?;
        if self.dice.percent(50) { permit.release().await } else { Ok(()) }
    }

    async fn hold_lock_or_worker_id(&mut self, session: &Session) -> Result<()> {
        let (lock, time, what) =
            (session.rw_lock("l"), self.millis(1, 200), ("read-write lock", 0));
        let reader = match self.dice.roll(4) {
            0 => lock.read().await?,
            1 => {
                let writer = lock.write().await?;
                writer.run(self.hold(what, alone(writer.token()), sleep(time))).await?;
                writer.downgrade().await?
            }
            _ => {
                let id = session.worker_id("w", 2).await?;
                return id
                    .run(self.hold(("worker id", id.get().into()), alone(id.token()), sleep(time)))
                    .await;
            }
        };
        reader.run(self.hold(what, Sharing::Among(u32::MAX), sleep(time))).await?;
        reader.release().await
    }

    async fn count_and_push(&mut self, client: &Client) -> Result<()> {
        sleep(self.millis(0, 300)).await;
        match self.dice.roll(16) {
            0..5 => {
                let ids = client.ids("i");
                for _ in 0..3 {
                    self.note_given("id", &ids.next().await?.to_string());
                }
            }
            5..10 => {
                self.book.pages().recipes.additions.0 += 1;
                let added = client.counter("c").add(1).await;
                match &added {
                    _ if self.book.has_stopped(self.host) => {}
                    Ok(_) => self.book.pages().recipes.additions.1 += 1,
                    Err(error) => {
                        self.book.pages().recipes.additions.0 -=
                            u64::from(!error.may_have_applied())
                    }
                }
                self.note_given("counter value", &added?.to_string());
            }
            10..15 => {
                let id = client.queue("q").push(&self.value()).await?;
                if !self.book.has_stopped(self.host) {
                    self.book.pages().recipes.pushed.push(id);
                }
            }
            _ => drop(self.compact(client).await),
        }
        Ok(())
    }

    async fn do_task(&mut self, session: &Session) -> Result<()> {
        let task =
            session.client().queue::<String>("q").deliveries_max(u32::MAX).take(session).await?;
        let end = sleep(self.millis(1, 200));
        task.run(self.hold(("task", task.id()), alone(task.token()), end)).await?;
        let done = Op::put(format!("{DONE}{}", task.id()), "");
        task.ack_with([done]).await
    }
}
