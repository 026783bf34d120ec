//! Leadership: which member leads, and how the leader changes sooner than by openraft's election timeout.
//!
//! | file | what it does |
//! |---|---|
//! | [`tracker`] | tells the other parts which member leads, and keeps a connection to the leader |
//! | [`early_elections`] | begins an election at once after a start, and when the leader is silent or unreachable |
//! | [`hand_over`] | the leader transfers the leadership to another voter |

pub(super) mod early_elections;
pub(crate) mod hand_over;
#[cfg(test)]
mod tests;
pub(super) mod tracker;
