//! A member and a remote client that write keys with a time to live all the time. This program uses
//! only what 0.2.0 has, so that `build --expiring` can compile it with that release.
//!
//! ```text
//! member NAME DIR ADDRESS OTHERS…     out: ready, and then one line for each order
//! client NAME ADDRESSES…
//!
//! in: written     out: the number of its rounds of writes
//!     stop             the same, after its last round
//!     edit KEY         done, after it has added 1 to the number in each of three ways
//!     left KEY         the seconds until the key expires, or never
//! ```

#![allow(clippy::disallowed_methods, reason = "the threads of this program end with its process")]

mod lines;

use lines::{orders, say};
use quorate::{Client, KeyRange, Map, Node};
use std::time::Duration;
use tokio::time::sleep;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const TTL: Duration = Duration::from_secs(4);

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match arguments[..] {
        ["member", name, dir, address, ..] => run_member(name, dir, address, &arguments[3..]).await,
        ["client", name, ..] => run_client(name, &arguments[2..]).await,
        _ => panic!("this program has no mode for {arguments:?}"),
    };
    if let Err(error) = done {
        say(&format!("failed {error}"));
    }
}

async fn run_member(name: &str, dir: &str, address: &str, members: &[&str]) -> Result {
    let node = Node::builder(dir).listen(address).form(members.iter().copied()).await?;
    node.ready().await?;
    serve(&node.client(), name).await?;
    Ok(node.shutdown().await?)
}

async fn run_client(name: &str, addresses: &[&str]) -> Result {
    serve(&Client::connect(addresses.iter().copied()).await?, name).await
}

async fn serve(client: &Client, name: &str) -> Result {
    let mut watch = client.watch(KeyRange::prefix("load/")).prev().await?;
    let check_events = async {
        loop {
            for event in watch.recv().await?.events {
                let quorate::Event::Put { kv, .. } = event else { continue };
                // Only the text shows `expires_at` without a use of that field.
                if kv.lease.is_none() && !format!("{kv:?}").contains("expires_at: Some") {
                    return Result::Err(format!("a key looks permanent: {kv:?}").into());
                }
            }
        }
    };
    say("ready");
    tokio::select! {
        done = write_and_obey(client, name) => done,
        done = check_events => done,
    }
}

async fn write_and_obey(client: &Client, name: &str) -> Result {
    let load = client.map::<u32>("load/").ttl(TTL);
    let numbers = client.map::<u32>("");
    let mut orders = orders();
    let mut written = 0;
    let mut is_stopped = false;
    loop {
        sleep(Duration::from_millis(20)).await;
        if !is_stopped {
            load.put(&format!("{name}/{}/{written}", std::process::id()), &0).await?;
            load.update(&format!("{name}/count"), |count| Some(count.unwrap_or(0) + 1)).await?;
            client.transact(async |tx| load.put_in(tx, &format!("{name}/last"), &written)).await?;
            written += 1;
        }
        let Ok(order) = orders.try_recv() else { continue };
        is_stopped |= order == "stop";
        say(&match order.split(' ').collect::<Vec<_>>()[..] {
            ["written" | "stop"] => written.to_string(),
            ["edit", key] => edit(client, &numbers, key).await.map(|()| "done".to_owned())?,
            ["left", key] => match numbers.time_to_live(key).await? {
                Some(left) => left.as_secs().to_string(),
                None => "never".to_owned(),
            },
            _ => return Err(format!("unknown order: {order}").into()),
        });
    }
}

async fn edit(client: &Client, numbers: &Map<u32>, key: &str) -> Result {
    numbers.update(key, |number| Some(number? + 1)).await?;
    let entry = numbers.entry(key).await?.ok_or("the key is gone")?;
    numbers.update_if(key, entry.revision, &(entry.value + 1)).await?.ok_or("it has changed")?;
    let add = client.transact(async |tx| {
        let number = numbers.get_in(tx, key).await?.unwrap_or(0);
        numbers.put_in(tx, key, &(number + 1))
    });
    Ok(add.await?)
}
