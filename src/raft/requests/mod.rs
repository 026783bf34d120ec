//! The requests of clients: writes and reads. Any member accepts them, and involves the leader where Raft needs it.
//!
//! | file | what it does |
//! |---|---|
//! | [`gateway`] | checks each request, and passes it to its handler |
//! | [`guarded`] | applies the rule of a request if the caller is not a member |
//! | [`forwarding`] | limits the bytes of writes in progress, and sends a follower's writes to the leader |
//! | [`group_commit`] | on the leader: joins the writes of several calls into one round of replication |
//! | [`reads`] | answers reads from this member's state |
//! | [`read_index`] | finds the log index that a linearizable read must wait for |
//! | [`watch_calls`] | answers the calls of watch streams, and pushes rare steps |
//!
//! The handlers of other requests are in the modules of their features, such as [leases](super::leases) and
//! [backups](super::backup).

pub(super) mod forwarding;
pub(crate) mod gateway;
pub(super) mod group_commit;
mod guarded;
pub(super) mod read_index;
mod reads;
mod watch_calls;
