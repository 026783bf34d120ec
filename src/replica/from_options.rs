//! Starts a replica from [`NodeOptions`].

use super::{Autopilot, Replica};
use crate::error::Result;
use crate::node::{NodeOptions, SetIf};

impl SetIf for Autopilot {}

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
        self.builder()?.autopilot(self.autopilot()?).await.map_err(|error| self.with_names(error))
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
        let opened = self.builder()?.open_replica(self.autopilot()?).await;
        opened.map_err(|error| self.with_names(error))
    }

    fn autopilot(&self) -> Result<Autopilot> {
        self.check_replica()?;
        // `builder` has checked the ranges of the counts.
        let count = |count: Option<u64>| count.map(|count| count as usize);
        let listed = Autopilot::dns(self.peers.join(","), count(self.expect).unwrap_or_default());
        let autopilot = match self.open_anchor()? {
            Some(anchor) if self.peers.is_empty() => Autopilot::anchor(anchor),
            anchor => listed.with(anchor, Autopilot::with_anchor),
        };
        let autopilot = autopilot
            .with(self.anchor_address(), Autopilot::store_address)
            .with(self.permit, Autopilot::permit)
            .with(count(self.voters), Autopilot::voters)
            .with(count(self.learners), Autopilot::learners)
            .with(self.zone.as_ref(), Autopilot::zone)
            .with(self.host_id.as_ref(), Autopilot::host_id)
            .with_if(self.durable_folder, Autopilot::durable_folder)
            .with(self.leave_within, Autopilot::leave_within);
        Ok(autopilot)
    }
}
