//! Tests that another replica takes over a service's work when the leader's process is killed.
//!
//! Run it with `cargo test --example failover_test`.

use quorate::{Client, Result};
use std::time::Duration;

/// The service: the elected replica writes its name.
async fn service(name: String, client: Client) -> Result<()> {
    let election = client.session(Duration::from_secs(10)).await?.election("scheduler");
    let work = async |_| -> Result<()> {
        client.put("scheduler", name.clone()).await?;
        std::future::pending().await
    };
    election.run_as_leader(&name, work).await
}

#[cfg_attr(test, tokio::test)]
#[cfg_attr(not(test), tokio::main)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let group = quorate::testing::Group::start(3).await?;
    group.spawn_on_all(async |index, client| Ok(service(index.to_string(), client).await?)).await;
    let observer = group.add_client().await?;
    let scheduler = async || -> Result<usize, Box<dyn std::error::Error>> {
        let found = group.on(observer, async |client| client.get("scheduler").await).await?;
        Ok(std::str::from_utf8(&found.ok_or("no replica works")?.value)?.parse()?)
    };
    group.run_for(Duration::from_secs(1)).await;
    let first = scheduler().await?;

    group.kill(first).await;
    group.run_for(Duration::from_secs(15)).await; // simulated time, longer than the session lives

    assert_ne!(scheduler().await?, first);
    Ok(())
}
