//! Keeps the password from a server whose certificate is not checked.
//!
//! Such a server may be a host on the way, which asks for the password in clear, or for an MD5 hash
//! with which it can log in. SCRAM shows neither, and tokio-postgres binds it to the TLS session if
//! the server offers that. But tokio-postgres answers each request, and has no option to refuse one.
//! So this stream fails the write of any other answer.

use futures::future::BoxFuture;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};

pub(super) const WANTS_PASSWORD: &str = "the server asks for the password in clear or as MD5";
/// The type of each answer to a request for authentication. Its length follows in four bytes.
const ANSWER: u8 = b'p';
/// How the first answer of SCRAM goes on. A password cannot, because it ends at its first zero.
const MECHANISMS: [&[u8]; 2] = [b"SCRAM-SHA-256\0\0", b"SCRAM-SHA-256-PLUS\0\0"];

/// A stream that lets only SCRAM through. During a login, the client flushes each message, so each
/// write begins with a message, or with the rest of one.
pub(super) struct ScramOnly<S> {
    stream: S,
    /// The bytes that a short write has left. `None` once no password can follow.
    rest: Option<usize>,
}

/// Puts [`ScramOnly`] inside the TLS sessions of a connector.
pub(super) struct ScramOnlyTls<T>(pub(super) T);

impl<S> ScramOnly<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, rest: Some(0) }
    }
}

fn begins_scram(answer: &[u8]) -> bool {
    answer.get(5..).is_some_and(|body| MECHANISMS.iter().any(|name| body.starts_with(name)))
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ScramOnly<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match (self.rest, bytes.first()) {
            (Some(0), Some(&ANSWER)) if !begins_scram(bytes) => {
                return Poll::Ready(Err(io::Error::other(WANTS_PASSWORD)));
            }
            // Only the request for TLS and the startup message come before the answer. They have no
            // type, and begin with the highest byte of their length.
            (Some(0), Some(1..)) => self.rest = None,
            _ => {}
        }
        let written = ready!(Pin::new(&mut self.stream).poll_write(task, bytes))?;
        if let Some(rest) = &mut self.rest {
            *rest = bytes.len() - written;
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(task)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ScramOnly<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(task, buffer)
    }
}

impl<S: TlsStream + Unpin> TlsStream for ScramOnly<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.stream.channel_binding()
    }
}

impl<S, T: MakeTlsConnect<S>> MakeTlsConnect<S> for ScramOnlyTls<T>
where
    <T::TlsConnect as TlsConnect<S>>::Future: Send + 'static,
{
    type Stream = ScramOnly<T::Stream>;
    type TlsConnect = ScramOnlyTls<T::TlsConnect>;
    type Error = T::Error;

    fn make_tls_connect(&mut self, host: &str) -> Result<Self::TlsConnect, T::Error> {
        self.0.make_tls_connect(host).map(ScramOnlyTls)
    }
}

impl<S, T: TlsConnect<S>> TlsConnect<S> for ScramOnlyTls<T>
where
    T::Future: Send + 'static,
{
    type Stream = ScramOnly<T::Stream>;
    type Error = T::Error;
    type Future = BoxFuture<'static, Result<Self::Stream, T::Error>>;

    fn connect(self, stream: S) -> Self::Future {
        let handshake = self.0.connect(stream);
        Box::pin(async move { handshake.await.map(ScramOnly::new) })
    }
}
