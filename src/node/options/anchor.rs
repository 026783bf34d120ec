//! Opens the address in the option `anchor`, with a function of the application.

use super::{NodeOptions, bad_option};
use crate::anchor::{Anchor, OpenAnchor};
use crate::error::Result;
use std::sync::Arc;

impl NodeOptions {
    /// Sets the function that opens the option [`anchor`](Self::anchor), normally
    /// `quorate_anchors::open`.
    #[must_use]
    pub fn anchors(mut self, open: OpenAnchor) -> Self {
        self.opener.0 = Some(open);
        self
    }

    pub(super) fn open_anchor(&self) -> Result<Option<Arc<dyn Anchor>>> {
        let Some(address) = &self.anchor else { return Ok(None) };
        let option = self.naming.of("anchor");
        let open = self.opener.0.ok_or_else(|| {
            bad_option(format!(
                "{option} is set, but this program has no adapters: add the crate quorate-anchors, \
                 and call `.anchors(quorate_anchors::open)`"
            ))
        })?;
        let opened = open(&address.0, self.group_name.as_deref().unwrap_or_default());
        opened.map(Some).map_err(|error| bad_option(format!("{option}: {error}")))
    }
}
