//! What a member does on top of [Raft](crate::raft): it answers requests and runs background tasks.
//!
//! ```text
//! client's request ─▶ requests/gateway ─┬─ write ─▶ openraft ─▶ raft/log ─▶ raft/state ─▶ answer
//!                                       └─ read ──▶ raft/leadership/read_index ─▶ raft/state
//! ```
//!
//! `ARCHITECTURE.md` shows which part may import which.
//!
//! | part | subject |
//! |---|---|
//! | [`running`] | builds all parts, and starts and stops their tasks |
//! | [`monitor`] | inspects the member once per heartbeat, and reports what has changed |
//! | [`peer_server`] | answers the messages of other members |
//! | [`requests`] | answers the requests of clients, and checks their rights |
//! | [`context`] | holds all parts below, and computes the status and the health from them |
//! | [`addresses`] | members that come back at other addresses |
//! | [`backup`] | makes and restores backups |
//! | [`credentials`] | passwords and tokens |
//! | [`deadlines`] | the leader's task that keeps the group's time, and expires keys |
//! | [`integrity`] | finds a state that differs from the group's, and replaces it |
//! | [`leases`] | the leader's tasks that expire leases |
//! | [`observation`] | the events, alarms and figures that an operator sees |
//! | [`raise_level`] | raises the format level when all members support a higher one |
//! | [`membership`] | changes of the members |
//! | [`space`] | the quota, and the limits of the history and of the log |
//! | [`elections`] | early elections, and the hand-over of the leadership |
//! | [`local_member`] | openraft, the state and the leader, which nearly every task needs |
//! | [`deployment`] | the trait through which replicas and anchors extend a member |
//! | [`admission`] | limits the bytes of the writes in progress |
//! | [`bootstrap`] | how a node gets its identity: it founds a group, or joins one |

pub(crate) mod addresses;
mod admission;
pub(crate) mod backup;
pub(crate) mod bootstrap;
pub(crate) mod context;
pub(crate) mod credentials;
mod deadlines;
pub(crate) mod deployment;
pub(crate) mod elections;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../tooling/fuzz/member.rs"]
pub(crate) mod fuzz;
pub(crate) mod integrity;
mod leases;
pub(crate) mod local_member;
pub(crate) mod membership;
mod monitor;
pub(crate) mod observation;
#[cfg(feature = "sim")]
#[path = "../tooling/peek.rs"]
pub(crate) mod peek;
pub(crate) mod peer_server;
mod raise_level;
pub(crate) mod requests;
pub(crate) mod running;
pub(crate) mod space;
