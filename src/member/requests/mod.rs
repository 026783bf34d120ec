//! The requests of clients. Any member accepts them, and involves the leader where Raft needs it.
//!
//! | file | what it does |
//! |---|---|
//! | [`gateway`] | checks each request, and passes it to its handler |
//! | [`guarded`] | applies the rule of a request if the caller is not a member |
//! | [`forwarding`] | sends a follower's writes to the leader |
//! | [`reads`] | answers reads from this member's state |
//! | [`watch_calls`] | answers the calls of watch streams, and pushes rare steps |
//! | [`renewals`] | handles the requests that renew leases |
//! | [`anchored`] | keeps answers within the anchor's permit, and waits for saves |
//! | [`backups`] | answers a client that fetches a backup in chunks |
//! | [`auth`] | recognizes callers, and checks their rights |
//! | [`record`] | counts each request, measures its duration, and traces it |

mod anchored;
pub(crate) mod auth;
mod backups;
mod forwarding;
pub(crate) mod gateway;
mod guarded;
mod reads;
mod record;
mod renewals;
mod saved_writes;
mod watch_calls;
