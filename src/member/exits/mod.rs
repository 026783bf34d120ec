//! Exit detection: ends the *sessions* of a process that has exited, without waiting for their time to live. A session
//! is a lease that a process keeps renewing, and under which it holds locks.
//!
//! When a process exits, the operating system closes its connections, and its port refuses new ones. But a firewall or
//! proxy can cause the same symptoms. So sessions end early only with `detect_exits(true)`, and only after a grace
//! period in which a running process would have given a sign of life, such as a new connection.
//!
//! | the process is | what is noticed | what follows |
//! |---|---|---|
//! | a member | [`process_exits`]: its connections have closed | [`member_sessions`]: the leader probes its port, and ends its sessions |
//! | a remote client | [`connections`]: its connection has closed | [`client_exits`]: the leader ends the sessions that were last renewed over it |
//!
//! The listener (`node/handler`) and the [network](crate::raft::replication) report connections and signs of life. To end a
//! session, the [lessor](crate::raft::lessor) expires its lease. A running member gives its signs of life in
//! `node/sessions`, and a running remote client in `wire/rpc/renewals`.
//!
//! [`process_exits`]: crate::raft::replication::process_exits
//! [`client_exits`]: super::requests::client_exits

pub(super) mod connections;
pub(super) mod member_sessions;
