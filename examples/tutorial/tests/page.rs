//! Follows docs/tutorial.md on one machine. .ci/package also runs its `cargo` commands.

use quorate::Client;
use quorate_test_kit::{ChildProcess, Postgres, Signal, free_addresses, needs, until};
use std::fs::{File, read_to_string};
use std::path::{Path, PathBuf};
use std::process::Command;

const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");
const SERVICE: &str = include_str!("../../../docs/service.md");
const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn rust_blocks(page: &str) -> Vec<&str> {
    let after_fences = page.split("```rust,").skip(1);
    after_fences.filter_map(|rest| rest.split_once('\n')?.1.split("```").next()).collect()
}

#[test]
fn the_tutorial_has_this_program() {
    assert_eq!(rust_blocks(TUTORIAL).join("\n"), include_str!("../src/main.rs"));
}

#[test]
fn the_page_on_the_app_adds_these_probes() {
    let (imports, serve) = rust_blocks(SERVICE)[0].split_once("\n\n").unwrap();
    let (before, after) = rust_blocks(TUTORIAL)[0].split_once("app.stopping().await;").unwrap();
    let before = before.replace("(app: App) -> Result<()>", "(app: App) -> anyhow::Result<()>");
    let after = after.split_once('\n').unwrap().1;
    let main = rust_blocks(TUTORIAL)[1];
    let program = format!("{imports}\n{before}serve(app).await?;\n{after}\n{serve}\n{main}");
    assert_eq!(program, include_str!("../src/probes.rs").split_once("\n\n").unwrap().1);
}

struct Process {
    process: ChildProcess,
    output: PathBuf,
}

impl Process {
    /// Starts the program with the variables that say how it finds its group.
    fn start(directory: &Path, address: &str, deployment: &[(&str, &str)]) -> Self {
        let output = directory.with_extension("log");
        let mut command = Command::new(env!("CARGO_BIN_EXE_tutorial"));
        command.envs(deployment.iter().copied());
        command.env("QUORATE_SECRET", SECRET);
        command.env("QUORATE_LISTEN", address);
        command.env("QUORATE_DATA_DIR", directory);
        command.stdout(File::create(&output).unwrap());
        Self { process: ChildProcess::spawn(&mut command), output }
    }

    /// The token of the last line in which the replica has led with this batch size.
    fn token_with(&self, batch: u32) -> Option<u64> {
        let ending = format!(", in batches of {batch}");
        let output = read_to_string(&self.output).unwrap();
        let line = output.lines().rev().find_map(|line| line.strip_suffix(&ending))?;
        line.strip_prefix("leading with token ")?.parse().ok()
    }
}

async fn connect(addresses: &[String]) -> Client {
    let tls = quorate::Tls::secret(SECRET);
    Client::builder().endpoints(addresses).tls(tls).connect().await.unwrap()
}

async fn sent(client: &Client) -> u64 {
    client.map::<u64>("counts/").get("sent").await.unwrap().unwrap_or(0)
}

/// Changes the setting and kills the leader. Returns the next leader's token, and a count.
async fn reload_and_fail_over(processes: &[Process], addresses: &[String]) -> (u64, u64) {
    until("a leader", || processes.iter().find_map(|process| process.token_with(100))).await;
    let client = connect(addresses).await;
    client.put("batch", "250").await.unwrap();
    let leads = |process: &Process| process.token_with(250).is_some();
    let leader = until("the new value", || processes.iter().position(leads)).await;

    let first_token = processes[leader].token_with(250);
    processes[leader].process.signal(Signal::KILL);
    let newest_token = || processes.iter().filter_map(|process| process.token_with(250)).max();
    let second_token =
        until("the next leader", || newest_token().filter(|token| Some(*token) > first_token));
    (second_token.await, sent(&client).await)
}

async fn kill_all(processes: &mut [Process]) {
    for process in processes {
        process.process.signal(Signal::KILL);
        process.process.ended().await;
    }
}

#[tokio::test]
async fn three_fixed_members_reload_fail_over_and_keep_the_data_in_their_directories() {
    let root = tempfile::tempdir().unwrap();
    let addresses = free_addresses(3);
    let all = addresses.join(",");
    let deployment = [("QUORATE_FORM", &*all), ("QUORATE_ENDPOINTS", &*all)];
    let start = |index: usize| {
        Process::start(&root.path().join(index.to_string()), &addresses[index], &deployment)
    };
    let mut processes = [0, 1, 2].map(start);
    let (token, count) = reload_and_fail_over(&processes, &addresses).await;
    assert!(count >= 100, "{count}");

    kill_all(&mut processes).await;
    let mut processes = [0, 1, 2].map(start);
    let leads = || processes.iter().find_map(|process| process.token_with(250));
    assert!(until("a leader after the restart", leads).await > token);
    assert!(sent(&connect(&addresses).await).await >= count);

    processes[0].process.signal(Signal::INT);
    assert!(processes[0].process.ended().await.success());
}

#[needs(postgres)]
#[tokio::test]
async fn three_replicas_on_postgres_reload_fail_over_and_keep_the_data_without_directories() {
    let postgres = Postgres::new().await;
    let root = tempfile::tempdir().unwrap();
    let addresses = free_addresses(3);
    let anchor = format!("{}/postgres", postgres.url());
    let deployment =
        [("QUORATE_ANCHOR", &*anchor), ("QUORATE_GROUP_NAME", "billing"), ("QUORATE_PERMIT", "6s")];
    let start = |index: usize| {
        Process::start(&root.path().join(index.to_string()), &addresses[index], &deployment)
    };
    let mut processes = [0, 1, 2].map(start);
    let (token, count) = reload_and_fail_over(&processes, &addresses).await;
    assert!(count >= 100, "{count}");

    kill_all(&mut processes).await;
    let mut fresh = Process::start(&root.path().join("empty"), &addresses[0], &deployment);
    assert!(until("a leader after the loss", || fresh.token_with(250)).await > token);
    assert!(sent(&connect(&addresses[..1]).await).await >= count);

    fresh.process.signal(Signal::INT);
    assert!(fresh.process.ended().await.success());
}
