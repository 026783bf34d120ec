//! Administration of a group, for operators and their tools. The command line is built on it.
//!
//! - [`Admin`], from [`Client::admin`](crate::Client::admin), inspects the group and its recipes,
//!   and transfers the Raft leadership.
//! - [`Status`], from [`Client::status`](crate::Client::status), describes a member, with its
//!   [`Alarm`]s. [`AnchorStatus`] and [`AutopilotStatus`] describe a group (cluster) of replicas.
//! - [`Backup`] inspects and restores the files that [`Client::backup`](crate::Client::backup)
//!   writes.
//! - [`StoredGroup`] reads the anchor (external store) of a group, and replaces its data in a [`Takeover`].

mod client_methods;

pub use crate::client::operator::Admin;
#[cfg(all(feature = "node", unix))]
pub use crate::node::{Backup, RecoveryPurpose};
#[cfg(all(feature = "node", unix))]
pub use crate::replica::{AnchorContents, AnchorDraft, RecordInfo, StoredGroup, Takeover};
#[cfg(all(feature = "node", unix))]
pub use crate::types::Restored;
pub use crate::types::{
    Alarm, AnchorStatus, AnchorUsage, AutopilotStatus, BackupInfo, LostWrites, Member,
    MemberProfile, RecentEvent, RevisionMark, Role, SessionOwner, Status,
};
