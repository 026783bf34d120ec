//! Tests of the state machine: fixed scenarios with exact results ([`golden`]), random commands against a model
//! ([`model`]), large amounts of data ([`bulk`]), and damaged files and streams ([`damage`], [`snapshots`],
//! [`backups`]).

mod auth;
mod backups;
mod bulk;
mod damage;
mod dedup;
mod deferred;
mod excerpts;
mod golden;
pub(super) mod kit;
mod lazy;
mod lease_ticks;
mod model;
mod snapshots;
