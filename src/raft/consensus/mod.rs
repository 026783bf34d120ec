//! Everything between openraft and the rest of a member.
//!
//! openraft calls the [log](super::log), the [`network`] and the [`state_machine`]. The other parts of a running member
//! call openraft through their shared [`context`]. [`leadership`] tells which member leads; [`forwarding`] and
//! [`read_index`] send writes and reads to the leader.

pub(crate) mod client_exits;
mod commit_delay;
pub(crate) mod config;
pub(crate) mod connection_log;
pub(crate) mod context;
pub(crate) mod event_log;
pub(crate) mod forwarding;
pub(crate) mod group_commit;
pub(crate) mod group_level;
mod last_signs;
#[cfg(test)]
mod leader_restore;
pub(crate) mod leadership;
pub(crate) mod network;
pub(crate) mod process_exits;
pub(crate) mod profiles;
pub(crate) mod read_index;
pub(crate) mod runtime;
pub(crate) mod slow_requests;
mod spare_connections;
pub(crate) mod state_machine;
pub(crate) mod vitals;
