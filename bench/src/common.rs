//! The options that all commands with groups have, and the settings that follow from them.

use crate::etcd::server::find_quorate_etcd;
use crate::group::Settings;
use clap::Args;
use std::path::PathBuf;

/// Options for all groups.
#[derive(Args)]
pub(crate) struct Common {
    /// The directory for the files of the groups. It must be on the disk that you want to measure.
    #[arg(long, default_value = "target/bench")]
    pub(crate) data: PathBuf,
    #[arg(long, default_value_t = 3)]
    pub(crate) members: usize,
    /// The heartbeat of all sides.
    #[arg(long, default_value_t = 100)]
    pub(crate) heartbeat_ms: u64,
    /// Connections of remote callers to each member.
    #[arg(long, default_value_t = 2)]
    connections: usize,
}

pub(crate) fn settings(common: &Common, etcd: Option<PathBuf>) -> Settings {
    Settings {
        members: common.members,
        heartbeat_ms: common.heartbeat_ms,
        // Only etcd gets this setting, and waits for a random time of five to ten heartbeats. quorate derives its election
        // timeout from the heartbeat.
        election_ms: common.heartbeat_ms * 5,
        data: common.data.clone(),
        agent: None,
        etcd,
        quorate_etcd: find_quorate_etcd().ok(),
        connections: common.connections,
        history: None,
        has_replicas: false,
    }
}
