//! Makes the data that exists since format level 4: the records and backups of anchors.
//!
//! Passwords and tokens need a build with `--features quorate/auth`.

use crate::anchor::DirectoryAnchor;
use crate::anchor_data::{
    AnchorNotes, CLOSED, CRASHED, CREATED, FIRST_VALUE, GROUP_NAME, PERMIT, WITH_NOTES, next_token,
    start_anchored,
};
use crate::data::AFTER;
use crate::write_replicas::fill;
use quorate::Replica;
use quorate::admin::StoredGroup;
use std::error::Error;
use std::path::Path;
use std::time::Duration;
use std::{fs, slice};

/// The leader renews a permit above 30 s as often as one of 30 s, and notes that in the record.
const LONG_PERMIT: Duration = Duration::from_secs(36);

/// Leaves anchors that were closed, and the anchor and the directory of a replica that was killed.
pub(crate) async fn write(dir: &Path) -> Result<(), Box<dyn Error>> {
    let closed = dir.join(CLOSED);
    start_filled(&closed, PERMIT).await?.shutdown().await?;
    fs::remove_dir_all(closed.join("replica"))?;

    let with_notes = dir.join(WITH_NOTES);
    start_filled(&with_notes, LONG_PERMIT).await?.shutdown().await?;
    fs::remove_dir_all(with_notes.join("replica"))?;

    create(&dir.join(CREATED)).await?;

    write_killed(&dir.join(CRASHED)).await
}

/// Leaves the anchor and the directory of a replica that was killed. The name of `store` selects
/// the kind of anchor.
pub(crate) async fn write_killed(store: &Path) -> Result<(), Box<dyn Error>> {
    let _replica = start_filled(store, PERMIT).await?;
    std::process::abort()
}

/// Makes the calls of `quorate config set --create`, and notes the revision of the write.
async fn create(store: &Path) -> Result<(), Box<dyn Error>> {
    let scratch = store.join("draft");
    fs::create_dir_all(&scratch)?;
    let group =
        StoredGroup::new(DirectoryAnchor(store.to_owned()), GROUP_NAME).plaintext().permit(PERMIT);
    let draft = group.take_over(false).await?.draft(None, &scratch).await?;
    let (key, value) = FIRST_VALUE;
    let written = draft.node().client().put(key, value).await?;
    draft.commit().await?;
    fs::write(store.join("notes.json"), serde_json::to_string(&written)?)?;
    Ok(fs::remove_dir_all(scratch)?)
}

/// Starts a replica, and gives it saved data and one unsaved write.
async fn start_filled(store: &Path, permit: Duration) -> Result<Replica, Box<dyn Error>> {
    fs::create_dir(store)?;
    let replica = start_anchored(store, permit).await?;
    let client = replica.client();
    let saved = fill(slice::from_ref(&replica), Duration::ZERO).await?;
    client.saved(client.status().await?.revision).await?;
    let unsaved = client.unsaved().put(AFTER, "the last save").await?;
    let notes = AnchorNotes { saved, unsaved, last_token: next_token(&client).await? };
    fs::write(store.join("notes.json"), serde_json::to_string(&notes)?)?;
    Ok(replica)
}
