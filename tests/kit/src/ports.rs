//! Reserves loopback ports for tests. A port stays free until the test binds it, and while the test's member is down.
//!
//! Binding port 0 is not enough: once that socket is closed, the system may give its port to any other listener or
//! outgoing connection. So this module uses ports below the ephemeral range from which the system chooses.
//!
//! Test processes on one machine divide the ports into blocks. A process locks a block by binding a UDP socket to the
//! block's first port. It hands out each TCP port of the block once, and keeps its blocks until it exits.

use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use tokio::net::TcpSocket;

/// The ports to hand out. They lie below the ephemeral ports, which begin at 32768 on Linux and at 49152 on macOS.
const PORTS: Range<u16> = 12_000..32_000;
const BLOCK_PORTS: u16 = 100;

/// The blocks of ports that this process has locked.
struct Blocks {
    locks: Vec<UdpSocket>,
    unused: Range<u16>,
}

impl Blocks {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    fn take_port(&mut self) -> u16 {
        loop {
            match self.unused.find(|port| is_free(*port)) {
                Some(port) => return port,
                None => self.lock_block(),
            }
        }
    }

    fn lock_block(&mut self) {
        let blocks = PORTS.step_by(BLOCK_PORTS.into());
        // Choose the first block by process id: members left by a killed test still connect to their old ports.
        let start = std::process::id() as usize % blocks.len();
        let lock = |first| Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?));
        let locked = blocks.clone().skip(start).chain(blocks.take(start)).find_map(lock);
        let (first, lock) = locked.expect("the tests on this machine have not used up all blocks");
        self.locks.push(lock);
        self.unused = first..first + BLOCK_PORTS;
    }
}

/// Whether the port can be bound. The probe socket must not listen: a child process that another thread spawns now
/// inherits the socket until `exec`, and an inherited listener would keep the test from binding the port.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("the process may open a socket");
    socket.set_reuseaddr(true).expect("every Unix has this option");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

/// Returns a port of 127.0.0.1 that no other test and no outgoing connection will use.
pub fn free_port() -> u16 {
    static OWNED: Mutex<Blocks> = Mutex::new(Blocks::new());
    OWNED.lock().unwrap_or_else(PoisonError::into_inner).take_port()
}

/// Returns `127.0.0.1:<port>` with a new [`free_port`].
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

pub fn free_addresses(count: usize) -> Vec<String> {
    (0..count).map(|_| free_address()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    #[test]
    fn two_test_processes_never_get_the_same_port() {
        let (mut one, mut other, mut seen) = (Blocks::new(), Blocks::new(), BTreeSet::new());
        for _ in 0..150 {
            for port in [one.take_port(), other.take_port(), free_port()] {
                assert!(seen.insert(port), "{port} was handed out twice");
                assert!(port < 32768, "the system may give {port} to an outgoing connection");
            }
        }
    }

    #[test]
    fn a_port_on_which_another_program_listens_is_skipped() {
        let mut blocks = Blocks::new();
        let next = blocks.take_port() + 1;
        let _listener = TcpListener::bind(("127.0.0.1", next));
        assert_ne!(blocks.take_port(), next);
    }
}
