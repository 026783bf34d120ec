//! Backups: a copy of the state in one file, from which a new group can be founded. `mvcc/backup` defines the format.
//!
//! | file | what it does |
//! |---|---|
//! | [`running_member`] | makes a backup of a running member, and restores a backup into the directory of a new member |
//! | [`stopped_member`] | makes a backup from the directory of a stopped member |
//! | [`recovery`] | decides whether such a backup replaces the member's group |
//! | [`dropped_writes`] | keeps a state that differs from the group's as a backup, before its repair |
//! | [`client_backups`] | keeps a backup between the requests of a client that fetches its chunks |

pub(super) mod client_backups;
pub(crate) mod dropped_writes;
pub(crate) mod recovery;
pub(crate) mod running_member;
pub(crate) mod stopped_member;
