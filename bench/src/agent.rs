//! A process that executes jobs: a member with callers inside, or only callers.
//!
//! ```text
//! compare ── job, a line of JSON ──▶ agent ── callers ──▶ its own member, or remote members
//!         ◀── reply, a line ────────
//! ```
//!
//! It ends when its standard input is closed, so no process is left if the controller is killed.

use crate::etcd::Etcd;
use crate::job::{Job, Reply};
use crate::ours::Quorate;
use crate::role::Role;
use crate::store::{Error, Result, Store};
use crate::work::Worker;
use quorate::{Autopilot, Client, Node, Replica};
use std::io::{BufRead, Write};
use std::time::Duration;
use tokio::sync::mpsc;

/// Runs until standard input ends.
pub(crate) fn run(role: &str) -> Result {
    let role: Role = serde_json::from_str(role)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let ran = runtime.block_on(serve(role));
    if let Err(error) = &ran {
        say(&Reply::Failed(error.to_string()))?;
    }
    // Do not wait for callers whose group is gone.
    runtime.shutdown_background();
    ran
}

async fn serve(role: Role) -> Result {
    match role {
        Role::Member { dir, address, founders, heartbeat_ms, history } => {
            let node =
                Node::builder(dir).listen(address).heartbeat(Duration::from_millis(heartbeat_ms));
            let node = match history {
                Some(time) => node.keep_history(time),
                None => node,
            };
            let node = node.form(founders).await?;
            run_jobs(vec![vec![Quorate(node.client())]], OwnMember::Quorate(Box::new(node))).await
        }
        Role::Joiner { dir, address, seeds, heartbeat_ms } => {
            let node =
                Node::builder(dir).listen(address).heartbeat(Duration::from_millis(heartbeat_ms));
            let node = node.join(seeds).await?;
            // A read would prove nothing, because the others answer it while the member is behind.
            node.ready().await?;
            run_jobs(vec![vec![Quorate(node.client())]], OwnMember::Quorate(Box::new(node))).await
        }
        Role::Replica { dir, address, peers } => {
            let expect = peers.len();
            let list = move || std::future::ready(Ok::<_, std::io::Error>(peers.clone()));
            let builder = Node::builder(dir).listen(address).group_name("bench");
            let replica = builder.autopilot(Autopilot::from_fn(list, expect)).await?;
            let client = replica.client();
            let _config = client.config_with("limit", 1_u64).await?;
            run_jobs(vec![vec![Quorate(client)]], OwnMember::Replica(Box::new(replica))).await
        }
        Role::Remote { addresses, connections } => {
            let connect = async |address: &str| Ok(Quorate(Client::connect([address]).await?));
            let stores = connect_all(&addresses, connections, connect).await?;
            run_jobs(stores, OwnMember::None).await
        }
        Role::Etcd { addresses, connections } => {
            let connect = async |address: &str| Etcd::connect(address).await;
            let stores = connect_all(&addresses, connections, connect).await?;
            run_jobs(stores, OwnMember::None).await
        }
    }
}

/// The member in this process.
enum OwnMember {
    None,
    Quorate(Box<Node>),
    Replica(Box<Replica>),
}

impl OwnMember {
    async fn leads(&self) -> Result<bool> {
        match self {
            Self::None => Err("this agent has no member".into()),
            Self::Quorate(node) => {
                let status = node.status();
                Ok(status.leader == Some(status.id))
            }
            Self::Replica(replica) => {
                let leader = replica.client().status().await?.leader;
                Ok(leader.is_some() && leader == replica.member_id())
            }
        }
    }

    async fn shut_down(self) -> Result {
        match self {
            Self::None => Ok(()),
            Self::Quorate(node) => Ok(node.shutdown().await?),
            Self::Replica(replica) => Ok(replica.shutdown().await?),
        }
    }
}

/// Opens `connections` connections to each address.
async fn connect_all<S: Store>(
    addresses: &[String],
    connections: usize,
    connect: impl AsyncFn(&str) -> Result<S>,
) -> Result<Vec<Vec<S>>> {
    let mut stores = Vec::new();
    for address in addresses {
        let mut connected = Vec::new();
        for _ in 0..connections {
            connected.push(connect(address).await?);
        }
        stores.push(connected);
    }
    Ok(stores)
}

/// Executes jobs until standard input is closed.
async fn run_jobs<S: Store>(stores: Vec<Vec<S>>, member: OwnMember) -> Result {
    let (jobs, mut todo) = mpsc::unbounded_channel();
    // Reading standard input blocks, so a thread does it. The thread ends with the process.
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(std::io::Result::ok) {
            if jobs.send(line).is_err() {
                return;
            }
        }
    });
    let mut worker = Worker::new(stores);
    say(&Reply::Ready)?;
    while let Some(line) = todo.recv().await {
        match serde_json::from_str(&line)? {
            Job::ShutDown => {
                drop(worker);
                member.shut_down().await?;
                return say(&Reply::Done(Default::default()));
            }
            Job::Leads => say(&Reply::Leads(member.leads().await?))?,
            job => {
                let done = worker.carry_out(job).await;
                say(
                    &done.map_or_else(|error: Error| Reply::Failed(error.to_string()), Reply::Done)
                )?;
            }
        }
    }
    Ok(())
}

fn say(reply: &Reply) -> Result {
    let mut out = std::io::stdout().lock();
    serde_json::to_writer(&mut out, reply)?;
    out.write_all(b"\n")?;
    Ok(out.flush()?)
}
