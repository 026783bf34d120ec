//! The page `/metrics`, with the series that etcd's alert rules and its dashboard read.

pub(crate) mod counters;
pub(crate) mod page;
mod process;
pub(crate) mod recorder;
mod text;
