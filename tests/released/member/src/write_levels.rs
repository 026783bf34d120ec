//! Makes groups whose logs have grants at format level 1, and whose members stopped at different
//! entries. A grant counts only from level 3 on, and the count is in the hash of the state.
//!
//! ```text
//!          grant ─── grant ─── RaiseLevel ─── grant
//! held     ▲ 3       ▲ 1, 2
//! raised   ▲ 3                                ▲ 1, 2
//! ```
//!
//! Member 2 is killed, and the others are shut down.

use crate::data::{member_of, start_three};
use crate::level;
use crate::write::note;
use quorate::Node;
use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

pub(crate) async fn write_held(folder: &Path) -> Result {
    let nodes = grant_without_the_third(&folder.join("held")).await?;
    end(nodes, &folder.join("held.json")).await
}

pub(crate) async fn write_raised(folder: &Path) -> Result {
    let group = folder.join("raised");
    for node in grant_without_the_third(&group).await? {
        node.shutdown().await?;
    }
    // The level rises only while all members answer. So the third one runs again, and then gets
    // its folder back, as if it had stopped before any further entry had reached it.
    let (third, kept) = (group.join("3"), folder.join("kept"));
    assert!(Command::new("cp").arg("-a").args([&third, &kept]).status()?.success());
    let mut nodes = start_three(|position| member_of(&group, position)).await?;
    for node in &nodes {
        level::risen(node).await;
    }
    nodes.remove(2).shutdown().await?;
    fs::remove_dir_all(&third)?;
    fs::rename(kept, third)?;
    grant(&nodes[0], "after the rise").await?;
    end(nodes, &folder.join("raised.json")).await
}

/// Returns the first two members of a group at level 1. The third one lacks the last grant.
async fn grant_without_the_third(group: &Path) -> Result<Vec<Node>> {
    let mut nodes = start_three(|position| member_of(group, position).hold_format_level()).await?;
    grant(&nodes[2], "on all members").await?;
    nodes.remove(2).shutdown().await?;
    grant(&nodes[0], "without the third member").await?;
    assert_eq!(nodes[0].status().format_level, 1);
    Ok(nodes)
}

async fn grant(node: &Node, key: &str) -> Result {
    let client = node.client();
    let lease = client.lease_grant(Duration::from_secs(3_000_000)).await?.id;
    client.put(key, "leased").lease(lease).await?;
    // The read waits until this member has applied the write.
    client.get(key).await?;
    Ok(())
}

async fn end(mut nodes: Vec<Node>, notes: &Path) -> Result {
    note(&nodes[0].client(), notes).await?;
    nodes.remove(0).shutdown().await?;
    std::process::abort()
}
