//! `member <data dir> [<program>]` forms a group of one and uses it. Then it runs the program with the address of
//! the group.

use quorate::{Node, Result};
use std::process::Command;

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let dir = arguments.next().expect("the first argument is the data directory");
    let node = Node::builder(dir).listen("127.0.0.1:0").solo().await?;
    quorate_outside::use_group(&node.client()).await?;
    if let Some(program) = arguments.next() {
        let address = node.local_address().expect("it listens").to_string();
        // This blocks only the main thread: a node has threads of its own.
        let status = Command::new(&program).arg(address).status().expect("the program starts");
        assert!(status.success(), "{} failed: {status}", program.display());
    }
    node.shutdown().await
}
