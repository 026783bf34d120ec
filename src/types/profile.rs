//! The display name and client addresses that a member publishes for operators and clients.

use super::NodeId;
use serde::{Deserialize, Serialize};

/// A member's name, and the addresses at which its process serves clients (etcd clients, for example). quorate only
/// reports them. They are set with `NodeBuilder::display_name` and `NodeBuilder::client_addresses`, and listed in
/// [`Status::profiles`](crate::admin::Status::profiles).
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let builder = quorate::Node::builder(dir.path()).display_name("north");
/// let node = builder.client_addresses(["https://north.example.com:2379"]).solo().await?;
/// assert_eq!(node.status().profiles[0].name, "north");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberProfile {
    /// The id of the member.
    pub id: NodeId,
    /// The name of the member. It may be empty, and need not be unique.
    pub name: String,
    /// The addresses or URLs at which the member's process serves clients.
    pub client_addresses: Vec<String>,
}

impl MemberProfile {
    /// The maximum length in bytes of the name, and of each address.
    pub(crate) const TEXT_BYTES_MAX: usize = 300;
    pub(crate) const ADDRESSES_MAX: usize = 16;

    /// An empty profile. Its id is 0.
    pub(crate) fn empty() -> Self {
        Self { id: NodeId::from(0), name: String::new(), client_addresses: Vec::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.name.is_empty() && self.client_addresses.is_empty()
    }

    /// Returns an error message if the profile exceeds a limit, or has control characters, which could garble a log.
    pub(crate) fn check(&self) -> Result<(), String> {
        let (bytes, addresses) = (Self::TEXT_BYTES_MAX, Self::ADDRESSES_MAX);
        let is_bad = |text: &String| text.len() > bytes || text.contains(char::is_control);
        if self.client_addresses.len() > addresses {
            Err(format!("a member has at most {addresses} client addresses"))
        } else if is_bad(&self.name) || self.client_addresses.iter().any(is_bad) {
            Err(format!(
                "the display name and each client address have at most {bytes} bytes, and no control characters"
            ))
        } else {
            Ok(())
        }
    }
}
