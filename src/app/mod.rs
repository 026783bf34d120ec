//! The entrance for services: one call starts a process in its group (cluster), and ends it in order.
//!
//! This is a layer over replicas (identical, disposable processes), nodes, clients and recipes. It has no protocol of
//! its own.
//!
//! | file | what it does |
//! |---|---|
//! | [`builder`] | the options |
//! | [`lifecycle`] | the stages of a service, and how `run` differs from `start` |
//! | [`run`] | starts the service, and ends it on every path |
//! | [`stop`] | ends the application and its work within their limits |
//! | [`own_thread`] | keeps those limits while the application's threads are blocked |
//! | [`signals`] | handles SIGTERM and Ctrl-C |
//! | [`participant`] | what the service needs from its part of the group, and the remote client |
//! | [`member`] | the replica and the node as such parts. It needs the feature `node` |
//! | [`handle`] | what handlers use: the client, the session, configurations and probes |
//! | [`locks`] | runs work under a lock |
//! | [`configs`] | makes readiness and work wait for the configurations, and reports these |
//! | [`work`] | supervises the work of an election's leader, of shards and of jobs |
//! | [`work_list`] | finds that work by its name |
//! | [`work_states`] | knows the state of each piece of work, and sets its metrics |
//! | [`attempts`] | counts the failures in a row |
//! | [`reports`] | tells the group the state of the work and of the configurations |
//! | [`campaign`] | campaigns for an application that runs the work itself |
//! | [`owners`] | finds the process that leads, or that owns a shard |
//! | [`watchdog`] | notices tasks of the application that are frozen |

mod attempts;
mod configs;
mod lifecycle;
#[cfg(feature = "node")]
mod member;
mod own_thread;
mod participant;
mod reports;
mod run;
mod signals;
mod stop;
mod watchdog;
mod work_list;
mod work_states;

// The page of `App` lists its methods in the order of these modules. rustfmt sorts only within a group of lines.
mod builder;
mod handle;
mod work;

mod campaign;
mod locks;
mod owners;

pub use crate::client::group_events::GroupEvents;
pub use builder::AppBuilder;
pub use handle::App;
pub use locks::WithLock;
pub use owners::Owner;
