//! Finds a state that differs from the group's, or that is damaged, and replaces it.
//!
//! [`compare`] compares the hashes of all members every few seconds. [`full_scan`] reads all rows of this member once a
//! day. A member whose state is wrong marks its folder and stops; at the next start [`repair`] gets the state of
//! another member.

pub(crate) mod compare;
#[cfg(test)]
pub(crate) mod diverged;
pub(crate) mod full_scan;
pub(crate) mod repair;
