//! Tests of how requests arrive: compressed, or in a burst of small frames.

use crate::kit::*;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::Builder;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use quorate_etcd::messages::watch_request::RequestUnion;
use quorate_etcd::messages::*;
use std::io::Write;
use tokio::time::timeout;

const BURST: usize = 50_000;

/// Sends a message `count` times. Like Go's client, and unlike tonic's, this gives each one a frame of its own.
async fn send(
    port: u16,
    path: &str,
    encoding: &str,
    message: &[u8],
    count: usize,
) -> http::Response<Incoming> {
    let length = (message.len() as u32).to_be_bytes();
    let framed = Bytes::from([&[u8::from(encoding != "identity")][..], &length, message].concat());
    let frames = (0..count).map(move |_| Ok::<_, std::io::Error>(Frame::data(framed.clone())));
    let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let mut builder = Builder::new(TokioExecutor::new());
    // The small window slows the answers down, so that requests pile up at the server.
    builder.initial_stream_window_size(512);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://127.0.0.1:{port}/etcdserverpb.{path}"))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", encoding)
        .body(StreamBody::new(futures::stream::iter(frames)));
    timeout(LONG, sender.send_request(request.unwrap())).await.unwrap().unwrap()
}

async fn burst<A: Message + Default>(port: u16, path: &str, request: impl Message) -> Vec<A> {
    let mut body = send(port, path, "identity", &request.encode_to_vec(), BURST).await.into_body();
    let (mut unread, mut answers) = (BytesMut::new(), Vec::new());
    while answers.len() < BURST {
        let frame = timeout(LONG, body.frame()).await.unwrap().unwrap().unwrap();
        unread.extend_from_slice(&frame.into_data().unwrap());
        while let Some(length) = unread.get(1..5).map(|mut it| it.get_u32() as usize)
            && let Some(answer) = unread.get(5..5 + length)
        {
            answers.push(A::decode(answer).unwrap());
            unread.advance(5 + length);
        }
    }
    answers
}

#[tokio::test]
async fn a_burst_of_renewals_on_one_connection_is_answered() {
    let server = Embedded::start().await;
    let request = LeaseKeepAliveRequest { id: server.client().await.lease(600).await };
    let answers: Vec<LeaseKeepAliveResponse> =
        burst(server.port, "Lease/LeaseKeepAlive", request).await;
    assert!(answers.iter().all(|it| it.ttl == 600));
}

#[tokio::test]
async fn a_burst_of_watches_on_one_connection_is_answered() {
    let server = Embedded::start().await;
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch_of("k"))) };
    let answers: Vec<WatchResponse> = burst(server.port, "Watch/Watch", request).await;
    assert!(answers.iter().all(|it| it.created && !it.canceled));
}

#[tokio::test]
async fn a_gzip_request_is_unpacked_up_to_the_limit_of_a_request() {
    let server = Embedded::start().await;
    let packed = |length| {
        let put =
            PutRequest { key: bytes("k"), value: vec![7; length].into(), ..Default::default() };
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&put.encode_to_vec()).unwrap();
        gzip.finish().unwrap()
    };
    for (encoding, message, error) in [
        ("gzip", packed(1000), None),
        ("gzip", packed(3 << 20), Some(tonic::Code::ResourceExhausted)),
        ("gzip", b"not gzip".to_vec(), Some(tonic::Code::Internal)),
        ("snappy", packed(1), Some(tonic::Code::Unimplemented)),
    ] {
        let answer = send(server.port, "KV/Put", encoding, &message, 1).await;
        assert_eq!(tonic::Status::from_header_map(answer.headers()).map(|it| it.code()), error);
    }
    assert_eq!(server.client().await.list("k").await[0].value, vec![7; 1000]);
}
