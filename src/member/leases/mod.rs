//! The expiry of leases. The log replicates which leases exist, but only the leader knows when they are due.
//! Expiries are written to the log, and so are the deadlines of long leases that no client renews steadily.
//! The [lessor](crate::raft::lessor) keeps the deadlines in the leader's memory.
//! Its clock stops while no majority answers the leader.
//!
//! | file | what it does |
//! |---|---|
//! | [`gathered`] | joins the renewals of many clients into one |
//! | [`expiry`] | the leader's tasks that load the leases, run the clock, and propose expiries |
//! | [`ticks`] | the leader's task that proposes the deadlines of long leases and the clock |
//! | [`earlier_renewals`] | a new leader finds the latest time at which an earlier leader could have renewed a lease |

mod earlier_renewals;
pub(super) mod expiry;
pub(super) mod gathered;
mod ticks;
