//! The entrance for services: one call starts a process in its group, and ends it in order.
//!
//! This is a layer over replicas, nodes, clients and recipes. It has no protocol of its own.
//!
//! | file | what it does |
//! |---|---|
//! | [`builder`] | the options |
//! | [`run`] | runs the application, and ends it on every path |
//! | [`participant`] | starts and stops the replica, the node or the remote client |
//! | [`handle`] | what handlers use: the client, the session, locks, configurations and probes |
//! | [`configs`] | makes readiness and work wait for the configurations, and reports these |
//! | [`work`] | supervises the work of a leader, of shards and of jobs |
//! | [`owners`] | finds the process that leads, or that owns a shard |
//! | [`watchdog`] | notices tasks of the application that are frozen |

mod builder;
mod configs;
mod handle;
mod owners;
mod participant;
mod run;
mod watchdog;
mod work;

pub use builder::AppBuilder;
pub use handle::App;
pub use owners::Owner;
