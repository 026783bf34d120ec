//! The deadlines of leases. The log replicates which leases exist, but only the leader knows when they are due.
//! Expiries are written to the log, and so are the deadlines of long leases that no client renews steadily.
//!
//! | file | what it does |
//! |---|---|
//! | [`lessor`] | keeps the deadlines in the leader's memory |
//! | [`clock`] | the clock that measures the deadlines, which stops while no majority answers the leader |
//! | [`renewals`] | handles the requests that renew leases |
//! | [`gathered`] | joins the renewals of many clients into one |
//! | [`expiry`] | the leader's tasks that load the leases, run the clock, and propose expiries |
//! | [`long_leases`] | decides which deadlines the leader logs, so that a later leader does not start their time again |
//! | [`ticks`] | the leader's task that logs these deadlines and the clock |
//! | [`earlier_renewals`] | a new leader finds the latest time at which an earlier leader could have renewed a lease |
//! | [`last_signs`] | each member records when it last heard from each term's leader, and reports it to a new leader |

mod clock;
mod earlier_renewals;
pub(super) mod expiry;
pub(super) mod gathered;
pub(super) mod last_signs;
pub(super) mod lessor;
mod long_leases;
mod renewals;
mod ticks;
