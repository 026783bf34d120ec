//! Measures how soon another process leads after the leading one has ended.
//!
//! Three processes form a group and campaign in an election, with the defaults of the library and a session of one second.
//! The leading one is killed again and again, then its `main` returns, then all three are killed and started again, and then
//! the leading one is stopped, so that its connections stay open, as if its host was cut off from the network. In the end,
//! three other processes connect to the group and campaign, and the leading one is killed.
//!
//! ```text
//! cargo run --example takeover          three rounds of each
//! cargo run --example takeover -- 50    fifty rounds
//! ```

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::{Client, Node, Session};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const TTL: Duration = Duration::from_secs(1);
/// A round that takes longer has failed.
const TIME_MAX: Duration = Duration::from_secs(60);

fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [role, dir, own, founders @ ..] if role == "member" => {
            member(Path::new(dir), own, founders)
        }
        [role, own, endpoints @ ..] if role == "client" => client(own, endpoints),
        [] => measure(3),
        [rounds] => measure(rounds.parse().map_err(|_| "say how many rounds to measure")?),
        _ => Err("say how many rounds to measure".into()),
    }
}

// ----------------------------------------------------------------------------------------------- the main process

fn measure(rounds: usize) -> Result {
    let mut group = Group::start()?;
    let mut leader = group.next("leads")?;
    (0..3).try_for_each(|_| group.next("ready").map(drop))?;
    println!("time until the next process leads          median     worst   of {rounds}");
    let mut times = Vec::new();
    for _ in 0..rounds {
        let began = Instant::now();
        group.members[leader].kill()?; // SIGKILL, on Unix
        let ended = leader;
        leader = group.next("leads")?;
        times.push(began.elapsed());
        group.start_again(ended)?;
        group.next("ready")?;
    }
    print("the leading process is killed", &mut times);
    for _ in 0..rounds {
        let began = Instant::now();
        drop(group.members[leader].stdin.take());
        let ended = leader;
        leader = group.next("leads")?;
        times.push(began.elapsed());
        group.start_again(ended)?;
        group.next("ready")?;
    }
    print("its `main` returns", &mut times);
    for _ in 0..rounds {
        for member in &mut group.members {
            member.kill()?;
        }
        let began = Instant::now();
        (0..3).try_for_each(|index| group.start_again(index))?;
        group.next("leads")?;
        times.push(began.elapsed());
        (0..3).try_for_each(|_| group.next("ready").map(drop))?;
    }
    print("all are killed, and started again", &mut times);
    if cfg!(unix) {
        leader = group.leader.ok_or("one leads")?;
        for _ in 0..rounds {
            let began = Instant::now();
            let process = group.members[leader].id().to_string();
            Command::new("kill").args(["-STOP", &process]).status()?;
            let stopped = leader;
            leader = group.next("leads")?;
            times.push(began.elapsed());
            group.members[stopped].kill()?;
            group.start_again(stopped)?;
            group.next("ready")?;
        }
        print("it is stopped, as if it was cut off", &mut times);
    }
    for index in 3..6 {
        let client = group.spawn(index)?;
        group.members.push(client);
    }
    leader = group.next("leads")?;
    (0..3).try_for_each(|_| group.next("ready").map(drop))?;
    for _ in 0..rounds {
        let began = Instant::now();
        group.members[leader].kill()?;
        let ended = leader;
        leader = group.next("leads")?;
        times.push(began.elapsed());
        group.start_again(ended)?;
        group.next("ready")?;
    }
    print("a leading client is killed", &mut times);
    Ok(())
}

fn print(what: &str, times: &mut Vec<Duration>) {
    times.sort();
    if let (Some(median), Some(worst)) = (times.get(times.len() / 2), times.last()) {
        println!("{what:<40} {:>5} ms  {:>5} ms", median.as_millis(), worst.as_millis());
    }
    times.clear();
}

/// The index of a process, and a line: it is `ready` to lead, or it `leads`.
type Line = (usize, String);

/// The processes, and the lines that they have written. Dropping it ends them and removes their files.
struct Group {
    /// Three members, and later three clients.
    members: Vec<Child>,
    /// The latest process that leads.
    leader: Option<usize>,
    addresses: Vec<String>,
    lines: (Sender<Line>, Receiver<Line>),
    /// Lines that arrived while another one was expected.
    unread: Vec<Line>,
    dir: TempDir,
}

impl Group {
    fn start() -> Result<Self> {
        let addresses = vec![free_address()?, free_address()?, free_address()?];
        let dir = tempfile::Builder::new().prefix("quorate-").tempdir()?;
        let (members, lines, unread) = (Vec::new(), channel(), Vec::new());
        let mut group = Self { members, leader: None, addresses, lines, unread, dir };
        for index in 0..3 {
            let member = group.spawn(index)?;
            group.members.push(member);
        }
        Ok(group)
    }

    /// Starts this program as a member or client.
    fn spawn(&self, index: usize) -> Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        match self.addresses.get(index) {
            Some(own) => {
                command.arg("member").arg(self.dir.path().join(index.to_string())).arg(own)
            }
            None => command.args(["client", &index.to_string()]),
        };
        command.args(&self.addresses);
        let mut member = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(member.stdout.take().ok_or("it is piped")?).lines();
        let sender = self.lines.0.clone();
        std::thread::spawn(move || {
            let mut lines = lines.map_while(std::io::Result::ok);
            lines.try_for_each(|line| sender.send((index, line)))
        });
        Ok(member)
    }

    fn start_again(&mut self, index: usize) -> Result {
        self.members[index].wait()?;
        self.members[index] = self.spawn(index)?;
        Ok(())
    }

    /// Waits for a line, and returns the index of the process that has written it.
    fn next(&mut self, expected: &str) -> Result<usize> {
        loop {
            if let Some(at) = self.unread.iter().position(|(_, line)| line == expected) {
                let (index, line) = self.unread.remove(at);
                if line == "leads" {
                    self.leader = Some(index);
                }
                return Ok(index);
            }
            let late = |_| format!("no process {expected} within {TIME_MAX:?}");
            self.unread.push(self.lines.1.recv_timeout(TIME_MAX).map_err(late)?);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for member in &mut self.members {
            // This fails if the process has already ended.
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

// --------------------------------------------------------------------------------------------- a member, and a client

#[tokio::main]
async fn member(dir: &Path, own: &str, founders: &[String]) -> Result {
    until_the_end(async {
        let node = Node::builder(dir).listen(own).form(founders).await?;
        node.ready().await?;
        let session = node.client().session(TTL).await?;
        campaign(&session, "worker", own).await
    })
    .await
}

#[tokio::main]
async fn client(own: &str, endpoints: &[String]) -> Result {
    until_the_end(async {
        let client = Client::connect(endpoints.iter().cloned()).await?;
        campaign(&client.session(TTL).await?, "remote worker", own).await
    })
    .await
}

async fn campaign(session: &Session, election: &str, own: &str) -> Result {
    println!("ready");
    let election = session.election(election);
    let leading = election.run_as_leader(own, async |_| {
        println!("leads");
        std::future::pending().await
    });
    Ok(leading.await?)
}

/// Works until the main process closes the standard input. Then it just returns, as many services do.
async fn until_the_end(work: impl Future<Output = Result>) -> Result {
    let (end, ended) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let _ = std::io::stdin().lines().count();
        end.send(())
    });
    tokio::select! {
        done = work => done,
        _ = ended => Ok(()),
    }
}

/// A free address on this machine. The closed connection leaves the port in TIME_WAIT: for a minute the system does not choose it for
/// another socket, but a member can listen on it.
fn free_address() -> std::io::Result<String> {
    let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    Ok(port.accept()?.0.local_addr()?.to_string())
}
