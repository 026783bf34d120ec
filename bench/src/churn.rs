//! `churn`: checks that the memory of a replica becomes level while all around it comes and goes.
//!
//! Four replica processes run with default options. Two are *lasting*, and are measured: Raft's
//! leader and a follower. The other two are *passing*, and one of them has the third vote.
//!
//! ```text
//! every  2 s   each replica, and a new remote client: a new session takes a lock with a new name
//! every 30 s   the older passing replica is shut down or killed, and one starts at a new address;
//!              the configuration changes, and the leader of the election resigns
//! every 60 s   a sample of each lasting replica
//! ```
//!
//! Only the second half of a run counts. The group keeps its history and the ids of its clients
//! for an hour, so a run needs two hours.

use crate::store::Result;
use crate::{allocations, proc};
use clap::Args;
use quorate::{Autopilot, Client, Node};
use std::collections::VecDeque;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const LOCK_EVERY: Duration = Duration::from_secs(2);
const REPLACE_EVERY: Duration = Duration::from_secs(30);
const SAMPLE_EVERY: Duration = Duration::from_secs(60);
const TTL: Duration = Duration::from_secs(10);
/// A step is retried for this long before the run fails. A busy machine must not fail a run.
const PATIENCE: Duration = Duration::from_secs(180);
/// By how many MiB the own memory (heap and stacks) of a replica may grow in the second half.
const GROWTH_MAX: f64 = 1.0;
const MIB: f64 = (1 << 20) as f64;
const CONFIG_KEY: &str = "config";
/// The file that lists the addresses of all replicas.
const PEERS: &str = "peers";
const COLUMNS: &str = "minutes;replica;leads;log index;own memory, MiB;mapped files, MiB;\
    live heap, MiB;database, MiB;threads;descriptors";

#[derive(Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u32).range(1..100_000))]
    minutes: u32,
    /// Divides all pauses and the time for which history is kept, to show growth sooner.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    speed: u32,
    /// The directory for the files of the replicas.
    #[arg(long, default_value = "target/bench")]
    data: PathBuf,
    /// The CSV file for the samples.
    #[arg(long, default_value = "target/bench/churn.csv")]
    csv: PathBuf,
}

pub(crate) async fn churn(options: Options) -> Result {
    fs::create_dir_all(&options.data)?;
    let dir = tempfile::Builder::new().prefix("churn-").tempdir_in(&options.data)?;
    let mut service = Service {
        program: std::env::current_exe()?,
        dir: dir.path(),
        speed: options.speed,
        addresses: Vec::new(),
    };
    let mut lasting = [service.start()?, service.start()?];
    let seeds = service.addresses.clone();
    let connect = async || Ok(Client::connect(&seeds).await?);
    let own_memory = tokio::select! {
        own_memory = take_samples(&mut lasting, &options) => own_memory?,
        failed = service.replace_replicas() => return failed,
        failed = take_locks(connect, options.speed) => return failed,
    };
    let mut is_level = true;
    for (replica, samples) in own_memory.iter().enumerate() {
        let (early, late) = second_half(samples).ok_or("a verdict takes at least 8 samples")?;
        println!("own memory of replica {replica} in the second half: {early:.2} ─▶ {late:.2} MiB");
        is_level &= late - early <= GROWTH_MAX;
    }
    match is_level {
        true => Ok(()),
        false => Err(format!("a replica has grown by more than {GROWTH_MAX} MiB").into()),
    }
}

/// Writes the CSV file until the time is over. Returns the own memory of each replica, in MiB.
async fn take_samples(lasting: &mut [Process], options: &Options) -> Result<Vec<Vec<f64>>> {
    if let Some(dir) = options.csv.parent() {
        fs::create_dir_all(dir)?;
    }
    let mut csv = fs::File::create(&options.csv)?;
    let mut record = |line: &str| {
        eprintln!("{line}");
        writeln!(csv, "{line}")
    };
    record(COLUMNS)?;
    let began = Instant::now();
    let mut own_memory = vec![Vec::new(); lasting.len()];
    for sample in 1..=options.minutes * options.speed {
        sleep_until(began + SAMPLE_EVERY * sample / options.speed).await;
        for (replica, process) in lasting.iter_mut().enumerate() {
            let heap = process.live_heap_bytes().await? / MIB;
            let ask = async || Ok(Client::connect([&process.address]).await?.status().await?);
            let status = retry("reading the status", ask).await?;
            let leads = status.leader == Some(status.id);
            let index = status.applied_index.unwrap_or(0);
            let database = status.bytes_on_disk as f64 / MIB;
            let pid = process.child.id().ok_or("a lasting replica has ended")?;
            let memory = proc::memory(pid);
            let own = memory.anonymous as f64 / MIB;
            let mapped = memory.resident as f64 / MIB - own;
            record(&format!(
                "{:.2};{replica};{leads};{index};{own:.2};{mapped:.2};{heap:.2};{database:.2};{};{}",
                began.elapsed().as_secs_f64() / 60.0,
                proc::threads(pid),
                proc::descriptors(pid),
            ))?;
            own_memory[replica].push(own);
        }
    }
    Ok(own_memory)
}

/// The medians of the first and the last quarter of the second half of `samples`.
fn second_half(samples: &[f64]) -> Option<(f64, f64)> {
    let count = samples.len() / 8;
    let median = |first: usize| {
        let mut part = samples[first..first + count].to_vec();
        part.sort_unstable_by(f64::total_cmp);
        part.get(count / 2).copied()
    };
    median(samples.len() / 2).zip(median(samples.len() - count))
}

/// Repeats `step` until it succeeds, for at most [`PATIENCE`].
async fn retry<T>(what: &str, mut step: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut failure = "no answer".into();
    let attempts = async {
        loop {
            match step().await {
                Ok(done) => return done,
                Err(error) => failure = error,
            }
            sleep(Duration::from_millis(500)).await;
        }
    };
    let done = timeout(PATIENCE, attempts).await;
    done.map_err(|_| format!("{what} has failed for {PATIENCE:?}: {failure}").into())
}

/// Takes locks with new names in new sessions. Returns only after a failure.
async fn take_locks(client: impl AsyncFn() -> Result<Client>, speed: u32) -> Result {
    for number in 0u64.. {
        let step = async || {
            let session = client().await?.session(TTL).await?;
            let guard = session.lock(format!("lock-{}-{number}", std::process::id())).await?;
            // The holder watches its key meanwhile.
            guard.run(sleep(LOCK_EVERY / speed)).await?;
            // Every fourth session is only dropped.
            if number % 4 != 0 {
                guard.release().await?;
                session.close().await?;
            }
            Ok(())
        };
        retry("taking a lock", step).await?;
    }
    Ok(())
}

/// Starts replicas, and lists those that run.
struct Service<'a> {
    program: PathBuf,
    dir: &'a Path,
    speed: u32,
    /// From the oldest replica to the newest.
    addresses: Vec<String>,
}

impl Service<'_> {
    fn start(&mut self) -> Result<Process> {
        let address = quorate_test_kit::free_address();
        self.addresses.push(address.clone());
        // The rename keeps a replica from reading half of the list.
        let draft = self.dir.join("peers.new");
        fs::write(&draft, self.addresses.join("\n"))?;
        fs::rename(draft, self.dir.join(PEERS))?;

        let mut command = Command::new(&self.program);
        command.arg("churn-replica").arg(self.dir).arg(&address).arg(self.speed.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let answers = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        Ok(Process { address, child, answers })
    }

    /// Starts the passing replicas, and keeps replacing them. Returns only after a failure.
    async fn replace_replicas(&mut self) -> Result {
        let mut passing = VecDeque::from([self.start()?]);
        retry("founding the group", async || self.prepare_round(0).await).await?;
        for round in 1u64.. {
            passing.push_back(self.start()?);
            sleep(REPLACE_EVERY / self.speed).await;
            retry("replacing a replica", async || self.prepare_round(round).await).await?;
            let mut old = passing.pop_front().expect("a replica was just added");
            if round % 2 == 0 {
                old.child.kill().await?;
            } else {
                drop(old.child.stdin.take());
                let ended = timeout(PATIENCE, old.child.wait()).await;
                ended.map_err(|_| "a replica does not shut down")??;
            }
            self.addresses.retain(|address| *address != old.address);
            fs::remove_dir_all(self.dir.join(&old.address))?;
        }
        Ok(())
    }

    /// Checks that the group can lose a replica, makes the oldest voter its leader, and changes
    /// the configuration.
    async fn prepare_round(&self, round: u64) -> Result {
        let client = Client::connect(&self.addresses).await?;
        let members = client.members().await?;
        let mut voters = Vec::new();
        for address in &self.addresses {
            let member = members.iter().find(|member| member.address == *address);
            let member = member.ok_or_else(|| format!("{address} is not a member"))?;
            voters.extend(member.is_voter.then_some(member.id));
        }
        if voters.len() != 3 || members.iter().filter(|member| member.is_voter).count() != 3 {
            return Err("the voters are not three running replicas".into());
        }
        if client.status().await?.leader != Some(voters[0]) {
            client.admin().move_leader(voters[0]).await?;
        }
        client.put(CONFIG_KEY, round.to_string()).await?;
        Ok(())
    }
}

/// A process that runs [`replica`]. Dropping it kills the process.
struct Process {
    address: String,
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Process {
    async fn live_heap_bytes(&mut self) -> Result<f64> {
        let ask = async {
            self.child.stdin.as_mut()?.write_all(b"\n").await.ok()?;
            self.answers.next_line().await.ok()?
        };
        let answer = timeout(PATIENCE, ask).await.ok().flatten();
        Ok(answer.ok_or("a lasting replica has ended or hangs")?.parse()?)
    }
}

#[derive(Args)]
pub(crate) struct ReplicaOptions {
    dir: PathBuf,
    address: String,
    speed: u32,
}

/// Runs a replica until stdin is closed. Answers each line on stdin with the bytes of its heap.
pub(crate) async fn replica(options: ReplicaOptions) -> Result {
    let ReplicaOptions { dir, address, speed } = options;
    allocations::switch(true);
    // A read of tokio's stdin would keep the process from ending after a failure.
    let (close, mut closed) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        for _ in std::io::stdin().lines().map_while(std::io::Result::ok) {
            println!("{}", allocations::live_bytes());
        }
        close.send(())
    });

    let peers = dir.join(PEERS);
    let list = move || {
        let text = tokio::fs::read_to_string(peers.clone());
        async { text.await.map(|text| text.lines().map(str::to_owned).collect()) }
    };
    let mut builder = Node::builder(dir.join(&address)).listen(&address).group_name("churn");
    if speed > 1 {
        builder = builder.keep_history(Duration::from_secs(3600) / speed);
    }
    let replica = tokio::select! {
        replica = builder.autopilot(Autopilot::from_fn(list, 3)) => replica?,
        _ = &mut closed => return Ok(()),
    };
    let client = replica.client();
    let open = async || Ok(client.config_with(CONFIG_KEY, 0u64).await?);
    let _config = retry("opening the configuration", open).await?;
    tokio::select! {
        failed = take_locks(async || Ok(client.clone()), speed) => failed?,
        failed = campaign(&client, &address, speed) => failed?,
        _ = closed => {}
    }
    Ok(replica.shutdown().await?)
}

/// Leads an election in turns with the other replicas. Returns only after a failure.
async fn campaign(client: &Client, name: &str, speed: u32) -> Result {
    loop {
        let session = retry("opening a session", async || Ok(client.session(TTL).await?)).await?;
        let lead = async |_| {
            sleep(REPLACE_EVERY / speed).await;
            std::io::Result::Ok(())
        };
        let led = session.election("leader").run_as_leader(name, lead).await;
        // A session can be lost on a busy machine.
        if session.is_alive() {
            led?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_growth_in_the_second_half_counts() {
        let growth = |at_minute: fn(f64) -> f64| {
            let samples: Vec<f64> = (0..120).map(f64::from).map(at_minute).collect();
            let (early, late) = second_half(&samples).unwrap();
            late - early
        };
        assert_eq!(growth(|minute| minute.min(60.0)), 0.0);
        assert_eq!(growth(|minute| if minute == 119.0 { 50.0 } else { 5.0 }), 0.0);
        assert!(growth(|minute| 0.03 * minute) > GROWTH_MAX);
        assert_eq!(second_half(&[5.0; 7]), None);
    }
}
