//! The first release.

#[path = "service.rs"]
pub(crate) mod service;
#[path = "worker.rs"]
pub(crate) mod worker;

use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
struct Tenant {
    name: String,
    plan: Plan,
    worker: Option<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Plan {
    Trial,
    Paid,
    /// A plan of a later release. Without this variant, this release could not read such a tenant.
    #[serde(other)]
    Unknown,
}
