//! A relay that delays all bytes, as a network would. It needs no privileges and no `netem`.
//!
//! It uses threads, because tokio's timer cannot wait for less than a millisecond.

use crate::store::Result;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;
use tokio::time::Instant;

/// Passes connections on to `target` until this process ends. Returns the relay's address.
pub(super) fn relay(target: &str, one_way: Duration) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (address, target) = (listener.local_addr()?.to_string(), target.to_owned());
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            // If the member does not run, the caller sees its connection end.
            _ = TcpStream::connect(&target).and_then(|member| {
                pass_on(caller.try_clone()?, member.try_clone()?, one_way)?;
                pass_on(member, caller, one_way)
            });
        }
    });
    Ok(address)
}

#[expect(clippy::disallowed_methods, reason = "the sleep is the delay")]
fn pass_on(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sent, on_the_way) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 256 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sent.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                return;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in on_the_way {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}
