//! Tells any client which process owns which shard: a live copy for routing, and a single read for operators.

use super::keys::{COUNT, ProcessValue, ShardKeys, owner_prefix, shard_of};
use crate::client::Client;
use crate::client::operator::Admin;
use crate::error::{Error, Result};
use crate::recipes::mirror::Mirror;
use crate::recipes::support::range_mirror::{from_json, number_after};
use crate::types::{FencingToken, KeyRange, LeaseId};
use serde::Deserialize;
use std::collections::BTreeMap;

/// An in-memory routing table that tells which process owns each shard of a set. Made by [`Client::shard_owners`]. The
/// [module](super) has a program.
///
/// The copy can be stale, so a process has to refuse requests for a shard that it does not own. Clones share one watch.
#[derive(Clone, Debug)]
pub struct ShardOwners {
    mirror: Mirror<OwnerValue>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum OwnerValue {
    Count(u32),
    Name(String),
}

/// The processes of a set of shards and what each owns, read at one revision. Returned by
/// [`Admin::shard_status`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardStatus {
    /// The number of shards. Those that no process lists have no owner.
    pub count: u32,
    /// The processes, by name.
    pub processes: Vec<ShardProcess>,
}

/// A process and the shards that it owns, in a [`ShardStatus`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardProcess {
    /// The name that it has given.
    pub name: String,
    /// The lease of its session, for [`Client::force_out`].
    pub lease: Option<LeaseId>,
    /// Its weight, or 0 while it drains.
    pub weight: u32,
    /// The shards that it owns, with their tokens.
    pub shards: BTreeMap<u32, FencingToken>,
}

/// # Recipe: shards
impl Client {
    /// Opens an in-memory routing table that tells which process owns each of the [shards](crate::recipes::shards) with
    /// this name. The shards need not exist yet.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn shard_owners(&self, name: impl AsRef<str>) -> Result<ShardOwners> {
        Ok(ShardOwners { mirror: self.mirror(ShardKeys::new(name.as_ref()).owners).await? })
    }
}

/// # Shards
impl Admin<'_> {
    /// Reads the processes and owners of the shards with this name. Returns `None` if no process has ever used the name.
    ///
    /// # Errors
    ///
    /// The error of the group, or [`WrongType`](crate::Reason::WrongType) if another program has overwritten a key.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn shard_status(self, name: impl AsRef<str>) -> Result<Option<ShardStatus>> {
        let keys = ShardKeys::new(name.as_ref());
        let (entries, _) = self.client.range(KeyRange::prefix(&keys.all)).read_all().await?;
        let (mut count, mut found) = (None, BTreeMap::<_, (u32, BTreeMap<_, _>)>::new());
        for kv in &entries {
            if kv.key == keys.count {
                count = Some(from_json(kv)?);
            } else if let Some(index) = number_after(&keys.owners, &kv.key) {
                let (_, shards) = found.entry((from_json(kv)?, kv.lease)).or_default();
                shards.insert(index, kv.create_revision.get().into());
            } else if kv.key.starts_with(keys.processes.as_bytes()) {
                let ProcessValue { name, weight } = from_json(kv)?;
                found.entry((name, kv.lease)).or_default().0 = weight;
            }
        }
        let process =
            |((name, lease), (weight, shards))| ShardProcess { name, lease, weight, shards };
        Ok(count.map(|count| ShardStatus {
            count,
            processes: found.into_iter().map(process).collect(),
        }))
    }
}

impl ShardOwners {
    /// The number of shards, or `None` before the first process has joined.
    #[must_use]
    pub fn count(&self) -> Option<u32> {
        match *self.mirror.get(COUNT).ok()?? {
            OwnerValue::Count(count) => Some(count),
            OwnerValue::Name(_) => None,
        }
    }

    /// The name of the process that owns this shard, or `None` while the shard has no owner.
    #[must_use]
    pub fn owner(&self, index: u32) -> Option<String> {
        let (prefix, all) = (owner_prefix(index), self.mirror.snapshot());
        let (key, value) = all.range(prefix.as_str()..).next()?;
        match &**value {
            OwnerValue::Name(name) if key.starts_with(&prefix) => Some(name.clone()),
            _ => None,
        }
    }

    /// The name of the process that owns [the shard of](shard_of) `key`.
    #[must_use]
    pub fn owner_of(&self, key: impl AsRef<[u8]>) -> Option<String> {
        self.owner(shard_of(key, self.count()?))
    }

    /// Whether the copy may be outdated, as for [`Mirror::is_stale`].
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.mirror.is_stale()
    }

    /// Why the copy gets no more updates, as for [`Mirror::ended`].
    #[must_use]
    pub fn ended(&self) -> Option<Error> {
        self.mirror.ended()
    }

    /// Waits until an owner has changed since the last call on this clone.
    ///
    /// # Errors
    ///
    /// As for [`Mirror::changed`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no change.
    pub async fn changed(&mut self) -> Result<()> {
        self.mirror.changed().await
    }
}
