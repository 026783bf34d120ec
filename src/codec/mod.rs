//! Encoding and decoding. There are two formats.
//!
//! - [`layout`] is a binary format that is defined in this crate. It is used for all data that is encoded often, or
//!   that later versions must be able to read: log entries, table rows and requests. Tests contain the expected bytes
//!   of each type.
//! - [`encode`] and [`decode`] use bincode. It is used for two things: internal structs that are rarely written (these
//!   are stored with a version number), and an application's values, if the application chooses bincode as its codec.
//!   Only this file uses bincode, so that the dependency can be replaced.
//!
//! Decoding a [`layout`] type never panics and allocates memory only in proportion to the length of the input. bincode
//! is less safe in two ways. First, it allocates memory for whatever length the input claims for a list or string, up
//! to a limit ([`COLD_BYTES_MAX`] for internal structs). Second, it does not limit the depth of recursive types, so it
//! could overflow the stack and end the process. No internal struct is recursive, and for values of applications a
//! [`Stack`] limits the depth.

pub(crate) mod buffers;
pub(crate) mod layout;

use bincode::config::Config;
use bincode::de::read::{BorrowReader, Reader};
use bincode::de::{BorrowDecode, BorrowDecoder, DecoderImpl};
use bincode::enc::{Encode, EncoderImpl, write::Writer};
use bincode::error::{DecodeError, EncodeError};
use bincode::serde::BorrowCompat;
use layout::Malformed;
use serde::{Serialize, de::DeserializeOwned};

/// The maximum encoded size of an internal struct. It is large enough for a struct that lists hundreds of members.
const COLD_BYTES_MAX: usize = 1024 * 1024;

/// Encodes an internal struct.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let config = bincode::config::standard().with_limit::<COLD_BYTES_MAX>();
    bincode::serde::encode_to_vec(value, config)
        .expect("internal structs have only supported types")
}

/// Decodes an internal struct from all of `bytes`.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Malformed> {
    let config = bincode::config::standard().with_limit::<COLD_BYTES_MAX>();
    match bincode::serde::decode_from_slice(bytes, config) {
        Ok((value, used)) if used == bytes.len() => Ok(value),
        Ok(_) | Err(_) => Err(Malformed),
    }
}

/// Why a value of an application cannot be encoded or decoded with bincode.
#[derive(Debug, PartialEq)]
pub(crate) enum Unfit {
    /// An error message that is fixed in the code. It never contains a part of the value.
    Cause(&'static str),
    /// An error message from serde or from the application's type. It can contain a part of the value.
    Custom(String),
}

/// Encodes a value of an application. Returns an error if that takes more than `stack` bytes of the stack.
pub(crate) fn encode_value<T: Serialize>(value: &T, stack: usize) -> Result<Vec<u8>, Unfit> {
    let mut encoder = EncoderImpl::new(GuardedWriter::new(stack), bincode::config::standard());
    match BorrowCompat(value).encode(&mut encoder) {
        Ok(()) => Ok(encoder.into_writer().bytes),
        Err(EncodeError::Other(cause)) => Err(Unfit::Cause(cause)),
        Err(EncodeError::OtherString(text)) => Err(Unfit::Custom(text)),
        Err(EncodeError::Serde(_)) => Err(Unfit::Cause(
            "bincode needs the length of a list or map before its items, and for example `flatten` does not provide it",
        )),
        Err(_) => Err(Unfit::Cause("bincode does not support it")),
    }
}

/// Decodes a value of an application from all of `bytes`. Fails if decoding needs more than `stack` bytes of stack, or
/// allocates far more memory than the length of the input.
pub(crate) fn decode_value<T: DeserializeOwned>(bytes: &[u8], stack: usize) -> Result<T, Unfit> {
    let config = bincode::config::standard();
    // Limit the memory for decoding to a generous multiple of the input length: a decoded element can be dozens of
    // times as large as its encoding. bincode needs the limit at compile time, so choose among three constants.
    let decoded = if bytes.len() < 0x1000 {
        decode_with(config.with_limit::<0x4_0000>(), bytes, stack)
    } else if bytes.len() < 0x1_0000 {
        decode_with(config.with_limit::<0x40_0000>(), bytes, stack)
    } else {
        decode_with(config.with_limit::<0x400_0000>(), bytes, stack)
    };
    let cause = match decoded {
        Ok((value, 0)) => return Ok(value),
        Ok(_) => "there are bytes after the value",
        Err(DecodeError::OtherString(text)) => return Err(Unfit::Custom(text)),
        Err(DecodeError::Other(cause)) => cause,
        Err(DecodeError::UnexpectedEnd { .. }) => "it ends before the value is complete",
        Err(DecodeError::LimitExceeded) => "it takes far more memory than it has bytes",
        Err(DecodeError::Utf8 { .. } | DecodeError::InvalidCharEncoding(_)) => {
            "a text in it is not UTF-8"
        }
        Err(DecodeError::InvalidBooleanValue(_)) => "a boolean in it is neither true nor false",
        Err(DecodeError::UnexpectedVariant { .. }) => {
            "an `Option` in it is neither `Some` nor `None`"
        }
        Err(DecodeError::Serde(_)) => DESCRIBES_ITSELF,
        Err(_) => "a number in it is out of range",
    };
    Err(Unfit::Cause(cause))
}

/// Decodes a value from the beginning of `bytes`. Also returns the number of remaining bytes.
fn decode_with<T: DeserializeOwned>(
    config: impl Config,
    bytes: &[u8],
    stack: usize,
) -> Result<(T, usize), DecodeError> {
    let reader = GuardedReader { rest: bytes, stack: Stack::up_to(stack) };
    let mut decoder = DecoderImpl::new(reader, config, ());
    let BorrowCompat(value) = BorrowDecode::borrow_decode(&mut decoder)?;
    Ok((value, decoder.borrow_reader().rest.len()))
}

/// The error message for a type that needs a self-describing format (serde's `deserialize_any`), which bincode is not.
const DESCRIBES_ITSELF: &str = "the type can only be read from a format that describes itself, which bincode does not: so it is with \
     a JSON `Value`, `flatten`, and enums that are untagged or have their tag inside";

/// Limits how much of the stack the encoding or decoding of one value may use. The input decides how deeply a recursive
/// type is nested, and an overflow of the stack would end the process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stack {
    began: usize,
    most: usize,
}

impl Stack {
    pub(crate) fn up_to(most: usize) -> Self {
        Self { began: Self::position(), most }
    }

    /// Whether the stack has grown by more than the limit `most` since the call of `up_to`.
    pub(crate) fn is_used_up(self) -> bool {
        Self::position().abs_diff(self.began) > self.most
    }

    /// The approximate value of the stack pointer.
    #[inline(never)]
    fn position() -> usize {
        let here = 0u8;
        std::ptr::from_ref(std::hint::black_box(&here)).addr()
    }
}

/// The error message for a value that is nested so deeply that it exceeds the stack limit.
pub(crate) const TOO_DEEP: &str = "it nests too deep to be read again";

/// Collects encoded bytes. A write fails if the encoder has recursed beyond the stack limit.
pub(crate) struct GuardedWriter {
    pub(crate) bytes: Vec<u8>,
    stack: Stack,
}

impl GuardedWriter {
    pub(crate) fn new(stack: usize) -> Self {
        Self { bytes: Vec::with_capacity(128), stack: Stack::up_to(stack) }
    }
}

impl Writer for GuardedWriter {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        if self.stack.is_used_up() {
            return Err(EncodeError::Other(TOO_DEEP));
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

impl std::io::Write for GuardedWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        Writer::write(self, bytes).map_err(|_| std::io::Error::other(TOO_DEEP))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct GuardedReader<'a> {
    rest: &'a [u8],
    stack: Stack,
}

impl Reader for GuardedReader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> Result<(), DecodeError> {
        bytes.copy_from_slice(self.take_bytes(bytes.len())?);
        Ok(())
    }
}

impl<'a> BorrowReader<'a> for GuardedReader<'a> {
    fn take_bytes(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        if self.stack.is_used_up() {
            return Err(DecodeError::Other(TOO_DEEP));
        }
        let missing = || DecodeError::UnexpectedEnd { additional: length - self.rest.len() };
        let (taken, rest) = self.rest.split_at_checked(length).ok_or_else(missing)?;
        self.rest = rest;
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_structs_are_decoded_and_trailing_bytes_are_refused() {
        let value = (7u64, "name".to_owned(), vec![1u16, 2]);
        let mut bytes = encode(&value);
        assert_eq!(decode::<(u64, String, Vec<u16>)>(&bytes).unwrap(), value);
        bytes.push(0);
        assert!(decode::<(u64, String, Vec<u16>)>(&bytes).is_err());
    }

    #[test]
    fn decoding_a_list_that_claims_more_items_than_the_input_has_fails() {
        let huge = encode(&u64::MAX);
        assert!(decode::<Vec<u64>>(&huge).is_err());
    }
}
