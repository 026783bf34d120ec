//! Reads the owners of all TCP sockets from `/proc/net`, for a process that has no netlink.
//!
//! A read takes milliseconds, and longer with many sockets. So it runs on another thread, and all
//! connections that wait at the same time share one.

use super::ends::Ends;
use crate::wire::shortage::spawn_blocking;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};
use tokio::sync::Mutex;

/// The kernel lists its sockets in pieces, and can skip one while others close.
const READS_MAX: usize = 3;

type Owners = HashMap<Ends, u32>;

#[derive(Debug, Default)]
pub(in crate::wire) struct ProcTable {
    /// How many reads have begun.
    begun: AtomicU64,
    /// The number of the latest complete read, and its result.
    latest: Mutex<(u64, Owners)>,
}

impl ProcTable {
    /// The owner of each of the `sockets`, or `None` if no process has it open.
    pub(super) async fn owners(&self, sockets: [Ends; 2]) -> io::Result<[Option<u32>; 2]> {
        let mut owners = [None; 2];
        for _ in 0..READS_MAX {
            // An earlier read may show another user's socket that has had the same ports.
            let outdated = self.begun.load(Ordering::SeqCst);
            let mut latest = self.latest.lock().await;
            if latest.0 <= outdated {
                let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
                *latest = (number, spawn_blocking(read)?.await??);
            }
            owners = sockets.map(|ends| latest.1.get(&ends).copied());
            if !owners.contains(&None) {
                break;
            }
        }
        Ok(owners)
    }
}

/// Blocks.
pub(super) fn read() -> io::Result<Owners> {
    let mut table = fs::read_to_string("/proc/net/tcp")?;
    match fs::read_to_string("/proc/net/tcp6") {
        Ok(more) => table += &more,
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(table.lines().filter_map(open_socket).collect())
}

fn open_socket(line: &str) -> Option<(Ends, u32)> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let [_, local, remote, _, _, _, _, user, _, inode, ..] = columns[..] else { return None };
    let socket = (Ends::new(address(local)?, address(remote)?), user.parse().ok()?);
    (inode != "0").then_some(socket)
}

/// Parses `0100007F:1CE9`, which is 127.0.0.1:7401 on a little-endian host.
#[expect(clippy::host_endian_bytes, reason = "the kernel prints each four bytes as a number")]
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut octets = Vec::new();
    for at in (0..ip.len()).step_by(8) {
        octets.extend(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(four) => IpAddr::from(four),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?),
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?).into())
}
