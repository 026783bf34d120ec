//! Byte streams between processes: TCP, with or without TLS, or the network of a simulation.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
#[cfg(not(feature = "testing"))]
pub(super) use tokio::net::{TcpListener as Listener, TcpStream as Stream};

/// Implements `AsyncRead` and `AsyncWrite` for an enum in which each variant holds a stream.
macro_rules! delegate_io {
    ($name:ident: $($(#[$only:meta])? $variant:ident),*) => {
        impl AsyncRead for $name {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $($(#[$only])? Self::$variant(it) => Pin::new(it).poll_read(context, buffer),)*
                }
            }
        }

        impl AsyncWrite for $name {
            fn poll_write(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $($(#[$only])? Self::$variant(it) => Pin::new(it).poll_write(context, bytes),)*
                }
            }

            // After a failed handshake rustls writes once more, and its alert is not in the first buffer.
            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                buffers: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $($(#[$only])? Self::$variant(it) => Pin::new(it).poll_write_vectored(context, buffers),)*
                }
            }

            fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $($(#[$only])? Self::$variant(it) => Pin::new(it).poll_flush(context),)*
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $($(#[$only])? Self::$variant(it) => Pin::new(it).poll_shutdown(context),)*
                }
            }
        }
    };
}

#[cfg(feature = "testing")]
#[path = "simulated_socket.rs"]
mod simulated;
#[cfg(feature = "testing")]
pub(super) use simulated::{SimulatedListener as Listener, Stream};

/// The number of the stream's file descriptor, if it has one.
pub(super) fn descriptor(stream: &Stream) -> Option<u64> {
    #[cfg(feature = "testing")]
    let Stream::Tcp(stream) = stream else { return None };
    #[cfg(unix)]
    return u64::try_from(std::os::fd::AsRawFd::as_raw_fd(stream)).ok();
    #[cfg(not(unix))]
    {
        let _ = stream;
        None
    }
}

/// An open connection, in plain text or with TLS.
#[derive(Debug)]
pub(super) enum Socket {
    Plain(Stream),
    #[cfg(feature = "tls")]
    Tls(Box<tokio_rustls::TlsStream<Stream>>),
}

delegate_io!(Socket: Plain, #[cfg(feature = "tls")] Tls);
