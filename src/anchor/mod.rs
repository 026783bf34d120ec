//! The interface to an *anchor*: an external store with which a service recovers without an
//! operator, even when all its replicas are lost.
//!
//! The *replicas* are the identical processes of the service, usually pods, and they form one
//! *group* (a Raft cluster). Raft stops for good when a majority of its voters is gone. The
//! remaining replicas cannot simply start a new group: the old one may only be cut off from them,
//! and both would then grant the same locks. The anchor prevents this split brain. It is two
//! objects in an external store that the service already has:
//!
//! - The *record* names the only group that may serve. Each write of it is a compare-and-swap. The
//!   Raft leader writes it every 5 s, and each such renewal gives the group a *permit* (a lease)
//!   for 30 s. These times are the defaults.
//! - The *saved state* has that group's data, and the API calls it the
//!   [backup](AnchorSlot::Backup). A store can keep the later *changes* beside it, so that a save
//!   costs only as much as its write.
//!
//! A Raft leader renews the permit only with a majority, and stops serving when the permit expires.
//! Other replicas wait until the record has gone unrenewed for longer than that. One of them then
//! swaps the record, and starts a *recovered group* from the saved state or from newer data of its
//! own. The old group cannot renew a record that names the recovered one. `src/anchor/rules/mod.rs`
//! has all rules, with an example.
//!
//! [The manual](crate::_docs::anchor) says what is guaranteed, and which losses in the store need
//! an operator. The crate `quorate-anchors` implements [`Anchor`] for Kubernetes and PostgreSQL.

#[cfg(any(test, feature = "fuzz"))]
#[path = "../tooling/fuzz/anchor.rs"]
pub(crate) mod fuzz;
mod joiners;
pub(crate) mod kept_copy;
pub(crate) mod keys;
pub(crate) mod link;
pub(crate) mod objects;
pub(crate) mod rules;
mod sealing;
mod step_limit;
mod store;

pub use crate::types::StoreTimeline;
pub use objects::SEALED_PREFIXES;
pub use store::{Anchor, AnchorFuture, AnchorSlot, OpenAnchor, StoredObject, SwapOutcome};
