//! Opens a [`StoredGroup`] from [`NodeOptions`].

use super::StoredGroup;
use crate::error::Result;
use crate::node::NodeOptions;
use std::time::Duration;

impl NodeOptions {
    /// Returns the [`StoredGroup`] that the options `anchor`, `group_name` and `permit` describe,
    /// with this [`timeout`](StoredGroup::timeout). `None` without an anchor. Without a name, the
    /// call reads it from the store. The group's secret and `anchor_key` open the anchor's data.
    ///
    /// # Errors
    ///
    /// Those of [`StoredGroup::record`]. [`BadOption`](crate::Reason::BadOption) if the address is
    /// wrong, or if the name is not set and the store has the records of several groups, or none.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn stored_group(&self, timeout: Duration) -> Result<Option<StoredGroup>> {
        let open = |name: &str| {
            let mut options = self.clone();
            options.group_name = Some(name.to_owned());
            let Some(store) = options.open_anchor()? else { return Ok(None) };
            let group = StoredGroup::new(store, name).timeout(timeout).with_keys(self.tool_keys()?);
            Ok(Some(self.permit.into_iter().fold(group, StoredGroup::permit)))
        };
        if let Some(name) = &self.group_name {
            return open(name);
        }
        let Some(unnamed) = open("")? else { return Ok(None) };
        let why = "the store does not have exactly one group, so give the name of the service";
        open(&unnamed.recorded_name().await?.ok_or_else(|| self.missing("group_name", why))?)
    }
}
