//! Keeps a node from announcing an IPv6 address if it listens only on IPv4, and the reverse.
//!
//! An advertised address may belong to a proxy or to a mapped port, which can lead from one version
//! of IP to the other. So a start is refused only if the address belongs to this host, has the
//! node's own port, and no process listens there. No function sends a packet to such an address.

use super::tcp::{resolve, source_towards};
use crate::api::address::{self, Host};
use crate::error::{Reason, Result};
use futures::future::BoxFuture;
use socket2::{Domain, Socket, Type};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

/// These addresses are reserved for documentation, so only a default route leads to them.
const BEHIND_DEFAULT_ROUTE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];
/// How long a start waits for the lookup of its advertised name. The check is then skipped.
const LOOKUP_LIMIT: Duration = Duration::from_secs(2);

/// Whether a port at `listen` accepts connections in the IP version of `ip`. True for a host name.
pub(crate) fn accepts_version_of(listen: &str, ip: IpAddr) -> bool {
    let Ok((Host::Ip(own), _)) = address::parse(listen) else { return true };
    let own = own.to_canonical();
    own.is_ipv4() == ip.is_ipv4() || (own == Ipv6Addr::UNSPECIFIED && is_dual_stack())
}

/// Whether `[::]` includes IPv4 on this host. Linux has the setting `net.ipv6.bindv6only` for that.
fn is_dual_stack() -> bool {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None);
    !socket.and_then(|socket| socket.only_v6()).unwrap_or(false)
}

/// The addresses of this host on its default routes, IPv4 first.
fn routed_addresses() -> Vec<IpAddr> {
    let source = |target| source_towards(SocketAddr::new(target, 9));
    BEHIND_DEFAULT_ROUTE.into_iter().filter_map(source).collect()
}

/// The address of this host on its default route, with the port of `listen`.
pub(crate) fn default_address(listen: &str) -> Result<String> {
    let (_, port) = address::parse(listen).map_err(|detail| Reason::BadAddress { detail })?;
    let routed = routed_addresses();
    if let Some(own) = routed.iter().find(|ip| accepts_version_of(listen, **ip)) {
        return Ok(SocketAddr::new(*own, port).to_string());
    }
    let detail = match routed.first() {
        Some(other) => format!(
            "the replica listens on {listen}, and this host has a default route only for {}: {}",
            version(*other),
            advice(*other, port)
        ),
        None => format!(
            "the replica listens on {listen}, and this host has no default route that would show \
             its address: set advertise (QUORATE_ADVERTISE) to the host and port at which other \
             replicas reach it"
        ),
    };
    Err(Reason::BadAddress { detail }.into())
}

/// Fails if `advertised` refuses all connections because `listen` has the other version of IP.
pub(crate) fn check_advertised<'a>(
    listen: &'a str,
    advertised: &'a str,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let Ok((_, port)) = address::parse(listen) else { return Ok(()) };
        if matches!(address::parse(advertised), Ok((Host::Name(_), _))) {
            // A start does not depend on the name servers unless the routes suggest a mistake.
            let routed = routed_addresses();
            if routed.is_empty() || routed.iter().any(|ip| accepts_version_of(listen, *ip)) {
                return Ok(());
            }
        }
        let resolved = tokio::time::timeout(LOOKUP_LIMIT, resolve(advertised)).await;
        let Ok(Ok(resolved)) = resolved else { return Ok(()) };
        let is_deaf = |target: &SocketAddr| {
            target.port() == port
                && !accepts_version_of(listen, target.ip())
                && source_towards(*target) == Some(target.ip())
                && TcpListener::bind(target).is_ok()
        };
        match resolved.first() {
            Some(first) if resolved.iter().all(is_deaf) => {
                let detail = format!(
                    "the node advertises {advertised}, which is {}, and listens only on {listen}: {}",
                    version(first.ip()),
                    advice(first.ip(), port)
                );
                Err(Reason::BadAddress { detail }.into())
            }
            _ => Ok(()),
        }
    })
}

fn version(ip: IpAddr) -> &'static str {
    if ip.is_ipv4() { "IPv4" } else { "IPv6" }
}

fn advice(ip: IpAddr, port: u16) -> String {
    let any = if ip.is_ipv4() { "0.0.0.0" } else { "[::]" };
    format!("set listen (QUORATE_LISTEN) to {any}:{port}")
}
