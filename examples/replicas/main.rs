//! Three identical replicas hold an election. Each leader is killed, and replaced by a replica with a new address and an
//! empty directory. No operator changes the members.
//!
//! `cargo run -p quorate-replicas --profile demo` needs no set-up, and leaves no process and no file
//! behind. The function [`replica`] is what your service would contain. The rest stands for an
//! orchestrator, and a file stands for its DNS name.
//!
//! `make replicas` starts this program with the argument `worker`, which runs [`worker`] instead.

#![allow(clippy::disallowed_methods, reason = "the tasks end with the process, and times are real")]
#![allow(clippy::print_stdout)] // an example prints what it does

mod worker;

use quorate::{Autopilot, GroupEvent, Node};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Half of the default, so that the example ends sooner.
const HEARTBEAT: Duration = Duration::from_millis(100);
/// How long the other candidates wait for a leader that is killed.
const TTL: Duration = Duration::from_secs(2);
/// The most time that the whole example may take.
const TIME_MAX: Duration = Duration::from_secs(60);

fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [] => orchestrate(),
        [mode] if mode == "worker" => worker::run(),
        [mode, name, dir, address] if mode == "replica" => {
            end_with_the_orchestrator(dir.into());
            replica(name, Path::new(dir), address)
        }
        _ => Err("this example takes no arguments".into()),
    }
}

// ----------------------------------------------------------------------------------------------------- a replica

#[tokio::main(flavor = "current_thread")]
async fn replica(name: &str, dir: &Path, address: &str) -> Result {
    // A service would say `Autopilot::dns("billing-peers:7401", 3)`.
    let file = dir.join("peers");
    let list = move || {
        let text = tokio::fs::read_to_string(file.clone());
        async { text.await.map(|text| text.lines().map(str::to_owned).collect()) }
    };
    let builder = Node::builder(dir.join(name)).listen(address).group_name("billing");
    let replica = builder.heartbeat(HEARTBEAT).autopilot(Autopilot::from_fn(list, 3)).await?;

    let mut events = replica.events();
    tokio::spawn(async move {
        while let Some(event) = events.recv().await {
            if let GroupEvent::Decided { decision } = event {
                println!("decides for the group: {decision}");
            }
        }
    });
    let (client, id) = (replica.client(), replica.member_id());
    println!("is ready, as {}", id.map_or("a client".to_owned(), |id| format!("member {id}")));
    // The group survives the next kill only when this replica has the vote of the killed one.
    let votes = |member: &quorate::admin::Member| member.address == address && member.is_voter;
    while !client.members().await.is_ok_and(|members| members.iter().any(votes)) {
        tokio::time::sleep(HEARTBEAT).await;
    }
    let election = client.session(TTL).await?.election("scheduler");
    println!("has a vote, and campaigns");
    let leading = election.run_as_leader(name, async |leadership| {
        println!("leads with fencing token {}", leadership.token());
        std::future::pending().await // dropped when the leadership is lost
    });
    Ok(leading.await?)
}

/// Removes the files and ends this process when its stdin closes, as it does after Ctrl-C.
fn end_with_the_orchestrator(dir: PathBuf) {
    std::thread::spawn(move || {
        let _ = std::io::stdin().read_line(&mut String::new());
        let _ = std::fs::remove_dir_all(dir);
        std::process::exit(1);
    });
}

// ---------------------------------------------------------------------------------------------- the orchestrator

fn orchestrate() -> Result {
    let mut service = Service::new()?;
    println!("Three identical replicas start, and find each other.");
    for _ in 0..3 {
        service.start()?;
    }
    for _ in 0..3 {
        service.wait_for("has a vote")?;
    }
    let (mut leader, mut token) = service.next_leader(0)?;
    for _ in 0..3 {
        println!("\n{leader} is killed, and its directory is deleted. A new replica starts.");
        let killed = Instant::now();
        service.kill(&leader)?;
        service.start()?;
        (leader, token) = service.next_leader(token)?;
        service.wait_for("has a vote")?;
        println!("The group has a leader and three voters again after {:.1?}.", killed.elapsed());
    }
    let took = service.began.elapsed();
    println!("\nFinished after {took:.1?}. Each leader had a larger token than the one before.");
    Ok(())
}

/// The name of a replica, and a line that it has printed.
type Line = (String, String);

/// A running replica. Dropping it kills the process.
struct Process {
    name: String,
    address: String,
    child: Child,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill(); // SIGKILL
        let _ = self.child.wait();
    }
}

/// The replicas and their files.
struct Service {
    processes: Vec<Process>,
    started: usize,
    lines: (Sender<Line>, Receiver<Line>),
    /// Lines that arrived while another one was expected.
    unread: Vec<Line>,
    began: Instant,
    dir: tempfile::TempDir,
}

impl Service {
    fn new() -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("quorate-").tempdir()?;
        let (lines, began) = (channel(), Instant::now());
        Ok(Self { processes: Vec::new(), started: 0, lines, unread: Vec::new(), began, dir })
    }

    fn start(&mut self) -> Result {
        self.started += 1;
        let (name, address) = (format!("replica-{}", self.started), free_address()?);
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["replica", &name]).arg(self.dir.path()).arg(&address);
        // Ctrl-C then ends only this process, and the replicas can remove the files.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().ok_or("stdout is piped")?);
        let (lines, from) = (self.lines.0.clone(), name.clone());
        std::thread::spawn(move || {
            for line in output.lines().map_while(std::io::Result::ok) {
                println!("   {from} │ {line}");
                let _ = lines.send((from.clone(), line));
            }
        });
        self.processes.push(Process { name, address, child });
        self.publish()
    }

    fn kill(&mut self, name: &str) -> Result {
        self.processes.retain(|process| process.name != name);
        std::fs::remove_dir_all(self.dir.path().join(name))?;
        self.publish()
    }

    /// Lists the running replicas. The rename keeps a replica from reading half of the list.
    fn publish(&self) -> Result {
        let addresses: Vec<&str> = self.processes.iter().map(|it| it.address.as_str()).collect();
        let draft = self.dir.path().join("peers.new");
        std::fs::write(&draft, addresses.join("\n"))?;
        Ok(std::fs::rename(draft, self.dir.path().join("peers"))?)
    }

    /// Waits for a line that begins with `start`. Returns the name of the replica and the rest of the line.
    fn wait_for(&mut self, start: &str) -> Result<Line> {
        loop {
            if let Some(at) = self.unread.iter().position(|(_, line)| line.starts_with(start)) {
                let (name, line) = self.unread.remove(at);
                return Ok((name, line[start.len()..].to_owned()));
            }
            let left = TIME_MAX.saturating_sub(self.began.elapsed());
            let late = |_| format!("no line {start:?} arrived within {TIME_MAX:?}");
            self.unread.push(self.lines.1.recv_timeout(left).map_err(late)?);
        }
    }

    fn next_leader(&mut self, previous: u64) -> Result<(String, u64)> {
        let (name, token) = self.wait_for("leads with fencing token ")?;
        let token = token.parse()?;
        assert!(token > previous, "the token went back from {previous} to {token}");
        Ok((name, token))
    }
}

/// A free address on this machine. The closed connection leaves the port in TIME_WAIT: for a minute the system does not choose it for
/// another socket, but a replica can listen on it.
fn free_address() -> std::io::Result<String> {
    let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    Ok(port.accept()?.0.local_addr()?.to_string())
}
