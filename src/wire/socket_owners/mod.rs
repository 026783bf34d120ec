//! Tells whether a caller on loopback is the member's own user, or root.
//!
//! Only these two can read the member's files. Without TLS, the port would give every other user of
//! the machine the same data. TCP has no `SO_PEERCRED`, but both ends of a loopback connection are
//! sockets of this kernel, and Linux tells who has opened each:
//!
//! | source | cost of a connection | used |
//! |---|---|---|
//! | [`netlink`] | two lookups in a hash table | normally |
//! | [`proc_table`] | a list of all sockets, on another thread | under QEMU, gVisor or systemd's `RestrictAddressFamilies` |
//!
//! Both show the network namespace, so they also find a caller in another container of the pod.
//!
//! Invariants
//! - A caller whose socket is not found is refused. So is one that has closed its socket, because
//!   the kernel then reports root as the owner.
//! - If users cannot be told apart, the port is not opened.

mod ends;
mod netlink;
mod proc_table;

use super::socket::Stream;
use ends::Ends;
use netlink::Netlink;
use proc_table::ProcTable;
use std::net::SocketAddr;
use std::{fs, io};

const ROOT: u32 = 0;
/// The default id under which a user namespace shows all users that it does not map.
const UNMAPPED_DEFAULT: u32 = 65_534;

/// The source that tells the owners of this machine's sockets.
#[derive(Debug)]
pub(super) enum SocketOwners {
    Netlink(Netlink),
    Proc(ProcTable),
}

impl SocketOwners {
    /// Chooses a source that finds the process's own listener at `address`. `None` on other systems
    /// than Linux, and in a simulation. The error says why users cannot be told apart.
    pub(super) fn of_listener(address: SocketAddr) -> Result<Option<Self>, String> {
        if !cfg!(target_os = "linux") || crate::util::world::is_simulated() {
            return Ok(None);
        }
        let listener = Ends::of_listener(address);
        let found =
            |owner: Option<u32>| owner.ok_or_else(|| io::Error::other("the port is not listed"));
        let asked = Netlink::open()
            .and_then(|netlink| Ok((found(netlink.owner(listener)?)?, Self::Netlink(netlink))));
        let (own, owners) = asked.or_else(|of_netlink| {
            match proc_table::read().and_then(|table| found(table.get(&listener).copied())) {
                Ok(own) => Ok((own, Self::Proc(ProcTable::default()))),
                Err(of_proc) => Err(format!(
                    "this system does not tell which user connects (netlink: {of_netlink}; \
                     /proc/net/tcp: {of_proc})"
                )),
            }
        })?;
        if stands_for_unmapped_users(own) {
            return Err(format!(
                "this process has the user id {own}, which its user namespace also gives to all \
                 users outside of it"
            ));
        }
        Ok(Some(owners))
    }

    /// Whether the caller of the accepted `stream` is the user who has accepted it, or root. The
    /// future does not borrow the stream.
    pub(super) fn admits(
        &self,
        stream: &Stream,
    ) -> impl Future<Output = io::Result<bool>> + use<'_> {
        let own = stream.local_addr().and_then(|local| Ok(Ends::new(local, stream.peer_addr()?)));
        async move {
            let own = own?;
            // The process may have changed its user since it has opened the port, so ask for both.
            let [own, caller] = match self {
                Self::Netlink(netlink) => [netlink.owner(own)?, netlink.owner(own.reversed())?],
                Self::Proc(table) => table.owners([own, own.reversed()]).await?,
            };
            Ok(caller.is_some() && (caller == own || caller == Some(ROOT)))
        }
    }
}

fn stands_for_unmapped_users(user: u32) -> bool {
    let setting = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    if user != setting.trim().parse().unwrap_or(UNMAPPED_DEFAULT) {
        return false;
    }
    match fs::read_to_string("/proc/self/uid_map") {
        // Outside of a user namespace, all ids are mapped.
        Ok(map) => !map.split_whitespace().eq(["0", "0", "4294967295"]),
        // With /proc, only a kernel without user namespaces lacks the file.
        Err(_) => setting.is_empty(),
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::fs::MetadataExt;

    #[tokio::test]
    async fn both_sources_name_the_owner_of_an_open_socket_and_none_of_a_closed_one() {
        let user = Some(tempfile::tempfile().unwrap().metadata().unwrap().uid());
        let (netlink, table) = (Netlink::open().unwrap(), ProcTable::default());
        let owners =
            async |ends| [netlink.owner(ends).unwrap(), table.owners([ends; 2]).await.unwrap()[0]];
        let mut routes = vec![("127.0.0.1", "127.0.0.1"), ("127.0.0.2", "127.0.0.2")];
        if TcpListener::bind("[::1]:0").is_ok() {
            let mapped = "::ffff:127.0.0.1";
            routes.extend([("::1", "::1"), ("127.0.0.1", mapped), (mapped, "127.0.0.1")]);
        }
        for (listening, dialed) in routes {
            let listener = TcpListener::bind((listening, 0)).unwrap();
            let address = listener.local_addr().unwrap();
            assert!(matches!(
                SocketOwners::of_listener(address),
                Ok(Some(SocketOwners::Netlink(_)))
            ));
            assert_eq!(owners(Ends::of_listener(address)).await, [user; 2], "{listening}");

            let caller = TcpStream::connect((dialed, address.port())).unwrap();
            let (accepted, remote) = listener.accept().unwrap();
            let own = Ends::new(accepted.local_addr().unwrap(), remote);
            assert_eq!(owners(own).await, [user; 2], "{listening}");
            assert_eq!(owners(own.reversed()).await, [user; 2], "{dialed}");
            // The kernel answers with the listener if it finds no connection.
            let unknown = Ends::new(address, (own.remote.ip(), 1).into());
            assert_eq!(owners(unknown).await, [None; 2]);

            drop(caller);
            // A child of another test may share the socket until it calls `exec`.
            let is_gone = async || owners(own.reversed()).await == [None; 2];
            quorate_test_kit::eventually("no owner of a closed socket", is_gone).await;
        }
    }
}
