//! Opens the address in the option `anchor`, with a function of the application.

use super::{NodeOptions, bad_option};
use crate::anchor::{Anchor, OpenAnchor};
use crate::error::Result;
use crate::node::stored_group::StoredGroup;
use std::sync::Arc;
use std::time::Duration;

impl NodeOptions {
    /// Sets the function that opens the option [`anchor`](Self::anchor), normally
    /// `quorate_anchors::open`.
    #[must_use]
    pub fn anchors(mut self, open: OpenAnchor) -> Self {
        self.code.open_anchor = Some(open);
        self
    }

    /// Uses this store in place of the address in [`anchor`](Self::anchor), for example one over
    /// the service's own pool. Like that option, it excludes `solo`, `form` and `join`.
    #[must_use]
    pub fn with_anchor(mut self, anchor: impl Anchor) -> Self {
        self.code.anchor = Some(Arc::new(anchor));
        self
    }

    /// The group that the options `anchor`, `group_name` and `permit` describe, with this
    /// [`timeout`](StoredGroup::timeout). `None` without an anchor. Without a name, the call reads
    /// it from the store.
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
            let options = Self { group_name: Some(name.to_owned()), ..self.clone() };
            let group =
                options.open_anchor()?.map(|it| StoredGroup::new(it, name).timeout(timeout));
            Ok(group.map(|it| self.permit.into_iter().fold(it, StoredGroup::permit)))
        };
        if let Some(name) = &self.group_name {
            return open(name);
        }
        let Some(unnamed) = open("")? else { return Ok(None) };
        let why = "the store does not have exactly one group, so give the name of the service";
        open(&unnamed.recorded_name().await?.ok_or_else(|| self.missing("group_name", why))?)
    }

    pub(crate) fn open_anchor(&self) -> Result<Option<Arc<dyn Anchor>>> {
        if let Some(anchor) = &self.code.anchor {
            return Ok(Some(Arc::clone(anchor)));
        }
        let Some(address) = &self.anchor else { return Ok(None) };
        let option = self.naming.of("anchor");
        let open = self.code.open_anchor.ok_or_else(|| {
            bad_option(format!(
                "{option} is set, but this program has no adapters: add the crate quorate-anchors, \
                 and call `.anchors(quorate_anchors::open)`"
            ))
        })?;
        let opened = open(&address.0, self.name());
        opened.map(Some).map_err(|error| bad_option(format!("{option}: {error}")))
    }

    /// The address of the anchor, unless the application has passed an object in its place.
    pub(crate) fn anchor_address(&self) -> Option<&str> {
        if self.code.anchor.is_some() {
            return None;
        }
        self.anchor.as_ref().map(|address| &*address.0)
    }
}
