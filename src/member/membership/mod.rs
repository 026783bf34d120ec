//! Membership: adds, promotes, replaces and removes the members of a running group. The joining node's own code is in
//! [`bootstrap`](super::bootstrap).
//!
//! | file | what it does |
//! |---|---|
//! | [`changes`] | the leader decides on a requested change, and proposes it |
//! | [`reachable`] | the leader checks the address of a joining node |
//! | [`solo`] | the leader refuses a new voter beside a member that would found a group alone |
//! | [`tasks`] | background tasks that finish incomplete changes, and that stop a removed member |

pub(crate) mod changes;
mod reachable;
pub(super) mod solo;
pub(super) mod tasks;
