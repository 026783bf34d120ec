//! Locks, leader election, shared configuration, mirrors and service discovery, built on the client.
//!
//! ```text
//! Session::lock ────────┐                                ┌── Client::config     one value, read without waiting
//! Session::election     │                                ├── Client::mirror     all values below a prefix
//!   campaign, run… ─────┴─ wait_queue.rs  range_watch.rs ┼── Client::discover   what Session::register has written
//!                                                        └── Election::observe
//! ```
//!
//! A *wait queue* grants a lock or a leadership to its contenders in the order of their arrival. A *range watch* keeps
//! a local copy of a key range current.
//!
//! The recipes use only the public API, so an application can [write its own](crate::_docs::recipes#write-your-own-recipe).
//!
//! # Locks need fencing tokens
//!
//! A lock alone does not guarantee mutual exclusion. After a process has checked that it holds the lock, its operating
//! system, hypervisor or garbage collector can pause it for longer than any deadline. When it continues, another
//! process may hold the lock. Only the protected resource can detect that.
//!
//! So every [`LockGuard`] and [`Leadership`] has a [`FencingToken`](crate::FencingToken), which is larger than that of
//! every earlier holder. Send it to the resource, and let the resource refuse smaller tokens than it has seen. If the
//! resource is this group, add the condition `held()` to the transaction.
//!
//! # Keys
//!
//! Locks, elections and services have their keys below `quorate/lock/`, `quorate/election/` and `quorate/service/`,
//! where an operator can read them. Configuration and mirrors use the keys that you name.
//!
//! To take a lock or leadership away from a holder, call [`Client::force_out`](crate::Client::force_out) with its lease
//! id, which the holder's key contains in hexadecimal. The next contender begins after the holder has stopped.
//!
//! If you revoke the lease or delete the key instead, the next contender begins at once. The old holder stops within
//! half a second if it can reach the group, and otherwise within the time to live of its session.

mod backoff;
pub mod config;
#[cfg(feature = "discover")]
mod discover;
pub mod election;
pub mod lock;
mod lost_session;
mod meters;
pub mod mirror;
mod process_name;
mod range_watch;
pub mod registry;
mod session_key;
mod wait_queue;

pub use config::{Config, ConfigBuilder, ConfigVersion, Derived};
pub use election::{Election, Leader, LeaderView, Leadership};
pub use lock::LockGuard;
pub use mirror::Mirror;
pub use registry::Registration;

/// The default error type of the application's [work](crate::Work).
type AnyError = Box<dyn std::error::Error + Send + Sync>;
