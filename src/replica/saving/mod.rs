//! What the Raft leader does in a group with an anchor: it saves each write there before it
//! answers, and it serves only while it has the permit.
//!
//! | file | what it does |
//! |---|---|
//! | [`writes`] | admits a write, appends it, and waits for its save |
//! | [`permit`] | the wait for a save, and how the permit limits answers and leases |
//! | [`saver`] | the task that writes to the anchor |
//! | [`excerpts`] | reads the data for a save from the member's state |

pub(super) mod excerpts;
mod permit;
pub(super) mod saver;
mod writes;
