//! The format [level](crate::api::level) of the group, which lets members of different versions run together.
//!
//! [`group_level`] knows the current level, and the levels that the other members support. The leader's task
//! [`raise_level`] raises it when all members support a higher one.

pub(crate) mod group_level;
pub(super) mod raise_level;
