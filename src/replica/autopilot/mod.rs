//! Autopilot, on the Raft leader: keeps the wanted numbers of voters and learners of a group (a
//! Raft cluster) among identical *replicas*, the processes that were started with
//! `NodeBuilder::autopilot`. The part that runs in each replica is in
//! [`machine`](super::machine) and [`driver`](super::driver).
//!
//! ```text
//! each replica ── `Locate`, every five heartbeats ──▶ roster ─┬─▶ plan ─▶ one change of the members at a time
//!              ◀── an instruction: join, leave, … ────────────┘     ▲
//!                                                 openraft's metrics: which members answer and have caught up
//! ```
//!
//! | file | what it does |
//! |---|---|
//! | [`plan`] | the rules: which change comes next, and which replica joins or leaves |
//! | [`manager`] | the leader's task that applies the rules, and its answers to replicas and operators |
//!
//! The [roster](super::roster) is only in memory.
//! A new leader has the members' reports a round trip after its election, because each
//! member reports when the leader changes. The reports of client replicas arrive within five heartbeats.

pub(crate) mod manager;
mod plan;
