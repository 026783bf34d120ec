//! Opens the address in the option `anchor`, with a function of the application.

use super::{NodeOptions, bad_option};
use crate::anchor::keys::KeyOptions;
use crate::anchor::{Anchor, OpenAnchor};
use crate::error::Result;
use crate::wire::{SealingKey, Security};
use std::sync::Arc;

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

    /// The keys of a replica whose options are settled. Fails unless it has one, or has chosen
    /// plain text.
    pub(crate) fn replica_keys(&self) -> Result<KeyOptions> {
        let own = self.read_anchor_key()?;
        let keys = KeyOptions { own, security: self.security(), ..KeyOptions::default() };
        if keys.has_choice() {
            return Ok(keys);
        }
        let [secret, key, plaintext] =
            ["secret", "anchor_key", "plaintext"].map(|field| self.naming.of(field));
        let remedy = match keys.security.is_loopback_only() {
            true => format!(
                "set {secret} to the output of `quorate secret`, or set {plaintext} to true to \
                 store them unencrypted"
            ),
            false => format!(
                "set {key} on all replicas to the same output of `quorate secret`. If the group \
                 has had a secret before its certificates, use that one"
            ),
        };
        Err(bad_option(format!("the anchor gets all values, and no key encrypts them: {remedy}")))
    }

    pub(crate) fn tool_keys(&self) -> Result<KeyOptions> {
        let security = if self.plaintext { Security::Plaintext } else { Security::Loopback };
        #[cfg(feature = "tls")]
        let security = self.secret_tls().map_or(security, Security::Tls);
        security.check()?;
        Ok(KeyOptions { own: self.read_anchor_key()?, security, ..KeyOptions::default() })
    }

    /// Blocks.
    fn read_anchor_key(&self) -> Result<Vec<SealingKey>> {
        #[cfg(feature = "tls")]
        if let Some(key) = &self.anchor_key {
            return crate::wire::read_anchor_key(key.0.as_bytes(), &self.naming.of("anchor_key"));
        } else if let Some(path) = &self.anchor_key_file {
            let origin = format!("the anchor's key in {}", path.display());
            let list = crate::wire::read_secret_file(path)?;
            return crate::wire::read_anchor_key(&list, &origin);
        }
        Ok(Vec::new())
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
