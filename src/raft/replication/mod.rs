//! Replication: the messages between members. They carry votes, log entries and snapshots.
//!
//! | file | what it does |
//! |---|---|
//! | [`network`] | sends openraft's messages, and lists the methods that members call on each other |
//! | [`peer_server`] | receives and answers them |
//! | [`commit_delay`] | lets the commit index travel with the next entries |
//! | [`spare_connections`] | keeps the connections of an election for its next step |
//! | [`incoming_snapshots`] | the snapshots that are being received |
//! | [`rate_limit`] | limits the rate of snapshots and of other bulk transfers |

pub(super) mod commit_delay;
mod incoming_snapshots;
pub(crate) mod network;
pub(crate) mod peer_server;
pub(crate) mod rate_limit;
mod spare_connections;
