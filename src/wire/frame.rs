//! The format of frames. After the preamble (the fixed-size start of the handshake), every message on a connection is a
//! frame. This file handles bytes only, no sockets.
//!
//! ```text
//! 0       4      5       6         8        16            20
//! ├ len ──┼ type ┼ flags ┼ method ─┼ id ────┼ [crc32c] ───┼ payload …
//!   u32     u8     u8      u16       u64      u32, if flag bit 0
//!         ╰───────────────── len counts these ────────────────────╯
//! ```
//!
//! | type | sent by | method, id | payload |
//! |---|---|---|---|
//! | 1 request | caller | the method, a new id | Rpc: `timeout_ms: u32 ++ body`; between members: body |
//! | 2 cancel | Rpc caller | 0, id of the request | none; the caller does not want the answer any more |
//! | 3 response | callee | id of the request; between members its method too | `1 ++ body`, or `0 ++ error` |
//! | 4 hello | members, once in each direction | 0, 0 | the ids of both members and the caller's timing; the answer is a status |
//! | 5 goodbye | callee | 0, 0 | none; the callee still answers the requests that it has, and accepts no new ones |
//! | 6 push | Rpc callee | 0, id of a watch request | a step of the watch stream; the response follows later |
//!
//! The checksum covers the first 16 bytes and the payload. This version always sends a checksum. Between members a
//! frame without a checksum is refused, because a flipped bit could turn a refused vote into a granted vote.
//!
//! Invariants
//! - The length is checked before memory is reserved for it, and memory grows only with the received bytes.
//! - The decoder copies a small payload out of the receive buffer. Otherwise a long-lived slice of the payload, such as
//!   a key, would keep the whole buffer in memory.
//! - Bytes that are not a frame of this version are an [`InvalidFrame`], after which the connection must be closed.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The size of the head of a frame: all fields before the checksum.
pub(super) const HEAD_BYTES: usize = 16;
const CRC_BYTES: usize = 4;
const LEN_BYTES: usize = 4;
const FLAG_CRC: u8 = 1;
/// The decoder returns a payload of at least this size as a slice of the receive buffer. It copies smaller payloads.
const OWN_BUFFER_BYTES: usize = 128 * 1024;

/// The type of a frame. The table at the top of this file describes each type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum FrameType {
    Request = 1,
    Cancel = 2,
    Response = 3,
    Hello = 4,
    /// The payload can be a list of the addresses of other members.
    Goodbye = 5,
    Push = 6,
}

/// One message on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) frame_type: FrameType,
    pub(super) method: u16,
    pub(super) id: u64,
    pub(super) payload: Bytes,
}

/// Which frames a receiver accepts.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameLimits {
    pub(super) payload_max: usize,
    pub(super) crc_required: bool,
}

/// Why bytes are not a valid frame of this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InvalidFrame {
    Length(u32),
    Type(u8),
    Flags(u8),
    Checksum,
}

impl std::fmt::Display for InvalidFrame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Length(len) => write!(f, "a frame of {len} bytes"),
            Self::Type(number) => write!(f, "a frame of type {number}"),
            Self::Flags(flags) => write!(f, "a frame with flags {flags:#04x}"),
            Self::Checksum => f.write_str("a frame whose checksum is wrong"),
        }
    }
}

impl FrameType {
    fn from_number(number: u8) -> Result<Self, InvalidFrame> {
        match number {
            1 => Ok(Self::Request),
            2 => Ok(Self::Cancel),
            3 => Ok(Self::Response),
            4 => Ok(Self::Hello),
            5 => Ok(Self::Goodbye),
            6 => Ok(Self::Push),
            _ => Err(InvalidFrame::Type(number)),
        }
    }
}

impl Frame {
    /// Creates a frame with method 0, id 0 and an empty payload.
    pub(super) fn bare(frame_type: FrameType) -> Self {
        Self { frame_type, method: 0, id: 0, payload: Bytes::new() }
    }

    /// Appends the frame to `out`.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let len = HEAD_BYTES - LEN_BYTES + CRC_BYTES + self.payload.len();
        let start = out.len();
        out.reserve(LEN_BYTES + len);
        out.put_u32(u32::try_from(len).expect("senders keep payloads below the limits"));
        out.put_u8(self.frame_type as u8);
        out.put_u8(FLAG_CRC);
        out.put_u16(self.method);
        out.put_u64(self.id);
        out.put_u32(checksum(&out[start..], &self.payload));
        out.put_slice(&self.payload);
    }

    /// Takes one frame from the front of `buffer`, if it is complete.
    pub(super) fn decode(
        buffer: &mut BytesMut,
        limits: FrameLimits,
    ) -> Result<Option<Self>, InvalidFrame> {
        let Some(&head) = buffer.first_chunk::<HEAD_BYTES>() else {
            // Check the length as soon as it is there, without waiting for the rest of the head.
            return check_length(&buffer[..], limits).map(|_| None);
        };
        let Some(len) = check_length(&head, limits)? else { return Ok(None) };
        let (number, flags) = (head[4], head[5]);
        let frame_type = FrameType::from_number(number)?;
        let has_crc = flags == FLAG_CRC;
        if !has_crc && (flags != 0 || limits.crc_required) {
            return Err(InvalidFrame::Flags(flags));
        }
        let head_len = HEAD_BYTES + if has_crc { CRC_BYTES } else { 0 };
        let Some(payload_len) = (LEN_BYTES + len).checked_sub(head_len) else {
            return Err(InvalidFrame::Length(len as u32));
        };
        if payload_len > limits.payload_max {
            return Err(InvalidFrame::Length(len as u32));
        }
        if buffer.len() < LEN_BYTES + len {
            return Ok(None);
        }
        if has_crc {
            let expected = (&buffer[HEAD_BYTES..]).get_u32();
            if checksum(&buffer[..HEAD_BYTES], &buffer[head_len..][..payload_len]) != expected {
                return Err(InvalidFrame::Checksum);
            }
        }
        buffer.advance(head_len);
        let mut rest = &head[6..];
        let (method, id) = (rest.get_u16(), rest.get_u64());
        let payload = take_payload(buffer, payload_len);
        Ok(Some(Self { frame_type, method, id, payload }))
    }
}

/// Returns the frame's length field, or `None` if it has not arrived yet. Fails if the length is out of range.
fn check_length(mut head: &[u8], limits: FrameLimits) -> Result<Option<usize>, InvalidFrame> {
    if head.len() < LEN_BYTES {
        return Ok(None);
    }
    let len = head.get_u32();
    let smallest = HEAD_BYTES - LEN_BYTES;
    let largest = smallest + CRC_BYTES + limits.payload_max;
    if (smallest..=largest).contains(&(len as usize)) {
        Ok(Some(len as usize))
    } else {
        Err(InvalidFrame::Length(len))
    }
}

fn take_payload(buffer: &mut BytesMut, len: usize) -> Bytes {
    if len >= OWN_BUFFER_BYTES {
        return buffer.split_to(len).freeze();
    }
    let payload = Bytes::copy_from_slice(&buffer[..len]);
    buffer.advance(len);
    payload
}

pub(super) fn checksum(head: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(head), payload)
}

/// Appends a request frame with this payload to `out`. Used only by `crate::bench`.
#[cfg(feature = "bench")]
pub(crate) fn framed(payload: Bytes, out: &mut BytesMut) {
    Frame { frame_type: FrameType::Request, method: 1, id: 1, payload }.encode(out);
}

/// Decodes the first frame in `buffer` as a Raft connection would, and returns its payload. Used by `crate::bench`.
#[cfg(feature = "bench")]
pub(crate) fn unframed(buffer: &mut BytesMut) -> Option<Bytes> {
    let limits = FrameLimits { payload_max: super::limits::RAFT_BYTES_MAX, crc_required: true };
    Frame::decode(buffer, limits).ok().flatten().map(|frame| frame.payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::tests::encoded;
    use proptest::prelude::*;

    const STRICT: FrameLimits = FrameLimits { payload_max: 100, crc_required: true };
    const LENIENT: FrameLimits = FrameLimits { payload_max: 100, crc_required: false };

    fn frame(payload: &'static [u8]) -> Frame {
        let payload = Bytes::from_static(payload);
        Frame { frame_type: FrameType::Request, method: 0x0102, id: 9, payload }
    }

    #[test]
    fn frames_encode_to_and_decode_from_their_golden_bytes() {
        let golden: &[u8] = &[
            0, 0, 0, 18, 1, 1, 1, 2, // len, type, flags, method
            0, 0, 0, 0, 0, 0, 0, 9, // id
            0x85, 0xf9, 0xf3, 0xdb, // crc32c
            b'h', b'i',
        ];
        assert_eq!(encoded(&frame(b"hi")), golden);
        assert_eq!(Frame::decode(&mut golden.into(), STRICT), Ok(Some(frame(b"hi"))));
        let goodbye = encoded(&Frame::bare(FrameType::Goodbye));
        assert_eq!(goodbye[..16], [0, 0, 0, 16, 5, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(goodbye.len(), 20);
        assert_eq!(encoded(&Frame::bare(FrameType::Push))[4], 6);
    }

    #[test]
    fn a_frame_without_a_checksum_is_refused_only_if_checksums_are_required() {
        let bytes: &[u8] = &[0, 0, 0, 13, 1, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 9, b'x'];
        assert_eq!(Frame::decode(&mut bytes.into(), LENIENT), Ok(Some(frame(b"x"))));
        assert_eq!(Frame::decode(&mut bytes.into(), STRICT), Err(InvalidFrame::Flags(0)));
    }

    #[test]
    fn an_impossible_length_is_refused_before_more_bytes_arrive() {
        let decode = |len: u32| Frame::decode(&mut len.to_be_bytes()[..].into(), STRICT);
        assert_eq!(decode(u32::MAX), Err(InvalidFrame::Length(u32::MAX)));
        assert_eq!(decode(117), Err(InvalidFrame::Length(117)));
        assert_eq!(decode(116), Ok(None));
        assert_eq!(decode(11), Err(InvalidFrame::Length(11)));
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let good = encoded(&frame(b"payload"));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            // If the flip increases the length field, the decoder may wait for more bytes. Other flips are errors.
            let decoded = Frame::decode(&mut bad, STRICT);
            assert!(matches!(decoded, Err(_) | Ok(None)), "bit {bit}: {decoded:?}");
        }
    }

    #[test]
    fn frames_are_decoded_correctly_when_bytes_arrive_one_by_one() {
        let stream = [encoded(&frame(b"one")), encoded(&frame(b"")), encoded(&frame(b"three"))];
        let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
        for byte in stream.concat() {
            buffer.put_u8(byte);
            frames.extend(Frame::decode(&mut buffer, STRICT).unwrap());
        }
        assert_eq!(frames, [frame(b"one"), frame(b""), frame(b"three")]);
        assert!(buffer.is_empty());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
            len in 0u32..200, frame_type in 0u8..8, flags in 0u8..3, crc_required: bool,
        ) {
            let limits = FrameLimits { payload_max: 100, crc_required };
            let _ = Frame::decode(&mut bytes[..].into(), limits);
            let mut likely = BytesMut::new();
            likely.put_u32(len);
            likely.put_u8(frame_type);
            likely.put_u8(flags);
            likely.put_slice(&bytes);
            let _ = Frame::decode(&mut likely, limits);
        }
    }
}
