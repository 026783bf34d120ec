//! Integrity: replaces a state that is damaged or differs from the group's. The member marks its
//! data directory as untrusted and stops. At its next start it fetches the state of another member.
//!
//! | file | what it does |
//! |---|---|
//! | [`compare`] | compares the hashes of all members every few seconds |
//! | [`contradiction`] | finds a leader that lacks committed entries of this member |
//! | [`repair`] | fetches and verifies the state of another member |
//! | [`lost_files`] | checks that the files of the running member are still in their places |
//!
//! The [state](crate::raft::state) records its hashes, and finds its damaged rows.

pub(crate) mod compare;
pub(crate) mod contradiction;
#[cfg(test)]
#[path = "../../tooling/diverged.rs"]
pub(crate) mod diverged;
pub(super) mod lost_files;
pub(crate) mod repair;
