//! Makes a group of one with values that an older type has edited, and with a paused task.

use quorate::{Client, Node, Result};
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

/// A newer type has renamed `limit` to `seats`.
#[derive(Clone, Serialize, Deserialize)]
struct OlderPlan {
    name: String,
    #[serde(default)]
    limit: u32,
}

pub(crate) async fn write(dir: &Path) -> Result<(), Box<dyn Error>> {
    let node = Node::builder(dir.join("typed")).solo().await?;
    edit_with_older_type(&node.client()).await?;
    pause_task(&node.client()).await?;
    Ok(node.shutdown().await?)
}

/// Leaves values that have both names of a field, and a mark that says which name counts.
async fn edit_with_older_type(client: &Client) -> Result<()> {
    for key in ["plans/edited", "plans/beside"] {
        client.put(key, r#"{"name":"team","seats":5}"#).await?;
    }
    let plans = client.map::<OlderPlan>("plans/");
    plans.update("edited", |plan| Some(OlderPlan { limit: 7, ..plan? })).await?;
    plans.update("beside", |plan| Some(OlderPlan { name: "firm".to_owned(), ..plan? })).await?;
    Ok(())
}

/// Leaves a task that a worker has released after its first delivery.
async fn pause_task(client: &Client) -> Result<()> {
    let mails = client.queue::<String>("mail");
    mails.push(&"paused".to_owned()).await?;
    let session = client.session(Duration::from_secs(30)).await?;
    mails.take(&session).await?.release().await?;
    session.close().await
}
