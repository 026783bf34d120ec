//! Builds messages of the wire protocol by hand, without `src/wire`, so that tests notice changes of the format.
//!
//! ```text
//! preamble 41 ▶   magic "QRT\\0" | kind u8 | lowest, highest version u16 | features u64 | group u128 | node u64
//! ◀ reply 35      status u8 | version u16 | features u64 | group u128 | node u64
//! frame           length u32 | type u8 | flags u8 | method u16 | id u64 | crc32c u32 | payload
//! ```

use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Kinds of connections.
pub(crate) const RPC: u8 = 1;
pub(crate) const RAFT: u8 = 2;
pub(crate) const SNAPSHOT: u8 = 3;

/// The status codes of a reply to a preamble or hello.
pub(crate) const OK: u8 = 0;
pub(crate) const NO_COMMON_VERSION: u8 = 1;
pub(crate) const WRONG_GROUP: u8 = 2;
pub(crate) const WRONG_TARGET: u8 = 3;
pub(crate) const INCARNATION_REFUSED: u8 = 5;
pub(crate) const TIMING_DIFFERS: u8 = 6;
pub(crate) const TOO_MANY_CONNECTIONS: u8 = 7;

/// Types of frames.
pub(crate) const REQUEST: u8 = 1;
pub(crate) const RESPONSE: u8 = 3;
pub(crate) const HELLO: u8 = 4;

/// The first message of a caller.
#[derive(Clone, Copy)]
pub(crate) struct Preamble {
    pub(crate) kind: u8,
    pub(crate) versions: (u16, u16),
    pub(crate) group: u128,
    pub(crate) node: u64,
}

impl Preamble {
    pub(crate) fn new(kind: u8, group: u128, node: u64) -> Self {
        Self { kind, versions: (1, 7), group, node }
    }

    pub(crate) fn bytes(self) -> Vec<u8> {
        let Self { kind, versions: (lowest, highest), group, node } = self;
        let mut bytes = b"QRT\0".to_vec();
        bytes.push(kind);
        bytes.extend_from_slice(&lowest.to_be_bytes());
        bytes.extend_from_slice(&highest.to_be_bytes());
        bytes.extend_from_slice(&0u64.to_be_bytes());
        bytes.extend_from_slice(&group.to_be_bytes());
        bytes.extend_from_slice(&node.to_be_bytes());
        bytes
    }
}

/// The message with which a member identifies itself, after the preamble.
#[derive(Clone, Copy)]
pub(crate) struct Hello {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) incarnations: (u64, u64),
    pub(crate) heartbeat_ms: u64,
}

impl Hello {
    /// The hello as a frame, with election timeouts that match the heartbeat.
    pub(crate) fn frame(self) -> Vec<u8> {
        let Self { from, to, incarnations: (ours, theirs), heartbeat_ms } = self;
        let mut payload = Vec::new();
        for number in [from, to, ours, theirs, heartbeat_ms, 4 * heartbeat_ms, 5 * heartbeat_ms] {
            payload.extend_from_slice(&number.to_be_bytes());
        }
        // Lease reads are off, and there are no fields of later versions.
        payload.extend_from_slice(&[0, 0, 0]);
        frame(HELLO, 0, 0, &payload)
    }
}

pub(crate) fn frame(frame_type: u8, method: u16, id: u64, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(16 + payload.len()).unwrap();
    let mut bytes = length.to_be_bytes().to_vec();
    bytes.extend_from_slice(&[frame_type, 1]);
    bytes.extend_from_slice(&method.to_be_bytes());
    bytes.extend_from_slice(&id.to_be_bytes());
    let sum = crc32c::crc32c_append(crc32c::crc32c(&bytes), payload);
    bytes.extend_from_slice(&sum.to_be_bytes());
    bytes.extend_from_slice(payload);
    bytes
}

/// A connection that can send any bytes.
pub(crate) struct RawConnection(TcpStream);

/// The reply to a preamble.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PreambleReply {
    pub(crate) status: u8,
    pub(crate) group: u128,
    pub(crate) node: u64,
}

impl RawConnection {
    pub(crate) async fn connect(address: &str) -> Self {
        Self(TcpStream::connect(address).await.unwrap())
    }

    /// Connects and sends a preamble. Returns the reply.
    pub(crate) async fn open(address: &str, preamble: Preamble) -> (Self, PreambleReply) {
        let mut connection = Self::connect(address).await;
        connection.send(&preamble.bytes()).await;
        let answer = connection.answer().await;
        (connection, answer)
    }

    /// Connects as a member. Returns the status with which the hello was answered.
    pub(crate) async fn open_as_member(
        address: &str,
        preamble: Preamble,
        hello: Hello,
    ) -> (Self, u8) {
        let (mut connection, answer) = Self::open(address, preamble).await;
        assert_eq!(answer.status, OK);
        connection.send(&hello.frame()).await;
        let (frame_type, payload) = connection.receive().await.unwrap();
        assert_eq!((frame_type, payload.len()), (HELLO, 3));
        (connection, payload[0])
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        // The member may close the connection before everything is sent.
        let _ = self.0.write_all(bytes).await;
    }

    async fn answer(&mut self) -> PreambleReply {
        let mut bytes = [0; 35];
        self.0.read_exact(&mut bytes).await.unwrap();
        let group = u128::from_be_bytes(bytes[11..27].try_into().unwrap());
        let node = u64::from_be_bytes(bytes[27..].try_into().unwrap());
        PreambleReply { status: bytes[0], group, node }
    }

    /// Reads the next frame. Returns its type and payload.
    pub(crate) async fn receive(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let length = self.0.read_u32().await?;
        let mut rest = vec![0; length as usize];
        self.0.read_exact(&mut rest).await?;
        Ok((rest[0], rest.split_off(16)))
    }

    /// Waits until the connection is closed. Returns the number of bytes received before.
    pub(crate) async fn read_until_closed(&mut self) -> usize {
        let mut said = Vec::new();
        // A close and a reset both count.
        let _ = self.0.read_to_end(&mut said).await;
        said.len()
    }
}
