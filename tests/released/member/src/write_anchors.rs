//! Makes the data that exists since format level 4: the records and backups of anchors.
//!
//! Passwords and tokens need a build with `--features quorate/auth`.

use crate::anchor_data::{AnchorNotes, CLOSED, CRASHED, next_token, start_anchored};
use crate::data::AFTER;
use crate::write_replicas::fill;
use quorate::Replica;
use std::error::Error;
use std::path::Path;
use std::time::Duration;
use std::{fs, slice};

/// Leaves an anchor that was closed, and the anchor and the folder of a replica that was killed.
pub(crate) async fn write(folder: &Path) -> Result<(), Box<dyn Error>> {
    let closed = folder.join(CLOSED);
    start_filled(&closed).await?.shutdown().await?;
    fs::remove_dir_all(closed.join("replica"))?;

    let _replica = start_filled(&folder.join(CRASHED)).await?;
    std::process::abort()
}

/// Starts a replica, and gives it saved data and one unsaved write.
async fn start_filled(store: &Path) -> Result<Replica, Box<dyn Error>> {
    fs::create_dir(store)?;
    let replica = start_anchored(store).await?;
    let client = replica.client();
    let saved = fill(slice::from_ref(&replica), Duration::ZERO).await?;
    client.saved(client.status().await?.revision).await?;
    let unsaved = client.put(AFTER, "the last save").await?;
    let notes = AnchorNotes { saved, unsaved, last_token: next_token(&client).await? };
    fs::write(store.join("notes.json"), serde_json::to_string(&notes)?)?;
    Ok(replica)
}
