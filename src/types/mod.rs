//! The plain data types of the public API: revisions and ids, keys with their metadata, ranges, comparisons and
//! operations.
//!
//! The data model is that of etcd (`KV` and `Watch` of its v3 API), with the differences listed in `etcd/MODEL.md`.
//!
//! A point in the key-value history is a *revision*. A position in the Raft log is an *index*.
//!
//! | file | types for |
//! |---|---|
//! | `limits` | the limits of keys, values and requests |
//! | `numbers` | revisions, ids and fencing tokens |
//! | `revision_mark` | the ages of revisions |
//! | `events` | keys with their values, and changes of them |
//! | `expiry` | the deadlines of keys |
//! | `range` | ranges of keys |
//! | `reads` | the options and results of reads |
//! | `compare`, `ops` | transactions and their results |
//! | `status` | the status of leases, members and nodes |
//! | `health`, `group_events` | the health and the alarms of a member, and changes of the Raft leader and of the members |
//! | `backup` | the content of a backup, and the result of restoring one |
//! | `policy`, `permission`, `credentials` | users and roles, what they allow, and how a client proves its user |

mod anchor;
mod autopilot;
mod backup;
mod compare;
mod credentials;
mod events;
mod expiry;
mod group_events;
mod health;
pub mod limits;
mod numbers;
mod ops;
mod permission;
mod policy;
mod profile;
mod range;
mod reads;
mod revision_mark;
mod status;

#[cfg(feature = "node")]
pub use anchor::StoreTimeline;
#[cfg(feature = "node")]
pub(crate) use anchor::location_checksum;
pub use anchor::{AnchorStatus, AnchorUsage, LostWrites};
pub use autopilot::AutopilotStatus;
pub use backup::BackupInfo;
#[cfg(feature = "node")]
pub use backup::Restored;
pub use compare::{Comparand, Compare};
pub(crate) use compare::{Operand, Relation};
pub use credentials::Credentials;
pub(crate) use credentials::{CredentialsKind, Secret, SecretSource};
pub use events::{Changes, Event, KeyValue};
pub use expiry::Expiry;
pub(crate) use expiry::{Moment, PutDeadline};
pub use group_events::{GroupEvent, LeaderLoss, RecentEvent};
pub use health::{Alarm, Health, Problem};
pub use numbers::{FencingToken, LeaseId, NodeId, Revision};
pub(crate) use ops::{DeleteOp, GetOp, OpKind, PutOp, RangeOp, Shows, TxnOp};
pub use ops::{Op, OpResult, TxnOutcome};
pub use permission::{Access, BadPermission, Permission, RecipeUse, recipe_prefix};
pub(crate) use permission::{recipe_of, shown_name};
pub use policy::{AccessRole, AuthStatus, Issuer, Policy, ROOT, Subject, User};
pub use profile::MemberProfile;
pub use range::KeyRange;
pub use reads::{Consistency, Page, SortBy};
pub use revision_mark::RevisionMark;
pub(crate) use status::read_in_any_form;
pub use status::{LeaseStatus, Member, Role, SessionOwner, Status};
