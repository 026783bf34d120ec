//! Replication: the messages between members. They carry votes, log entries and snapshots.
//!
//! | file | what it does |
//! |---|---|
//! | [`network`] | sends openraft's messages, and lists the methods that members call on each other |
//! | [`peer_server`] | receives and answers them |
//! | [`refusals`] | records which members refuse the calls of this one for good |
//! | [`commit_delay`] | delays a commit notification, so that it is sent with the next entries |
//! | [`spare_connections`] | reuses a candidate's connections for the vote, and once it is the leader |
//! | [`incoming_snapshots`] | the snapshots that are being received |
//! | [`rate_limit`] | limits the rate of snapshots and of other bulk transfers |

pub(super) mod commit_delay;
mod incoming_snapshots;
pub(crate) mod network;
pub(crate) mod peer_server;
pub(crate) mod rate_limit;
pub(crate) mod refusals;
mod spare_connections;
