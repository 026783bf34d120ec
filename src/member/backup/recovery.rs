//! Decides whether a recovery replaces the old group, whose members then stop, or is only a trial.
//!
//! A trial must never stop a group in production, and a real recovery must stop the members that
//! return. Both read the directory of a stopped member. So the purpose counts as known only for the
//! member's own directory, and while no other member runs. In all other cases the operator says it.

use crate::error::{Fault, Reason};
use crate::lmdb::DirectoryLock;
use crate::raft::directories::retire::is_set_aside;
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What a group that is recovered from a member's directory is for. See
/// [`Backup::for_recovery`](crate::admin::Backup::for_recovery).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecoveryPurpose {
    /// A replacement, if the directory is the member's own and no other member runs. Otherwise the
    /// recovery fails, because it could be a trial.
    Unstated,
    /// The new group replaces the old one. Old members stop when they reach it.
    Replacement,
    /// The old group goes on, also if its members reach the new one.
    Trial,
}

impl RecoveryPurpose {
    /// Whether the recovery from `dir` replaces the group whose other members are at `others`. Blocks.
    pub(super) fn replaces(self, dir: &Path, others: &[String]) -> Result<bool, Fault> {
        // A group of one has no member to stop, and only a replica sets its files aside.
        if self != Self::Unstated || others.is_empty() || is_set_aside(dir) {
            return Ok(self == Self::Replacement);
        }
        let doubt = if !DirectoryLock::is_in_place(dir) {
            format!("{} may be a copy of the member's directory", dir.display())
        } else if let Some(address) = others.iter().find(|address| is_listening(address)) {
            format!("a member of the old group may still run at {address}")
        } else {
            return Ok(true);
        };
        let detail = format!("this recovery could be a trial, because {doubt}");
        Err(Fault::from_reason(Reason::BadMembers { detail }))
    }
}

/// Sends nothing, because a recovery has neither the group's secret nor a certificate.
fn is_listening(address: &str) -> bool {
    let mut sockets = address.to_socket_addrs().into_iter().flatten();
    sockets.any(|socket| TcpStream::connect_timeout(&socket, CONNECT_TIMEOUT).is_ok())
}
