//! The summary of a backup, and the result of restoring a backup.

use super::Revision;

/// A summary of a backup, returned by [`Node::backup`](crate::Node::backup) and
/// [`Backup::inspect`](crate::admin::Backup::inspect).
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).group_name("jobs").solo().await?;
/// let mut bytes = Vec::new();
/// let info = node.backup(&mut bytes).await?;
/// assert_eq!((info.group_name.as_str(), info.group), ("jobs", node.status().group));
/// assert_eq!(info.bytes, bytes.len() as u64);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The name of the group from which the backup was taken.
    pub group_name: String,
    /// The id of that group.
    pub group: u128,
    /// The revision of the member's state that the backup contains.
    pub revision: Revision,
    /// Equal to `revision`, because a backup has no history. In a file of a release up to 0.2.0: the oldest
    /// revision of its history, or 0 if that was never compacted.
    pub compact_revision: Revision,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The length of the backup in bytes.
    pub bytes: u64,
    /// The hash of the backup's content. All members give the same one at the same log index.
    pub state_hash: u128,
}

/// The result of [`Backup::restore`](crate::admin::Backup::restore).
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path().join("old")).solo().await?;
/// # let (path, data) = (dir.path().join("backup"), dir.path().join("new"));
/// # let mut bytes = Vec::new();
/// # node.backup(&mut bytes).await?;
/// # std::fs::write(&path, bytes)?;
/// let restored = quorate::admin::Backup::restore(path, data).await?;
/// println!("must be the same on all founders: {:032x}", restored.state_hash);
/// # Ok(()) }
/// ```
#[cfg(feature = "node")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The summary of the backup that was restored.
    pub backup: BackupInfo,
    /// The hash of the restored state, before the founders give it its first revision.
    pub state_hash: u128,
}
