//! The deadlines of leases. The log replicates which leases exist, but only the leader knows when they are due.
//! Renewals are not in the log; an expiry is.
//!
//! | file | what it does |
//! |---|---|
//! | [`lessor`] | keeps the deadlines in the leader's memory |
//! | [`clock`] | the lessor's clock, which stops without a majority |
//! | [`renewals`] | handles the requests that renew leases |
//! | [`expiry`] | the leader's tasks that load the leases, run the clock, and propose expiries |
//! | [`earlier_renewals`] | a new leader finds out when earlier leaders can last have renewed a lease |
//! | [`last_signs`] | what each member records to answer that question |

mod clock;
mod earlier_renewals;
pub(super) mod expiry;
pub(super) mod last_signs;
pub(super) mod lessor;
mod renewals;
