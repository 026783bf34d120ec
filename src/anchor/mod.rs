//! An *anchor* lets a service recover without an operator, even when all its replicas are lost.
//!
//! It is two objects in a store that the service already has. The *record* names the only group
//! that may serve, and the *backup* has that group's data. A store can keep the later *changes*
//! beside the backup, so that a save costs as much as its write.
//! [The manual](crate::_docs::anchor) says what is guaranteed, and which losses in the store need
//! an operator. The crate `quorate-anchors` implements [`Anchor`] for Kubernetes and PostgreSQL.

#[cfg(any(test, feature = "fuzz"))]
#[path = "../tooling/fuzz/anchor.rs"]
pub(crate) mod fuzz;
mod joiners;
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
