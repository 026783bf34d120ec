//! Sharding of work: each shard is assigned to one of the live processes, and never has two owners,
//! even during a deployment.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(dir.path()).solo().await?;
//! # let client = node.client();
//! # let session = client.session(std::time::Duration::from_secs(10)).await?;
//! # let sigterm = tokio::time::sleep(std::time::Duration::from_millis(100));
//! # async fn consume_batch(_: u32, _: quorate::FencingToken) -> std::io::Result<()> { Ok(tokio::task::yield_now().await) }
//! // Each replica runs this. The closure runs once for each shard that the replica gets.
//! session.shards("orders", 256).own_until("10.0.0.7:80", sigterm, async |shard| {
//!     while !shard.is_stop_requested() {
//!         consume_batch(shard.index(), shard.token()).await?;
//!     }
//!     Ok(()) // the next owner begins after this
//! }).await?;
//!
//! // Any client can route a request to the owner.
//! let owners = client.shard_owners("orders").await?;
//! println!("customer 17 is served by {:?}", owners.owner_of("customer-17"));
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! - A shard passes on only after the work of its owner has returned or was dropped, or the owner has lost its session.
//! - Without fencing, an owner that was paused can go on for a moment beside the next one. With [`Shard::token`], which
//!   rises with each owner of a shard, or with [`Shard::held`], a resource can refuse it.
//! - While the group and a process work, each shard gets an owner. Between two owners it has none for a moment.
//!
//! [Shards](crate::_docs::shards) in the manual says when shards move.

// ```text
// planner.rs: watches the processes ─▶ plan.rs: computes the next plan ─▶ one process writes it
//    ─▶ claims.rs: each process creates and deletes its owner keys ─▶ own.rs: runs the work for each owner key
// ```
//
// Invariant: an owner key is created only if its shard has none. So a wrong or stale plan causes only delay.

mod claims;
mod failures;
mod keys;
mod own;
mod owners;
mod plan;
mod planner;
mod shard;

pub use keys::shard_of;
pub use own::Shards;
pub use owners::{ShardOwners, ShardProcess, ShardStatus};
pub use shard::Shard;
