//! Makes a group whose members have stopped on both sides of a rise of the format level.
//!
//! ```text
//! grant ─── grant ─── RaiseLevel ─── grant
//! ▲ 3                                ▲ 1, 2
//! ```
//!
//! Member 2 is killed, and the others are shut down.

use crate::data::{member_of, start_three};
use crate::write::note;
use quorate::Node;
use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::time::sleep;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

pub(crate) async fn write(dir: &Path) -> Result {
    let group = dir.join("raised");
    // Only the log of a group that begins at revision 1 is enough for a joiner.
    let founder = |position| member_of(&group, position).revisions_without_clock();
    let mut nodes = start_three(|position| founder(position).hold_format_level()).await?;
    grant(&nodes[2], "on all members").await?;
    let held = nodes[2].status().format_level;
    nodes.remove(2).shutdown().await?;
    grant(&nodes[0], "without the third member").await?;
    for node in nodes {
        node.shutdown().await?;
    }

    // The level rises only while all members answer. So the third one runs again, and then gets
    // its directory back, as if it had stopped before any further entry had reached it.
    let (third, kept) = (group.join("3"), dir.join("kept"));
    assert!(Command::new("cp").arg("-a").args([&third, &kept]).status()?.success());
    let mut nodes = start_three(|position| member_of(&group, position)).await?;
    while nodes.iter().any(|node| node.status().format_level <= held) {
        sleep(Duration::from_millis(100)).await;
    }
    nodes.remove(2).shutdown().await?;
    fs::remove_dir_all(&third)?;
    fs::rename(kept, third)?;

    grant(&nodes[0], "after the rise").await?;
    note(&nodes[0].client(), &dir.join("raised.json")).await?;
    nodes.remove(0).shutdown().await?;
    std::process::abort()
}

async fn grant(node: &Node, key: &str) -> Result {
    let client = node.client();
    let lease = client.lease_grant(Duration::from_secs(3_000_000)).await?.id;
    client.put(key, "leased").lease(lease).await?;
    // The read waits until this member has applied the write.
    client.get(key).await?;
    Ok(())
}
