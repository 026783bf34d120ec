//! Membership: adds, promotes, replaces and removes the members of a running group.
//!
//! The leader decides on all [`changes`]. Before it admits a node, it checks that the node is [`reachable`]. The side
//! of the joining node is in [`bootstrap`](super::bootstrap).

pub(super) mod changes;
mod reachable;
