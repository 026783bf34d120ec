//! Integrity: finds a state that differs from the group's, or that is damaged, and replaces it. A member whose state is
//! wrong marks its data folder as untrusted and stops. At its next start it fetches the state of another member.
//!
//! | file | what it does |
//! |---|---|
//! | [`hash_checkpoints`] | the hashes of the state at certain log indexes, and the rule that finds a diverged member |
//! | [`compare`] | compares the hashes of all members every few seconds |
//! | [`full_scan`] | reads all rows of this member once a day |
//! | [`damage`] | decides whether damaged rows stop the member |
//! | [`repair`] | fetches and verifies the state of another member |
//! | [`repair_sources`] | sends this member's state to a member that repairs its own |

pub(super) mod compare;
mod damage;
#[cfg(test)]
#[path = "../../tooling/diverged.rs"]
pub(crate) mod diverged;
pub(super) mod full_scan;
pub(crate) mod hash_checkpoints;
pub(crate) mod repair;
pub(super) mod repair_sources;
