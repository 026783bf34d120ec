//! Records what a member does: metrics, traces and the audit log.
//!
//! This module imports nothing of `raft`, so that `raft` can use it. The status and the health are
//! computed in [`member`](crate::member).
//!
//! | file | what it does |
//! |---|---|
//! | [`metrics`] | the metrics of a member |
//! | [`trace`] | carries the tracing span of a write from thread to thread |
//! | [`audit`] | the audit log |

pub(crate) mod audit;
pub(crate) mod metrics;
pub(crate) mod trace;
