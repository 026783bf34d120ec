//! A simulated cluster that tests the failover of your service in one `#[tokio::test]`, without
//! processes, ports, directories or waiting.
//!
//! A failover takes seconds and several processes, so it is rarely tested. A [`Group`] runs real members and your own
//! tasks on a simulated network and clock, and lets the test kill, pause and isolate them.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::testing::Group;
//! use std::time::Duration;
//!
//! let group = Group::start(3).await?;
//! let ttl = Duration::from_secs(10);
//! let first = group.on(0, async |client| client.session(ttl).await?.lock("report").await).await?;
//!
//! group.kill(0).await;
//! let second = group.on(1, async |client| client.session(ttl).await?.lock("report").await).await?;
//!
//! assert!(second.token() > first.token());
//! assert!(group.elapsed() >= ttl); // in simulated time
//! # Ok(()) }
//! ```
//!
//! The module needs the feature `testing`. [Test your service](crate::_docs::test_your_service) has more.
//!
//! # Guarantees
//!
//! - The members run the code, the limits and the timeouts of production. Only sockets and the clock are replaced, and
//!   files are not synced.
//! - The group's time moves only during calls of its methods, unless it runs in [real time](GroupBuilder::real_time).
//!   Inside its processes, `tokio::time` shows that time.
//! - Groups do not affect each other, nor real nodes and clients in the same program. But if the
//!   program may not open enough files for all groups, a start waits for the end of another group.
//! - A run is not repeatable in detail: Raft's timeouts are random, as in production.

mod anchor;
mod clock;
mod driver;
mod group;
mod network;
mod process;
mod service;
mod solo;
mod turns;

pub use anchor::{AnchorFault, MemoryAnchor};
pub use group::{Group, GroupBuilder};
pub use solo::{app, config};
