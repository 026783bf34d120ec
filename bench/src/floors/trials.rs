//! The callers of `floors`. Each is a task of its own, as the handlers of a service are.

use super::services::{self, Host};
use super::work::{Call, Scan, Timing, Trial, Work};
use crate::store::Result;
use futures::{StreamExt, TryStreamExt, stream};
use quorate::recipes::{Config, Counter, WorkerId};
use quorate::{App, Client, KeyRange, Map, Op, Session};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

const PAGE_ENTRIES: usize = 100;
const TASKS: usize = 6000;
const PUTTERS: usize = 16;

/// What the callers of a process share.
struct Callers {
    host: Arc<Host>,
    work: Work,
    value: String,
    session: Session,
    entries: Map<(u64, String)>,
    counter: Counter,
    mutex: Mutex<()>,
    worker_ids: Mutex<Vec<WorkerId>>,
    /// The service, with a setting for each caller.
    app: Option<(App, Vec<Config<u64>>)>,
}

fn row_key(work: &Work, number: usize) -> String {
    format!("{}/rows/{number:08}", work.name)
}

fn rows(work: &Work) -> KeyRange {
    KeyRange::prefix(format!("{}/rows/", work.name))
}

/// Runs `operation` for each number below `count`, in large transactions.
async fn write_all(client: &Client, count: usize, operation: impl Fn(usize) -> Op) -> Result {
    let txns = (0..count).step_by(50).map(|first| {
        let operations = (first..count.min(first + 50)).map(&operation);
        operations.fold(client.txn(), |txn, op| txn.then(op)).into_future()
    });
    Ok(stream::iter(txns).buffer_unordered(8).try_for_each(async |_| Ok(())).await?)
}

pub(super) async fn prepare(client: &Client, work: &Work) -> Result {
    match work.trial {
        Trial::Read(_) | Trial::PutsDuringBackup | Trial::PutsWithoutBackup => {
            if client.range(rows(work)).count_only().await?.count == 0 {
                write_all(client, work.size, |number| Op::put(row_key(work, number), work.value()))
                    .await?;
                // The members flush these keys now, and not during the first trial.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        Trial::TakeAndAck => {
            let (queue, task) = (client.queue(&work.name), work.value());
            let pushes = stream::iter(0..TASKS).map(|_| queue.push(&task));
            pushes.buffer_unordered(256).try_for_each(async |_| Ok(())).await?;
        }
        Trial::History => {
            write_all(client, work.size / 2, |number| Op::put(row_key(work, number), work.value()))
                .await?;
            write_all(client, work.size / 2, |number| Op::delete(row_key(work, number))).await?;
        }
        Trial::Repeat(_) | Trial::AtOnce(_) | Trial::Service(_) => {}
    }
    Ok(())
}

pub(super) async fn run(host: &Arc<Host>, work: Work) -> Result<Timing> {
    let (trial, run_time) = (work.trial, Duration::from_millis(work.run_ms));
    let numbers = match trial {
        Trial::History => return Ok(Timing::default()),
        Trial::Service(start) => return services::run(host, start, &work).await,
        Trial::Read(_) => vec![0],
        Trial::PutsDuringBackup | Trial::PutsWithoutBackup => Vec::from_iter(0..PUTTERS),
        Trial::Repeat(_) | Trial::AtOnce(_) | Trial::TakeAndAck => work.callers().collect(),
    };
    let callers = Arc::new(Callers::new(host, work).await?);
    let mut backups = JoinSet::<Result>::new();
    if trial == Trial::PutsDuringBackup {
        let client = host.client.clone();
        backups.spawn(async move {
            let until = Instant::now() + run_time;
            while Instant::now() < until {
                client.backup(tokio::io::sink()).await?;
            }
            Ok(())
        });
    }
    let (began, mut tasks) = (Instant::now(), JoinSet::<Result<Vec<f64>>>::new());
    for number in numbers {
        let callers = Arc::clone(&callers);
        tasks.spawn(async move {
            let mut times = Vec::new();
            loop {
                let called = Instant::now();
                if !callers.call_once(number).await? {
                    return Ok(times);
                }
                times.push(called.elapsed().as_secs_f64());
                let is_over = trial != Trial::TakeAndAck && began.elapsed() >= run_time;
                if is_over || matches!(trial, Trial::AtOnce(_)) {
                    return Ok(times);
                }
            }
        });
    }
    let times = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let timing = Timing::of_calls(began.elapsed().as_secs_f64(), times.concat());
    backups.join_all().await.into_iter().collect::<Result>()?;
    callers.session.clone().close().await?;
    if let Some((app, _)) = &callers.app {
        app.shutdown().await?;
    }
    Ok(timing)
}

impl Callers {
    async fn new(host: &Arc<Host>, work: Work) -> Result<Self> {
        use Call::{OwnLockOfApp, OwnSettingSet, OwnSettingUpdate, OwnWithLock};
        let mut app = None;
        if let Trial::Repeat(OwnWithLock | OwnLockOfApp | OwnSettingUpdate | OwnSettingSet) =
            work.trial
        {
            let (service, settings) = app.insert((host.start_app().await?, Vec::new()));
            for number in 0..work.size {
                settings.push(service.config(format!("{}-{number}", work.name), 0).await?);
            }
        }
        Ok(Self {
            host: Arc::clone(host),
            value: work.value(),
            session: host.client.session(Duration::from_secs(30)).await?,
            entries: host.client.map(format!("{}/entries/", work.name)),
            counter: host.client.counter(&work.name),
            mutex: Mutex::default(),
            worker_ids: Mutex::default(),
            app,
            work,
        })
    }

    /// Returns `false` if no work was left.
    async fn call_once(&self, number: usize) -> Result<bool> {
        match self.work.trial {
            Trial::Repeat(call) | Trial::AtOnce(call) => Box::pin(self.call(call, number)).await?,
            Trial::Read(scan) => Box::pin(self.scan(scan)).await?,
            Trial::TakeAndAck => {
                let queue = self.host.client.queue::<String>(&self.work.name);
                let Some(task) = queue.try_take(&self.session).await? else { return Ok(false) };
                task.ack().await?;
            }
            _ => Box::pin(self.call(Call::OwnPut, number)).await?,
        }
        Ok(true)
    }

    fn raised(&self, old: Option<(u64, String)>) -> (u64, String) {
        old.map_or_else(|| (1, self.value.clone()), |(count, text)| (count + 1, text))
    }

    /// An update of raw requests, by the only writer of the key.
    async fn get_and_put(&self, key: &str) -> Result {
        let (client, key) = (&self.host.client, format!("{}/entries/{key}", self.work.name));
        let old =
            client.get(&key).await?.map(|kv| serde_json::from_slice(&kv.value)).transpose()?;
        Ok(client.put(key, serde_json::to_vec(&self.raised(old))?).await.map(drop)?)
    }

    /// Edits an entry that has a field, also in each of ten items, which the type does not know.
    async fn update_newer_entry(&self, key: &str) -> Result {
        #[derive(serde::Serialize, serde::Deserialize)]
        struct Node {
            count: u64,
            items: Vec<Node>,
        }
        let (client, key) = (&self.host.client, format!("{}/newer/{key}", self.work.name));
        let raise = |old: Option<Node>| old.map(|old| Node { count: old.count + 1, ..old });
        if client.map("").update(&key, raise).await?.is_none() {
            let item = |count| serde_json::json!({ "count": count, "items": [], "note": "" });
            let items = Vec::from_iter((0..10).map(item));
            let entry = serde_json::json!({ "count": 0, "items": items, "note": self.value });
            client.put(key, entry.to_string()).await?;
        }
        Ok(())
    }

    async fn call(&self, call: Call, number: usize) -> Result {
        let Self { session, entries, work: Work { name, size, .. }, .. } = self;
        let (client, own) = (&self.host.client, format!("{name}-{number}"));
        let key = if matches!(call, Call::Update | Call::Transact) { "common" } else { &own };
        let put = || client.put(&own, self.value.clone());
        let service = || self.app.as_ref().ok_or("the trial has no service");
        match call {
            Call::Update | Call::OwnUpdate => {
                entries.update(key, |old| Some(self.raised(old))).await?;
            }
            Call::OwnGet => {
                if entries.get(key).await?.is_none() {
                    entries.put(key, &self.raised(None)).await?;
                }
            }
            Call::OwnUnchangedUpdate => {
                _ = entries.update(key, |_| Some(self.raised(None))).await?
            }
            Call::OwnUpdateOfNewerEntry => self.update_newer_entry(key).await?,
            Call::Transact | Call::OwnTransact => {
                let raise = client.transact(async |tx| {
                    let old = entries.get_in(tx, key).await?;
                    entries.put_in(tx, key, &self.raised(old))
                });
                raise.await?;
            }
            Call::UpdateBehindMutex => {
                let _alone = self.mutex.lock().await;
                self.get_and_put("common").await?;
            }
            Call::OwnGetAndPut => self.get_and_put(key).await?,
            Call::AddWithNewHandle => _ = client.counter(name).add(1).await?,
            Call::AddWithKeptHandle => _ = self.counter.add(1).await?,
            Call::Lock => session.lock(name).await?.release().await?,
            Call::Semaphore => session.semaphore(name, 4).acquire().await?.release().await?,
            Call::RwLock if number % 16 == 1 => {
                session.rw_lock(name).write().await?.release().await?;
            }
            Call::RwLock => session.rw_lock(name).read().await?.release().await?,
            Call::Barrier => session.barrier(name, (*size).try_into()?).wait(own).await?,
            Call::WorkerId => {
                let id = session.worker_id(name, (*size).try_into()?).await?;
                self.worker_ids.lock().await.push(id);
            }
            Call::Push => _ = client.queue(name).push(&self.value).await?,
            Call::OwnPut => _ = put().await?,
            Call::OwnTwoPuts => _ = (put().await?, put().await?),
            Call::OwnPutAndDelete => _ = (put().await?, client.delete(&own).await?),
            Call::OwnLock => session.lock(own).await?.release().await?,
            Call::OwnPermit => session.semaphore(own, 4).acquire().await?.release().await?,
            Call::OwnReadLock => session.rw_lock(own).read().await?.release().await?,
            Call::OwnWithLock => service()?.0.with_lock(own, async |_| Ok(())).await?,
            Call::OwnLockOfApp => service()?.0.lock(own).await?.release().await?,
            Call::OwnSettingUpdate => _ = service()?.1[number].update(|count| *count += 1).await?,
            Call::OwnSettingSet => {
                let setting = &service()?.1[number];
                let raised = *setting.get() + 1;
                setting.set(&raised).await?;
            }
        }
        Ok(())
    }

    async fn scan(&self, scan: Scan) -> Result {
        let (client, work) = (&self.host.client, &self.work);
        let all = || client.range(rows(work));
        match scan {
            Scan::Pages | Scan::ClosedRanges => {
                for first in (0..work.size).step_by(PAGE_ENTRIES) {
                    let to = |end| client.range(row_key(work, first)..row_key(work, end));
                    match scan {
                        Scan::Pages => to(work.size).limit(PAGE_ENTRIES as u32).await?,
                        _ => to(first + PAGE_ENTRIES).await?,
                    };
                }
            }
            Scan::Ascending => all().stream().try_for_each(async |_| Ok(())).await?,
            Scan::Descending => all().descending().stream().try_for_each(async |_| Ok(())).await?,
            Scan::FirstKey => _ = all().limit(1).await?,
            Scan::LastKey => _ = all().descending().limit(1).await?,
            Scan::CountInTransaction => {
                let store_count = client.transact(async |tx| {
                    let count = tx.count(rows(work)).await?;
                    tx.put(&work.name, count.to_string());
                    Ok(())
                });
                store_count.await?;
            }
            Scan::CountAndPut => {
                client.put(&work.name, all().count_only().await?.count.to_string()).await?;
            }
            Scan::BackupOfClient => _ = client.backup(tokio::io::sink()).await?,
            Scan::BackupOfNode => {
                let node = self.host.node.as_ref().ok_or("the process has no member")?;
                node.backup(tokio::io::sink()).await?;
            }
        }
        Ok(())
    }
}
