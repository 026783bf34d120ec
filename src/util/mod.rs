//! Small utilities that know nothing of Raft or of keys. Every module may use them.

pub(crate) mod backoff;
pub(crate) mod erased;
pub(crate) mod metrics;
pub(crate) mod poison;
pub mod text;
pub(crate) mod vec_map;
pub(crate) mod world;
