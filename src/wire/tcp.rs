//! Connecting and listening: resolves addresses, and by default refuses unencrypted traffic beyond loopback.
//!
//! Unless the application allows plain text or uses TLS, both ends must be on loopback addresses. Every attempt to
//! connect checks the resolved addresses again, because the address of a host name can change.
//!
//! Nagle's algorithm is off on both sides. It would hold back each small message until the previous one is
//! acknowledged.

use super::limits::{CANDIDATE_HEAD_START, CANDIDATE_TIMEOUT, LOOKUP_TIMEOUT, STEP_TIMEOUT};
use super::security::Security;
use super::shortage::{self, Spares};
use super::socket::{Listener, Socket, Stream};
#[cfg(feature = "tls")]
use super::tls;
use crate::api::address::{self, Host};
use crate::error::{Error, Reason};
use crate::util::erased::Unordered;
use crate::util::vec_map::VecSet;
use futures::future::BoxFuture;
use futures::future::select_all;
use futures::stream::StreamExt;
use futures::{FutureExt, TryFutureExt, select_biased};
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, ToSocketAddrs, UdpSocket};
use std::process;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep, timeout};

/// How long a start waits for a port that is in use.
const PORT_PATIENCE: Duration = Duration::from_millis(500);

/// How many connections the kernel queues before they are accepted. The clients of a failed member arrive all at once,
/// and each one that does not fit waits a second for its next attempt. Linux lowers this to `net.core.somaxconn`.
const BACKLOG: u32 = 16_384;

/// The kernel sends a TCP keepalive probe to a caller that has been silent for this time, and repeats the probe every
/// `KEEPALIVE_INTERVAL`.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long sent data may stay unacknowledged before the connection is closed.
#[cfg(any(target_os = "linux", target_os = "android"))]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(120);

/// A listening port. If a host name resolves to several addresses of this machine, the port is open on all of them.
#[derive(Debug)]
pub(super) struct BoundPort {
    listeners: Vec<Listener>,
    /// The id of the process that opened the port.
    owner: u32,
}

/// Resolves `address`, and connects to the first IP address that answers. With TLS the peer must show a member's
/// certificate. An error means that no request was sent.
///
/// # Cancel safety
/// Dropping the future closes all sockets that it has opened.
pub(super) fn connect<'a>(
    address: &'a str,
    security: &'a Security,
) -> BoxFuture<'a, Result<Socket, Error>> {
    Box::pin(async move {
        connect_next(address, &mut candidates(address, security).await?, security).await
    })
}

/// Resolves `address` to the IP addresses that [`connect_next`] may try.
pub(super) fn candidates<'a>(
    address: &'a str,
    security: &'a Security,
) -> BoxFuture<'a, Result<Vec<SocketAddr>, Error>> {
    Box::pin(async move {
        let resolved = timeout(LOOKUP_TIMEOUT, resolve(address)).await;
        let resolved = resolved.map_err(|_| timed_out(address))?;
        let resolved = resolved.map_err(|error| not_connected(address, &error))?;
        check_resolved(address, &resolved, security)?;
        Ok(resolved)
    })
}

/// Connects to the first of the `candidates` that answers, and leaves only the later ones in the list.
pub(super) fn connect_next<'a>(
    address: &'a str,
    candidates: &'a mut Vec<SocketAddr>,
    security: &'a Security,
) -> BoxFuture<'a, Result<Socket, Error>> {
    Box::pin(async move {
        let connected = connect_first(candidates.clone()).await;
        let (position, stream) = connected.map_err(|error| not_connected(address, &error))?;
        let peer = candidates[position];
        candidates.drain(..=position);
        let secured = timeout(STEP_TIMEOUT, security.connect(stream, address)).await;
        match secured.map_err(|_| timed_out(address))? {
            // TLS is optional, and the peer has closed the connection instead of answering the
            // handshake.
            Err(error) if security.allows_plain() && error.is_retryable() => {
                let connected = connect_first(vec![peer]).await;
                connected.map(|(_, it)| Socket::Plain(it)).map_err(|it| not_connected(address, &it))
            }
            connected => connected,
        }
    })
}

/// Builds the `Unreachable` error for a request that could not be sent in time.
pub(super) fn timed_out(address: &str) -> Error {
    unreachable(address, &io::ErrorKind::TimedOut.into())
}

fn not_connected(address: &str, error: &io::Error) -> Error {
    match shortage::is_shortage(error) {
        true => shortage::not_sent(address, error),
        false => unreachable(address, error),
    }
}

fn connect_one(peer: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
    Box::pin(async move {
        Stream::connect(peer).await.map_err(|error| shortage::cause_of_connect(error, peer))
    })
}

/// Begins a second attempt beside a slow one. The kernel repeats a lost request to connect after
/// ever longer pauses, so the first attempt alone would notice late that a host has returned.
async fn connect_twice(peer: SocketAddr) -> io::Result<Stream> {
    let second = sleep(CANDIDATE_TIMEOUT / 2).then(|()| connect_one(peer));
    select_biased! {
        connected = connect_one(peer).fuse() => connected,
        connected = second.fuse() => connected,
    }
}

/// Connects to the first of the addresses that answers. If an attempt takes longer than [`CANDIDATE_HEAD_START`], the
/// next address is tried in parallel. If the attempts ran strictly in turn, an address that drops all packets would use
/// up the whole timeout of a Raft call. Also returns the position of the address that has answered.
fn connect_first(candidates: Vec<SocketAddr>) -> BoxFuture<'static, io::Result<(usize, Stream)>> {
    Box::pin(async move {
        let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        let mut candidates = candidates.into_iter().enumerate().peekable();
        let mut attempts = Unordered::new();
        loop {
            if let Some((position, address)) = candidates.next() {
                let attempt = connect_twice(address).map_ok(move |socket| (position, socket));
                attempts.push(timeout(CANDIDATE_TIMEOUT, attempt));
            }
            let ended = match candidates.peek() {
                Some(_) => match timeout(CANDIDATE_HEAD_START, attempts.next()).await {
                    Ok(ended) => ended,
                    Err(_) => continue,
                },
                None => attempts.next().await,
            };
            match ended {
                Some(Ok(Ok((position, socket)))) => {
                    let _ = socket.set_nodelay(true);
                    return Ok((position, socket));
                }
                // Keep an earlier out-of-resources error: that address was never really tried, and
                // the peer may be there.
                Some(_) if shortage::is_shortage(&failure) => {}
                Some(Ok(Err(error))) => failure = error,
                Some(Err(_)) => failure = io::ErrorKind::TimedOut.into(),
                None => return Err(failure),
            }
        }
    })
}

/// How a port answers an attempt to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortState {
    Accepts,
    Refuses,
    /// The attempt has timed out, or has not reached the host.
    Silent,
}

/// Tries to connect to `address` for at most `limit`, and sends no data.
pub(crate) fn port_state<'a>(
    address: &'a str,
    security: &'a Security,
    limit: Duration,
) -> BoxFuture<'a, PortState> {
    Box::pin(async move {
        let attempt =
            async { Some(connect_first(candidates(address, security).await.ok()?).await) };
        match timeout(limit, attempt).await.ok().flatten() {
            Some(Ok(_)) => PortState::Accepts,
            Some(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                PortState::Refuses
            }
            _ => PortState::Silent,
        }
    })
}

/// The IP address from which this host sends packets to `peer`. Sends no packet itself.
pub(crate) fn source_towards(peer: SocketAddr) -> Option<IpAddr> {
    if crate::util::world::is_simulated() {
        return None;
    }
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Opens a port at `address`. This succeeds even if another server closed the same port a moment ago.
///
/// A name may have several addresses: `localhost` often has 127.0.0.1 and ::1. The port is opened on all of them that
/// belong to this machine, because a caller may know or try only one.
///
/// # Errors
/// If the address is not loopback, and connections would be in plain text without the application's consent.
pub(super) fn bind<'a>(
    address: &'a str,
    security: &'a Security,
) -> BoxFuture<'a, Result<BoundPort, Error>> {
    Box::pin(async move {
        let bad = |error: &io::Error| {
            Error::from(Reason::BadAddress {
                detail: format!("cannot listen on {address}: {error}"),
            })
        };
        let resolved = resolve(address).await.map_err(|error| bad(&error))?;
        check_resolved(address, &resolved, security)?;
        let until = Instant::now() + PORT_PATIENCE;
        let (port, failure) = loop {
            match open_all(resolved.clone()) {
                // A node that was just dropped closes its port only when its task is next polled.
                Err(error)
                    if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < until => {}
                opened => break opened.map_err(|error| bad(&error))?,
            }
            sleep(PORT_PATIENCE / 100).await;
        };
        if failure.is_some_and(|failure| failure.kind() == io::ErrorKind::AddrInUse) {
            tracing::warn!("another process listens on one of the addresses of {address}");
        }
        Ok(port)
    })
}

/// Listens on as many of the `candidates` as possible. If their port is 0, the system chooses a port for the first
/// address, and the others use the same port. If some of the addresses fail, also returns the last of their errors.
fn open_all(candidates: Vec<SocketAddr>) -> io::Result<(BoundPort, Option<io::Error>)> {
    let mut failure = None;
    let (mut listeners, mut seen) = (Vec::<Listener>::new(), VecSet::new());
    for mut candidate in candidates {
        if let Some(first) = listeners.first().filter(|_| candidate.port() == 0) {
            candidate.set_port(first.local_addr()?.port());
        }
        // The resolver may return an address several times, once for each socket type.
        if !seen.insert(candidate.ip()) {
            continue;
        }
        match listen(candidate) {
            Ok(listener) => listeners.push(listener),
            Err(error) => failure = Some(error),
        }
    }
    if listeners.is_empty() {
        let none = || io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        return Err(failure.unwrap_or_else(none));
    }
    Ok((BoundPort { listeners, owner: process::id() }, failure))
}

impl BoundPort {
    /// Waits for the next connection.
    ///
    /// # Cancel safety
    /// No connection is lost if the future is dropped.
    pub(super) async fn accept(&self) -> io::Result<Stream> {
        let (socket, _) = match &self.listeners[..] {
            [only] => only.accept().await?,
            several => select_all(several.iter().map(|it| Box::pin(it.accept()))).await.0?,
        };
        // Ignore the error: `set_nodelay` fails only if the caller has disconnected already.
        let _ = socket.set_nodelay(true);
        Ok(socket)
    }

    /// Like [`Self::accept`], but if file descriptors run out, closes one of the unused sockets in `spares`.
    ///
    /// # Cancel safety
    /// No connection is lost if the future is dropped.
    pub(super) fn accept_with<'a>(
        &'a self,
        spares: &'a Spares,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            loop {
                match self.accept().await {
                    Err(error) if shortage::is_out_of_descriptors(&error) && spares.release() => {}
                    accepted => return accepted,
                }
                // `accept` reports a lack of descriptors even if no connection is pending. So retry
                // without waiting: during a wait, the application could take the descriptor that
                // closing the spare has freed.
                match self.accept().now_or_never() {
                    Some(accepted) => return accepted,
                    None => spares.refill(),
                };
            }
        })
    }

    /// The first address on which the port is open.
    pub(super) fn local_address(&self) -> io::Result<SocketAddr> {
        self.listeners[0].local_addr()
    }
}

/// A child process shares the sockets until it calls `exec`, so closing them may not free the port.
/// On Linux, `shutdown` stops a listener in all processes. Other systems may refuse that call.
impl Drop for BoundPort {
    fn drop(&mut self) {
        // A forked child must not stop the listeners of its parent.
        if self.owner != process::id() {
            return;
        }
        for listener in &self.listeners {
            #[cfg(feature = "testing")]
            let Listener::Tcp(listener) = listener else { continue };
            let _ = SockRef::from(listener).shutdown(Shutdown::Both);
        }
    }
}

fn listen(address: SocketAddr) -> io::Result<Listener> {
    #[cfg(feature = "testing")]
    if let Some(world) = crate::util::world::network::current() {
        return world.bind(address).map(Listener::Simulated);
    }
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Set `SO_REUSEADDR` only on Unix. On Windows it would let another process open the same port.
    #[cfg(unix)]
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    detect_dead_callers(&SockRef::from(&socket))?;
    let listener = socket.listen(BACKLOG)?;
    #[cfg(feature = "testing")]
    let listener = Listener::Tcp(listener);
    Ok(listener)
}

/// Makes the kernel close an accepted connection whose caller has vanished, for example after a power failure, or
/// because a firewall dropped the connection. By default the kernel needs a quarter of an hour for this, or never
/// notices, and dead connections would count against the server's limit of connections.
fn detect_dead_callers(port: &SockRef<'_>) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_AFTER);
    port.set_tcp_keepalive(&keepalive.with_interval(KEEPALIVE_INTERVAL))?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    port.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
    Ok(())
}

/// Resolves `host:port` to socket addresses. A plain IP address needs no lookup.
pub(crate) fn resolve(address: &str) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
    Box::pin(async move {
        // Strip quotes and schemes first: older versions store addresses as the user typed them.
        let clean = address::parse_one(address);
        let clean = clean.as_deref().unwrap_or(address);
        let (host, port) = address::parse(clean)
            .map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))?;
        match host {
            // An IPv4-mapped IPv6 address is used as IPv4, so that it works on machines without
            // IPv6.
            Host::Ip(ip) => Ok(vec![SocketAddr::new(ip.to_canonical(), port)]),
            Host::Scoped(ip, interface) => look_up(&format!("{ip}%{interface}"), port).await,
            Host::Name(name) => {
                // A trailing dot tells the resolver to skip this machine's search domains. DNS
                // understands it, but a name with the dot matches no entry in `/etc/hosts`. So if
                // the lookup fails, try again without the dot.
                let (short, has_dot) =
                    name.strip_suffix('.').map_or((name, false), |it| (it, true));
                let is_local = short.eq_ignore_ascii_case("localhost");
                match look_up(if is_local { short } else { name }, port).await {
                    Err(error) if has_dot && !shortage::is_shortage(&error) => {
                        look_up(short, port).await
                    }
                    found => found,
                }
            }
        }
    })
}

/// Asks the resolver of the system, on a blocking thread.
async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let name = (host.to_owned(), port);
    let look_up = move || name.to_socket_addrs().map_err(shortage::cause_of_lookup);
    Ok(shortage::spawn_blocking(look_up)?.await??.collect())
}

/// Fails if plain text would leave this machine without the application's consent.
fn check_resolved(
    address: &str,
    resolved: &[SocketAddr],
    security: &Security,
) -> Result<(), Error> {
    let is_local = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
    if !security.is_loopback_only() || resolved.iter().all(is_local) {
        return Ok(());
    }
    Err(Reason::PlaintextRefused { address: address.to_owned() }.into())
}

/// Turns a failure to connect to `address` into `Unreachable`, or into `Untrusted` if a certificate was refused.
pub(super) fn unreachable(address: &str, error: &io::Error) -> Error {
    #[cfg(feature = "tls")]
    return tls::connection_error(address, error);
    #[cfg(not(feature = "tls"))]
    Reason::Unreachable { detail: format!("{address}: {error}") }.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_test_kit::free_address;

    /// The test imitates a host name with two addresses, the first of which drops all packets.
    #[tokio::test]
    async fn the_next_address_is_tried_if_the_first_is_silent() {
        let listen = |backlog| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            socket.listen(backlog).unwrap()
        };
        let (silent, alive) = (listen(1), listen(16));
        let address = |port: &tokio::net::TcpListener| port.local_addr().unwrap();
        // Fill the backlog: the kernel then drops further connections.
        let mut taken = Vec::new();
        let brief = std::time::Duration::from_millis(100);
        while let Ok(socket) = timeout(brief, Stream::connect(address(&silent))).await {
            taken.push(socket.unwrap());
        }
        let found = connect_first(vec![address(&silent), address(&alive)]);
        let found =
            timeout(CANDIDATE_TIMEOUT / 4, found).await.expect("the next is tried").unwrap();
        drop(found);
        // If the first address refuses the connection, `connect_first` goes on to the next address.
        let refusing = free_address().parse().unwrap();
        assert!(connect_first(vec![refusing, address(&alive)]).await.is_ok());
        assert!(connect_first(vec![refusing, refusing]).await.is_err());
    }

    /// Without TCP keepalive and a user timeout, the server would keep a connection open after the caller's machine has
    /// lost power.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn an_accepted_connection_has_keepalive_and_a_user_timeout() {
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let caller = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (Stream::Tcp(accepted), ()) = listener.accept().await.unwrap() else { unreachable!() };
        let socket = SockRef::from(&accepted);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_AFTER);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(UNACKNOWLEDGED_MAX));
        drop(caller);
    }

    #[tokio::test]
    async fn plain_text_is_refused_on_non_loopback_addresses_unless_explicitly_allowed() {
        let check = async |address: &str, security: Security| {
            check_resolved(address, &resolve(address).await.unwrap(), &security)
        };
        for local in ["127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            check(local, Security::Loopback).await.unwrap();
        }
        for other in ["0.0.0.0:1", "10.0.0.1:1", "[::]:1", "[2001:db8::1]:1"] {
            let error = check(other, Security::Loopback).await.unwrap_err();
            assert_eq!(*error.reason(), Reason::PlaintextRefused { address: other.into() });
            check(other, Security::Plaintext).await.unwrap();
        }
        for refused in [
            connect("10.0.0.1:1", &Security::Loopback).await.map(drop),
            bind("0.0.0.0:0", &Security::Loopback).await.map(drop),
        ] {
            assert!(matches!(refused.unwrap_err().reason(), Reason::PlaintextRefused { .. }));
        }
        let error = bind("no port", &Security::Plaintext).await.unwrap_err();
        assert!(matches!(error.reason(), Reason::BadAddress { .. }));
    }

    #[tokio::test]
    async fn urls_and_unusual_spellings_of_an_address_resolve_correctly() {
        for typed in [" http://127.0.0.1:7/", "[::ffff:127.0.0.1]:7", "127.1:7", "LOCALHOST.:7"] {
            let found = resolve(typed).await.unwrap();
            assert!(found.contains(&SocketAddr::from(([127, 0, 0, 1], 7))), "{typed}: {found:?}");
        }
        let scoped = resolve("[fe80::1%1]:7").await.unwrap();
        assert!(matches!(scoped[..], [SocketAddr::V6(it)] if it.scope_id() == 1), "{scoped:?}");
    }

    /// `localhost`, for example, has 127.0.0.1 and ::1, and a caller may know only one of them.
    #[cfg(target_os = "linux")] // other systems have no 127.0.0.2
    #[tokio::test]
    async fn binding_a_name_with_two_addresses_listens_on_both() {
        let port = |host: &str| SocketAddr::new(host.parse().unwrap(), 0);
        let (first, second) = ("127.0.0.1", "127.0.0.2");
        let (open, failure) = open_all(vec![port(first), port(first), port(second)]).unwrap();
        assert!(failure.is_none() && open.listeners.len() == 2, "{failure:?} {open:?}");
        let number = open.local_address().unwrap().port();
        for host in [second, first, second] {
            let called = Stream::connect(SocketAddr::new(host.parse().unwrap(), number));
            let (called, accepted) = futures::join!(called, open.accept());
            called.unwrap();
            accepted.unwrap();
        }
    }

    /// A cloned descriptor shares its socket in the same way as that of a forked child.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_forked_child_neither_keeps_a_port_open_nor_closes_it() {
        for is_dropped_by_child in [false, true] {
            let address = free_address();
            let mut port = bind(&address, &Security::Loopback).await.unwrap();
            let Listener::Tcp(listener) = &port.listeners[0] else { unreachable!() };
            let _of_other_process = SockRef::from(listener).try_clone().unwrap();
            port.owner += u32::from(is_dropped_by_child);
            drop(port);
            assert_eq!(bind(&address, &Security::Loopback).await.is_err(), is_dropped_by_child);
        }
    }

    #[tokio::test]
    async fn binding_a_port_in_use_fails_with_an_error_that_names_the_address() {
        let bind = |address: String| async move { bind(&address, &Security::Loopback).await };
        let taken = bind(free_address()).await.unwrap();
        let address = taken.local_address().unwrap().to_string();
        let error = bind(address.clone()).await.unwrap_err();
        assert!(
            matches!(error.reason(), Reason::BadAddress { detail } if detail.contains(&address))
        );
        drop(taken);
        bind(address).await.unwrap();
    }
}
