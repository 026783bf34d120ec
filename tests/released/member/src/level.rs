//! Format levels. Tests ask each program for its newest level, so they need no change when a
//! version adds one.

use crate::say;
use quorate::Node;
use std::error::Error;
use std::time::Duration;
use tokio::time::sleep;

const FIRST: u16 = 1;
const POLL: Duration = Duration::from_millis(100);

/// Waits until a new group has left the first level, and returns its level. The leader raises the
/// level in one step to the newest one that all members support.
pub(crate) async fn risen(node: &Node) -> u16 {
    loop {
        match node.status().format_level {
            FIRST => sleep(POLL).await,
            level => return level,
        }
    }
}

/// Prints the newest level of this version.
pub(crate) async fn say_newest(dir: &str) -> Result<(), Box<dyn Error>> {
    let node = Node::builder(dir).solo().await?;
    say(&risen(&node).await.to_string());
    Ok(node.shutdown().await?)
}

/// Prints the level of the group, and each change of it.
pub(crate) async fn report(node: &Node) -> ! {
    let mut reported = None;
    loop {
        let level = node.status().format_level;
        if reported.replace(level) != Some(level) {
            say(&format!("level {level}"));
        }
        sleep(POLL).await;
    }
}
