//! The values with which a node or a replica runs: each option, or else its default.

use super::NodeOptions;
use crate::api::address;
use crate::error::{Error, Reason, Result};
use crate::member::credentials::AuthOptions;
use crate::node::map_size;
use crate::raft::config::{History, Quota, Retention, Timing};
use crate::raft::group_level::LevelOption;
use crate::raft::replication::network::SNAPSHOT_RATE;
use crate::types::MemberProfile;
use crate::wire::Security;
use crate::wire::limits::CLIENT_CONNECTIONS_MAX;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

impl NodeOptions {
    /// Each way to a start has set `data_dir`.
    pub(crate) fn dir(&self) -> &Path {
        self.data_dir.as_deref().unwrap_or(Path::new(""))
    }

    /// Empty if the group has no name.
    pub(crate) fn name(&self) -> &str {
        self.group_name.as_deref().unwrap_or_default()
    }

    /// Empty if the node has no port.
    pub(crate) fn listen_address(&self) -> &str {
        self.listen.as_deref().unwrap_or_default()
    }

    /// The address at which other members reach this node.
    pub(crate) fn own_address(&self) -> Result<String> {
        let own = self.advertise.as_ref().or(self.listen.as_ref());
        let own = address::parse_one(own.ok_or_else(|| self.needs_address())?)?;
        address::check_reachable(&own)?;
        Ok(own)
    }

    pub(crate) fn needs_address(&self) -> Error {
        let detail = match &self.advertise {
            None => "a member of a group needs an address: say listen()".to_owned(),
            Some(address) => format!(
                "a member of a group needs a port at which it listens: say listen(), and not only advertise({address:?})"
            ),
        };
        Reason::BadAddress { detail }.into()
    }

    /// How the user of these options sets `accept_data_loss`.
    pub(crate) fn accepting_data_loss(&self) -> String {
        match &self.naming.0 {
            Some(_) => format!("set {}=true", self.naming.of("accept_data_loss")),
            None => "set the option `accept_data_loss`".to_owned(),
        }
    }

    pub(crate) fn security(&self) -> Security {
        let encryption = self.code.encryption.clone();
        if self.plaintext { encryption.and(Security::Plaintext) } else { encryption }
    }

    pub(crate) fn auth(&self) -> AuthOptions {
        let is_required = self.require_auth || self.policy.is_some();
        AuthOptions { initial_policy: self.policy.clone(), is_required }
    }

    pub(crate) fn timing(&self) -> Timing {
        self.heartbeat.map_or_else(Timing::default, |heartbeat| Timing { heartbeat })
    }

    pub(crate) fn patience(&self) -> Duration {
        self.patience.unwrap_or(Duration::from_secs(300))
    }

    pub(crate) fn slow_request(&self) -> Duration {
        self.slow_request.unwrap_or(Duration::from_millis(300))
    }

    pub(crate) fn quota(&self) -> Quota {
        self.quota.map_or_else(Quota::default, Quota)
    }

    /// The address space to reserve for a state.
    pub(crate) fn map_bytes(&self) -> usize {
        map_size::to_reserve(self.map_size.unwrap_or(map_size::DEFAULT))
    }

    pub(crate) fn history(&self) -> History {
        match (self.keep_history, self.keep_revisions) {
            (Some(time), _) => History::For(time),
            (None, Some(revisions)) => History::Revisions(revisions),
            (None, None) if self.keep_all_history => History::All,
            (None, None) => History::default(),
        }
    }

    pub(crate) fn retention(&self) -> Retention {
        let Some(snapshot_every) = self.snapshot_every else { return self.code.retention };
        Retention {
            snapshot_every,
            kept: snapshot_every / 2,
            waits_for_members: false,
            ..self.code.retention
        }
    }

    pub(crate) fn snapshot_rate(&self) -> NonZeroU64 {
        self.snapshot_rate.and_then(NonZeroU64::new).unwrap_or(SNAPSHOT_RATE)
    }

    pub(crate) fn max_client_connections(&self) -> usize {
        let Some(count) = self.max_client_connections else { return CLIENT_CONNECTIONS_MAX };
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    pub(crate) fn level(&self) -> LevelOption {
        LevelOption { is_held: self.hold_format_level, ..self.code.level }
    }

    pub(crate) fn profile(&self) -> MemberProfile {
        MemberProfile {
            name: self.display_name.clone().unwrap_or_default(),
            client_addresses: self.client_addresses.clone(),
            ..MemberProfile::empty()
        }
    }

    /// A sixth of a permit has to be enough for a renewal.
    pub(crate) fn shortest_permit(&self) -> Duration {
        self.timing().heartbeat * 30
    }

    /// Whether a replica finds the others through names or a function, and not through its anchor.
    pub(crate) fn has_list(&self) -> bool {
        !self.peers.is_empty() || self.code.list_peers.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::NodeOptions;

    fn values(options: &NodeOptions) -> String {
        let times = (options.timing(), options.patience(), options.slow_request());
        let space = (options.quota(), options.map_bytes(), options.history(), options.retention());
        let load = (options.snapshot_rate(), options.max_client_connections());
        format!("{:?}", (times, space, load, options.security(), options.auth(), options.level()))
    }

    #[test]
    #[cfg(target_pointer_width = "64")]
    fn the_defaults_in_the_manual_are_those_of_a_node() {
        let rows = include_str!("../../../docs/options.md").lines();
        let defaults = rows.filter_map(|row| {
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            let default = cells.get(3)?.strip_prefix('`')?.strip_suffix('`')?;
            Some((cells[2].trim_matches('`'), default))
        });
        let defaults: Vec<_> = defaults.collect();
        assert!(defaults.len() > 10, "{defaults:?}");
        let documented = NodeOptions::from_vars("QUORATE_", defaults).unwrap();
        assert_ne!(documented, NodeOptions::default());
        assert_eq!(values(&documented), values(&NodeOptions::default()));
    }
}
