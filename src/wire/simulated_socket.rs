//! Sockets that use the simulated network in a simulated process, and TCP otherwise.

use crate::util::world::network::{self, Io, Port};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

#[derive(Debug)]
pub(in crate::wire) enum Stream {
    Tcp(TcpStream),
    Simulated(Box<dyn Io>),
}

#[derive(Debug)]
pub(in crate::wire) enum SimulatedListener {
    Tcp(TcpListener),
    Simulated(Box<dyn Port>),
}

impl SimulatedListener {
    pub(in crate::wire) async fn accept(&self) -> io::Result<(Stream, ())> {
        let socket = match self {
            Self::Tcp(listener) => Stream::Tcp(listener.accept().await?.0),
            Self::Simulated(port) => {
                Stream::Simulated(poll_fn(|context| port.poll_accept(context)).await?)
            }
        };
        Ok((socket, ()))
    }

    pub(in crate::wire) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Simulated(port) => Ok(port.address()),
        }
    }
}

impl Stream {
    pub(in crate::wire) async fn connect(address: SocketAddr) -> io::Result<Self> {
        match network::current() {
            Some(world) => world.connect(address).await.map(Self::Simulated),
            None => TcpStream::connect(address).await.map(Self::Tcp),
        }
    }

    pub(in crate::wire) fn set_nodelay(&self, on: bool) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.set_nodelay(on),
            Self::Simulated(_) => Ok(()),
        }
    }

    #[cfg(feature = "tls")]
    pub(in crate::wire) async fn peek(&self, bytes: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => socket.peek(bytes).await,
            Self::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub(in crate::wire) fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(socket) => socket.peer_addr(),
            Self::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub(in crate::wire) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(socket) => socket.local_addr(),
            Self::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

delegate_io!(Stream: Tcp, Simulated);
