//! Repairs the `:authority` header of old Go clients, before h2 reads it.
//!
//! In some calls, etcd's Go client 3.4 sends a whole URL as `:authority`, and 3.5.0 sends `#initially=[…]` in all calls. h2
//! refuses such a request before the server sees it. That would break `etcdctl endpoint status --cluster`, for example.
//!
//! The server does not use the header, so [`RepairedAuthority`] overwrites its value with `X`s, in the bytes of the
//! connection. This keeps the length of the frame. It can only shorten the header's entry in HPACK's dynamic table, because
//! Go uses the Huffman code only where that is shorter. So the server's table still has all entries of the client's.

use bytes::{Buf, BytesMut};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
/// The flags of a `HEADERS` frame that put further fields before its headers. Go's client sets neither.
const PADDED_OR_PRIORITY: u8 = 0x08 | 0x20;
/// h2 refuses larger frames.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// The index of the name `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;
/// `X` in HPACK's Huffman code, where it takes exactly one byte.
pub(crate) const HUFFMAN_X: u8 = 0xfc;

/// A connection whose incoming bytes are repaired. If the first request needs no repair, all later bytes pass unread.
pub(crate) struct RepairedAuthority<T> {
    io: T,
    /// Bytes that were read from `io`, and not passed on yet.
    held: BytesMut,
    /// How many of the next bytes may be passed on. This can exceed `held.len()`: the rest of the current frame has
    /// then not arrived yet, and needs no check.
    checked: usize,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Preface,
    BeforeFirstRequest,
    Repairing,
    Passing,
}

impl<T> RepairedAuthority<T> {
    pub(crate) fn new(io: T) -> Self {
        Self { io, held: BytesMut::new(), checked: 0, phase: Phase::Preface }
    }

    /// Waits until enough bytes have arrived to tell HTTP/2 from HTTP/1. Later reads still return these bytes.
    pub(crate) async fn read_preface(&mut self) -> io::Result<()>
    where
        T: AsyncRead + Unpin,
    {
        while self.held.len() < PREFACE.len() && PREFACE.starts_with(&self.held) {
            if self.io.read_buf(&mut self.held).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Checks the preface or the frame at the start of `held`. Returns its length, or `None` if more bytes are needed.
    fn check_next(&mut self) -> Option<usize> {
        if self.phase == Phase::Preface {
            let common = self.held.len().min(PREFACE.len());
            if self.held[..common] != PREFACE[..common] {
                self.phase = Phase::Passing;
            } else if common == PREFACE.len() {
                self.phase = Phase::BeforeFirstRequest;
            }
            return (self.phase != Phase::Preface).then_some(common);
        }
        let [high, middle, low, kind, flags, ..] = *self.held.first_chunk::<FRAME_HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if kind == HEADERS && length <= FRAME_BYTES_MAX {
            let block = self.held.get_mut(FRAME_HEAD_BYTES..FRAME_HEAD_BYTES + length)?;
            let is_repaired = flags & PADDED_OR_PRIORITY == 0 && repair(block).is_some();
            if self.phase == Phase::BeforeFirstRequest {
                self.phase = if is_repaired { Phase::Repairing } else { Phase::Passing };
            }
        }
        Some(FRAME_HEAD_BYTES + length)
    }
}

/// Overwrites a malformed `:authority` in a block of headers. Returns `None` if the block has none.
fn repair(block: &mut [u8]) -> Option<()> {
    let mut at = 0;
    loop {
        // The first bits say whether a value follows, and how many bits the index has (RFC 7541, section 6).
        let (bits, has_value) = match block.get(at)? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = read_integer(block, &mut at, bits)?;
        if !has_value {
            continue;
        }
        if index == 0 {
            let name_bytes = read_integer(block, &mut at, 7)?;
            at += name_bytes;
        }
        let is_huffman = *block.get(at)? >= 0x80;
        let value_bytes = read_integer(block, &mut at, 7)?;
        let value = block.get_mut(at..at + value_bytes)?;
        at += value_bytes;
        if index == AUTHORITY {
            let is_malformed = match is_huffman {
                // The codes of `http:/`, `https:/` and `#`.
                true => matches!(
                    value,
                    [0x9d, 0x29, 0xae, 0xe3, ..]
                        | [0x9d, 0x29, 0xad, 0x17, 0x18, ..]
                        | [0xff, 0xa0..=0xaf, ..]
                ),
                false => value.contains(&b'/') || value.contains(&b'#'),
            };
            return is_malformed.then(|| value.fill(if is_huffman { HUFFMAN_X } else { b'X' }));
        }
    }
}

/// Reads an integer of HPACK that begins in the lowest `bits` bits of the byte at `at`.
fn read_integer(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mut next = || block.get(*at).map(|byte| usize::from(*byte)).inspect(|_| *at += 1);
    let full = (1 << bits) - 1;
    let mut number = next()? & full;
    if number < full {
        return Some(number);
    }
    for shift in [0, 7, 14] {
        let byte = next()?;
        number += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

impl<T: AsyncRead + Unpin> AsyncRead for RepairedAuthority<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            if this.phase == Phase::Passing {
                if this.held.is_empty() {
                    this.held = BytesMut::new();
                    return Pin::new(&mut this.io).poll_read(context, out);
                }
                this.checked = this.held.len();
            } else if this.checked == 0 {
                this.checked = this.check_next().unwrap_or(0);
            }
            if this.checked > 0 && !this.held.is_empty() {
                let count = this.checked.min(this.held.len()).min(out.remaining());
                out.put_slice(&this.held[..count]);
                this.held.advance(count);
                this.checked -= count;
                return Poll::Ready(Ok(()));
            }
            let mut bytes = [0; 4096];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut this.io).poll_read(context, &mut read))?;
            if read.filled().is_empty() {
                // The connection has ended in the middle of a frame, or between two.
                return Poll::Ready(Ok(()));
            }
            this.held.extend_from_slice(read.filled());
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for RepairedAuthority<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, 4, 0, 0, 0, 1], payload].concat()
    }

    /// A request with an indexed header, a header with a name of its own, and then `:authority`.
    fn request(authority: &[u8]) -> Vec<u8> {
        frame(
            HEADERS,
            &[b"\x83\x40\x01n\x02//\x41", &[authority.len() as u8][..], authority].concat(),
        )
    }

    async fn repaired(bytes: &[u8], cut: usize) -> Vec<u8> {
        let mut read = Vec::new();
        RepairedAuthority::new(AsyncReadExt::chain(&bytes[..cut], &bytes[cut..]))
            .read_to_end(&mut read)
            .await
            .unwrap();
        read
    }

    #[tokio::test]
    async fn only_a_malformed_authority_is_changed_however_the_bytes_arrive() {
        let connection = |authority: &[u8]| {
            let data = frame(0, &request(b"http://a:1"));
            [PREFACE, &frame(4, b""), &request(authority), &data, &request(authority)].concat()
        };
        let http1 = b"POST /v3/kv/put HTTP/1.1\r\n\r\n".to_vec();
        for (sent, expected) in [
            (connection(b"http://a:1"), connection(b"XXXXXXXXXX")),
            (connection(b"a:1"), connection(b"a:1")),
            (http1.clone(), http1),
        ] {
            for cut in 0..sent.len() {
                assert_eq!(repaired(&sent, cut).await, expected);
            }
        }
    }

    #[test]
    fn random_blocks_cause_no_panic() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let mut block: Vec<u8> = (0..rng.usize(..12))
                .map(|_| rng.choice([0, 1, 2, 0x41, 0x7f, 0xff, b'/']).unwrap())
                .collect();
            let before = block.clone();
            assert_eq!(repair(&mut block).is_some(), block != before);
        }
    }
}
