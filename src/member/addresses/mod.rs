//! Addresses: lets a member come back at another address, also if all members do so at once.
//!
//! The addresses in the membership are only hints. The handshake of a connection checks the group, the member's id and
//! its data directory, so a wrong address cannot cause a wrong vote. A member that has moved can therefore tell the
//! others its address directly, without a leader.
//!
//! ```text
//! a member starts at a new address ─▶ `Locate` to all addresses that it knows ─▶ each member's table ─▶ Raft's connections
//!                                                                                  └─▶ the leader commits the address
//! ```
//!
//! Each member dials the others by its [table of addresses](crate::raft::replication::addresses).
//!
//! | file | what it does |
//! |---|---|
//! | [`locator`] | sends `Locate` to many addresses at once |
//! | [`presence`] | what this member says about itself, and what it learns from a caller |
//! | [`replaced`] | stops this member if a recovered group has taken over the addresses of its own |
//! | [`tasks`] | announces this member's address, and keeps the table and the membership in step |
//!
//! Invariant: a member does not accept a new address while another process with the same data directory answers at the
//! old one. The new process runs on a copy of the directory, and two processes would vote under one id.

pub(crate) mod locator;
mod presence;
pub(crate) mod replaced;
pub(super) mod tasks;
