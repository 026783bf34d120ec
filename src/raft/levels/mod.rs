//! The format [level](crate::api::level) of the group, which lets members of different versions run together.
//!
//! [`group_level`] tracks the current level, and the levels that the other members support. The leader's task
//! [`raise_level`] raises the group's level when all members support a higher level.

pub(crate) mod group_level;
pub(super) mod raise_level;
