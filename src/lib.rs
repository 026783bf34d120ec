//! quorate is *etcd as a crate*. Your own processes form a Raft cluster, called a *group*, and
//! share a typed, strongly consistent key-value store with transactions, leases and watches. On top
//! of it you get leader election, locks, service discovery and live settings. There is no server to
//! run.
//!
//! Begin with [`App`], which runs a service in its group:
//!
//! ```no_run
//! use futures::{StreamExt, TryStreamExt};
//! use quorate::{App, Map, Result, recipes::Leadership};
//! use std::{sync::Arc, time::Duration};
//!
//! /// Runs in one process at a time. If it fails, another process takes over.
//! async fn relay(counts: Map<u64>, lead: Arc<Leadership>) -> Result<()> {
//!     while !lead.is_stop_requested() {
//!         counts.update("sent", |sent| Some(sent.unwrap_or(0) + 1)).await?;
//!         tokio::time::sleep(Duration::from_secs(1)).await;
//!     }
//!     Ok(())
//! }
//!
//! async fn service(app: App) -> Result<()> {
//!     let counts = app.client().map::<u64>("counts/"); // a table that all processes share
//!     app.spawn_leader("relay", counts.clone(), relay);
//!     let watch = counts.watch().await?.take_until(app.stopping());
//!     watch.map_ok(|batch| println!("{:?}", batch.changes)).try_collect().await
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<()> {
//!     tracing_subscriber::fmt::init();
//!     App::from_env("billing")?.stop_on_signals().run(service).await
//! }
//! ```
//!
//! With `QUORATE_SOLO=true` this program runs alone. In production, one of two variables says how
//! the processes form their group:
//!
//! - On [machines with disks](_docs::machines), `QUORATE_FORM` lists three addresses.
//! - In [disposable pods](_docs::pods), `QUORATE_ANCHOR` names the *anchor*, an external store in
//!   PostgreSQL or Kubernetes that keeps the data when all pods are lost. Add the crate
//!   `quorate-anchors`, and call [`AppBuilder::anchors`] before `run`.
//!
//! Both need the feature `tls`, and [a secret](_docs::tls) in `QUORATE_SECRET`. The secret encrypts
//! the traffic, and shuts other processes out.
//!
//! With `QUORATE_ENDPOINTS` the program is a *remote client* of a group that runs elsewhere. That
//! also works with `default-features = false`, and therefore on Windows.
//!
//! Continue with the [tutorial](_docs::tutorial) and [How it works](_docs::how_it_works).
//!
//! # What a service uses
//!
//! - [`Map`] is a [typed table](_docs::maps) below a key prefix.
//! - [`Client`], from [`App::client`], reads and writes bytes. The module [`client`] has its request
//!   types, and [`Watch`] yields the changes of keys.
//! - [`recipes`] has locks, elections, shards, jobs, configuration, service discovery and more.
//! - [`Error`] tells what to do after a failure, and its [`Reason`] tells what happened.
//! - [`limits`] lists the limits of keys, values and requests.
#![cfg_attr(feature = "testing", doc = "- [`testing`] runs a group with faults inside a test.")]
//!
//! # What `App` is built on
//!
//! - [`Replica`] is one of the identical processes of a service. The replicas form a group and
//!   manage its members by themselves, with the options in [`Autopilot`].
//! - [`Node`] is a member of a group, inside this process. Start a node with [`NodeBuilder`], or
//!   with [`NodeOptions`] loaded from a file or the environment.
//! - [`Session`] is a lease that the client keeps alive. Locks and elections need a session.
//!
//! # What an operator uses
//!
#![cfg_attr(feature = "tls", doc = "- [`Tls`] has the certificates of members and clients.")]
//! - [`auth`] has users, roles and permissions.
//! - [`Health`] and [`GroupEvent`] show the condition of a member and its group.
//! - [`admin`] has the requests of operators, statuses and alarms. It also restores backups, and
//!   reads and replaces an anchor's data.
//!
//! The other types at the root are plain data: revisions and ids, ranges, comparisons, operations and results.
//!
//! The [README](_docs::readme) says when to use something else, and the
//! [guide to the API](_docs::api) explains the requests. [Building](_docs::building) lists the
//! cargo features.
#![cfg_attr(not(test), deny(clippy::unwrap_used))]
// A build without the feature `node` uses only the client's half of the shared modules.
#![cfg_attr(not(all(feature = "node", unix)), allow(dead_code, unused_imports))]
// A build without the feature `node` also lacks types such as `Node`, to which the documentation above links.
#![cfg_attr(not(feature = "node"), allow(rustdoc::broken_intra_doc_links))]
// docs.rs builds with a nightly compiler, which can label each optional item with its feature.
#![cfg_attr(docsrs, feature(doc_cfg))]

// On non-Unix systems the modules that implement a member are not compiled, so this is the only error the user sees.
#[cfg(all(feature = "node", not(unix)))]
compile_error!(
    "a member of a quorate group, the feature `node`, needs Linux or another Unix. On Windows, set \
     `default-features = false` in the dependency on quorate, and leave out quorate-anchors and the features \
     `auth` and `testing`, which enable `node`. `App` then is a remote client of the group that \
     QUORATE_ENDPOINTS names. Or build and run the program in WSL"
);

#[cfg(doc)]
#[path = "manual.rs"]
pub mod _docs;
#[cfg(all(feature = "node", unix))]
pub mod anchor;
mod api;
#[cfg(any(unix, not(feature = "node")))]
mod app;
pub mod auth;
#[cfg(feature = "bench")]
#[doc(hidden)]
#[path = "tooling/bench.rs"]
pub mod bench;
pub mod client;
mod codec;
mod error;
mod fault;
#[cfg(all(feature = "node", any(test, feature = "fuzz")))]
#[doc(hidden)]
#[path = "tooling/fuzz/mod.rs"]
pub mod fuzz;
#[cfg(all(feature = "node", unix))]
mod lmdb;
mod logging;
#[cfg(all(feature = "node", unix))]
mod member;
#[cfg(all(feature = "node", unix))]
mod mvcc;
#[cfg(all(feature = "node", unix))]
mod node;
// `App` reads the same variables with and without the feature.
#[cfg(not(feature = "node"))]
#[expect(unreachable_pub)]
mod node {
    mod options;
    pub(crate) use options::{NodeOptions, mode::StartMode};
}
#[cfg(all(feature = "node", unix))]
mod raft;
pub mod recipes;
#[cfg(all(feature = "node", unix))]
mod replica;
#[cfg(feature = "sim")]
#[doc(hidden)]
#[path = "tooling/sim.rs"]
pub mod sim;
#[cfg(all(feature = "node", unix))]
mod telemetry;
#[cfg(all(feature = "testing", unix))]
pub mod testing;
mod tuning;
mod types;
mod util;
mod wire;

// It comes last, so that the page of `Client` ends with the methods for operators.
pub mod admin;

#[cfg(any(unix, not(feature = "node")))]
pub use app::{App, AppBuilder, GroupEvents, Owner, WithLock};
#[doc(inline)]
pub use client::{Client, ClientBuilder, Codec, Map, MapEntry, MapPage, Session, Watch};
pub use error::{DefaultsTo, Error, ErrorKind, Reason, Result, Work, WorkError};
#[cfg(feature = "sim")]
#[doc(hidden)]
pub use member::peek::Peek;
#[cfg(all(feature = "node", unix))]
pub use node::{Node, NodeBuilder, NodeOptions, SecretText};
#[doc(inline)]
pub use recipes::{MapChange, MapCursor};
#[cfg(all(feature = "node", unix))]
pub use replica::{Autopilot, Replica};
pub use types::{
    Changes, Comparand, Compare, Consistency, Event, Expiry, FencingToken, GroupEvent, Health,
    KeyRange, KeyValue, LeaderLoss, LeaseId, LeaseStatus, NodeId, Op, OpResult, Page, Problem,
    Revision, SortBy, TxnOutcome, limits,
};
#[doc(hidden)]
pub use util::text;
#[cfg(feature = "tls")]
pub use wire::Tls;
