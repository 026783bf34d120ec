//! Turns [`NodeOptions`] into a builder, or a running node.

use super::NodeOptions;
use crate::error::{Error, Reason, Result};
use crate::node::{Node, NodeBuilder};

impl NodeOptions {
    /// Returns a builder with all options applied except `solo`, `form`, `join`, and those of
    /// [`Autopilot`](crate::Autopilot). Use it if the program itself decides how to start the node.
    ///
    /// # Errors
    ///
    /// [`Reason::BadOption`] if a value is not valid, two options exclude each other, or `data_dir` or one of the three
    /// TLS files is not set. Also if a path or a name contains a comment or an unexpanded variable, such as
    /// `$HOME/data`, unless the folder already holds a member. Also if an option of replicas is set without `peers`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// let mut options = quorate::NodeOptions::default();
    /// options.data_dir = Some(folder.path().into());
    /// let node = options.builder()?.group_name("jobs").solo().await?;
    /// # node.shutdown().await?;
    /// # Ok(()) }
    /// ```
    pub fn builder(&self) -> Result<NodeBuilder> {
        self.check()?;
        self.check_peers()?;
        self.check_leftovers()?;
        let data_dir = self.data_dir.as_ref();
        let data_dir =
            data_dir.ok_or_else(|| self.missing("data_dir", "a member needs a folder"))?;
        let builder = Node::builder(data_dir)
            .with(self.log_dir.as_ref(), NodeBuilder::log_dir)
            .with(self.listen.as_ref(), NodeBuilder::listen)
            .with(self.advertise.as_ref(), NodeBuilder::advertise)
            .with(self.group_name.as_ref(), NodeBuilder::group_name)
            .with(self.display_name.as_ref(), NodeBuilder::display_name)
            .client_addresses(&self.client_addresses)
            .with_if(self.plaintext, NodeBuilder::plaintext)
            .with(self.read_policy()?, NodeBuilder::initial_policy)
            .with_if(self.require_auth, NodeBuilder::require_auth)
            .with(self.heartbeat, NodeBuilder::heartbeat)
            .with(self.patience, NodeBuilder::patience)
            .with(self.slow_request, NodeBuilder::slow_request)
            .with(self.quota, NodeBuilder::quota)
            .with(self.map_size, NodeBuilder::map_size)
            .with(self.snapshot_every, NodeBuilder::snapshot_every)
            .with(self.snapshot_rate, NodeBuilder::snapshot_rate)
            .with(self.max_client_connections, NodeBuilder::max_client_connections)
            .with(self.keep_history, NodeBuilder::keep_history)
            .with(self.keep_revisions, NodeBuilder::keep_revisions)
            .with_if(self.keep_all_history, NodeBuilder::keep_all_history)
            .with_if(self.revisions_from_clock, NodeBuilder::revisions_from_clock)
            .with_if(self.hold_format_level, NodeBuilder::hold_format_level);
        #[cfg(feature = "tls")]
        let builder = builder.with(self.tls()?, NodeBuilder::tls);
        Ok(NodeBuilder { prefers_clock: self.prefers_clock, ..builder })
    }

    /// Starts the member with [`NodeBuilder::form`], [`NodeBuilder::join`] or [`NodeBuilder::solo`], whichever is set.
    ///
    /// # Errors
    ///
    /// - [`Reason::BadOption`] as for [`builder`](Self::builder). Also if none of `form`, `join` and `solo` is set.
    ///   `solo` is not the default, because a member whose option was forgotten would then found a group of its own.
    ///   With `peers`, call [`start_replica`](Self::start_replica) instead.
    /// - The errors of `form`, `join` or `solo`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node a moment later. The folder can be used again.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// let mut options = quorate::NodeOptions::default();
    /// options.data_dir = Some(folder.path().into());
    /// assert!(options.start().await.is_err());
    ///
    /// options.solo = true;
    /// let node = options.start().await?;
    /// # node.shutdown().await?;
    /// # Ok(()) }
    /// ```
    pub async fn start(&self) -> Result<Node> {
        let builder = self.builder()?;
        self.check_start()?;
        let started = if self.solo {
            builder.solo().await
        } else if self.join.is_empty() {
            builder.form(self.form.clone()).await
        } else {
            builder.join(self.join.clone()).await
        };
        started.map_err(|error| self.with_names(error))
    }

    /// If the error is `PlaintextRefused`, attaches a hint that says which variables or fields to set. The original
    /// error names only methods of the builder.
    pub(crate) fn with_names(&self, error: Error) -> Error {
        if !matches!(error.reason(), Reason::PlaintextRefused { .. }) {
            return error;
        }
        let [secret, cacert, cert, key, plaintext] =
            ["secret", "cacert", "cert", "key", "plaintext"].map(|field| self.naming.of(field));
        error.clone().worded(format!(
            "{error}: set {secret}, or set {cacert}, {cert} and {key}, or set {plaintext} to true"
        ))
    }
}

impl SetIf for NodeBuilder {}

/// Calls a method of a builder only if its option is set.
pub(crate) trait SetIf: Sized {
    fn with<T>(self, value: Option<T>, set: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            Some(value) => set(self, value),
            None => self,
        }
    }

    fn with_if(self, is_set: bool, set: impl FnOnce(Self) -> Self) -> Self {
        if is_set { set(self) } else { self }
    }
}
