//! The caller's side of a handshake: connect, send the *preamble*, and read the reply. The preamble holds the caller's
//! group id and node id, and the *format levels* (protocol versions) that the caller accepts.
//!
//! All errors in this file occur before a request is sent, so a write that fails here was certainly not applied.
//!
//! Each step has a time limit of its own, so that slow steps do not add up to a failure.

use super::limits::STEP_TIMEOUT;
use super::preamble::{
    ConnectionKind, Endpoint, PREAMBLE_REPLY_BYTES, Preamble, PreambleReply, PreambleStatus,
    no_common_level, other_user,
};
use super::security::Security;
use super::socket::Socket;
use super::tcp;
use crate::api::level::Levels;
use crate::error::{Error, Reason};
use crate::util::backoff::random;
use futures::future::BoxFuture;
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Opens connections to one address.
#[derive(Clone, Debug)]
pub(super) struct Dialer {
    pub(super) address: String,
    pub(super) security: Security,
}

impl Dialer {
    /// Connects and introduces this side as `caller`. Returns the socket, and the server's ids with the agreed format
    /// level. `expected` is the id of the node that should answer, or 0 for any node.
    ///
    /// # Cancel safety
    /// Dropping the future closes the socket.
    pub(super) fn open(
        &self,
        kind: ConnectionKind,
        caller: Endpoint,
        expected: u64,
    ) -> BoxFuture<'_, Result<(Socket, Endpoint), Error>> {
        Box::pin(async move {
            let mut candidates = tcp::candidates(&self.address, &self.security).await?;
            if caller.node == 0 {
                begin_at_random(&mut candidates);
            }
            let (socket, reply) = self.find_member(candidates, kind, caller).await?;
            reply.status.check(&self.address, caller, expected, reply.callee)?;
            if caller.levels.common(reply.callee.levels).is_none() {
                let level = reply.callee.levels.highest;
                return Err(no_common_level(&self.address, caller.levels, level).into());
            }
            if caller.group != 0 && reply.callee.group != caller.group {
                return Err(Reason::GroupMismatch.into());
            }
            Ok((socket, reply.callee))
        })
    }

    /// Makes the handshake with the first of the `candidates` that answers. Most replicas behind a name are not
    /// members, so an `Rpc` connection goes on to the later candidates. If none admits the caller, returns a refusal.
    async fn find_member(
        &self,
        mut candidates: Vec<SocketAddr>,
        kind: ConnectionKind,
        caller: Endpoint,
    ) -> Result<(Socket, PreambleReply), Error> {
        use PreambleStatus::{ShuttingDown, Starting, TooManyConnections, WrongGroup};
        let is_elsewhere =
            |status| matches!(status, Starting | ShuttingDown | TooManyConnections | WrongGroup);
        let mut best = self.handshake(&mut candidates, kind, caller).await?;
        while kind == ConnectionKind::Rpc && is_elsewhere(best.1.status) && !candidates.is_empty() {
            let left = candidates.len();
            match self.handshake(&mut candidates, kind, caller).await {
                // `WrongGroup` is a permanent error, so it must not replace a refusal that the caller can retry.
                Ok((_, reply)) if reply.status == WrongGroup => {}
                // A full member is a better explanation than a replica that is not a member.
                Ok((_, reply))
                    if best.1.status == TooManyConnections && is_elsewhere(reply.status) => {}
                Ok(later) => best = later,
                // No remaining candidate has accepted a connection.
                Err(_) if candidates.len() == left => break,
                Err(_) => {}
            }
        }
        Ok(best)
    }

    async fn handshake(
        &self,
        candidates: &mut Vec<SocketAddr>,
        kind: ConnectionKind,
        caller: Endpoint,
    ) -> Result<(Socket, PreambleReply), Error> {
        let mut socket = tcp::connect_next(&self.address, candidates, &self.security).await?;
        let reply = exchange_preambles(&mut socket, &Preamble::new(kind, caller)).await;
        let reply = reply.map_err(|error| tcp::unreachable(&self.address, &error))?;
        Ok((socket, PreambleReply::decode(&reply)?))
    }

    /// Builds the `Unreachable` error for a request that was not sent. The message names the address and `cause`.
    pub(super) fn unreachable(&self, cause: &(impl std::fmt::Display + ?Sized)) -> Error {
        Reason::Unreachable { detail: format!("{}: {cause}", self.address) }.into()
    }

    /// Builds the `Unreachable` error for a request that could not be sent before its deadline.
    pub(super) fn timed_out(&self) -> Error {
        tcp::timed_out(&self.address)
    }
}

/// Rotates the leading addresses of one IP version. The resolver may give all clients the addresses of a name in the
/// same order, and they would all use one member.
fn begin_at_random(candidates: &mut [SocketAddr]) {
    let mut by_version = candidates.chunk_by_mut(|one, next| one.is_ipv4() == next.is_ipv4());
    if let Some(preferred @ [_, _, ..]) = by_version.next() {
        preferred.rotate_left(random() as usize % preferred.len());
    }
}

/// Asks which node answers at `address`, and closes the connection.
///
/// # Errors
/// If no connection can be made, if the reply is not that of a node, or if the node refuses this user or supports
/// none of `levels`.
///
/// # Cancel safety
/// Dropping the future closes the socket.
pub(crate) fn identify<'a>(
    address: &'a str,
    security: &'a Security,
    levels: Levels,
) -> BoxFuture<'a, Result<(PreambleStatus, Endpoint), Error>> {
    Box::pin(async move {
        let mut socket = tcp::connect(address, security).await?;
        let caller = Endpoint { levels, ..Endpoint::client() };
        let preamble = Preamble::new(ConnectionKind::Rpc, caller);
        let reply = exchange_preambles(&mut socket, &preamble).await;
        let reply = reply.map_err(|error| tcp::unreachable(address, &error))?;
        let PreambleReply { status, callee, .. } = PreambleReply::decode(&reply)?;
        if status == PreambleStatus::NoCommonLevel {
            return Err(no_common_level(address, levels, callee.levels.highest).into());
        }
        if status == PreambleStatus::OtherUser {
            return Err(other_user(address).into());
        }
        Ok((status, callee))
    })
}

/// The first bytes of a TLS alert. If a member that uses TLS receives an unencrypted preamble, it sends an alert and
/// closes the connection.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// Sends the preamble and reads the reply.
///
/// Reads even if sending has failed, to get a more useful error: a member that does not trust the caller sends a TLS
/// alert with the reason before it closes the connection.
async fn exchange_preambles(
    socket: &mut Socket,
    preamble: &Preamble,
) -> io::Result<[u8; PREAMBLE_REPLY_BYTES]> {
    let sent = async {
        socket.write_all(&preamble.encode()).await?;
        socket.flush().await
    };
    let sent = timeout(STEP_TIMEOUT, sent).await.map_err(|_| io::ErrorKind::TimedOut)?;
    let reply = timeout(STEP_TIMEOUT, read_reply(socket)).await;
    match (sent, reply.map_err(|_| io::ErrorKind::TimedOut)?) {
        (Ok(()), Ok(reply)) => Ok(reply),
        (_, Err(alert)) if alert.kind() == io::ErrorKind::InvalidData => Err(alert),
        (Err(error), _) | (Ok(()), Err(error)) => Err(error),
    }
}

async fn read_reply(socket: &mut Socket) -> io::Result<[u8; PREAMBLE_REPLY_BYTES]> {
    let mut reply = [0; PREAMBLE_REPLY_BYTES];
    let mut length = 0;
    while length < PREAMBLE_REPLY_BYTES {
        match socket.read(&mut reply[length..]).await? {
            0 if reply.starts_with(&TLS_ALERT) => {
                let why = "connections are encrypted there: give this side certificates with tls(), or the group's secret";
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => length += read,
        }
    }
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::preamble::PREAMBLE_BYTES;

    /// Opens a port that answers each preamble with `status`.
    #[expect(clippy::disallowed_methods, reason = "the task ends with the runtime of the test")]
    async fn answering(status: PreambleStatus) -> SocketAddr {
        let port = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = port.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = port.accept().await {
                socket.read_exact(&mut [0; PREAMBLE_BYTES]).await.unwrap();
                let reply = PreambleReply { status, callee: Endpoint::new(7, 1) };
                socket.write_all(&reply.encode()).await.unwrap();
            }
        });
        address
    }

    #[test]
    fn a_client_begins_at_any_address_of_the_preferred_ip_version() {
        let resolved = ["127.0.0.1:1", "127.0.0.2:1", "[::1]:1"].map(|it| it.parse().unwrap());
        let firsts = [resolved; 100].map(|mut candidates| {
            begin_at_random(&mut candidates);
            candidates[0]
        });
        assert_eq!(resolved.map(|address| firsts.contains(&address)), [true, true, false]);
    }

    #[tokio::test]
    async fn the_later_addresses_of_a_name_are_tried_if_the_first_is_not_a_member() {
        let dialer = Dialer { address: "localhost:1".to_owned(), security: Security::Loopback };
        let status = async |candidates: &[SocketAddr]| {
            let found =
                dialer.find_member(candidates.to_vec(), ConnectionKind::Rpc, Endpoint::client());
            found.await.unwrap().1.status
        };
        let starting = answering(PreambleStatus::Starting).await;
        let leaving = answering(PreambleStatus::ShuttingDown).await;
        let foreign = answering(PreambleStatus::WrongGroup).await;
        let member = answering(PreambleStatus::Ok).await;
        let closed = quorate_test_kit::free_address().parse().unwrap();
        assert_eq!(status(&[foreign, starting, closed, leaving, member]).await, PreambleStatus::Ok);
        let full = answering(PreambleStatus::TooManyConnections).await;
        assert_eq!(status(&[full, member]).await, PreambleStatus::Ok);
        assert_eq!(status(&[full, starting]).await, PreambleStatus::TooManyConnections);
        assert_eq!(status(&[starting, foreign, closed]).await, PreambleStatus::Starting);
    }
}
