//! The requests of clients. Any member accepts them, and involves the leader where Raft needs it.
//!
//! | file | what it does |
//! |---|---|
//! | [`gateway`] | checks each request, and passes it to its handler |
//! | [`forwarding`] | sends a follower's writes to the leader |
//! | [`reads`] | answers reads from this member's state |
//! | [`watches`] | answers the calls of watch streams, and pushes rare steps |
//! | [`leases`] | handles the requests that renew leases |
//! | [`anchored`] | keeps answers within the anchor's permit, and waits for saves |
//! | [`admin`] | answers a client that fetches a backup in chunks |
//! | [`auth`] | recognizes callers, and checks their rights |
//! | [`measurements`] | counts each request, measures its duration, and traces it |

mod admin;
mod anchored;
pub(crate) mod auth;
mod caller;
mod forwarding;
pub(crate) mod gateway;
mod leases;
mod measurements;
mod reads;
mod saved_writes;
mod watches;
mod writes;
