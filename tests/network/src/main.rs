//! The service that `run` puts under the faults of a real network. It uses the public API with default options.
//!
//! ```text
//! member NAME DIR FOUNDER...      a member at NAME:7401; campaigns in the election "m"
//! client NAME ENDPOINT...         a remote client; campaigns in the election "r"
//! dump ENDPOINT...                writes the final state and its history
//! proxy PORT [TARGET...]          a balancer or a sidecar; begins to listen at its first order
//! ```
//!
//! | variable | |
//! |---|---|
//! | `FAULTS_TTL`, `FAULTS_SESSIONS` | the time to live of sessions in seconds, and how many a process has beside its candidate's |
//! | `FAULTS_ONLY_ENDPOINTS` | sets that option |
//! | `FAULTS_LOG` | the library logs to standard error |
//!
//! Orders are lines on standard input: `lead` (Raft), `shutdown`, `return` and `panic`. The work runs in a task of its own
//! that no order ends, so its sessions are still held when `main` ends. A process exits when its standard input closes.

#![expect(clippy::disallowed_methods, reason = "the tasks of this program end with its process")]

#[cfg(target_os = "linux")]
mod proxy;
mod report;
mod work;

use quorate::{Client, Node, Problem, Result};
use report::{log, now};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tracing_subscriber::fmt::format::Writer;

#[tokio::main]
async fn main() -> Result<()> {
    if is_set("FAULTS_LOG") {
        let clock: fn(&mut Writer<'_>) -> std::fmt::Result = |out| write!(out, "{:.4}", now());
        tracing_subscriber::fmt().with_timer(clock).with_writer(std::io::stderr).init();
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["member", name, dir, ref founders @ ..] => member(name, dir, founders).await,
        ["client", name, ref endpoints @ ..] => client(name, endpoints).await,
        ["dump", ref endpoints @ ..] => work::dump(endpoints).await,
        #[cfg(target_os = "linux")]
        ["proxy", port, ref targets @ ..] => {
            let mut orders = orders();
            log!("waiting");
            orders.recv().await;
            proxy::serve(port, targets).await;
            Ok(())
        }
        _ => panic!("member, client, dump or proxy, not {arguments:?}"),
    }
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some()
}

/// The time to live of sessions, and their number.
fn sessions() -> (Duration, u32) {
    let variable = |name| std::env::var(name).expect("`run` sets the variable");
    let ttl = variable("FAULTS_TTL").parse().expect("seconds");
    (Duration::from_secs_f64(ttl), variable("FAULTS_SESSIONS").parse().expect("a number"))
}

/// The lines of the standard input. Ends the process when there are no more.
fn orders() -> UnboundedReceiver<String> {
    let (sender, receiver) = unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(std::io::Result::ok) {
            let _ = sender.send(line);
        }
        std::process::exit(0)
    });
    receiver
}

async fn member(name: &str, dir: &str, founders: &[&str]) -> Result<()> {
    let mut orders = orders();
    let builder =
        Node::builder(dir).listen("0.0.0.0:7401").advertise(format!("{name}:7401")).plaintext();
    // The check reads the whole history, from revision 1.
    let node = builder.revisions_without_clock().form(founders.iter().copied()).await?;
    log!("started");
    node.ready().await?;
    tokio::spawn(work::serve(node.client(), name.to_owned(), "m", sessions()));
    loop {
        let order = tokio::select! {
            order = orders.recv() => order,
            cause = node.failed() => return Err(cause),
            never = report_raft(&node) => never,
        };
        match order.as_deref() {
            Some("lead") => drop(tokio::spawn(lead_raft(node.client(), node.id()))),
            Some("shutdown") => return node.shutdown().await,
            Some("panic") => panic!("as ordered"),
            _ => return Ok(()),
        }
    }
}

async fn lead_raft(client: Client, own: quorate::NodeId) -> Result<()> {
    client.admin().move_leader(own).await
}

/// Reports whether this member leads Raft, the term, the format level, and blocked tasks.
async fn report_raft(node: &Node) -> ! {
    let mut last = None;
    loop {
        if node.health().problems.iter().any(|it| matches!(it, Problem::Blocked { .. })) {
            log!("blocked");
        }
        let status = node.status();
        let state = (status.leader == Some(node.id()), status.term, status.format_level);
        if last.replace(state) != Some(state) {
            log!("raft {} {} {}", state.0, state.1, state.2);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn client(name: &str, endpoints: &[&str]) -> Result<()> {
    let mut orders = orders();
    let mut builder = Client::builder().endpoints(endpoints.iter().copied()).plaintext();
    if is_set("FAULTS_ONLY_ENDPOINTS") {
        builder = builder.only_endpoints();
    }
    let client = builder.connect().await?;
    log!("started");
    tokio::spawn(work::serve(client, name.to_owned(), "r", sessions()));
    assert_ne!(orders.recv().await.as_deref(), Some("panic"), "as ordered");
    Ok(())
}
