//! Tells systemd that the member is ready. A unit with `Type=notify`, such as Debian's, is ended without that message.

use quorate::Node;
use std::ffi::OsStr;
use std::io;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Sends `READY=1` to the socket in `NOTIFY_SOCKET`, once the member has caught up with a leader.
pub(crate) async fn report_ready(node: &Node) -> ! {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|it| !it.is_empty()) {
        // `ready` fails while the other members refuse this one, for example until they trust its host. The node logs the
        // cause, so this loop only tries again.
        while node.ready().await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if let Err(error) = send(&socket, b"READY=1").await {
            tracing::warn!(%error, ?socket, "cannot tell systemd that the member is ready: check NOTIFY_SOCKET");
        }
    }
    std::future::pending().await
}

#[cfg(target_os = "linux")]
async fn send(socket: &OsStr, message: &[u8]) -> io::Result<()> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let address = match socket.as_encoded_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.connect_addr(&address)?;
    sender.set_nonblocking(true)?;
    tokio::net::UnixDatagram::from_std(sender)?.send(message).await.map(drop)
}

#[cfg(not(target_os = "linux"))]
async fn send(_: &OsStr, _: &[u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
