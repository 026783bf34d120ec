//! Format levels, in a way that compiles with every version. Tests ask each program for its newest
//! level, so they need no change when a version adds one.

use crate::say;
use quorate::{Node, Status};
use serde::Deserialize;
use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;
use tokio::time::sleep;

const FIRST: u16 = 1;
const POLL: Duration = Duration::from_millis(100);

/// Returns `None` in 0.1.0, whose status lacks the field.
fn level_of(status: &Status) -> Option<u16> {
    #[derive(Deserialize)]
    struct Fields {
        format_level: Option<u16>,
    }
    let json = serde_json::to_string(status).expect("a status is plain data");
    serde_json::from_str::<Fields>(&json).expect("a status is an object").format_level
}

/// Waits until a new group has left the first level, and returns its level. The leader raises the
/// level in one step to the newest one that all members support.
pub(crate) async fn risen(node: &Node) -> u16 {
    loop {
        match level_of(&node.status()) {
            Some(FIRST) => sleep(POLL).await,
            level => return level.unwrap_or(FIRST),
        }
    }
}

/// Prints the newest level of this version.
pub(crate) async fn say_newest(folder: &str) -> Result<(), Box<dyn Error>> {
    let node = Node::builder(folder).solo().await?;
    say(&risen(&node).await.to_string());
    Ok(node.shutdown().await?)
}

/// Prints the level of the group, and each change of it.
pub(crate) async fn report(node: &Node) -> Infallible {
    let mut reported = None;
    loop {
        let level = level_of(&node.status()).unwrap_or(FIRST);
        if reported.replace(level) != Some(level) {
            say(&format!("level {level}"));
        }
        sleep(POLL).await;
    }
}
