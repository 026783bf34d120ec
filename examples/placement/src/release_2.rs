//! The second release, whose tenants have a further field and a further plan.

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
    /// The tenants of the first release lack this field.
    #[serde(default)]
    seats: u32,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Plan {
    Trial,
    Paid,
    Enterprise,
    #[serde(other)]
    Unknown,
}
