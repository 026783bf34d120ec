//! What the Raft leader of a group (cluster) with an anchor (external store) reports about it.

use super::Revision;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The status of a group's [anchor](crate::_docs::anchor), as the Raft leader sees it. Returned by
/// [`Client::anchor_status`](crate::Client::anchor_status). The `Display` form is a sentence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AnchorStatus {
    /// The whole length of a permit.
    pub permit: Duration,
    /// How long the group may go on serving without the store.
    pub permit_left: Duration,
    /// The time since the Raft leader has last found all data in the saved state, apart from
    /// sessions. It is normally below one permit. `None` while the store has no saved state of this
    /// leader.
    pub backup_age: Option<Duration>,
    /// The latest recovery that may have lost writes.
    pub lost: Option<LostWrites>,
    /// Why the Raft leader's latest use of the anchor has failed, with the next step.
    pub error: Option<String>,
    /// The field is never serialized, so it is `None` in a status that serde has read.
    #[serde(skip)]
    pub usage: Option<AnchorUsage>,
    /// The [`location_checksum`] of the store's address, as the answering member has it.
    #[serde(skip)]
    pub(crate) location: Option<u32>,
}

impl AnchorStatus {
    /// Whether `address` names another server or database than the option `anchor` of the member
    /// that the client has asked. Credentials and parameters do not count, and names are not
    /// resolved. `false` if that is unknown: the member has got its anchor as an object, or one
    /// of the addresses names no server or namespace.
    #[must_use]
    pub fn has_other_address(&self, address: &str) -> bool {
        self.location.zip(location_checksum(address)).is_some_and(|(own, given)| own != given)
    }
}

/// The timeline of a store that can fail over, as in PostgreSQL: one branch of its history. A
/// failover may lose the latest writes, and the old primary may stay writable.
/// [`Anchor::timeline`](crate::anchor::Anchor::timeline) returns it.
#[cfg(feature = "node")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreTimeline {
    /// Equal on a primary and its standbys, and different in a store that was filled from a dump.
    pub system: u64,
    /// Rises with each promotion of a standby, and not with a restart.
    pub number: u32,
}

/// The checksum of the part of an anchor's address that says where the store is. Clients get it,
/// so it must not depend on a password. `None` if that part is not clear.
pub(crate) fn location_checksum(address: &str) -> Option<u32> {
    let address = address.trim();
    let location = match address.split_once(':').filter(|(scheme, _)| !scheme.contains('=')) {
        // `kubernetes:billing` has no namespace, so it names another store in each namespace.
        Some((_, name)) if !name.contains('/') => return None,
        Some((_, url)) => {
            let (path, parameters) = url.split_once('?').unwrap_or((url, ""));
            let path = path.rsplit('@').next().filter(|_| !parameters.contains('@'))?;
            path.trim_start_matches('/').to_owned()
        }
        None => {
            let value = |name| address.split_whitespace().find_map(|it| it.strip_prefix(name));
            let port = value("port=").map(|port| format!(":{port}")).unwrap_or_default();
            format!("{}{port}/{}", value("host=")?, value("dbname=").unwrap_or_default())
        }
    };
    // PostgreSQL's default port may be left out, and the loopback address has two spellings.
    let location = location.to_lowercase().replace(":5432/", "/").replace("localhost", "127.0.0.1");
    (!location.contains('=')).then(|| crc32c::crc32c(location.as_bytes()))
}

/// The space that a group needs in its anchor. The `Display` form is a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AnchorUsage {
    /// The size of the data without what [gives way](crate::_docs::anchor#the-size-of-the-saved-state).
    /// The count ends at four times the limit.
    pub bytes: u64,
    /// The limit of the store.
    pub bytes_max: u64,
    /// The prefixes whose keys take the most bytes, the largest first. The leases themselves
    /// count as [`LEASES`](Self::LEASES).
    pub largest: Vec<(String, u64)>,
}

impl AnchorUsage {
    /// The name in [`largest`](Self::largest) for the leases that are not sessions, without their keys.
    pub const LEASES: &str = "(leases)";

    /// Whether the data can be saved.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.bytes <= self.bytes_max
    }

    /// The message for data that does not fit. Any user can get it, so it names no key.
    #[cfg(feature = "node")]
    pub(crate) fn excess(&self) -> String {
        format!(
            "the data takes at least {} KiB, and the anchor keeps {} KiB: delete keys, or use \
             volumes. `quorate status` names what takes the room",
            self.bytes.div_ceil(1024),
            self.bytes_max / 1024
        )
    }
}

impl fmt::Display for AnchorUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let used = self.bytes.div_ceil(1024);
        write!(f, "the data takes {used} of the anchor's {} KiB", self.bytes_max / 1024)?;
        self.largest.iter().enumerate().try_for_each(|(at, (prefix, bytes))| {
            let before = if at == 0 { ", most of it in" } else { "," };
            let size = bytes.div_ceil(1024);
            if prefix == Self::LEASES {
                return write!(f, "{before} leases ({size} KiB, see `quorate leases`)");
            }
            write!(f, "{before} {prefix:?} ({size} KiB)")
        })
    }
}

/// The range of revisions that a recovery of the group has skipped. Any write with such a revision is lost. None of
/// them has returned `Ok`, unless it was [unsaved](crate::Client::unsaved), or the store has lost it or an operator has
/// replaced it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LostWrites {
    /// The last revision that was kept; 0 if no data was left.
    pub after: Revision,
    /// The revision at which the group went on.
    pub before: Revision,
}

impl fmt::Display for AnchorStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left = self.permit_left.as_secs();
        write!(f, "the anchor's permit has {left} of {} s left, ", self.permit.as_secs())?;
        match self.backup_age {
            Some(age) => write!(f, "and its saved state is {} s old", age.as_secs())?,
            None => f.write_str("and the store has no saved state of this leader")?,
        }
        self.usage.iter().try_for_each(|usage| write!(f, "; {usage}"))?;
        self.error.iter().try_for_each(|error| write!(f, "; {error}"))
    }
}

impl fmt::Display for LostWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after, before } = self;
        write!(
            f,
            "a recovery has lost any unsaved writes between the revisions {after} and {before}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::location_checksum;

    #[test]
    fn the_location_of_a_store_does_not_depend_on_credentials_or_parameters() {
        let own = location_checksum("postgres://db:5432/shop").unwrap();
        for same in [
            "postgresql://user:pass@word@DB:5432/shop?sslmode=require",
            " postgres://db:5432/shop\r\n",
            "password=a:b dbname=shop host=db port=5432",
            "postgres://db/shop",
        ] {
            assert_eq!(location_checksum(same), Some(own), "{same}");
        }
        assert_eq!(location_checksum("host=localhost"), location_checksum("host=127.0.0.1"));
        for other in
            ["postgres://db:5433/shop", "postgres://db:5432/test", "host=db", "kubernetes:a/b"]
        {
            assert_ne!(location_checksum(other).unwrap(), own, "{other}");
        }
        for unclear in [
            "postgres://user:pass?word@db/shop",
            "sql://db;password=a",
            "password=a",
            "kubernetes:b",
        ] {
            assert_eq!(location_checksum(unclear), None, "{unclear}");
        }
    }
}
