//! Answers what comes in: requests of clients ([`gateway`], [`reads`]), and messages of other members
//! ([`peer_server`]).

mod backups;
pub(crate) mod client_exits;
pub(crate) mod gateway;
mod incoming_snapshots;
pub(crate) mod peer_server;
mod reads;
mod record;
mod renewals;
