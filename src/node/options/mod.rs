//! The one struct of options that a node or a replica reads. A program fills it from the
//! environment, from its configuration file, or through the setters of a builder.
//!
//! ```text
//! variables.rs: from_env ─┬─▶ values.rs ─┐
//! file.rs: serde ─────────┘              ├─▶ NodeOptions ─▶ check.rs ─▶ effective.rs ─▶ the node
//! NodeBuilder, Autopilot ────────────────┘
//! ```
//!
//! The reader of environment variables and the reader of files set the fields through one table, in `fields.rs`, so a
//! value means the same in a variable and in a file.
//!
//! Without the feature `node` only the variables are read, for an `App` that is a remote client.
//!
//! Invariants
//! - An error names the option as the user has written it: as a variable, or as a field,
//!   whose setter has the same name.
//! - Reading refuses a wrong value and options that exclude each other. A missing option is refused only by `builder`
//!   and `start`, because the program may set it after reading.
//! - A path that still contains a comment or an unexpanded variable never creates a new directory (`leftovers.rs`).
//! - An option that asks for encryption is never ignored: if the program cannot encrypt, it gets an error.

#[cfg(feature = "node")]
mod anchor;
mod check;
#[cfg(feature = "node")]
mod default_directory;
#[cfg(feature = "node")]
mod effective;
mod fields;
#[cfg(feature = "node")]
mod file;
#[cfg(feature = "node")]
mod in_code;
#[cfg(feature = "node")]
mod leftovers;
pub(super) mod mode;
#[cfg(feature = "node")]
mod new_group;
mod removed;
mod security;
mod slips;
#[cfg(feature = "node")]
mod start;
mod values;
mod variables;

use crate::error::{Error, Reason};
use crate::types::Policy;
use std::path::PathBuf;
use std::time::Duration;

#[cfg(feature = "node")]
pub(crate) use in_code::ListFunction;
pub use values::SecretText;

/// All options of a member, read from the environment or with serde. [Options](crate::_docs::options) has a table of
/// them, and says how values are written.
///
/// If a field is `None`, empty or `false`, the default of [`NodeBuilder`](crate::NodeBuilder)
/// applies. The environment variable for a field is `QUORATE_` followed by the field's name in upper
/// case. Deserialization rejects unknown fields, and needs a self-describing format such as JSON,
/// TOML or YAML.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// use quorate::NodeOptions;
///
/// let file = r#"{ "solo": true, "heartbeat": "100ms", "quota": "2GiB" }"#;
/// let mut options: NodeOptions = serde_json::from_str(file)?;
/// assert_eq!(options.quota, Some(2 << 30));
///
/// options.data_dir = Some(dir.path().into());
/// let node = options.start().await?;
/// # node.shutdown().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeOptions {
    /// The data directory, as for [`Node::builder`](crate::Node::builder). Required.
    pub data_dir: Option<PathBuf>,
    /// A directory of its own for the log: [`NodeBuilder::log_dir`](crate::NodeBuilder::log_dir).
    pub log_dir: Option<PathBuf>,
    /// The address on which the node listens: [`NodeBuilder::listen`](crate::NodeBuilder::listen).
    /// Required unless `solo` is set.
    pub listen: Option<String>,
    /// The address at which other members reach the node:
    /// [`NodeBuilder::advertise`](crate::NodeBuilder::advertise).
    pub advertise: Option<String>,
    /// Starts a group of one: [`NodeBuilder::solo`](crate::NodeBuilder::solo).
    /// Exactly one of `solo`, `form`, `join` and `peers` is required, or else `anchor`.
    pub solo: bool,
    /// The addresses of all founders: [`NodeBuilder::form`](crate::NodeBuilder::form).
    pub form: Vec<String>,
    /// Addresses of members of an existing group: [`NodeBuilder::join`](crate::NodeBuilder::join).
    pub join: Vec<String>,
    /// The names of all replicas, each with a port:
    /// [`Autopilot::dns`](crate::Autopilot::dns). Needs `expect`, `group_name` and `listen`.
    pub peers: Vec<String>,
    /// The number of replicas that it takes to found a group:
    /// [`Autopilot::dns`](crate::Autopilot::dns).
    pub expect: Option<u64>,
    /// The number of voters among the replicas:
    /// [`Autopilot::voters`](crate::Autopilot::voters).
    pub voters: Option<u64>,
    /// The maximum number of learners among the replicas:
    /// [`Autopilot::learners`](crate::Autopilot::learners).
    pub learners: Option<u64>,
    /// The zone of this replica:
    /// [`Autopilot::zone`](crate::Autopilot::zone).
    pub zone: Option<String>,
    /// The machine on which this replica runs:
    /// [`Autopilot::host_id`](crate::Autopilot::host_id).
    pub host_id: Option<String>,
    /// Declares that the directory of this replica outlives its process:
    /// [`Autopilot::durable_folder`](crate::Autopilot::durable_folder).
    pub durable_folder: bool,
    /// Lets a rolling update replace processes that this replica finds no group in:
    /// [`Autopilot::accept_data_loss`](crate::Autopilot::accept_data_loss).
    pub accept_data_loss: bool,
    /// How long a replica that shuts down may take to leave:
    /// [`Autopilot::leave_within`](crate::Autopilot::leave_within).
    pub leave_within: Option<Duration>,
    /// The name of the group: [`NodeBuilder::group_name`](crate::NodeBuilder::group_name).
    pub group_name: Option<String>,
    /// A human-readable name for this member:
    /// [`NodeBuilder::display_name`](crate::NodeBuilder::display_name).
    pub display_name: Option<String>,
    /// The addresses at which this process serves the application's clients:
    /// [`NodeBuilder::client_addresses`](crate::NodeBuilder::client_addresses).
    pub client_addresses: Vec<String>,
    /// Allows unencrypted connections beyond loopback, and from all users of the machine:
    /// [`NodeBuilder::plaintext`](crate::NodeBuilder::plaintext).
    pub plaintext: bool,
    /// The PEM file of the certificate authority. TLS needs `cacert`, `cert`, `key`, and the feature `tls`.
    pub cacert: Option<PathBuf>,
    /// The PEM file of this member's certificate.
    pub cert: Option<PathBuf>,
    /// The PEM file of this member's private key.
    pub key: Option<PathBuf>,
    /// The names that identify a certificate as a member's certificate, as for `Tls::member_names`.
    pub member_names: Vec<String>,
    /// Accepts clients without a certificate, as `Tls::anonymous_clients` does.
    pub anonymous_clients: bool,
    /// Also uses plain text with peers that have no TLS yet, as `Tls::optional` does.
    pub tls_optional: bool,
    /// The interval of the leader's heartbeats:
    /// [`NodeBuilder::heartbeat`](crate::NodeBuilder::heartbeat).
    pub heartbeat: Option<Duration>,
    /// How long a start waits for other nodes:
    /// [`NodeBuilder::patience`](crate::NodeBuilder::patience).
    pub patience: Option<Duration>,
    /// How long a request must take to be logged as slow:
    /// [`NodeBuilder::slow_request`](crate::NodeBuilder::slow_request).
    pub slow_request: Option<Duration>,
    /// The maximum size of keys, history and leases, in bytes:
    /// [`NodeBuilder::quota`](crate::NodeBuilder::quota).
    pub quota: Option<u64>,
    /// The address space for the state, in bytes:
    /// [`NodeBuilder::map_size`](crate::NodeBuilder::map_size).
    pub map_size: Option<u64>,
    /// The number of entries after which the log is compacted:
    /// [`NodeBuilder::snapshot_every`](crate::NodeBuilder::snapshot_every).
    pub snapshot_every: Option<u64>,
    /// The maximum rate of snapshots, in bytes per second:
    /// [`NodeBuilder::snapshot_rate`](crate::NodeBuilder::snapshot_rate).
    pub snapshot_rate: Option<u64>,
    /// How many connections of clients the member accepts:
    /// [`NodeBuilder::max_client_connections`](crate::NodeBuilder::max_client_connections).
    pub max_client_connections: Option<u64>,
    /// How long history is kept: [`NodeBuilder::keep_history`](crate::NodeBuilder::keep_history).
    /// At most one of the three `keep_` options may be set.
    pub keep_history: Option<Duration>,
    /// How many revisions are kept:
    /// [`NodeBuilder::keep_revisions`](crate::NodeBuilder::keep_revisions).
    pub keep_revisions: Option<u64>,
    /// Keeps all history: [`NodeBuilder::keep_all_history`](crate::NodeBuilder::keep_all_history).
    pub keep_all_history: bool,
    /// Keeps the group's format level from rising:
    /// [`NodeBuilder::hold_format_level`](crate::NodeBuilder::hold_format_level).
    pub hold_format_level: bool,
    /// The store of the replicas' anchor:
    /// [`Autopilot::anchor`](crate::Autopilot::anchor), or with `peers`
    /// [`Autopilot::with_anchor`](crate::Autopilot::with_anchor). Needs `group_name`, `listen` and
    /// [`anchors`](Self::anchors). `Debug` hides the address. The serialized options have it
    /// without its password, or not at all if that is anywhere else than before the `@` of a URL.
    pub anchor: Option<SecretText>,
    /// The key that encrypts the anchor of a group without a `secret`:
    /// [`Autopilot::anchor_key`](crate::Autopilot::anchor_key). It is hidden like that one.
    pub anchor_key: Option<SecretText>,
    /// A file with that key. It is read once, at the start.
    pub anchor_key_file: Option<PathBuf>,
    /// How long a group with an anchor serves without its store:
    /// [`Autopilot::permit`](crate::Autopilot::permit).
    pub permit: Option<Duration>,
    /// The secret that encrypts the group, as for `Tls::secret`. It excludes certificates.
    /// `Debug` and the serialized options leave it out.
    pub secret: Option<SecretText>,
    /// A file with that secret, as for `Tls::secret_file`.
    pub secret_file: Option<PathBuf>,
    /// A JSON file with the policy of each new group:
    /// [`NodeBuilder::initial_policy`](crate::NodeBuilder::initial_policy).
    pub policy_file: Option<PathBuf>,
    /// Serves no client while authentication is off:
    /// [`NodeBuilder::require_auth`](crate::NodeBuilder::require_auth).
    pub require_auth: bool,
    /// Only for an `App`, where it overrides [`time_to_live`](crate::AppBuilder::time_to_live).
    pub time_to_live: Option<Duration>,
    /// Only for an `App`, where it overrides [`stop_within`](crate::AppBuilder::stop_within).
    pub stop_within: Option<Duration>,
    /// Only for an `App`: lets it found a group of this name, although the variable for
    /// `group_name` differs from the name of the service.
    pub new_group: Option<String>,
    pub(super) policy: Option<Policy>,
    naming: Naming,
    slips: Slips,
    #[cfg(feature = "node")]
    pub(crate) code: in_code::CodeOptions,
}

/// How error messages refer to an option: with `Some(prefix)` by its environment variable, which has that prefix, and
/// with `None` by its field name.
#[derive(Clone, Debug, Default, Eq)]
struct Naming(Option<String>);

/// Always equal, so that comparing two `NodeOptions` ignores whether they were read from variables or from a file.
impl PartialEq for Naming {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Naming {
    fn of(&self, field: &str) -> String {
        match &self.0 {
            Some(prefix) => format!("{prefix}{}", field.to_ascii_uppercase()),
            None => format!("`{field}`"),
        }
    }
}

/// What a reader has seen besides the values of the options: see [`slips`].
#[derive(Clone, Debug, Default, Eq)]
struct Slips {
    /// Describes a value that is empty or has a misspelled name, and was meant to set `data_dir`.
    data_dir: Option<String>,
    /// Describes an empty value of `secret` or `secret_file`.
    secret: Option<String>,
    /// The group's name, if a variable has given it. A shell may have that for another service.
    group_name: Option<String>,
}

/// Always equal, so that two `NodeOptions` are equal if their options are.
impl PartialEq for Slips {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

fn bad_option(detail: String) -> Error {
    Reason::BadOption { detail }.into()
}
