//! The request for the group's time.

use super::Client;
use super::answers::unexpected;
use crate::api::{Request, Response};
use crate::error::Result;
use std::time::SystemTime;

/// # The group's time
impl Client {
    /// Reads the time by which keys expire: the latest time that the wall clocks of a majority of the
    /// voters have reached. Use it to tell how long a key has left, if this process's clock may be wrong.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let hour = std::time::Duration::from_secs(3600);
    /// client.put("codes/ada", "492817").ttl(hour).await?;
    /// let code = client.get("codes/ada").await?.expect("it has not expired");
    /// let left = code.expires_at.expect("it expires").duration_since(client.group_time().await?)?;
    /// assert!(left <= hour);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of a linearizable read. It also fails until a rolling upgrade from 0.2 is complete.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn group_time(&self) -> Result<SystemTime> {
        match self.sender().call_with_retry(Request::GroupTime, None).await? {
            Response::GroupTime(time) => Ok(time.system_time()),
            other => Err(unexpected(&other)),
        }
    }
}
