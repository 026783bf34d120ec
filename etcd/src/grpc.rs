//! Answers gRPC requests: tonic reads and writes the frames, and [`Call`] handles the messages.

use crate::callers::{Callers, token_of};
use crate::calls::{Call, MESSAGE_BYTES_MAX};
use crate::codec::{Encoded, Messages};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use hyper::body::Incoming;
use tonic::body::Body;
use tonic::{Code, Response, Status, Streaming};

pub(crate) fn is_grpc(request: &http::Request<Incoming>) -> bool {
    let content_type = request.headers().get(http::header::CONTENT_TYPE);
    content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

pub(crate) async fn answer(
    callers: &Callers,
    request: http::Request<Incoming>,
) -> http::Response<Body> {
    let call = match Call::by_grpc_path(request.uri().path()) {
        Ok(call) => call,
        Err(status) => return status.into_http(),
    };
    let requires_leader = request.headers().get("hasleader").is_some_and(|it| it == "true");
    let mut token = token_of(request.headers());
    let service = tower::service_fn(move |request: tonic::Request<Streaming<Bytes>>| {
        let requests: Messages = request.into_inner().map_err(with_etcds_code).boxed();
        let answers = call.run(callers, token.take(), requests, requires_leader);
        async move { answers.await.map(Response::new) }
    });
    let mut grpc = tonic::server::Grpc::new(Encoded).max_decoding_message_size(MESSAGE_BYTES_MAX);
    grpc.streaming(service, request).await
}

/// tonic refuses a message that is too large with `OutOfRange`, and etcd with `ResourceExhausted`.
fn with_etcds_code(status: Status) -> Status {
    match status.code() {
        Code::OutOfRange => message_too_large(),
        _ => status,
    }
}

pub(crate) fn message_too_large() -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({MESSAGE_BYTES_MAX})"
    ))
}
