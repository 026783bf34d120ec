//! Answers gRPC requests: tonic reads and writes the frames, and [`Call`] handles the messages.

use crate::callers::{Callers, token_of};
use crate::calls::{Call, MESSAGE_BYTES_MAX};
use crate::codec::{Encoded, Messages};
use crate::connection::{Connection, LARGE_BYTES};
use crate::errors::unexpected_result;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::{Frame, Incoming};
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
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
        async move {
            let mut answers = answers.await?;
            if !call.is_unary() {
                return Ok(Response::new(answers));
            }
            let answer = answers.next().await.ok_or_else(unexpected_result)??;
            unary_response(&callers.anonymous, answer)
        }
    });
    let mut grpc = tonic::server::Grpc::new(Encoded)
        .accept_compressed(CompressionEncoding::Gzip)
        .max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut response = grpc.streaming(service, request).await;
    let Some(Framed(answer)) = response.extensions_mut().remove() else {
        let memory = callers.anonymous.shared.memory.part(0);
        let hold = move |frame: Frame<Bytes>| frame.map_data(|bytes| memory.hold(bytes));
        return response.map(|body| Body::new(body.map_frame(hold)));
    };
    let answer = stream::iter(answer.map(|part| Ok(Frame::data(part))));
    response.map(|trailers| Body::new(StreamBody::new(answer.chain(BodyStream::new(trailers)))))
}

/// A large answer with gRPC's prefix. It bypasses tonic, which would copy it on the executor.
#[derive(Clone)]
struct Framed([Bytes; 2]);

fn unary_response(connection: &Connection, answer: Bytes) -> Result<Response<Messages>, Status> {
    if answer.len() < LARGE_BYTES {
        return Ok(Response::new(stream::iter([Ok(answer)]).boxed()));
    }
    let length = u32::try_from(answer.len()).map_err(|_| unexpected_result())?;
    let prefix = [&[0][..], &length.to_be_bytes()].concat();
    let framed = Framed([prefix.into(), connection.shared.memory.hold(answer)]);
    let mut response = Response::new(stream::empty().boxed());
    response.extensions_mut().insert(framed);
    Ok(response)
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
