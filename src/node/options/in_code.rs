//! The options that only a program can set, because no variable or file can express them.

use crate::anchor::{Anchor, OpenAnchor};
use crate::member::bootstrap::FirstRevision;
use crate::raft::config::Retention;
use crate::raft::group_level::LevelOption;
use crate::wire::Security;
use futures::future::BoxFuture;
use std::fmt;
use std::sync::Arc;

/// Returns the addresses of all replicas.
pub(crate) type ListFunction =
    dyn Fn() -> BoxFuture<'static, Result<Vec<String>, String>> + Send + Sync;

#[derive(Clone, Default)]
pub(crate) struct CodeOptions {
    /// Opens the address in the option `anchor`.
    pub(crate) open_anchor: Option<OpenAnchor>,
    /// Takes the place of the option `anchor`.
    pub(crate) anchor: Option<Arc<dyn Anchor>>,
    /// Takes the place of the option `peers`.
    pub(crate) list_peers: Option<Arc<ListFunction>>,
    /// The TLS settings, from `NodeBuilder::tls` or from the options that name a secret or files.
    pub(crate) encryption: Security,
    /// The name that the program has given to its `App`.
    pub(crate) service: Option<String>,
    pub(crate) first_revision: FirstRevision,
    pub(crate) grows_as_etcd: bool,
    /// The option `snapshot_every` overrides a part of this.
    pub(crate) retention: Retention,
    /// The option `hold_format_level` overrides a part of this.
    pub(crate) level: LevelOption,
}

/// Leaves the anchor out, because the application's own adapter may show a password.
impl fmt::Debug for CodeOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CodeOptions")
            .field("encryption", &self.encryption)
            .field("first_revision", &self.first_revision)
            .finish_non_exhaustive()
    }
}

impl Eq for CodeOptions {}

/// Always equal, because functions cannot be compared.
impl PartialEq for CodeOptions {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
