//! Handles connecting and accepting while this process is short of file descriptors, ports or threads.
//!
//! The system gives a new socket the lowest free descriptor number, and fails once that would reach the process's
//! limit. A server refuses each client whose socket has one of the highest numbers. So these descriptors stay available
//! for the member's files, for connections of other members, and for the application:
//!
//! ```text
//! 0                                     limit - KEPT_MAX       limit
//! │ any use, including clients          │ no clients           │
//! ```
//!
//! The application can still take every descriptor. For that case the server holds a few *spares*: unused sockets. It
//! closes one to accept a connection, and can then admit a member, or tell a client why it is refused.
//!
//! Invariant: a local shortage is never reported as "connection refused", which would suggest that the peer has exited.

use crate::error::{Error, Reason};
use crate::util::erased;
use crate::util::poison::IgnorePoison;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use tokio::net::TcpSocket;
use tokio::task::JoinError;

/// Clients may not use this many of the highest descriptors (at most a quarter of all). A full Raft log has 64 files.
const KEPT_MAX: u64 = 128;
/// How many spare sockets a server holds: enough to accept the connections of two members.
const SPARES: usize = 8;
/// The text by which `is_own_shortage` recognizes an error that a lack of local resources has caused.
const OWN_SHORTAGE: &str = "this process is short of file descriptors, ports or threads";

/// Whether `descriptor` is in the range that clients may not use, given the process's `limit` of open files.
pub(super) fn is_kept_from_clients(descriptor: u64, limit: u64) -> bool {
    descriptor >= limit - KEPT_MAX.min(limit / 4)
}

/// Unused sockets that a server holds, so that it can close one when it needs a free file descriptor.
#[derive(Debug, Default)]
pub(super) struct Spares(Mutex<Vec<TcpSocket>>);

impl Spares {
    /// Opens spare sockets until there are `SPARES` of them. Returns false if the process runs out of descriptors.
    pub(super) fn refill(&self) -> bool {
        // Simulated sockets have no descriptors.
        if crate::util::world::is_simulated() {
            return true;
        }
        let mut spares = self.0.lock().ignore_poison();
        while spares.len() < SPARES {
            match TcpSocket::new_v4() {
                Ok(spare) => spares.push(spare),
                Err(error) => return !is_out_of_descriptors(&error),
            }
        }
        true
    }

    /// Closes one spare socket to free its descriptor. Returns false if no spare is left.
    pub(super) fn release(&self) -> bool {
        self.0.lock().ignore_poison().pop().is_some()
    }
}

/// Whether the process or the system has reached its limit of open files.
pub(super) fn is_out_of_descriptors(error: &io::Error) -> bool {
    // 23 is `ENFILE` and 24 is `EMFILE` on every Unix. The standard library has no `ErrorKind` for them.
    cfg!(unix) && matches!(error.raw_os_error(), Some(23 | 24))
}

/// Whether an attempt to connect has failed because this process lacks a descriptor, a port, a thread or memory.
pub(super) fn is_shortage(error: &io::Error) -> bool {
    use io::ErrorKind::{AddrInUse, OutOfMemory, WouldBlock};
    is_out_of_descriptors(error) || matches!(error.kind(), AddrInUse | OutOfMemory | WouldBlock)
}

/// Refines the error of a failed connect to `peer`. `AddrNotAvailable` means either that this host cannot use the
/// address (say, IPv6 is off), or that all local ports are taken. In the second case, returns `AddrInUse` instead.
pub(super) fn cause_of_connect(error: io::Error, peer: SocketAddr) -> io::Error {
    if error.kind() != io::ErrorKind::AddrNotAvailable {
        return error;
    }
    // Tell the two cases apart with a UDP connect, which needs a usable address but no TCP port, and sends nothing.
    let own: SocketAddr = match peer {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    match UdpSocket::bind(own).and_then(|socket| socket.connect(peer)) {
        Err(unusable) if !is_shortage(&unusable) => error,
        _ => io::Error::new(io::ErrorKind::AddrInUse, "no local port is free"),
    }
}

/// Corrects the error of a name lookup: a resolver that has run out of file descriptors may report an unknown name.
pub(super) fn cause_of_lookup(error: io::Error) -> io::Error {
    TcpSocket::new_v4().err().filter(is_out_of_descriptors).unwrap_or(error)
}

/// The error for a request that was not sent to `address` because this process lacks descriptors, ports or threads.
pub(super) fn not_sent(address: &str, error: &io::Error) -> Error {
    Reason::Unreachable { detail: format!("{address}: {OWN_SHORTAGE}: {error}") }.into()
}

/// Whether connecting failed because this process lacks resources. Such an error says nothing about the peer.
pub(crate) fn is_own_shortage(error: &Error) -> bool {
    matches!(error.reason(), Reason::Unreachable { detail } if detail.contains(OWN_SHORTAGE))
}

/// Runs `work` on a blocking thread of the current runtime. tokio panics if it has no such thread and cannot start one.
/// That panic becomes an error here. A node's runtime always has such a thread, but a remote client's runtime may not.
pub(super) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<impl Future<Output = Result<T, JoinError>>> {
    catch_unwind(AssertUnwindSafe(|| erased::spawn_blocking(work)))
        .map_err(|_| io::Error::new(io::ErrorKind::WouldBlock, "no thread can be started"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_128_descriptors_but_at_most_a_quarter_are_denied_to_clients() {
        for (limit, first_kept) in [(1024, 896), (256, 192), (65_536, 65_408)] {
            assert!(!is_kept_from_clients(first_kept - 1, limit));
            assert!(is_kept_from_clients(first_kept, limit));
        }
    }

    /// If the address were skipped as unusable, a refusal at the host's other address would look like the peer's exit.
    #[test]
    fn addr_not_available_for_a_reachable_address_counts_as_a_shortage_of_local_ports() {
        let port = UdpSocket::bind("127.0.0.1:0").unwrap();
        let cause = |kind: io::ErrorKind| cause_of_connect(kind.into(), port.local_addr().unwrap());
        let lacking = cause(io::ErrorKind::AddrNotAvailable);
        assert!(is_shortage(&lacking) && is_own_shortage(&not_sent("a:1", &lacking)), "{lacking}");
        assert!(!is_shortage(&cause(io::ErrorKind::ConnectionRefused)));
    }
}
