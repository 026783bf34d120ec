//! The handlers of etcd's services. Each one translates its request into calls of quorate's public API.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod health;
pub(crate) mod kv;
mod large_ranges;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
mod numbers;
mod operations;
mod queue;
pub(crate) mod snapshot;
pub(crate) mod watch;
