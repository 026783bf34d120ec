//! Finds, configures and starts etcd, and reads the status of a member.
//!
//! etcd runs with its defaults for everything that affects speed or durability, with two exceptions. The caller sets
//! the heartbeat and the election timeout, because they determine the time of a failover. The quota is raised to 8 GiB,
//! the maximum that the manual suggests, so that a long run does not end in an alarm. Variables that begin with `ETCD_`
//! are removed from the environment, because etcd reads them as settings.
//!
//! This module only creates a [`Command`]. The caller starts and ends the process.

use super::Etcd;
use super::rpc::{StatusRequest, StatusResponse};
use crate::store::Result;
use std::env;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tokio::time::timeout;

const QUOTA_BYTES: u64 = 8 << 30;
/// The time limit for a status, including the connection.
const STATUS_PATIENCE: Duration = Duration::from_secs(2);

/// The parameters of a member. All members of a group get the same ports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start<'a> {
    /// The index of this member, from 0.
    pub(crate) index: usize,
    /// The directory for its data and its log file. It must exist.
    pub(crate) dir: &'a Path,
    pub(crate) peer_ports: &'a [u16],
    pub(crate) client_ports: &'a [u16],
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_ms: u64,
    /// How long history is kept. etcd keeps all by default.
    pub(crate) history: Option<std::time::Duration>,
    /// Whether the member was added to a running cluster.
    pub(crate) joins: bool,
}

/// The status of a member.
#[derive(Clone, Debug)]
pub(crate) struct Status {
    pub(crate) is_leader: bool,
    pub(crate) has_leader: bool,
}

/// Finds the etcd binary.
pub(crate) fn find() -> std::result::Result<PathBuf, String> {
    if let Some(named) = env::var_os("ETCD_BIN").map(PathBuf::from) {
        let is_there = named.is_file();
        return is_there
            .then_some(named.clone())
            .ok_or_else(|| format!("ETCD_BIN is set to {}, which is not a file", named.display()));
    }
    let dirs = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&dirs).map(|dir| dir.join("etcd"));
    candidates.find(|candidate| candidate.is_file()).ok_or_else(|| {
        "there is no etcd in PATH, and ETCD_BIN does not name one; Debian has it in the \
         package etcd-server, see bench/README.md"
            .to_owned()
    })
}

/// Finds the program `quorate-etcd`, which cargo builds into the directory of this one.
pub(crate) fn find_quorate_etcd() -> Result<PathBuf> {
    let program = env::current_exe()?.with_file_name("quorate-etcd");
    let build = "cargo build --release -p quorate-etcd --features program";
    match program.is_file() {
        true => Ok(program),
        false => Err(format!("{} is missing: run `{build}`", program.display()).into()),
    }
}

/// The version of the binary, such as `3.5.1`.
pub(crate) fn version(binary: &Path) -> Result<String> {
    let output = Command::new(binary).arg("--version").output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    let version = version.ok_or_else(|| format!("{} does not look like etcd", binary.display()))?;
    Ok(version.trim().to_owned())
}

/// The command that starts a member on loopback. Its output goes to `etcd.log` in its directory.
pub(crate) fn command(binary: &Path, start: &Start<'_>) -> Result<Command> {
    let log = OpenOptions::new().create(true).append(true).open(start.dir.join("etcd.log"))?;
    let peer = url(start.peer_ports[start.index]);
    let client = url(start.client_ports[start.index]);
    let mut command = Command::new(binary);
    command.arg("--name").arg(name(start.index));
    command.arg("--data-dir").arg(start.dir.join("data"));
    command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--initial-cluster", &members(start.peer_ports)]);
    // After a restart etcd reads this from its directory and ignores the argument.
    command.args(["--initial-cluster-state", if start.joins { "existing" } else { "new" }]);
    command.args(["--initial-cluster-token", "quorate-bench"]);
    command.args(["--heartbeat-interval", &start.heartbeat_ms.to_string()]);
    command.args(["--election-timeout", &start.election_ms.to_string()]);
    command.args(["--quota-backend-bytes", &QUOTA_BYTES.to_string()]);
    if let Some(history) = start.history {
        command.args(["--auto-compaction-mode", "periodic"]);
        command.args(["--auto-compaction-retention", &format!("{}s", history.as_secs())]);
    }
    command.args(["--log-level", "error"]);
    for (variable, _) in env::vars_os() {
        if variable.to_string_lossy().starts_with("ETCD_") {
            command.env_remove(variable);
        }
    }
    command.stdout(log.try_clone()?).stderr(log);
    Ok(command)
}

/// Runs `etcdctl` or `etcdutl` from the directory of `binary`.
async fn run_tool(binary: &Path, tool: &str, arguments: &[&str]) -> Result {
    let tool = binary.with_file_name(tool);
    let output = tokio::process::Command::new(&tool).args(arguments).output().await;
    let output = output.map_err(|error| format!("{}: {error}", tool.display()))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).into()),
    }
}

pub(crate) async fn add_member(
    binary: &Path,
    endpoint: &str,
    index: usize,
    peer_port: u16,
) -> Result {
    let line =
        ["--endpoints", endpoint, "member", "add", &name(index), "--peer-urls", &url(peer_port)];
    run_tool(binary, "etcdctl", &line).await
}

pub(crate) async fn save_snapshot(binary: &Path, endpoint: &str, file: &Path) -> Result {
    let line = ["--endpoints", endpoint, "snapshot", "save", &file.to_string_lossy()];
    run_tool(binary, "etcdctl", &line).await
}

/// Restores a snapshot into `dir`, for the only member of a cluster.
pub(crate) async fn restore_snapshot(
    binary: &Path,
    file: &Path,
    dir: &Path,
    peer_port: u16,
) -> Result {
    let options = [
        format!("--data-dir={}", dir.join("data").display()),
        format!("--name={}", name(0)),
        format!("--initial-cluster={}", members(&[peer_port])),
        format!("--initial-advertise-peer-urls={}", url(peer_port)),
    ];
    let file = file.to_string_lossy();
    let line = ["snapshot", "restore", &file].into_iter().chain(options.iter().map(String::as_str));
    run_tool(binary, "etcdutl", &Vec::from_iter(line)).await
}

/// Reads the status of the member that serves clients at `endpoint`, as `host:port`, over a new connection.
pub(crate) async fn status(endpoint: &str) -> Result<Status> {
    let answer: StatusResponse = timeout(STATUS_PATIENCE, async {
        Etcd::connect(endpoint).await?.call(StatusRequest {}).await
    })
    .await??;
    let header = answer.header.unwrap_or_default();
    Ok(Status {
        is_leader: answer.leader != 0 && answer.leader == header.member_id,
        has_leader: answer.leader != 0,
    })
}

fn name(index: usize) -> String {
    format!("member-{index}")
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

fn members(peer_ports: &[u16]) -> String {
    let members = peer_ports.iter().enumerate();
    let members = members.map(|(index, port)| format!("{}={}", name(index), url(*port)));
    members.collect::<Vec<_>>().join(",")
}
