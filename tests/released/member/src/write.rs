//! Makes the data that later versions have to open. `tests/released/README.md` says how to add it to the tests.

use crate::data::{Contents, member_of, start_solo, start_three, start_with_log_dir};
use crate::level;
use quorate::{Client, Compare, Op, Result};
use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Leaves a group of one that was shut down, a killed one with a log directory, and a killed group
/// of three with its backup.
pub(crate) async fn write(dir: &Path) -> Result<(), Box<dyn Error>> {
    let node = start_solo(dir).await?;
    level::risen(&node).await;
    fill(&node.client()).await?;
    note(&node.client(), &dir.join("solo.json")).await?;
    node.shutdown().await?;

    let node = start_with_log_dir(dir).await?;
    level::risen(&node).await;
    fill(&node.client()).await?;
    note(&node.client(), &dir.join("log-dir.json")).await?;

    let nodes = start_three(|position| member_of(&dir.join("three"), position)).await?;
    for node in &nodes {
        level::risen(node).await;
    }
    fill(&nodes[0].client()).await?;
    let mut backup = Vec::new();
    nodes[0].backup(&mut backup).await?;
    fs::write(dir.join("three.backup"), backup)?;
    nodes[1].client().put("late", "written just before the end").await?;
    note(&nodes[2].client(), &dir.join("three.json")).await?;
    // No member is shut down, as if all of them were killed.
    std::process::abort()
}

pub(crate) async fn note(client: &Client, file: &Path) -> Result<(), Box<dyn Error>> {
    Ok(fs::write(file, serde_json::to_string(&Contents::read(client).await?)?)?)
}

/// Writes keys with a history, an empty and a large value, a lease, and a transaction with several changes.
async fn fill(client: &Client) -> Result<()> {
    for number in 0..300_u32 {
        let value = vec![b'a' + (number % 26) as u8; (number * 7 % 900) as usize];
        client.put(format!("app/{:04}", number % 120), value).await?;
    }
    client.put("app/large", vec![7; 200_000]).await?;
    client.put("app/empty", "").await?;
    client.put("binary/\u{1}\u{7f}é", vec![255, 0, 1]).await?;
    for number in 0..20 {
        client.delete(format!("app/{:04}", number * 3)).await?;
    }
    let lease = client.lease_grant(Duration::from_secs(3_000_000)).await?.id;
    client.put("leased/one", "1").lease(lease).await?;
    client.put("leased/two", "2").lease(lease).await?;
    let made = client.txn().when(Compare::absent("txn/made"));
    _ = made.then(Op::put("txn/made", "yes")).then(Op::delete("app/0001")).await?;
    Ok(())
}
