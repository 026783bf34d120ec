//! Makes the data that exists since format level 5: a backup of format 2.

use crate::data::{AFTER, member_of, start_three};
use crate::level;
use quorate::admin::Backup;
use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Leaves the backup of a leader's directory, whose log ends with a write that no follower has.
pub(crate) async fn write(dir: &Path) -> Result<(), Box<dyn Error>> {
    let scratch = dir.join("recovered");
    let mut nodes = start_three(|position| member_of(&scratch, position)).await?;
    for node in &nodes {
        level::risen(node).await;
    }
    let committed = nodes[0].client().put("committed", "by a majority").await?;
    let leads = |node: &quorate::Node| node.status().leader == Some(node.status().id);
    let position = nodes.iter().position(leads).ok_or("no member leads")?;
    let leader = nodes.remove(position);
    for follower in nodes {
        follower.shutdown().await?;
    }
    let client = leader.client();
    let write = client.put(AFTER, "the loss of the majority").timeout(Duration::from_secs(1));
    assert!(write.await.is_err_and(|error| error.may_have_applied()));
    leader.shutdown().await?;

    let mut backup = Vec::new();
    let data = scratch.join((position + 1).to_string());
    Backup::from_folder(data, None, &mut backup).await?;
    fs::write(dir.join("recovered.backup"), backup)?;
    fs::write(dir.join("recovered.json"), serde_json::to_string(&committed)?)?;
    Ok(fs::remove_dir_all(scratch)?)
}
