//! Turns [`NodeOptions`] into a builder, or a running node.

use super::{Naming, NodeOptions};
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
    /// `$HOME/data`, unless the directory already holds a member. Also if an option of replicas is set without `peers`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let mut options = quorate::NodeOptions::default();
    /// options.data_dir = Some(dir.path().into());
    /// let node = options.builder()?.group_name("jobs").solo().await?;
    /// # node.shutdown().await?;
    /// # Ok(()) }
    /// ```
    pub fn builder(&self) -> Result<NodeBuilder> {
        // The program starts the builder in its own way, and errors then name its setters.
        let mut options = self.completed()?;
        options.naming = Naming::default();
        options.solo = false;
        options.form.clear();
        options.join.clear();
        Ok(NodeBuilder(options))
    }

    /// Checks the options of a member, and returns them with the policy and the TLS settings that
    /// they describe.
    pub(crate) fn completed(&self) -> Result<Self> {
        self.check()?;
        self.check_peers()?;
        self.check_leftovers()?;
        if self.data_dir.is_none() {
            return Err(self.missing("data_dir", "a member needs a directory"));
        }
        let options = Self { policy: self.read_policy()?, ..self.clone() };
        #[cfg(feature = "tls")]
        if let Some(tls) = self.tls()? {
            return Ok(NodeBuilder(options).tls(tls).0);
        }
        Ok(options)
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
    /// Dropping the future stops the node a moment later. The directory can be used again.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let mut options = quorate::NodeOptions::default();
    /// options.data_dir = Some(dir.path().into());
    /// assert!(options.start().await.is_err());
    ///
    /// options.solo = true;
    /// let node = options.start().await?;
    /// # node.shutdown().await?;
    /// # Ok(()) }
    /// ```
    pub async fn start(&self) -> Result<Node> {
        let builder = NodeBuilder(self.completed()?);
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
