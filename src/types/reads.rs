//! The options and results of reads.

use super::{KeyValue, Revision};
use serde::{Deserialize, Serialize};

/// The consistency level of a read, which says how fresh its answer must be.
///
/// ```
/// # use quorate::Consistency;
/// assert_eq!(Consistency::default(), Consistency::Linearizable);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Consistency {
    /// The read sees every write that was acknowledged before the read began, whichever member answers. The Raft leader
    /// needs one round trip to a quorum for this, and concurrent reads share that round trip.
    #[default]
    Linearizable,
    /// The contacted member answers from its own applied state, without the leader. The result is consistent, but may
    /// be stale.
    Serializable,
}

/// The order of the entries of a range read.
///
/// Entries that compare equal are sorted by key. [`descending`](crate::client::RangeRead::descending) reverses the
/// whole order, including the order of such equal entries.
///
/// Only ascending order by key is cheap: the member can stop reading once it has `limit` entries. For any other order
/// it reads the whole range for each page.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::SortBy;
///
/// client.put("jobs/a", "old").await?;
/// client.put("jobs/b", "new").await?;
/// let newest = client.range("jobs/".."jobs0").sort(SortBy::ModRevision).descending().limit(1).await?;
/// assert_eq!(newest.entries[0].value, "new");
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SortBy {
    /// By key.
    #[default]
    Key,
    /// By value.
    Value,
    /// By the revision at which the key was created.
    CreateRevision,
    /// By the revision of the last write.
    ModRevision,
    /// By the number of writes since the key was created.
    Version,
}

/// The result of a range read.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// client.put("jobs/1", "").await?;
/// client.put("jobs/2", "").await?;
/// let page = client.range("jobs/".."jobs0").limit(1).with_count().await?;
/// assert_eq!((page.entries.len(), page.more, page.count), (1, true, 2));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The entries, sorted as asked for; empty if only the count was asked for.
    pub entries: Vec<KeyValue>,
    /// Whether more entries match than were returned, because of the limit or
    /// [`is_cut_off`](Self::is_cut_off).
    pub more: bool,
    /// Whether requested entries are missing from the result of [`Op::range`](super::Op::range).
    /// The answer to a transaction is one message, with at most
    /// [`PAGE_BYTES_MAX`](super::limits::PAGE_BYTES_MAX). [`Client::range`](crate::Client::range)
    /// reads any size.
    ///
    /// serde leaves this field out, so that a page that version 0.1.0 has stored can be read.
    #[serde(skip)]
    pub is_cut_off: bool,
    /// The number of keys in the range, whatever the revision filters. After
    /// [`RangeRead::limit`](crate::client::RangeRead::limit) it can be only the number of entries,
    /// and after [`Op::without_count`](super::Op::without_count) it is 0.
    pub count: u64,
    /// The revision of the group at the time of the read. To get all later changes, watch from the next revision. If
    /// the read asked for a past revision `r`, watch from `r.next()` instead.
    pub revision: Revision,
}

impl Page {
    /// Creates a page as a member sends it. The client sets `is_cut_off`, which is not part of the encoding.
    pub(crate) fn new(entries: Vec<KeyValue>, more: bool, count: u64, revision: Revision) -> Self {
        Self { entries, more, is_cut_off: false, count, revision }
    }

    /// Sets `is_cut_off` for a read with this limit, where 0 stands for no limit.
    pub(crate) fn mark_cut_off(&mut self, limit: u32) {
        self.is_cut_off = self.more && self.entries.len() != limit as usize;
    }
}
