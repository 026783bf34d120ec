//! Changes the leader sooner than openraft's election timeout would.
//!
//! | file | what it does |
//! |---|---|
//! | [`early_elections`] | begins an election at once after a start, and when the leader is silent or unreachable |
//! | [`hand_over`] | the leader transfers the leadership to another voter |

pub(super) mod early_elections;
pub(crate) mod hand_over;
