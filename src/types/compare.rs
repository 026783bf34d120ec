//! The conditions of a transaction.
//!
//! ```text
//! Compare::mod_revision(keys)   .equals(17)
//!          └ what is compared    └ relation and value: this makes it a Compare
//! ```

use super::{KeyRange, LeaseId, Revision};
use bytes::Bytes;
use std::fmt;

/// A condition of a transaction, on one key or on all keys of a range.
///
/// If a key is missing, its version, revisions and lease count as 0, and every comparison of its *value* is false, even
/// `differs`. Over a range all keys must satisfy the condition. A range that contains no key is treated like one
/// missing key. Only [`count`](Self::count) looks at the range as a whole.
///
/// ```
/// # use quorate::{Compare, KeyRange};
/// let unchanged = Compare::mod_revision("config").equals(17);
/// let free = Compare::absent("owner");
/// let empty = Compare::absent(KeyRange::prefix("jobs/"));
/// # let _ = (unchanged, free, empty);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a comparison does nothing outside a transaction"]
pub struct Compare {
    pub(crate) range: KeyRange,
    pub(crate) relation: Relation,
    pub(crate) operand: Operand,
}

/// How the key's stored attribute must relate to the operand for a [`Compare`] to be true.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Equal,
    NotEqual,
    Less,
    Greater,
}

/// The attribute that a [`Compare`] looks at, with the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operand {
    Value(Bytes),
    CreateRevision(u64),
    ModRevision(u64),
    Version(u64),
    /// The id of the key's lease, where 0 stands for no lease.
    Lease(u64),
    /// The number of keys in the range.
    Count(u64),
}

/// The left side of a comparison: an attribute of a key. Call `equals`, `differs`, `below` or `above` to get a
/// [`Compare`].
///
/// ```
/// # use quorate::Compare;
/// let comparand = Compare::version("config");
/// let compare: Compare = comparand.above(3u64);
/// # let _ = compare;
/// ```
#[must_use = "a comparand needs `equals`, `differs`, `below` or `above`"]
pub struct Comparand<T> {
    range: KeyRange,
    operand: fn(T) -> Operand,
}

impl<T> fmt::Debug for Comparand<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Comparand").field("range", &self.range).finish_non_exhaustive()
    }
}

impl Compare {
    /// True if the key exists, or the range holds at least one key.
    pub fn exists(keys: impl Into<KeyRange>) -> Self {
        Self::version(keys).above(0u64)
    }

    /// True if the key does not exist, or the range holds no key.
    pub fn absent(keys: impl Into<KeyRange>) -> Self {
        Self::create_revision(keys).equals(0)
    }

    /// Compares the value byte by byte.
    pub fn value(keys: impl Into<KeyRange>) -> Comparand<Bytes> {
        Comparand { range: keys.into(), operand: Operand::Value }
    }

    /// Compares the revision at which the key was created, or created again after its last deletion.
    pub fn create_revision(keys: impl Into<KeyRange>) -> Comparand<Revision> {
        Comparand {
            range: keys.into(),
            operand: |revision| Operand::CreateRevision(revision.get()),
        }
    }

    /// Compares the revision of the last write of the key.
    pub fn mod_revision(keys: impl Into<KeyRange>) -> Comparand<Revision> {
        Comparand { range: keys.into(), operand: |revision| Operand::ModRevision(revision.get()) }
    }

    /// Compares the number of writes since the key was created.
    pub fn version(keys: impl Into<KeyRange>) -> Comparand<u64> {
        Comparand { range: keys.into(), operand: Operand::Version }
    }

    /// Compares the lease that the key is attached to; 0 if there is none.
    pub fn lease(keys: impl Into<KeyRange>) -> Comparand<LeaseId> {
        Comparand { range: keys.into(), operand: |lease| Operand::Lease(lease.get()) }
    }

    /// Compares the number of keys in a range. The other comparisons look only at the keys that exist, so they can
    /// neither keep a range below a size nor notice that one of its keys was deleted.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// use quorate::{Compare, KeyRange, Op};
    /// for (name, gets_a_seat) in [("ada", true), ("bob", true), ("cy", false)] {
    ///     let has_room = Compare::count(KeyRange::prefix("seats/")).below(2u64);
    ///     let taken = client.txn().when(has_room).then(Op::put(format!("seats/{name}"), "")).await?;
    ///     assert_eq!(taken.succeeded, gets_a_seat);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// The count is that of the state before the transaction. The caller needs the right to read the whole range.
    ///
    /// # Errors
    ///
    /// The transaction fails, and changes nothing, with
    /// [`TooManyKeysRead`](crate::Reason::TooManyKeysRead) if it can write and examines more than
    /// [`limits::READ_KEYS_MAX`](crate::limits::READ_KEYS_MAX) keys. A comparison with `n` examines
    /// at most `n + 1`.
    pub fn count(keys: impl Into<KeyRange>) -> Comparand<u64> {
        Comparand { range: keys.into(), operand: Operand::Count }
    }
}

impl<T> Comparand<T> {
    /// True if the key's attribute equals `want`.
    pub fn equals(self, want: impl Into<T>) -> Compare {
        self.compare(Relation::Equal, want)
    }

    /// True if the key's attribute differs from `want`.
    pub fn differs(self, want: impl Into<T>) -> Compare {
        self.compare(Relation::NotEqual, want)
    }

    /// True if the key's attribute is smaller than `want`.
    pub fn below(self, want: impl Into<T>) -> Compare {
        self.compare(Relation::Less, want)
    }

    /// True if the key's attribute is larger than `want`.
    pub fn above(self, want: impl Into<T>) -> Compare {
        self.compare(Relation::Greater, want)
    }

    fn compare(self, relation: Relation, want: impl Into<T>) -> Compare {
        Compare { range: self.range, relation, operand: (self.operand)(want.into()) }
    }
}
