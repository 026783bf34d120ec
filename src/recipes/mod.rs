//! Coordination primitives (*recipes*) that are built on the client: locks, leader election, shards,
//! jobs, shared configuration and more.
//!
//! | you need | recipe |
//! |---|---|
//! | one process at a time | [`lock`], [`election`] |
//! | a few processes at a time | [`semaphore`], [`rw_lock`] |
//! | work that is spread over the processes | [`shards`], [`queue`] |
//! | work that runs once, on a schedule | [`job`] |
//! | processes that wait for each other | [`barrier`] |
//! | counters and unique numbers | [`counter`], [`ids`], [`worker_id`] |
//! | shared data in the memory of each process | [`config`], [`mirror`] |
//! | the changes of a map, from a stored cursor | [`MapWatch`] |
//! | the instances of a service | [`registry`] |
//!
//! An application can also [write its own](crate::_docs::recipes#write-your-own-recipe).
//!
//! # Locks need fencing tokens
//!
//! A lock alone does not guarantee mutual exclusion. After a process has checked that it holds the lock, its operating
//! system, hypervisor or garbage collector can pause it for longer than any deadline. When it continues, another
//! process may hold the lock. Only the protected resource can detect that.
//!
//! So every [`LockGuard`] and [`Leadership`] has a [`FencingToken`](crate::FencingToken), which is larger than that of
//! every earlier holder. Send it to the resource, and let the resource refuse smaller tokens than it has seen. If the
//! resource is this group (cluster), add the condition `held()` to the transaction.
//!
//! # Keys
//!
//! A recipe has its keys below `quorate/<kind>/<name>/`, such as `quorate/lock/nightly/`, where an operator can read them.
//! Configuration and mirrors use the keys that you name.
//!
//! To take a lock or leadership away from a holder, call [`Client::force_out`](crate::Client::force_out) with its lease
//! id, which the holder's key contains in hexadecimal. The next contender begins after the holder has stopped.
//!
//! If you revoke the lease or delete the key instead, the next contender begins at once. The old holder stops within
//! half a second if it can reach the group, and otherwise within the time to live of its session.

pub mod barrier;
pub mod config;
pub mod counter;
pub mod election;
pub mod ids;
pub mod job;
pub mod lock;
mod map_watch;
pub mod mirror;
pub mod queue;
pub mod registry;
pub mod rw_lock;
pub mod semaphore;
pub mod shards;
mod support;
pub mod work_reports;
pub mod worker_id;

pub use barrier::Barrier;
pub use config::{Config, ConfigBuilder, ConfigVersion, Derived};
pub use counter::Counter;
pub use election::{Election, Leader, LeaderView, Leadership};
pub use ids::Ids;
pub use job::{Job, JobRun, Missed, Schedule};
pub use lock::LockGuard;
pub use map_watch::{MapBatch, MapChange, MapCursor, MapWatch, MapWatchBuilder};
pub use mirror::{Index, Mirror, Snapshot};
pub use queue::{QueueTask, WorkQueue};
pub use registry::Registration;
pub use rw_lock::{ReadGuard, RwLock, WriteGuard};
pub use semaphore::{Permit, Semaphore};
pub use shards::{Shard, ShardOwners, Shards};
pub(crate) use support::lost_session::revoke_lost;
pub(crate) use support::process_name::process_name;
pub use worker_id::WorkerId;

fn bad_option(detail: String) -> crate::error::Error {
    crate::error::Reason::BadOption { detail }.into()
}
