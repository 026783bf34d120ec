//! Replication: the messages between members. They carry votes, log entries and snapshots.
//!
//! | file | what it does |
//! |---|---|
//! | [`network`] | sends openraft's messages, and lists the methods that members call on each other |
//! | [`refusals`] | records which members refuse the calls of this one for good |
//! | [`reversions`] | on the leader: holds back a follower that has lost acknowledged entries |
//! | [`commit_delay`] | delays a commit notification, so that it is sent with the next entries |
//! | [`spare_connections`] | reuses connections in an election or a hand-over |
//! | [`group_commit`] | on the leader: joins the writes of several calls, so that they are replicated and synced together |
//! | [`connection_log`] | logs outages of the connections to other members |
//! | [`addresses`] | the address at which this member dials each other member |
//! | [`process_exits`] | notices that the connections of another member have closed |
//!
//! [`member::peer_server`](crate::member::peer_server) answers the messages.

pub(crate) mod addresses;
mod commit_delay;
pub(crate) mod connection_log;
pub(crate) mod group_commit;
pub(crate) mod network;
pub(crate) mod process_exits;
pub(crate) mod refusals;
mod reversions;
pub(crate) mod spare_connections;
