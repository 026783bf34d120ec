//! Starts a replica from [`NodeOptions`].

use super::Replica;
use crate::error::Result;
use crate::node::NodeOptions;
use futures::FutureExt;

impl NodeOptions {
    /// Starts a replica with [`NodeBuilder::autopilot`](crate::NodeBuilder::autopilot).
    ///
    /// # Errors
    ///
    /// - [`BadOption`](crate::Reason::BadOption) as for [`builder`](Self::builder). Also if
    ///   `peers`, `expect`, `group_name` or `listen` is not set.
    /// - The errors of `autopilot`.
    ///
    /// # Cancel safety
    ///
    /// As for [`NodeBuilder::autopilot`](crate::NodeBuilder::autopilot).
    ///
    /// ```no_run
    /// # async fn f() -> quorate::Result<()> {
    /// let replica = quorate::NodeOptions::from_env()?.start_replica().await?;
    /// replica.client().put("greeting", "hello").await?;
    /// # Ok(()) }
    /// ```
    pub async fn start_replica(&self) -> Result<Replica> {
        let started = Replica::start(self.completed()?, |replica| replica.started().boxed());
        started.await.map_err(|error| self.with_names(error))
    }

    /// Starts a replica with [`NodeBuilder::open_replica`](crate::NodeBuilder::open_replica),
    /// which does not wait for the group.
    ///
    /// # Errors
    ///
    /// [`BadOption`](crate::Reason::BadOption) as for [`start_replica`](Self::start_replica), and
    /// the errors of `NodeBuilder::open_replica`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future is the same as dropping the replica.
    ///
    /// ```no_run
    /// # async fn f() -> quorate::Result<()> {
    /// let replica = quorate::NodeOptions::from_env()?.open_replica().await?;
    /// // Serve the probes from here on.
    /// replica.started().await?;
    /// # Ok(()) }
    /// ```
    pub async fn open_replica(&self) -> Result<Replica> {
        let opened = Replica::start(self.completed()?, |replica| replica.opened().boxed());
        opened.await.map_err(|error| self.with_names(error))
    }
}
