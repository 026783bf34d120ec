//! Follows docs/tutorial.md on one machine. .ci/package also runs its `cargo` commands.

use quorate::Client;
use quorate_test_kit::{ChildProcess, Postgres, Signal, free_addresses, until};
use std::fs::{File, read_to_string};
use std::path::PathBuf;
use std::process::Command;

const README: &str = include_str!("../../../README.md");
const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");
const PRODUCTION: &str = include_str!("../../../docs/production.md");
const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn rust_blocks(page: &str) -> Vec<&str> {
    let after_fences = page.split("```rust,").skip(1);
    after_fences.filter_map(|rest| rest.split_once('\n')?.1.split("```").next()).collect()
}

/// The README's program up to its `main`, which the tutorial replaces.
fn first_program() -> &'static str {
    rust_blocks(README)[0].split_once("#[tokio::main]").unwrap().0
}

#[test]
fn the_tutorial_has_this_program() {
    let program = first_program().to_owned() + &rust_blocks(TUTORIAL).join("\n");
    assert_eq!(program, include_str!("../src/main.rs"));
}

#[test]
fn the_page_on_production_adds_these_probes() {
    let (imports, serve) = rust_blocks(PRODUCTION)[0].split_once("\n\n").unwrap();
    let (before, after) = first_program().split_once("app.stopping().await;").unwrap();
    let before = before.replace("(app: App) -> Result<()>", "(app: App) -> anyhow::Result<()>");
    let after = after.split_once('\n').unwrap().1;
    let main = rust_blocks(TUTORIAL)[0];
    let program = format!("{imports}\n{before}serve(app).await?;\n{after}{serve}\n{main}");
    assert_eq!(program, include_str!("../src/probes.rs").split_once("\n\n").unwrap().1);
}

struct Replica {
    process: ChildProcess,
    output: PathBuf,
}

impl Replica {
    /// The token of the last line in which the replica has led with this batch size.
    fn token_with(&self, batch: u32) -> Option<u64> {
        let ending = format!(", in batches of {batch}");
        let output = read_to_string(&self.output).unwrap();
        let line = output.lines().rev().find_map(|line| line.strip_suffix(&ending))?;
        line.strip_prefix("leading with token ")?.parse().ok()
    }
}

#[tokio::test]
async fn two_replicas_on_postgres_reload_fail_over_and_keep_the_setting() {
    let postgres = Postgres::new().await;
    let folder = tempfile::tempdir().unwrap();
    let addresses = free_addresses(2);
    let start = |index: usize| {
        let output = folder.path().join(format!("{index}.log"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_tutorial"));
        command.env("QUORATE_ANCHOR", format!("{}/postgres", postgres.url()));
        command.env("QUORATE_GROUP_NAME", "billing");
        command.env("QUORATE_SECRET", SECRET);
        command.env("QUORATE_PERMIT", "6s");
        command.env("QUORATE_LISTEN", &addresses[index]);
        command.env("QUORATE_DATA_DIR", folder.path().join(index.to_string()));
        command.stdout(File::create(&output).unwrap());
        Replica { process: ChildProcess::spawn(&mut command), output }
    };
    let mut replicas = [start(0), start(1)];
    until("a leader", || replicas.iter().find_map(|replica| replica.token_with(100))).await;

    let tls = quorate::Tls::secret(SECRET);
    let client = Client::builder().endpoints(&addresses).tls(tls).connect().await.unwrap();
    client.put("batch", "250").await.unwrap();
    let leads = |replica: &Replica| replica.token_with(250).is_some();
    let leader = until("the new value", || replicas.iter().position(leads)).await;
    let other = 1 - leader;

    replicas[leader].process.signal(Signal::KILL);
    let second_token = until("the next leader", || replicas[other].token_with(250)).await;
    assert!(Some(second_token) > replicas[leader].token_with(250));

    replicas[other].process.signal(Signal::INT);
    assert!(replicas[other].process.ended().await.success());
    let restarted = start(leader);
    let third_token = until("a leader after the stop", || restarted.token_with(250)).await;
    assert!(third_token > second_token);
}
