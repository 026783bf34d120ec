//! What an agent is started as. The controller passes it as JSON on the command line, also to agents of an older build.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// The role of an agent. `pair` sends it to older builds too, so the names in its JSON stay.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// A member of a quorate group, with callers in its process.
    Member {
        #[serde(rename = "folder")]
        dir: PathBuf,
        address: String,
        founders: Vec<String>,
        heartbeat_ms: u64,
        history: Option<Duration>,
    },
    /// A new member with default options. Its agent is ready when it has the group's data.
    Joiner { dir: PathBuf, address: String, seeds: Vec<String>, heartbeat_ms: u64 },
    /// A replica with default options that follows a configuration, with callers in its process.
    Replica {
        #[serde(rename = "folder")]
        dir: PathBuf,
        address: String,
        peers: Vec<String>,
    },
    /// Remote callers of a quorate group; the leader's address comes first.
    Remote { addresses: Vec<String>, connections: usize },
    /// Callers of an etcd cluster; the leader's address comes first.
    Etcd { addresses: Vec<String>, connections: usize },
}
