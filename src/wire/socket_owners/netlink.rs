//! Asks Linux for the owner of one TCP socket, as `ss` does. `man 7 sock_diag` has the formats.
//!
//! The kernel looks the socket up, and queues its answer, within the call that sends the request. So
//! no call here waits, and the cost does not depend on the number of sockets.

#![expect(clippy::host_endian_bytes, reason = "netlink has the byte order of the host")]

use super::ends::Ends;
use crate::util::poison::IgnorePoison;
use socket2::{Domain, Protocol, Socket, Type};
use std::io::{self, Read};
use std::net::IpAddr;
use std::sync::Mutex;

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const NLMSG_ERROR: u16 = 2;
const IPPROTO_TCP: u8 = 6;
/// The index of `lo` in each network namespace. It also finds sockets that are bound to no device.
const LOOPBACK_DEVICE: u32 = 1;
const REQUEST_BYTES: u32 = 72;

/// Offsets in an answer, which is an `nlmsghdr` and then an error number or an `inet_diag_msg`.
const TYPE_AT: usize = 4;
const ERROR_AT: usize = 16;
const PORTS_AT: usize = 20;
const USER_AT: usize = 80;
const INODE_AT: usize = 84;

/// The socket stays open, so that a process that is short of descriptors still admits members.
#[derive(Debug)]
pub(in crate::wire) struct Netlink(Mutex<Socket>);

impl Netlink {
    pub(super) fn open() -> io::Result<Self> {
        let protocol = Protocol::from(NETLINK_SOCK_DIAG);
        let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(protocol))?;
        socket.set_nonblocking(true)?;
        Ok(Self(Mutex::new(socket)))
    }

    /// `None` if no process has such a socket open.
    pub(super) fn owner(&self, ends: Ends) -> io::Result<Option<u32>> {
        let mut answer = [0; 512];
        let length = {
            let mut socket = self.0.lock().ignore_poison();
            socket.send(&request(ends))?;
            socket.read(&mut answer)?
        };
        let answer = &answer[..length];
        if u16::from_ne_bytes(field(answer, TYPE_AT)?) == NLMSG_ERROR {
            let number = i32::from_ne_bytes(field(answer, ERROR_AT)?).saturating_neg();
            let error = io::Error::from_raw_os_error(number);
            return if error.kind() == io::ErrorKind::NotFound { Ok(None) } else { Err(error) };
        }
        // If no connection matches, the kernel answers with a listener on the local port.
        let is_same = field(answer, PORTS_AT)? == ports(ends);
        let is_open = field(answer, INODE_AT)? != [0; 4];
        Ok((is_same && is_open).then_some(u32::from_ne_bytes(field(answer, USER_AT)?)))
    }
}

fn field<const BYTES: usize>(answer: &[u8], at: usize) -> io::Result<[u8; BYTES]> {
    let field = answer.get(at..).and_then(<[u8]>::first_chunk);
    field.copied().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

fn ports(ends: Ends) -> [u8; 4] {
    (u32::from(ends.local.port()) << 16 | u32::from(ends.remote.port())).to_be_bytes()
}

/// An `nlmsghdr`, and an `inet_diag_req_v2`.
fn request(ends: Ends) -> Vec<u8> {
    let mut bytes = REQUEST_BYTES.to_ne_bytes().to_vec();
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(NLM_F_REQUEST.to_ne_bytes());
    bytes.extend([0; 8]); // no sequence number, and no sender
    bytes.extend([if ends.local.is_ipv4() { AF_INET } else { AF_INET6 }, IPPROTO_TCP, 0, 0]);
    bytes.extend([0xff; 4]); // all states
    bytes.extend(ports(ends));
    for end in [ends.local, ends.remote] {
        match end.ip() {
            IpAddr::V4(ip) => bytes.extend(ip.octets().into_iter().chain([0; 12])),
            IpAddr::V6(ip) => bytes.extend(ip.octets()),
        }
    }
    bytes.extend(LOOPBACK_DEVICE.to_ne_bytes());
    bytes.extend([0xff; 8]); // any cookie
    bytes
}
