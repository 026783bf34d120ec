//! The requests of clients. Any member accepts them, and involves the Raft leader where that is needed.
//!
//! So clients need not know which member leads. While none does, a request waits up to its timeout. Each request begins
//! at [`Gateway::handle`](gateway::Gateway::handle), and a put continues in [`writes`].
//!
//! | file | what it does |
//! |---|---|
//! | [`gateway`] | checks, authorizes and dispatches each request |
//! | [`caller`] | says who calls: a client in this process, a remote client, or another member |
//! | [`writes`] | appends writes to the log, and repeats those that no leader has appended |
//! | [`reads`] | answers reads from this member's state, after a ReadIndex round if they are linearizable |
//! | [`deadlines`] | holds back what would see a key after its deadline, and turns durations into moments |
//! | [`saved_reads`] | with an anchor: holds a read back until the changes that it shows are saved |
//! | [`leases`] | renews leases, and reports their status |
//! | [`watches`] | answers the calls of watch streams, and pushes rare steps |
//! | [`admin`] | answers the requests about members, leadership, users, backups and status |
//! | [`behind`], [`leader_connection`] | lets other members serve the reads and watches of a member that is far behind |
//! | [`forwarding`] | sends a follower's requests to the leader, and waits while there is none |
//! | [`auth`] | recognizes callers, and checks their rights |
//! | [`measurements`] | counts each request, measures its duration, and traces it |
//!
//! Invariants
//! - No request is kept after its deadline.
//! - If a caller in this process stops polling a request, no other request is blocked.

mod admin;
pub(crate) mod auth;
mod behind;
mod caller;
mod deadlines;
pub(crate) mod forwarding;
pub(crate) mod gateway;
mod leader_connection;
mod leases;
pub(crate) mod measurements;
mod reads;
mod saved_reads;
mod watches;
mod writes;
