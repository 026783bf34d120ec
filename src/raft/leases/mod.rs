//! The deadlines of leases. The log replicates which leases exist, but only the leader knows when they are due.
//! Renewals are not in the log; an expiry is.
//!
//! | file | what it does |
//! |---|---|
//! | [`lessor`] | keeps the deadlines in the leader's memory |
//! | [`clock`] | the clock that measures the deadlines, which stops while no majority answers the leader |
//! | [`renewals`] | handles the requests that renew leases |
//! | [`expiry`] | the leader's tasks that load the leases, run the clock, and propose expiries |
//! | [`earlier_renewals`] | a new leader finds out when earlier leaders can last have renewed a lease |
//! | [`last_signs`] | each member records when it last heard from each term's leader; a new leader asks for that |

mod clock;
mod earlier_renewals;
pub(super) mod expiry;
pub(super) mod last_signs;
pub(super) mod lessor;
mod renewals;
