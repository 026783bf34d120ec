//! `check`: measures a disk and the round trips to hosts, and judges them against the heartbeat.
//!
//! A follower syncs its log before it answers entries or a vote, which takes a round trip and a
//! sync. Each of the two is good if it takes at most a quarter of a heartbeat.

use crate::connection::Connection;
use crate::failure::{Exit, Failure, is_denial};
use crate::output::{Output, Table, millis};
use crate::{progress, survey, typed};
use futures::future::try_join_all;
use quorate::{ClientBuilder, Reason};
use serde_json::{Value, json};
use std::io::{self, Seek, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;

const HEARTBEAT_DEFAULT: Duration = Duration::from_millis(200);
/// The range that a node accepts.
const HEARTBEAT_MIN: Duration = Duration::from_millis(20);
const HEARTBEAT_MAX: Duration = Duration::from_secs(10);
/// The pause between two samples, so that the check does not load a running group.
const PAUSE: Duration = Duration::from_millis(5);
const BLOCK_BYTES: usize = 4096;
/// The file of the disk check starts over at this size.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Measure the syncs of the disk that has this directory
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The heartbeat of the group
    #[arg(long, env = "QUORATE_HEARTBEAT", value_name = "TIME")]
    #[arg(default_value = "200ms", value_parser = heartbeat)]
    heartbeat: Duration,
    /// How long to measure
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = typed::duration)]
    duration: Duration,
}

fn heartbeat(text: &str) -> Result<Duration, String> {
    if text.trim().is_empty() {
        return Ok(HEARTBEAT_DEFAULT);
    }
    Some(typed::duration(text)?)
        .filter(|it| (HEARTBEAT_MIN..=HEARTBEAT_MAX).contains(it))
        .ok_or_else(|| format!("a heartbeat is from {HEARTBEAT_MIN:?} to {HEARTBEAT_MAX:?}"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Good,
    Marginal,
    Bad,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Marginal => "marginal",
            Self::Bad => "bad",
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Times {
    samples: usize,
    median: Duration,
    p99: Duration,
    max: Duration,
}

impl Times {
    /// `samples` is not empty.
    fn of(mut samples: Vec<Duration>) -> Self {
        samples.sort();
        let at = |percent: usize| samples[(samples.len() * percent).div_ceil(100) - 1];
        Self { samples: samples.len(), median: at(50), p99: at(99), max: at(100) }
    }

    /// The shortest heartbeat for which these times are good.
    fn heartbeat_needed(self) -> Duration {
        self.max.max(self.p99 * 4)
    }

    fn verdict(self, heartbeat: Duration) -> Verdict {
        if self.heartbeat_needed() <= heartbeat {
            Verdict::Good
        } else if self.p99 <= heartbeat && self.max <= heartbeat * 2 {
            Verdict::Marginal
        } else {
            Verdict::Bad
        }
    }
}

#[derive(Debug)]
struct Finding {
    /// `disk`, `member`, or `host` if no member was asked.
    kind: &'static str,
    target: String,
    times: Option<Times>,
    /// What is wrong apart from the times.
    flaw: Option<(Verdict, String)>,
}

impl Finding {
    fn new(kind: &'static str, target: String, times: Result<Times, Failure>) -> Self {
        let flaw = times.as_ref().err().map(|failure| (Verdict::Bad, failure.to_string()));
        Self { kind, target, times: times.ok(), flaw }
    }

    fn verdict(&self, heartbeat: Duration) -> Verdict {
        let of_times = self.times.map(|times| times.verdict(heartbeat));
        of_times.max(self.flaw.as_ref().map(|flaw| flaw.0)).unwrap_or(Verdict::Bad)
    }

    fn json(&self, heartbeat: Duration) -> Value {
        let time = |of: fn(Times) -> Duration| self.times.map(|it| of(it).as_micros() as f64 / 1e3);
        json!({
            "kind": self.kind,
            "target": self.target,
            "samples": self.times.map_or(0, |it| it.samples),
            "median_ms": time(|it| it.median),
            "p99_ms": time(|it| it.p99),
            "max_ms": time(|it| it.max),
            "verdict": self.verdict(heartbeat).name(),
            "problem": self.flaw.as_ref().map(|flaw| &flaw.1),
        })
    }
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let Args { dir, heartbeat, duration } = args;
    let endpoints = match connection.given_endpoints() {
        Err(failure) if dir.is_none() => return Err(failure.hint("or check a disk with --dir")),
        endpoints => endpoints.unwrap_or_default(),
    };
    let hosts = endpoints.iter().map(async |address| {
        check_endpoint(connection.builder()?, address, duration, connection.timeout()).await
    });
    let disk = try_join_all(dir.iter().map(|dir| check_disk(dir, duration)));
    let (bar, began) = (progress::bar("measuring"), Instant::now());
    bar.set_length(millis(duration));
    let both = async { tokio::try_join!(disk, try_join_all(hosts)) };
    let show = async || bar.set_position(millis(began.elapsed()));
    let (mut findings, hosts) = progress::track(&bar, both, show).await?;
    drop(bar);
    findings.extend(hosts);

    let verdict = findings.iter().map(|it| it.verdict(heartbeat)).max().unwrap_or(Verdict::Bad);
    print(&findings, verdict, heartbeat, out)?;
    if verdict == Verdict::Bad { Err(Failure::silent(Exit::Degraded as u8)) } else { Ok(()) }
}

fn print(
    findings: &[Finding],
    verdict: Verdict,
    heartbeat: Duration,
    out: Output,
) -> Result<(), Failure> {
    let needed = findings.iter().filter_map(|it| it.times).map(Times::heartbeat_needed).max();
    let needed_ms = needed.map(|it| (millis(it) + 1).max(millis(HEARTBEAT_MIN)));
    if out.is_json() {
        return out.json(&json!({
            "verdict": verdict.name(),
            "heartbeat_ms": millis(heartbeat),
            "heartbeat_needed_ms": needed_ms,
            "checks": findings.iter().map(|it| it.json(heartbeat)).collect::<Vec<_>>(),
        }));
    }
    let mut table = Table::new(&["KIND", "TARGET", "VERDICT", "SAMPLES", "MEDIAN", "P99", "MAX"]);
    for it in findings {
        let mut cells =
            vec![it.kind.into(), it.target.clone(), it.verdict(heartbeat).name().into()];
        if let Some(Times { samples, median, p99, max }) = it.times {
            cells.push(samples.to_string());
            cells.extend([median, p99, max].map(|it| format!("{:.2}ms", it.as_secs_f64() * 1e3)));
        }
        table.row(cells);
    }
    table.print(out)?;
    out.line("")?;
    for it in findings {
        it.flaw.iter().try_for_each(|(_, text)| out.line(format!("{}: {text}", it.target)))?;
    }
    let line = format!("{} for a heartbeat of {heartbeat:?}", verdict.name());
    match needed_ms.filter(|_| needed > Some(heartbeat)) {
        Some(needed_ms) if needed_ms > millis(HEARTBEAT_MAX) => {
            out.line(format!("{line}: these times are too long for every allowed heartbeat"))
        }
        Some(needed_ms) => out.line(format!("{line}: these times need one of {needed_ms}ms")),
        None => out.line(line),
    }
}

/// Repeats `sample` for `duration`, and at least once.
async fn measure(
    duration: Duration,
    mut sample: impl AsyncFnMut() -> Result<Duration, Failure>,
) -> Result<Times, Failure> {
    let began = Instant::now();
    let mut samples = vec![sample().await?];
    while began.elapsed() < duration {
        tokio::time::sleep(PAUSE).await;
        samples.push(sample().await?);
    }
    Ok(Times::of(samples))
}

async fn check_disk(dir: &Path, duration: Duration) -> Result<Finding, Failure> {
    // The file has no name, so nothing is left of it even if this process is killed.
    let file = tempfile::tempfile_in(dir).map_err(|error| {
        let (dir, cause) = (dir.display(), error.kind());
        Failure::usage(format!(
            "cannot write into {dir}: {cause}; --dir needs a writable directory"
        ))
    })?;
    let times = measure(duration, async || {
        let file = file.try_clone()?;
        let synced = tokio::task::spawn_blocking(move || append_and_sync(&file)).await;
        Ok(synced.map_err(io::Error::other)??)
    });
    let mut finding = Finding::new("disk", dir.display().to_string(), times.await);
    finding.flaw = finding.flaw.or_else(|| flaw_of_file_system(dir));
    Ok(finding)
}

fn append_and_sync(mut file: &std::fs::File) -> io::Result<Duration> {
    if file.stream_position()? >= FILE_BYTES_MAX {
        file.rewind()?;
    }
    let began = Instant::now();
    file.write_all(&[0x5a; BLOCK_BYTES])?;
    file.sync_data()?;
    Ok(began.elapsed())
}

/// Recognizes the file systems on which fast syncs prove nothing, by their numbers in `statfs(2)`.
#[cfg(target_os = "linux")]
fn flaw_of_file_system(dir: &Path) -> Option<(Verdict, String)> {
    const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6]; // tmpfs, ramfs
    const REMOTE: [u32; 4] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400]; // NFS, CIFS, SMB2, CephFS
    let kind = rustix::fs::statfs(dir).ok()?.f_type as u32;
    let text = match kind {
        _ if IN_MEMORY.contains(&kind) => "the directory is in memory, and is lost with the power",
        _ if REMOTE.contains(&kind) => {
            "the directory is on a network file system: use a local disk"
        }
        _ => return None,
    };
    Some((Verdict::Bad, text.to_owned()))
}

#[cfg(not(target_os = "linux"))]
fn flaw_of_file_system(_: &Path) -> Option<(Verdict, String)> {
    None
}

/// Measures status requests if a member runs at `address`. Otherwise it measures how soon the host accepts or refuses a
/// TCP connection, which takes one round trip and sends no data.
async fn check_endpoint(
    builder: ClientBuilder,
    address: &str,
    duration: Duration,
    timeout: Duration,
) -> Result<Finding, Failure> {
    let error = match survey::ask(builder, address).await {
        Ok(member) => {
            let times = measure(duration, async || {
                let began = Instant::now();
                member.client.status().await?;
                Ok(began.elapsed())
            });
            return Ok(Finding::new("member", address.to_owned(), times.await));
        }
        Err(error) if survey::is_bad_input(&error) || is_denial(&error) => return Err(error.into()),
        Err(error) => error,
    };
    let times = async {
        let resolved = tokio::net::lookup_host(typed::without_scheme(address)).await?.next();
        let resolved = resolved.ok_or_else(|| io::Error::other("the name has no address"))?;
        let is_listening = knock(resolved, timeout).await?;
        if is_listening && !matches!(error.reason(), Reason::PlaintextRefused { .. }) {
            return Err(Failure::from(error).context("the port is open, but no member answers"));
        }
        measure(duration, async || {
            let began = Instant::now();
            knock(resolved, timeout).await?;
            Ok(began.elapsed())
        })
        .await
    };
    Ok(Finding::new("host", address.to_owned(), times.await))
}

/// Returns whether the host accepts a connection. A refusal is an answer too.
async fn knock(address: SocketAddr, timeout: Duration) -> io::Result<bool> {
    match tokio::time::timeout(timeout, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(true),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(false),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(io::Error::other(format!(
            "no answer within {timeout:?}: the host is down, or a firewall drops the packets"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_follows_the_99th_percentile_and_the_maximum() {
        let verdict = |usual: u64, slowest: u64| {
            let samples = [vec![usual; 199], vec![slowest]].concat();
            let times = Times::of(samples.into_iter().map(Duration::from_millis).collect());
            times.verdict(HEARTBEAT_DEFAULT)
        };
        assert_eq!(verdict(50, 200), Verdict::Good);
        assert_eq!([verdict(51, 51), verdict(1, 201), verdict(200, 400)], [Verdict::Marginal; 3]);
        assert_eq!([verdict(201, 201), verdict(1, 401)], [Verdict::Bad; 2]);
    }
}
