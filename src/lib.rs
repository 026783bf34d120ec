//! [ARCHITECTURE.md]: crate::_docs::architecture
//! [DESIGN.md]: crate::_docs::design
//! [docs/recipes.md]: crate::_docs::recipes
//! [docs/guarantees.md]: crate::_docs::guarantees
//! [docs/operations.md]: crate::_docs::operations
//! [docs/storage.md]: crate::_docs::storage
//! [docs/logging.md]: crate::_docs::logging
//! [docs/health.md]: crate::_docs::health
//! [docs/metrics.md]: crate::_docs::metrics
//! [docs/options.md]: crate::_docs::options
//! [docs/cli.md]: crate::_docs::cli
//! [docs/ui.md]: crate::_docs::ui
//! [docs/kubernetes.md]: crate::_docs::kubernetes
//! [docs/backup.md]: crate::_docs::backup
//! [docs/recovery.md]: crate::_docs::recovery
//! [docs/tls.md]: crate::_docs::tls
//! [docs/building.md]: crate::_docs::building
//! [docs/limits.md]: crate::_docs::limits
//! [docs/etcd.md]: crate::_docs::etcd
//! [docs/etcd-model.md]: crate::_docs::etcd_model
//! [docs/speed.md]: crate::_docs::speed
//! [docs/testing.md]: crate::_docs::testing
//!
#![doc = include_str!("../README.md")]
//!
//! # Overview
//!
#![cfg_attr(
    feature = "node",
    doc = "- [`Node`] is a member of a group, inside this process. [`NodeBuilder`] starts one, and so do [`NodeOptions`] from a file or the environment."
)]
#![cfg_attr(
    feature = "node",
    doc = "- [`Backup`] inspects and restores the backups that [`Node::backup`] writes."
)]
//! - [`Client`] sends requests to a group, in this process or remote. [`client`] has the types of these requests.
//! - [`Session`] is a lease that the client keeps alive. Locks and elections need one.
//! - [`Watch`] yields changes of keys. [`Map`] is a key prefix with values of one type.
//! - [`recipes`] has locks, leader election, mirrors, shared configuration and service discovery.
#![cfg_attr(feature = "tls", doc = "- [`Tls`] has the certificates of members and clients.")]
//! - [`Status`], [`Health`] and [`GroupEvent`] show an operator how a member and its group are.
//! - [`Error`] tells what to do after a failure, and its [`Reason`] what happened.
//! - [`limits`] lists the limits of keys, values and requests.
//!
//! The other types at the root are plain data: revisions and ids, ranges, comparisons, operations and results.
//!
//! The [changelog](crate::_docs::changelog) lists the changes of each version.
#![cfg_attr(not(test), deny(clippy::unwrap_used))]
// A build without the feature `node` uses only the client's half of the shared modules.
#![cfg_attr(not(all(feature = "node", unix)), allow(dead_code, unused_imports))]

// The modules of a member are left out as well, so that their errors do not bury this one.
#[cfg(all(feature = "node", not(unix)))]
compile_error!(
    "a member of a quorate group needs Linux or another Unix. On Windows, either use the client alone, with \
     `default-features = false` in the dependency on quorate, or build and run the member in WSL"
);

mod api;
#[cfg(feature = "bench")]
#[doc(hidden)]
#[path = "testing/bench.rs"]
pub mod bench;
pub mod client;
mod codec;
mod error;
mod fault;
#[cfg(all(feature = "node", any(test, feature = "fuzz")))]
#[doc(hidden)]
#[path = "testing/fuzz/mod.rs"]
pub mod fuzz;
#[cfg(all(feature = "node", unix))]
mod lmdb;
mod logging;
#[cfg(all(feature = "node", unix))]
mod mvcc;
#[cfg(all(feature = "node", unix))]
mod node;
mod poison;
#[cfg(all(feature = "node", unix))]
mod raft;
pub mod recipes;
#[cfg(feature = "sim")]
#[doc(hidden)]
#[path = "testing/sim.rs"]
pub mod sim;
mod types;
mod wire;

pub use client::{Client, ClientBuilder, Codec, Map, Session, Watch};
pub use error::{Error, ErrorKind, Reason, Result, Work};
#[cfg(all(feature = "node", unix))]
pub use node::{Backup, GroupEvents, Node, NodeBuilder, NodeOptions};
#[cfg(feature = "sim")]
#[doc(hidden)]
pub use raft::peek::Peek;
#[cfg(all(feature = "node", unix))]
pub use types::Restored;
pub use types::{
    Alarm, BackupInfo, Changes, Comparand, Compare, Consistency, Event, FencingToken, GroupEvent,
    Health, KeyRange, KeyValue, LeaderLoss, LeaseId, LeaseStatus, Member, MemberProfile, NodeId,
    Op, OpResult, Page, Problem, RecentEvent, Revision, Role, SessionOwner, SortBy, Status,
    TxnOutcome, limits,
};
#[cfg(feature = "tls")]
pub use wire::Tls;

/// The documents of the repository, for reading beside the code.
#[cfg(doc)]
pub mod _docs {
    #[doc = "[DESIGN.md]: design\n[docs/testing.md]: testing\n\n"]
    #[doc = include_str!("../ARCHITECTURE.md")]
    pub mod architecture {}
    #[doc = "[ARCHITECTURE.md]: architecture\n[docs/etcd-model.md]: etcd_model\n[docs/testing.md]: testing\n\n"]
    #[doc = include_str!("../DESIGN.md")]
    pub mod design {}
    #[doc = include_str!("../CHANGELOG.md")]
    pub mod changelog {}
    #[doc = "[docs/operations.md]: operations\n[docs/guarantees.md]: guarantees#sessions-and-locks\n\n"]
    #[doc = include_str!("../docs/recipes.md")]
    pub mod recipes {}
    #[doc = "[docs/recipes.md]: recipes#distributed-lock\n[docs/operations.md]: operations#replacing-a-member\n\n"]
    #[doc = include_str!("../docs/guarantees.md")]
    pub mod guarantees {}
    #[doc = "[docs/options.md]: options\n[docs/kubernetes.md]: kubernetes\n[docs/cli.md]: cli\n"]
    #[doc = "[docs/tls.md]: tls\n[docs/recovery.md]: recovery\n[docs/guarantees.md]: guarantees#sessions-and-locks\n\n"]
    #[doc = include_str!("../docs/operations.md")]
    pub mod operations {}
    #[doc = "[docs/operations.md]: operations#replacing-a-member\n[docs/recovery.md]: recovery\n\n"]
    #[doc = include_str!("../docs/storage.md")]
    pub mod storage {}
    #[doc = "[docs/limits.md]: limits#connections-and-calls\n\n"]
    #[doc = include_str!("../docs/logging.md")]
    pub mod logging {}
    #[doc = include_str!("../docs/health.md")]
    pub mod health {}
    #[doc = include_str!("../docs/metrics.md")]
    pub mod metrics {}
    #[doc = "[docs/guarantees.md]: guarantees\n\n"]
    #[doc = include_str!("../docs/options.md")]
    pub mod options {}
    #[doc = "[docs/guarantees.md]: guarantees\n[docs/recovery.md]: recovery\n[docs/ui.md]: ui\n\n"]
    #[doc = include_str!("../docs/cli.md")]
    pub mod cli {}
    #[doc = include_str!("../docs/ui.md")]
    pub mod ui {}
    #[doc = "[docs/guarantees.md]: guarantees\n[docs/health.md]: health\n[docs/options.md]: options\n"]
    #[doc = "[docs/recovery.md]: recovery\n[docs/tls.md]: tls\n\n"]
    #[doc = include_str!("../docs/kubernetes.md")]
    pub mod kubernetes {}
    #[doc = "[docs/operations.md]: operations#replacing-a-member\n[docs/recovery.md]: recovery\n\n"]
    #[doc = include_str!("../docs/backup.md")]
    pub mod backup {}
    #[doc = include_str!("../docs/recovery.md")]
    pub mod recovery {}
    #[doc = include_str!("../docs/tls.md")]
    pub mod tls {}
    #[doc = "[docs/tls.md]: tls\n\n"]
    #[doc = include_str!("../docs/building.md")]
    pub mod building {}
    #[doc = "[docs/etcd.md]: etcd#limits\n\n"]
    #[doc = include_str!("../docs/limits.md")]
    pub mod limits {}
    #[doc = "[docs/backup.md]: backup\n[docs/etcd-model.md]: etcd_model\n[docs/limits.md]: limits\n"]
    #[doc = "[docs/operations.md]: operations#replacing-a-member\n[docs/tls.md]: tls\n\n"]
    #[doc = include_str!("../docs/etcd.md")]
    pub mod etcd {}
    #[doc = "[docs/etcd.md]: etcd\n[docs/limits.md]: limits\n\n"]
    #[doc = include_str!("../docs/etcd-model.md")]
    pub mod etcd_model {}
    #[doc = include_str!("../docs/speed.md")]
    pub mod speed {}
    #[doc = include_str!("../docs/testing.md")]
    pub mod testing {}
}
