//! `encrypted <data dir>` forms a group of one, and uses it over an encrypted connection.
//!
//! The directory `tls` has certificates of an authority, a member and a client, and no key of the authority. They are
//! valid until the year 4096.

use quorate::{Client, Node, Result, Tls};
use std::path::Path;

#[tokio::main]
async fn main() -> Result<()> {
    let dir = std::env::args_os().nth(1).expect("the first argument is the data directory");
    let node = Node::builder(dir).listen("127.0.0.1:0").tls(tls("member")).solo().await?;
    let address = node.local_address().expect("it listens").to_string();
    let client = Client::builder().endpoints([address]).tls(tls("client")).connect().await?;
    quorate_outside::use_group(&client).await?;
    node.shutdown().await
}

fn tls(name: &str) -> Tls {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tls");
    let file = |ending| dir.join(format!("{name}.{ending}"));
    Tls::new(dir.join("ca.pem")).identity(file("pem"), file("key"))
}
