//! Disk space: the tasks that keep the state and the log within their limits.
//!
//! | file | what it does |
//! |---|---|
//! | [`history`] | compacts history by age or by count, and forgets inactive clients |
//! | [`history_size`] | compacts history that is large, or would fill the quota |
//! | [`quota`] | raises the space alarm when the quota or the disk is exhausted, and compacts history while it lasts |
//! | [`full_leader`] | hands the leadership over if the leader's disk is nearly full |
//! | [`log_limits`] | purges the log |
//! | [`flushes`] | decides when applied entries are written to the tables |
//!
//! [`history`] decides what is dropped. [Compaction](crate::raft::state::compaction) then removes the rows from the tables,
//! and [defragmentation](crate::raft::state::defragmentation) shrinks their file.

pub(super) mod flushes;
pub(super) mod full_leader;
pub(super) mod history;
pub(super) mod history_size;
pub(super) mod log_limits;
pub(crate) mod quota;
