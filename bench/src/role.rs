//! What an agent is started as. The controller passes it as JSON on the command line, also to agents of an older build.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// The role of an agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// A member of a quorate group, with callers in its process.
    Member {
        folder: PathBuf,
        address: String,
        founders: Vec<String>,
        heartbeat_ms: u64,
        history: Option<Duration>,
    },
    /// A replica with default options that follows a configuration, with callers in its process.
    Replica { folder: PathBuf, address: String, peers: Vec<String> },
    /// Remote callers of a quorate group; the leader's address comes first.
    Remote { addresses: Vec<String>, connections: usize },
    /// Callers of an etcd cluster; the leader's address comes first.
    Etcd { addresses: Vec<String>, connections: usize },
    /// A member of a hiqlite group, with callers in its process.
    Hiqlite(HiqliteMember),
}

/// A member of a hiqlite group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HiqliteMember {
    pub(crate) folder: PathBuf,
    /// The index of this member, from 0.
    pub(crate) index: usize,
    /// The ports of all members: for requests, and for Raft.
    pub(crate) ports: Vec<(u16, u16)>,
    /// The part that its callers use.
    pub(crate) part: Part,
}

/// The two parts of hiqlite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Part {
    Cache,
    Sql,
}
