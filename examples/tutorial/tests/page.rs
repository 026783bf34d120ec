//! Follows docs/tutorial.md on one machine. `make package` also runs its `cargo` commands, and
//! `make cluster` those for Kubernetes.

use quorate::Client;
use quorate_test_kit::{ChildProcess, Signal, free_addresses, until};
use std::fs::{File, read_to_string};
use std::process::Command;

const PAGE: &str = include_str!("../../../docs/tutorial.md");

#[test]
fn the_page_has_this_program() {
    let blocks = PAGE.split("```rust,ignore\n").skip(1).filter_map(|it| it.split("```").next());
    assert_eq!(blocks.collect::<Vec<_>>().join("\n"), include_str!("../src/main.rs"));
}

#[tokio::test]
async fn three_replicas_reload_the_word_and_replace_a_killed_leader() {
    let folder = tempfile::tempdir().unwrap();
    let addresses = free_addresses(3);
    let output = |replica: usize| folder.path().join(format!("{replica}.log"));
    let replicas = [0, 1, 2].map(|replica| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ticker"));
        command.env("QUORATE_PEERS", addresses.join(","));
        command.env("QUORATE_LISTEN", &addresses[replica]);
        command.env("QUORATE_DATA_DIR", folder.path().join(replica.to_string()));
        ChildProcess::spawn(command.stdout(File::create(output(replica)).unwrap()))
    });
    let says = |replica, word| {
        read_to_string(output(replica)).unwrap().contains(&format!("{word} with token"))
    };
    until("a leader", || (0..3).any(|it| says(it, "tick"))).await;

    let client = Client::connect(&addresses).await.unwrap();
    client.put("word", "\"tock\"").await.unwrap();
    let first = until("the new word", || (0..3).find(|it| says(*it, "tock"))).await;
    replicas[first].signal(Signal::KILL);
    until("another leader", || (0..3).any(|it| it != first && says(it, "tock"))).await;
}
