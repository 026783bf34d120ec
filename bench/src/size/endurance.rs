//! `endurance`: three members with more data than memory take steady writes through maintenance.
//!
//! ```text
//! fill ─▶ the Raft leader is killed and restarts ─▶ a follower is replaced ─▶ a backup
//!      ─▶ five sixths of the keys are deleted ─▶ each file is defragmented ─▶ all writes are checked
//! ```
//!
//! The run fails if a write is refused, lost or applied twice, if the session of a running process
//! ends, or if a member that is ready waits for a lock for longer than a session's time to live.

use super::member::{MemberOrder, MemberReport, TTL};
use crate::cgroup::Cgroup;
use crate::child::Child;
use crate::store::{Error, Result};
use bytes::Bytes;
use clap::Args;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use quorate::admin::Backup;
use quorate::{Client, KeyRange, Op};
use quorate_test_kit::free_address;
use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// With these values, 4 GiB are 1.2 million keys.
const VALUE_BYTES: usize = 3500;
/// The keys lie below twelve prefixes. Those of the first two are overwritten, the others deleted.
const PREFIXES: u64 = 12;
const KEPT_PREFIXES: u64 = 2;
const WRITERS: u64 = 32;
/// A shorter run ends before the default history has dropped the deleted values.
const UNAIDED_MINUTES_MIN: u64 = 45;
/// How long after its planned end a run still waits for the defragmentations.
const PATIENCE: Duration = Duration::from_secs(900);

#[derive(Args)]
pub(crate) struct Options {
    #[arg(long, default_value = "target/bench")]
    data: PathBuf,
    /// The size of the values together. Below 256, a file is too small to be defragmented.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(256..=4608))]
    mib: u64,
    /// The time of the steady writes. A run of under 45 minutes compacts the history by calls.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// The memory limit of each member, including its page cache.
    #[arg(long, default_value_t = 512)]
    memory_mb: u64,
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    puts_per_second: u32,
}

/// The fill writes the keys of a prefix in no order.
fn key(number: u64) -> String {
    format!("{:02}/{:016x}", number % PREFIXES, number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// The value of a key's write with this version.
fn value(version: u64) -> Bytes {
    version.to_be_bytes().into_iter().cycle().take(VALUE_BYTES).collect()
}

/// A place for a member. Its processes share one memory limit, which their page cache outlasts.
struct Host {
    process: Option<Child>,
    cgroup: Cgroup,
    dir: PathBuf,
    address: String,
    locks: u64,
    longest_wait: Duration,
    own_bytes_max: u64,
}

impl Host {
    async fn start(&mut self, members: &[String], joins: bool) -> Result<MemberReport> {
        let child = Child::spawn(|command| command.arg("endurance-member"))?;
        self.cgroup.add(child.pid()?)?;
        self.process = Some(child);
        let (dir, address) = (self.dir.clone(), self.address.clone());
        self.ask(MemberOrder::Start { dir, address, members: members.to_vec(), joins }).await
    }

    async fn ask(&mut self, order: MemberOrder) -> Result<MemberReport> {
        let process = self.process.as_mut().ok_or("the member does not run")?;
        let report: MemberReport = process.ask(order).await?;
        self.longest_wait = self.longest_wait.max(report.locks.longest_wait);
        self.own_bytes_max = self.own_bytes_max.max(report.own_bytes);
        match &report.locks.failure {
            Some(failure) => {
                Err(format!("the lock of {} has failed: {failure}", self.address).into())
            }
            None => Ok(report),
        }
    }

    async fn kill(&mut self) -> Result<MemberReport> {
        let report = self.ask(MemberOrder::Retire).await?;
        self.locks += report.locks.taken;
        self.process.take().ok_or("the member does not run")?.kill().await?;
        Ok(report)
    }
}

async fn reports(hosts: &mut [Host]) -> Result<Vec<MemberReport>> {
    try_join_all(hosts.iter_mut().map(|host| host.ask(MemberOrder::Report))).await
}

/// Overwrites the kept keys at a steady rate, and knows the version that each must have.
struct Writers {
    client: Client,
    /// By the number of the key.
    versions: RefCell<Vec<u64>>,
    slowest: Cell<Duration>,
    is_done: Cell<bool>,
}

impl Writers {
    async fn fill(client: Client, keys: u64) -> Result<Self> {
        let put_hundred = |first: u64| {
            let puts = (first..keys).take(100).map(|number| Op::put(key(number), value(1)));
            puts.fold(client.txn(), |txn, put| txn.then(put)).into_future()
        };
        let puts = stream::iter((0..keys).step_by(100)).map(put_hundred).buffer_unordered(4);
        puts.try_for_each(async |_| Ok(())).await?;
        let versions = RefCell::new(vec![1; keys as usize]);
        Ok(Self { client, versions, slowest: Cell::default(), is_done: Cell::new(false) })
    }

    /// Each writer has keys of its own.
    async fn write(&self, writer: u64, pause: Duration) -> Result {
        let rounds = self.versions.borrow().len() as u64 / PREFIXES / WRITERS;
        let mut pace = interval(pause);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.is_done.get() {
            pace.tick().await;
            let round = fastrand::u64(..rounds) * WRITERS + writer;
            let number = round * PREFIXES + fastrand::u64(..KEPT_PREFIXES);
            let (version, began) = (self.versions.borrow()[number as usize] + 1, Instant::now());
            let put = self.client.put(key(number), value(version)).await;
            put.map_err(|error| format!("a put has failed: {error}"))?;
            self.versions.borrow_mut()[number as usize] = version;
            self.slowest.set(self.slowest.get().max(began.elapsed()));
        }
        Ok(())
    }

    /// Returns the number of overwrites.
    async fn check(self) -> Result<u64> {
        let versions = self.versions.into_inner();
        let kept = (0..).zip(&versions).filter(|(number, _)| number % PREFIXES < KEPT_PREFIXES);
        let mut expected = Vec::from_iter(kept.map(|(number, version)| (key(number), *version)));
        expected.sort_unstable();
        let mut stored = self.client.range("0".."2").stream();
        for (key, version) in &expected {
            let entry = stored.try_next().await?.ok_or("keys are missing")?;
            if entry.key != key || entry.version != *version || entry.value != value(*version) {
                return Err(format!("{key} does not have its write number {version}").into());
            }
        }
        match stored.try_next().await? {
            Some(_) => Err("a deleted key is still there".into()),
            None => Ok(expected.iter().map(|(_, version)| version - 1).sum()),
        }
    }
}

async fn maintain(hosts: &mut [Host], writers: &Writers, dir: &Path, minutes: u64) -> Result {
    let (client, began, run) = (&writers.client, Instant::now(), Duration::from_secs(minutes * 60));
    let note = async |what: &str, since: Instant, hosts: &mut [Host]| {
        let (at, took, put) = (began.elapsed(), since.elapsed(), writers.slowest.take());
        reports(hosts).await?;
        let lock = hosts.iter().map(|host| host.longest_wait).max().unwrap_or_default();
        println!(
            "{at:>8.0?}  {what} in {took:.1?}; the slowest put since the last line: {put:.1?}, \
             the slowest lock so far: {lock:.1?}"
        );
        Ok::<_, Error>(())
    };
    let wait_until = async |percent: u32, hosts: &mut [Host]| {
        while began.elapsed() < run * percent / 100 {
            reports(hosts).await?;
            sleep(Duration::from_secs(1)).await;
        }
        Ok::<_, Error>(Instant::now())
    };
    let addresses = Vec::from_iter(hosts.iter().map(|host| host.address.clone()));
    let find = async |hosts: &mut [Host], is_leader: bool| {
        let found = reports(hosts).await?.iter().position(|report| report.is_leader == is_leader);
        Ok::<_, Error>(found.ok_or("the group has no leader")?)
    };

    let step = wait_until(5, hosts).await?;
    let index = find(hosts, true).await?;
    let leader = &mut hosts[index];
    leader.kill().await?;
    leader.start(&addresses, false).await?;
    note("the Raft leader was killed, and is ready again", step, hosts).await?;

    let step = wait_until(10, hosts).await?;
    let index = find(hosts, false).await?;
    let follower = &mut hosts[index];
    let old = follower.kill().await?.id;
    tokio::fs::remove_dir_all(&follower.dir).await?;
    let others =
        Vec::from_iter(addresses.iter().filter(|other| **other != follower.address).cloned());
    let new = follower.start(&others, true).await?.id;
    client.replace_member(old).with(new).timeout(Duration::from_secs(60)).await?;
    note("a follower was replaced", step, hosts).await?;

    let step = wait_until(25, hosts).await?;
    let file = dir.join("backup");
    client.backup(tokio::fs::File::create(&file).await?).await?;
    note(&format!("a backup of {} keys was made", Backup::inspect(&file).await?.keys), step, hosts)
        .await?;
    tokio::fs::remove_file(file).await?;

    let step = wait_until(35, hosts).await?;
    let full = reports(hosts).await?;
    let mut deleted = 0;
    // One call deletes at most 100,000 keys.
    for (prefix, digit) in
        (KEPT_PREFIXES..PREFIXES).flat_map(|prefix| (0..16).map(move |digit| (prefix, digit)))
    {
        deleted += client.delete(KeyRange::prefix(format!("{prefix:02}/{digit:x}"))).await?;
    }
    note(&format!("{deleted} keys were deleted"), step, hosts).await?;

    let has_shrunk =
        |(now, before): (&MemberReport, &MemberReport)| now.file_bytes < before.file_bytes / 3 * 2;
    while !reports(hosts).await?.iter().zip(&full).all(has_shrunk) {
        if began.elapsed() > run + PATIENCE {
            return Err("a member has not defragmented its file".into());
        }
        if minutes < UNAIDED_MINUTES_MIN {
            client.compact(client.txn().await?.revision).await?;
        }
        sleep(Duration::from_secs(5)).await;
    }
    let [before, after] = [&full, &reports(hosts).await?].map(|all| all[0].file_bytes >> 20);
    note(&format!("the files have shrunk, the first from {before} to {after} MiB,"), step, hosts)
        .await?;
    let step = Instant::now();
    wait_until(100, hosts).await?;
    note("the rest has passed", step, hosts).await?;
    Ok(())
}

pub(crate) async fn endurance(options: Options) -> Result {
    std::fs::create_dir_all(&options.data)?;
    let dir = tempfile::tempdir_in(&options.data)?;
    let mut hosts = Vec::new();
    for number in 0..3 {
        hosts.push(Host {
            process: None,
            cgroup: Cgroup::of_memory(number, options.memory_mb * 1_000_000)?,
            dir: dir.path().join(number.to_string()),
            address: free_address(),
            locks: 0,
            longest_wait: Duration::ZERO,
            own_bytes_max: 0,
        });
    }
    let outcome = endure(&mut hosts, dir.path(), &options).await;
    // A cgroup can be removed only after its process has ended.
    for process in hosts.iter_mut().filter_map(|host| host.process.take()) {
        process.kill().await?;
    }
    outcome
}

async fn endure(hosts: &mut [Host], dir: &Path, options: &Options) -> Result {
    let addresses = Vec::from_iter(hosts.iter().map(|host| host.address.clone()));
    try_join_all(hosts.iter_mut().map(|host| host.start(&addresses, false))).await?;
    let (keys, began) = ((options.mib << 20) / VALUE_BYTES as u64, Instant::now());
    let writers = Writers::fill(Client::connect(addresses).await?, keys).await?;
    println!("{keys} keys of {VALUE_BYTES} bytes were written in {:.0?}", began.elapsed());

    let pause = Duration::from_secs(WRITERS) / options.puts_per_second;
    let write = |writer| {
        let writers = &writers;
        async move {
            sleep(pause * writer as u32 / WRITERS as u32).await;
            writers.write(writer, pause).await
        }
    };
    let maintenance = async {
        maintain(hosts, &writers, dir, options.minutes).await.map(|()| writers.is_done.set(true))
    };
    tokio::try_join!(try_join_all((0..WRITERS).map(write)), maintenance)?;
    println!("all {} overwrites were applied once", writers.check().await?);

    try_join_all(hosts.iter_mut().map(|host| host.ask(MemberOrder::Retire))).await?;
    let last = reports(hosts).await?;
    for (Host { locks, longest_wait, own_bytes_max, .. }, report) in hosts.iter().zip(last) {
        let (locks, own_mb) = (locks + report.locks.taken, own_bytes_max / 1_000_000);
        println!(
            "{locks} locks, the longest wait {longest_wait:.1?}; at most {own_mb} MB of own memory"
        );
    }
    match hosts.iter().all(|host| host.longest_wait <= TTL) {
        true => Ok(()),
        false => Err("a lock has waited for longer than the time to live of a session".into()),
    }
}
