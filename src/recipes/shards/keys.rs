//! The stored form of a set of shards. All values are JSON.
//!
//! | key below `quorate/shards/<name>/` | value | lease |
//! |---|---|---|
//! | `plan/process/<suffix>` | a [`ProcessValue`]. The key's create revision is the id of the process | the process's |
//! | `plan/shards` | the plan: which process should own which shards | none |
//! | `owner/<index>/<suffix>` | the name of the owner. The key's create revision is the fencing token | the owner's |
//! | `owner/count` | the number of shards, which never changes | none |
//!
//! The processes follow `plan/`, and the clients that route follow `owner/`. So each needs one watch for a consistent copy.

use crate::types::recipe_prefix;
use serde::{Deserialize, Serialize};

/// The key with the number of shards, below [`ShardKeys::owners`].
pub(super) const COUNT: &str = "count";

#[derive(Clone, Debug)]
pub(super) struct ShardKeys {
    pub(super) all: String,
    /// The prefix of `processes` and `plan`.
    pub(super) planning: String,
    pub(super) processes: String,
    pub(super) plan: String,
    pub(super) owners: String,
    pub(super) count: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ProcessValue {
    pub(super) name: String,
    pub(super) weight: u32,
}

impl ShardKeys {
    pub(super) fn new(name: &str) -> Self {
        let all = recipe_prefix("shards", name);
        Self {
            planning: format!("{all}plan/"),
            processes: format!("{all}plan/process/"),
            plan: format!("{all}plan/shards"),
            owners: format!("{all}owner/"),
            count: format!("{all}owner/{COUNT}"),
            all,
        }
    }
}

/// The prefix of a shard's owner key, below [`ShardKeys::owners`].
pub(super) fn owner_prefix(index: u32) -> String {
    format!("{index:05}/")
}

/// The shard that `key` belongs to: its CRC-32C modulo `count`, or 0 if `count` is 0. This never changes, so programs in
/// other languages can compute it too.
///
/// ```
/// assert_eq!(quorate::recipes::shards::shard_of("123456789", 256), 0xe306_9283 % 256);
/// ```
#[must_use]
pub fn shard_of(key: impl AsRef<[u8]>, count: u32) -> u32 {
    crc32c::crc32c(key.as_ref()) % count.max(1)
}
