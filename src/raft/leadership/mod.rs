//! Leadership: which member leads, and whether a quorum confirms that.
//!
//! | file | what it does |
//! |---|---|
//! | [`tracker`] | tells the other parts which member leads, and keeps a connection to the leader |
//! | [`read_index`] | finds the log index that a linearizable read must wait for |
//! | [`last_signs`] | when each earlier leader was last heard, and so could last renew a lease |

mod last_signs;
pub(crate) mod read_index;
#[cfg(test)]
mod tests;
pub(crate) mod tracker;
