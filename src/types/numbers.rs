//! Revisions, ids and fencing tokens. Each is a type of its own, so that they cannot be confused.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(u64);

        impl $name {
            /// Returns the wrapped `u64`.
            #[must_use]
            pub const fn get(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<u64> for $name {
            fn from(number: u64) -> Self {
                Self(number)
            }
        }
    };
}

number! {
    /// A point in the history of the group. A new group begins at the wall clock, in microseconds
    /// since 1970, and each write that changes a key increments the revision.
    ///
    /// ```
    /// # use quorate::Revision;
    /// let read_at = Revision::from(7);
    /// assert_eq!(read_at.next().get(), 8); // where to watch from after a read at 7
    /// ```
    #[derive(Default)]
    Revision
}
number! {
    /// The id of a member. It is not used again after the member was removed.
    ///
    /// ```
    /// # use quorate::NodeId;
    /// assert_eq!(NodeId::from(3).to_string(), "3");
    /// ```
    NodeId
}
number! {
    /// The id of a lease. The client chooses the id, unless the application passes an id when it requests the lease.
    ///
    /// ```
    /// # use quorate::LeaseId;
    /// assert!(LeaseId::from(1) < LeaseId::from(2));
    /// ```
    LeaseId
}
number! {
    /// A number that grows with every new holder of a lock, or leader of an election. Send it to the resource that the
    /// lock protects, and let the resource refuse a token that is smaller than the largest it has seen.
    ///
    /// ```
    /// # use quorate::FencingToken;
    /// let (stale, current) = (FencingToken::from(41), FencingToken::from(44));
    /// assert!(stale < current);
    /// ```
    FencingToken
}

/// For a column of the SQL type `bigint`. The tokens of a group have about 51 bits.
impl TryFrom<FencingToken> for i64 {
    type Error = std::num::TryFromIntError;

    fn try_from(token: FencingToken) -> Result<Self, Self::Error> {
        token.get().try_into()
    }
}

/// Reads the decimal number that `Display` writes, as from an ETag.
impl std::str::FromStr for Revision {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse::<u64>().map(Self::from)
    }
}

impl Revision {
    /// The revision of an empty group.
    pub(crate) const FIRST: Self = Self(1);

    /// The revision after this one. To see all changes after a read at `self`, start a watch at the returned revision.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
