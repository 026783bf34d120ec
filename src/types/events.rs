//! Keys with their values, as reads return them, and changes, as watches deliver them.

use super::{LeaseId, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::SystemTime;

/// A key with its value and the metadata that the group keeps about it.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// client.put("greeting", "hello").await?;
/// client.put("greeting", "goodbye").await?;
/// let kv = client.get("greeting").await?.expect("it is there");
/// assert_eq!((kv.version, kv.lease), (2, None));
/// assert!(kv.create_revision < kv.mod_revision);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value; empty if only keys were asked for.
    pub value: Bytes,
    /// The revision at which the key was created, or created again after its last deletion.
    pub create_revision: Revision,
    /// The revision of the last write of the key.
    pub mod_revision: Revision,
    /// The number of writes since the key was created. A new key has version 1.
    pub version: u64,
    /// The lease that the key is attached to. The key is deleted when the lease ends.
    pub lease: Option<LeaseId>,
    /// The [deadline](super::Expiry) of the key. A key has a lease or a deadline, never both.
    ///
    /// serde leaves this field out, so that an entry that an earlier version has stored can be read.
    #[serde(skip)]
    pub expires_at: Option<SystemTime>,
}

/// A change of one key.
///
/// ```
/// # use quorate::Event;
/// fn describe(event: &Event) -> String {
///     match event {
///         Event::Put { kv, prev: None } => format!("{:?} appeared", kv.key),
///         Event::Put { kv, prev: Some(_) } => format!("{:?} changed", kv.key),
///         Event::Delete { key, .. } => format!("{key:?} is gone"),
///         _ => String::new(),
///     }
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Event {
    /// The key was written.
    Put {
        /// The key with its value and metadata after the write.
        kv: KeyValue,
        /// The key with its previous value, if the key existed and the watch asked for previous values.
        prev: Option<KeyValue>,
    },
    /// The key was deleted, by a request, at its deadline, or because its lease ended.
    Delete {
        /// The key.
        key: Bytes,
        /// The revision of the deletion.
        revision: Revision,
        /// The key with its last value, if the watch asked for previous values.
        prev: Option<KeyValue>,
    },
}

impl Event {
    /// The key that changed.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { kv, .. } => &kv.key,
            Self::Delete { key, .. } => key,
        }
    }

    /// The revision of the change.
    #[must_use]
    pub fn revision(&self) -> Revision {
        match self {
            Self::Put { kv, .. } => kv.mod_revision,
            Self::Delete { revision, .. } => *revision,
        }
    }
}

/// All events of one revision. A watch delivers the events of a transaction together.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::{KeyRange, Op};
///
/// let mut watch = client.watch(KeyRange::all()).await?;
/// client.txn().then(Op::put("a", "1")).then(Op::put("b", "2")).await?;
/// let changes = watch.recv().await?;
/// assert_eq!(changes.events.len(), 2);
/// assert!(changes.events.iter().all(|event| event.revision() == changes.revision));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Changes {
    /// The revision of all these events.
    pub revision: Revision,
    /// The events, in the order of the operations in the transaction. A key occurs at most once.
    pub events: Vec<Event>,
}
