//! Measurements of a store with millions of keys, or with more data than memory.

pub(crate) mod endurance;
pub(crate) mod member;
pub(crate) mod readers;
pub(crate) mod recovery;
pub(crate) mod steady;
