//! Fuzz targets for the two readers of this crate that parse bytes from outside. Each panics if a check fails.
//!
//! They are public for `fuzz/` and the tests, and are not part of the API.

use crate::authority::{HUFFMAN_X, PREFACE, RepairedAuthority};
use crate::json::{RequestReader, to_json};
use crate::messages::DESCRIPTORS;
use bytes::Bytes;
use futures::executor::block_on;
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use std::sync::LazyLock;
use tokio::io::AsyncReadExt;
use tonic::Status;
use tonic::body::Body;

/// Reads the body of a JSON request. The first line of `input` names the message, and the rest is the body. Returns the
/// number of accepted requests.
///
/// The result must not depend on how the body is cut, and each request must be the same after a round trip.
pub fn json(input: &[u8]) -> usize {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("they are generated"));
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let (Some(name), Some(body)) = (parts.next(), parts.next()) else { return 0 };
    let Some(message) = POOL.all_messages().find(|it| it.name().as_bytes() == name) else {
        return 0;
    };
    let requests = read_json(&message, body, usize::MAX);
    assert_eq!(requests, read_json(&message, body, 1 + body.len() % 7));
    for request in &requests {
        // This fails for a request that is nested too deeply for protobuf, which a handler refuses too.
        if let Ok(text) = to_json(&message, request.clone()) {
            assert_eq!(read_json(&message, &text, usize::MAX), std::slice::from_ref(request));
        }
    }
    requests.len()
}

/// The requests in `body`, up to the first error.
fn read_json(message: &MessageDescriptor, body: &[u8], piece_bytes: usize) -> Vec<Bytes> {
    let frame = |piece| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(piece)));
    let frames: Vec<_> = body.chunks(piece_bytes).map(frame).collect();
    let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
    let mut reader = RequestReader::new(body, message.clone());
    std::iter::from_fn(|| block_on(reader.next()).ok().flatten()).collect()
}

/// Repairs `:authority` in the HTTP/2 frames of `input`. Returns the number of changed bytes.
///
/// The result must not depend on how the frames are cut, and each changed byte must be an `X`.
pub fn hpack(input: &[u8]) -> usize {
    let sent = [PREFACE, input].concat();
    let read = |cut| {
        let ((first, second), mut read) = (sent.split_at(cut), Vec::new());
        block_on(RepairedAuthority::new(first.chain(second)).read_to_end(&mut read))
            .expect("reading a slice cannot fail");
        read
    };
    let whole = read(0);
    let sum: usize = input.iter().copied().map(usize::from).sum();
    assert_eq!(whole, read(sum % sent.len()));
    assert!(whole.starts_with(PREFACE) && whole.len() <= sent.len());
    let changed = whole.iter().zip(&sent).filter(|(after, before)| after != before);
    assert!(changed.clone().all(|(after, _)| matches!(*after, b'X' | HUFFMAN_X)));
    changed.count()
}
