//! Makes the data that exists since format level 4: the records and backups of anchors.
//!
//! Passwords and tokens need a build with `--features quorate/auth`.

use crate::anchor_data::{
    AnchorNotes, CLOSED, CRASHED, PERMIT, WITH_NOTES, next_token, start_anchored,
};
use crate::data::AFTER;
use crate::write_replicas::fill;
use quorate::Replica;
use std::error::Error;
use std::path::Path;
use std::time::Duration;
use std::{fs, slice};

/// The leader renews a permit above 30 s as often as one of 30 s, and notes that in the record.
const LONG_PERMIT: Duration = Duration::from_secs(36);

/// Leaves an anchor that was closed, and the anchor and the folder of a replica that was killed.
pub(crate) async fn write(folder: &Path) -> Result<(), Box<dyn Error>> {
    let closed = folder.join(CLOSED);
    start_filled(&closed, PERMIT).await?.shutdown().await?;
    fs::remove_dir_all(closed.join("replica"))?;

    if cfg!(feature = "since-0-1-4") {
        let store = folder.join(WITH_NOTES);
        start_filled(&store, LONG_PERMIT).await?.shutdown().await?;
        fs::remove_dir_all(store.join("replica"))?;
    }

    let _replica = start_filled(&folder.join(CRASHED), PERMIT).await?;
    std::process::abort()
}

/// Starts a replica, and gives it saved data and one unsaved write.
async fn start_filled(store: &Path, permit: Duration) -> Result<Replica, Box<dyn Error>> {
    fs::create_dir(store)?;
    let replica = start_anchored(store, permit).await?;
    let client = replica.client();
    let saved = fill(slice::from_ref(&replica), Duration::ZERO).await?;
    client.saved(client.status().await?.revision).await?;
    let unsaved = client.put(AFTER, "the last save").await?;
    let notes = AnchorNotes { saved, unsaved, last_token: next_token(&client).await? };
    fs::write(store.join("notes.json"), serde_json::to_string(&notes)?)?;
    Ok(replica)
}
