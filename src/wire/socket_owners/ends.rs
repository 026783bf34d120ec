//! The two addresses by which the kernel finds a TCP socket.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Identifies a TCP socket. The remote address of a listener is unspecified, with port 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Ends {
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
}

impl Ends {
    /// An IPv6 socket may connect to an IPv4 port, and then writes its addresses as `::ffff:a.b.c.d`.
    pub(super) fn new(local: SocketAddr, remote: SocketAddr) -> Self {
        let canonical = |end: SocketAddr| SocketAddr::new(end.ip().to_canonical(), end.port());
        Self { local: canonical(local), remote: canonical(remote) }
    }

    pub(super) fn of_listener(local: SocketAddr) -> Self {
        let any: IpAddr = match local {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        Self::new(local, (any, 0).into())
    }

    pub(super) fn reversed(self) -> Self {
        Self { local: self.remote, remote: self.local }
    }
}
