//! Backups: a copy of the state in one file, from which a new group can be founded. `mvcc/backup` defines the format.
//!
//! | file | what it does |
//! |---|---|
//! | [`running_member`] | makes a backup of a running member, and restores a backup into the folder of a new member |
//! | [`stopped_member`] | makes a backup from the folder of a stopped member |
//! | [`in_place`] | turns the folder of a stopped member into the first state of a new group |
//! | [`in_progress`] | lists the backups that are being read, and cancels them if the state's file grows too much |
//! | [`requests`] | answers a client that fetches a backup in chunks |
//! | [`client_backups`] | keeps that backup between two requests |

pub(super) mod client_backups;
pub(crate) mod in_place;
pub(super) mod in_progress;
mod requests;
pub(crate) mod running_member;
pub(crate) mod stopped_member;
