//! The group of replicas that a released version leaves for later ones, with users and recipes.
//!
//! The program that makes the data and the test that opens it share this file.

use super::data::{ADDRESSES, Entry};
use quorate::auth::{Credentials, Policy};
use quorate::{Autopilot, Client, LeaseId, Node, NodeId, Replica, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The password of each user.
pub(crate) const PASSWORD: &str = "only for tests";
/// The time to live of [`ReplicaNotes::lease`].
pub(crate) const LEASE_TTL: Duration = Duration::from_secs(600);

/// What a client of the released version has read just before the end of the group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaNotes {
    pub(crate) group: u128,
    pub(crate) members: Vec<Option<NodeId>>,
    pub(crate) keys: BTreeMap<String, Entry>,
    pub(crate) policy: Policy,
    /// A token of the user `billing`.
    pub(crate) token: String,
    /// A long lease without keys, which the user `billing` owns.
    pub(crate) lease: LeaseId,
    pub(crate) lease_remaining: Duration,
    pub(crate) last_id: i64,
    /// The slots of the job's runs, the oldest first.
    pub(crate) slots: [SystemTime; 2],
}

/// Starts the three replicas in their directories.
pub(crate) async fn start_replicas(dir: &Path) -> Result<Vec<Replica>> {
    let start = |number: usize| {
        let list = || std::future::ready(Ok::<_, String>(ADDRESSES.map(str::to_owned).to_vec()));
        let autopilot = Autopilot::from_fn(list, 3).durable_folder().zone(format!("zone-{number}"));
        let builder = Node::builder(dir.join(format!("replicas/{}", number + 1)));
        builder.listen(ADDRESSES[number]).group_name("released").autopilot(autopilot)
    };
    let replicas = Vec::from(<[_; 3]>::from(tokio::try_join!(start(0), start(1), start(2))?));
    for replica in &replicas {
        replica.ready().await?;
    }
    Ok(replicas)
}

pub(crate) async fn log_in(address: &str, credentials: Credentials) -> Result<Client> {
    Client::builder().endpoints([address]).credentials(credentials).connect().await
}
