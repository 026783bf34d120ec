//! One process of the service, and what the kubelet does to it: start, probe, SIGTERM and SIGKILL.

use crate::manifest::Workload;
use crate::{PATIENCE, eventually};
use quorate_test_kit::{ChildProcess, Signal};
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

/// An answer of an HTTP server.
#[derive(Debug)]
pub struct Answer {
    pub code: u16,
    pub body: String,
}

pub async fn http_get(address: SocketAddr, path: &str) -> Result<Answer, String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.map(|_| response)
    };
    let response = timeout(PATIENCE, exchange).await.expect("the server answers");
    let response = response.map_err(|error| format!("{address}{path}: {error}"))?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("the answer is cut off")?;
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok(Answer { code: code.expect("the answer has a status code"), body: body.to_owned() })
}

pub struct Pod {
    /// Declared first, so that the process ends before anything else is dropped.
    process: Option<ChildProcess>,
    pub name: String,
    pub workload: Workload,
    /// The local address of each `containerPort`.
    pub addresses: BTreeMap<u64, SocketAddr>,
    pub variables: BTreeMap<String, String>,
    /// The directory that stands for the pod's volume.
    pub volume: PathBuf,
    log: PathBuf,
}

impl Pod {
    pub fn new(name: String, workload: Workload, dir: &Path) -> Self {
        let (volume, log) = (dir.join(&name), dir.join(format!("{name}.log")));
        let (addresses, variables) = Default::default();
        Self { process: None, name, workload, addresses, variables, volume, log }
    }

    pub fn address(&self, port_name: &str) -> SocketAddr {
        self.addresses[&self.workload.port(port_name)]
    }

    pub fn set(&mut self, variable: &str, value: impl ToString) {
        self.variables.insert(variable.to_owned(), value.to_string());
    }

    /// Starts the process, and does not wait for it.
    pub fn spawn(&mut self) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-example-service"));
        command.env_clear().env("HOSTNAME", &self.name).envs(&self.variables);
        self.process = Some(ChildProcess::with_log(command.stdout(Stdio::null()), &self.log));
    }

    /// Starts the process, and waits until its HTTP port is open. From then on each probe has to be answered in time.
    pub async fn start(&mut self) {
        self.spawn();
        let address = self.address("http");
        let connect = async || TcpStream::connect(address).await.map_err(|it| it.to_string());
        eventually("the HTTP port opens", connect).await;
    }

    pub fn kill(&mut self) {
        assert!(self.process.take().is_some(), "{} does not run", self.name);
    }

    /// Sends SIGTERM. The process has to end successfully within its grace period.
    pub async fn terminate(&mut self) {
        let status = self.stop().await;
        assert!(status.success(), "{status}\n{}", self.log());
    }

    /// Sends SIGTERM. The process has to end within its grace period.
    pub async fn stop(&mut self) -> ExitStatus {
        let process = self.process.as_ref().expect("the process runs");
        process.signal(Signal::TERM);
        let status = timeout(self.workload.grace_period(), self.exit()).await;
        status.expect("the process ends within its grace period")
    }

    /// Waits until the process has ended.
    pub async fn exit(&mut self) -> ExitStatus {
        let status = self.process.as_mut().expect("the process was started").ended().await;
        self.process = None;
        status
    }

    /// What all processes of this pod have logged.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("the process was started")
    }

    pub async fn logs(&self, words: &str) {
        let has_logged = async || self.log().contains(words).then_some(()).ok_or(String::new());
        eventually(&format!("{} logs {words:?}", self.name), has_logged).await;
    }

    async fn probe(&self, field: &str) -> Answer {
        let (probe, started) = (self.workload.probe(field), Instant::now());
        let answer = http_get(self.addresses[&probe.port], &probe.path).await;
        let (name, took) = (&self.name, started.elapsed());
        assert!(took < probe.timeout, "the {field} of {name} took {took:?}");
        answer.unwrap_or_else(|error| panic!("the {field} of {name} has no answer: {error}"))
    }

    /// Runs both probes, and returns the answer about readiness. No outage in these tests is helped by a restart, so
    /// the liveness probe always has to succeed.
    pub async fn readiness(&self) -> Answer {
        let alive = self.probe("livenessProbe").await;
        assert_eq!(alive.code, 200, "{} would be restarted: {}", self.name, alive.body);
        self.probe("readinessProbe").await
    }

    pub async fn becomes_ready(&self) {
        self.becomes(200, "ready").await;
    }

    /// Waits until the readiness probe fails with these words in its answer.
    pub async fn becomes_unready(&self, reason: &str) {
        self.becomes(503, reason).await;
    }

    async fn becomes(&self, code: u16, words: &str) {
        eventually(&format!("{} answers {code} {words:?}", self.name), async || {
            let answer = self.readiness().await;
            let is_expected = answer.code == code && answer.body.contains(words);
            is_expected.then_some(()).ok_or(format!("{answer:?}"))
        })
        .await;
    }
}
