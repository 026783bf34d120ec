//! The replica that `tests/replicas/run` starts. It takes its options from the environment, writes and campaigns all the
//! time, and shuts down at SIGTERM. Each line on stdout has the time in seconds, a topic, and values:
//!
//! | line | meaning |
//! |---|---|
//! | `ready` | the start has returned |
//! | `ack N SECONDS` | the key of this process has version N, after a write that took so long |
//! | `failed ERROR` | a write has failed |
//! | `lost N M` | the key had version N, and now has the lower version M |
//! | `leads TOKEN` | the process held the leadership at this time |
//! | `members ADDRESS,IS_VOTER,SILENT_SECONDS …` | the reply to `members` on stdin |
//! | `versions KEY,VERSION …` | the reply to `versions` on stdin |
//!
//! With `WORKER_CONNECT=NAME:PORT` the process is no replica, but a remote client that knows only this name, and only writes.
//!
//! The library's log goes to stderr. The process ends when its stdin closes.

use super::Result;
use futures::FutureExt;
use quorate::{Client, Compare, KeyRange, NodeOptions, Op};
use std::fmt::{Debug, Display, Write};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

const TTL: Duration = Duration::from_secs(5);
/// The time between two writes, and between two reports of a leader.
const TICK: Duration = Duration::from_millis(20);

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run() -> Result {
    let filter = Targets::new().with_target("quorate", LevelFilter::INFO);
    let log = tracing_subscriber::registry().with(Log.with_filter(filter));
    tracing::subscriber::set_global_default(log)?;
    let (terminated, commands) = (sigterm()?, commands());
    let key = format!("writes/{}", std::env::var("WORKER_NAME")?);
    let pause = std::env::var("WORKER_PAUSE_MS").ok().map(|it| it.parse()).transpose()?;
    let pause = pause.map_or(TICK, Duration::from_millis);
    let work = async |client: Client| {
        report("ready");
        tokio::spawn(answer(client.clone(), commands));
        write(client, &key, pause, terminated).await;
    };
    if let Ok(name) = std::env::var("WORKER_CONNECT") {
        work(Client::connect([name]).await?).await;
        return Ok(());
    }
    let replica = NodeOptions::from_env()?.start_replica().await?;
    tokio::spawn(campaign(replica.client(), key.clone()));
    tokio::select! {
        () = work(replica.client()) => {}
        error = replica.failed() => return Err(error.into()),
    }
    Ok(replica.shutdown().await?)
}

/// Raises the version of `key` by one with each write. So a lost write shows as a version that is too low.
async fn write(client: Client, key: &str, pause: Duration, terminated: watch::Receiver<bool>) {
    let mut version = 0;
    while !*terminated.borrow() {
        let began = Instant::now();
        let txn = client.txn().when(Compare::version(key).equals(version));
        match txn.then(Op::put(key, "value")).await {
            Ok(outcome) if outcome.succeeded => {
                version += 1;
                report(format!("ack {version} {:.4}", began.elapsed().as_secs_f64()));
            }
            // After a failed write the version may be higher.
            Ok(_) => match client.get(key).await.map(|it| it.map_or(0, |it| it.version)) {
                Ok(found) => {
                    let topic = if found < version { "lost" } else { "differs" };
                    report(format!("{topic} {version} {found}"));
                    version = found;
                }
                Err(error) => report(format!("failed {error}")),
            },
            Err(error) => report(format!("failed {error}")),
        }
        sleep(pause).await;
    }
}

async fn campaign(client: Client, name: String) {
    let session = loop {
        match client.session(TTL).await {
            Ok(session) => break session,
            Err(error) if error.is_retryable() => sleep(TICK).await,
            Err(error) => return report(format!("withdrawn {error}")),
        }
    };
    let election = session.election("scheduler");
    let leading = election.run_as_leader(name, async |leadership| {
        loop {
            // Read the clock first. Otherwise a pause of this process would extend its leadership in the report.
            let at = now();
            if leadership.lost().now_or_never().is_none() {
                println!("{at:.6} leads {}", leadership.token());
            }
            sleep(TICK).await;
        }
    });
    let ended: quorate::Result<()> = leading.await;
    if let Err(error) = ended {
        report(format!("withdrawn {error}"));
    }
}

async fn answer(client: Client, mut commands: mpsc::Receiver<String>) {
    while let Some(command) = commands.recv().await {
        match execute(&client, &command).await {
            Ok(values) => report(format!("{command} {}", values.join(" "))),
            Err(error) => report(format!("{command} error {error}")),
        }
    }
}

async fn execute(client: &Client, command: &str) -> Result<Vec<String>> {
    if command == "members" {
        let describe = |it: &quorate::admin::Member| {
            let silent = it.silent_for.unwrap_or_default().as_secs_f64();
            format!("{},{},{silent:.3}", it.address, it.is_voter)
        };
        return Ok(client.members().await?.iter().map(describe).collect());
    }
    let (entries, _) = client.range(KeyRange::prefix("writes/")).read_all().await?;
    let describe =
        |it: &quorate::KeyValue| format!("{},{}", String::from_utf8_lossy(&it.key), it.version);
    Ok(entries.iter().map(describe).collect())
}

fn sigterm() -> Result<watch::Receiver<bool>> {
    let mut signals = signal_hook::iterator::Signals::new([signal_hook::consts::SIGTERM])?;
    let (sender, terminated) = watch::channel(false);
    std::thread::spawn(move || signals.forever().for_each(|_| _ = sender.send(true)));
    Ok(terminated)
}

fn commands() -> mpsc::Receiver<String> {
    let (sender, commands) = mpsc::channel(16);
    std::thread::spawn(move || {
        for command in std::io::stdin().lines().map_while(std::io::Result::ok) {
            let _ = sender.blocking_send(command);
        }
        std::process::exit(1);
    });
    commands
}

fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

fn report(line: impl Display) {
    println!("{:.6} {line}", now());
}

/// Writes the log to stderr, with the same clock as the reports.
struct Log;

impl<S: tracing::Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut line = format!("{:.6} {}", now(), event.metadata().level());
        event.record(&mut |field: &tracing::field::Field, value: &dyn Debug| {
            let _ = write!(line, " {field}={value:?}");
        });
        eprintln!("{line}");
    }
}
