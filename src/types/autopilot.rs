//! What the Raft leader of a group of replicas aims for, and what it is waiting for.

use super::NodeId;
use serde::{Deserialize, Serialize};

/// The status of the autopilot that manages the members of a group of replicas, as the Raft leader
/// sees it. Returned by [`Admin::autopilot_status`](crate::admin::Admin::autopilot_status).
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// if let Some(status) = client.admin().autopilot_status().await? {
///     println!("{} replicas are clients; {}", status.clients, status.summary);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AutopilotStatus {
    /// The number of voters that the Raft leader keeps if enough replicas run.
    pub voters_wanted: u32,
    /// The number of learners that the Raft leader keeps if enough replicas run.
    pub learners_wanted: u32,
    /// The number of replicas that are not members and have recently reported to the Raft leader.
    pub clients: u32,
    /// The zone of each member that has named one.
    pub zones: Vec<(NodeId, String)>,
    /// The members that are leaving the group.
    pub leaving: Vec<NodeId>,
    /// A sentence for an operator: whether the group has the voters that it wants, and if not, what it waits for.
    pub summary: String,
}
