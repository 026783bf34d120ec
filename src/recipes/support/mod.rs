//! The private parts that several recipes share, such as a key under a session and a queue of waiters.

pub(super) mod guard;
pub(super) mod lost_session;
pub(super) mod offers;
pub(super) mod process_name;
pub(super) mod range_mirror;
pub(super) mod range_watch;
pub(super) mod retry;
pub(super) mod session_key;
pub(super) mod shared_queue;
pub(super) mod sized_queue;
pub(super) mod wait_queue;
