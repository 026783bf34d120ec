//! The anchors that a released version leaves for later ones, each of a group with one replica.
//!
//! The program that makes the data and the test that opens it share this file.

use super::anchor::{AppendingAnchor, DirectoryAnchor};
use super::data::ADDRESSES;
use super::replica_data::ReplicaNotes;
use quorate::{Autopilot, Client, FencingToken, Node, NodeBuilder, Replica, Result, Revision};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

/// The store of a replica that was shut down.
pub(crate) const CLOSED: &str = "anchor-closed";
/// The store of a replica that was killed.
pub(crate) const CRASHED: &str = "anchor-crashed";
/// The store of a replica with a long permit that was shut down. Its record has notes.
pub(crate) const WITH_NOTES: &str = "anchor-with-notes";
/// The store of a replica that was killed. Most of its data is in the changes after the saved state.
pub(crate) const WITH_CHANGES: &str = "anchor-with-changes";
/// The same, encrypted with [`KEY`].
pub(crate) const SEALED: &str = "anchor-sealed";
/// A group's secret with this text gives the same encryption.
const KEY: &str = "3b8e51c07d9a46f2e1045c7ab9d3f860";
/// The store of a service that has never run. A tool has written [`FIRST_VALUE`] into it.
pub(crate) const CREATED: &str = "anchor-created";
/// A key and its value.
pub(crate) const FIRST_VALUE: (&str, &str) = ("api/limit", "10");
pub(crate) const GROUP_NAME: &str = "anchored";
/// The shortest permit for the default heartbeat, because a recovered group has to wait for its
/// end.
pub(crate) const PERMIT: Duration = Duration::from_secs(6);

/// What a client of the released version has read just before the end of the group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AnchorNotes {
    pub(crate) saved: ReplicaNotes,
    /// The revision of the key `AFTER`, which was written after the last save.
    pub(crate) unsaved: Revision,
    /// This token was also granted after the last save.
    pub(crate) last_token: FencingToken,
}

/// Starts a replica whose anchor and directory are in `store`.
pub(crate) async fn start_anchored(store: &Path, permit: Duration) -> Result<Replica> {
    start_on_anchor(store, permit, Node::builder(store.join("replica")).listen(ADDRESSES[0])).await
}

/// Starts the replica of `builder` on the anchor in `store`.
pub(crate) async fn start_on_anchor(
    store: &Path,
    permit: Duration,
    builder: NodeBuilder,
) -> Result<Replica> {
    let anchor = DirectoryAnchor(store.to_owned());
    let autopilot = match store.file_name().and_then(|name| name.to_str()) {
        Some(WITH_CHANGES) => Autopilot::anchor(AppendingAnchor(anchor)),
        Some(SEALED) => Autopilot::anchor(AppendingAnchor(anchor)).anchor_key(KEY),
        _ => Autopilot::anchor(anchor),
    };
    let autopilot = autopilot.permit(permit);
    let replica = builder.group_name(GROUP_NAME).plaintext().autopilot(autopilot).await?;
    replica.ready().await?;
    Ok(replica)
}

/// Takes a lock, releases it, and returns its token.
pub(crate) async fn next_token(client: &Client) -> Result<FencingToken> {
    let session = client.session(Duration::from_secs(30)).await?;
    let lock = session.lock("fenced").await?;
    let token = lock.token();
    session.close().await?;
    Ok(token)
}
