//! A generator of unique ids: numbers that no other process gets, without a write to the group for
//! each.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(dir.path()).solo().await?;
//! # let client = node.client();
//! let orders = client.ids("orders");
//! let first = orders.next().await?; // one write reserves 1,024 ids
//! let second = orders.next().await?; // from memory
//! assert!(0 < first && first < second);
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! - No id is given twice in a group, under any name. That also holds after a restore or recovery, under the same
//!   [conditions](crate::_docs::backup) as for fencing tokens. It needs no fencing, no session and no clock.
//! - Ids have gaps, and are not in the order of time. They rise only for calls on one [`Ids`] that never overlap.
//! - An id is a positive `i64`. It can exceed 2⁵³, so send it to JavaScript as text.
//!
//! A write of `quorate/ids/<name>/reserved` at revision R reserves the ids from R × 1,024 on.

use crate::client::Client;
use crate::error::{Reason, Result};
use crate::types::recipe_prefix;
use crate::util::poison::IgnorePoison;
use std::ops::Range;
use std::sync::{Arc, Mutex};

/// The ids that one write reserves. All versions must use the same number, or their blocks would overlap.
const BLOCK: i64 = 1024;

/// A generator of ids that are unique among all processes. Made by [`Client::ids`]. The
/// [module](self) has a program.
#[derive(Clone, Debug)]
pub struct Ids {
    client: Client,
    key: String,
    reserved: Arc<Mutex<Range<i64>>>,
}

/// # Recipe: unique ids
impl Client {
    /// Returns a generator of [unique ids](crate::recipes::ids). Make it once in a process: its clones share the
    /// reserved ids. `name` selects the [permission](crate::auth::Permission::ids) that the caller needs.
    #[must_use]
    pub fn ids(&self, name: impl AsRef<str>) -> Ids {
        let key = recipe_prefix("ids", name.as_ref()) + "reserved";
        Ids { client: self.clone(), key, reserved: Arc::default() }
    }
}

impl Ids {
    /// Returns a new id.
    ///
    /// # Errors
    ///
    /// - The errors of [`Client::put`], if the reserved ids are used up. It is always safe to call again.
    /// - [`ValueRefused`](Reason::ValueRefused) if the group's revision has reached 2⁵³.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future can leave a gap.
    pub async fn next(&self) -> Result<i64> {
        // A forked child has a copy of its parent's reserved ids, and must not use them.
        self.client.ended().map_or(Ok(()), Err)?;
        if let Some(id) = self.reserved.lock().ignore_poison().next() {
            return Ok(id);
        }
        // Revisions rise also after a loss of this write, so it need not be saved.
        let revision = self.client.for_sessions().put(&self.key, "").await?;
        let end = i64::try_from(revision.next().get()).ok().and_then(|it| it.checked_mul(BLOCK));
        let end = end.ok_or_else(|| Reason::ValueRefused {
            detail: format!("the revision {revision} is too high for ids of 63 bits: export the keys into a new group"),
        })?;
        let first = end - BLOCK;
        *self.reserved.lock().ignore_poison() = first + 1..end;
        Ok(first)
    }
}
