//! The JSON gateway: `POST /v3/kv/put` and the like. It converts between JSON and encoded protobuf messages, and [`Call`]
//! handles those.
//!
//! Numbers of 64 bits are strings, bytes are base64, and fields with default values are left out. In a call with a stream
//! of answers, each answer is a line `{"result":…}`, and an error is a last line `{"error":…}`.

use crate::callers::{Callers, token_of};
use crate::calls::{Call, MESSAGE_BYTES_MAX};
use crate::codec::{Messages, encode};
use crate::connection::Connection;
use crate::grpc::message_too_large;
use crate::messages::DESCRIPTORS;
use bytes::{Buf, Bytes, BytesMut};
use futures::{StreamExt, stream};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor,
    SerializeOptions,
};
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};

/// The longest request. base64 takes four bytes for three.
const REQUEST_BYTES_MAX: usize = MESSAGE_BYTES_MAX * 2;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The conversion to JSON holds the answer, its decoded form, and the growing text.
const CONVERSION_FACTOR: usize = 5;

/// The part of a path after the version of the API, if the path belongs to the gateway.
pub(crate) fn path_of_call(path: &str) -> Option<&str> {
    ["/v3/", "/v3beta/", "/v3alpha/"].into_iter().find_map(|version| path.strip_prefix(version))
}

pub(crate) async fn answer(callers: &Callers, request: Request<Incoming>) -> Response<Body> {
    try_answer(callers, request).await.unwrap_or_else(|status| {
        let (text, code) = (status.message(), i32::from(status.code()));
        let body = json!({ "error": text, "code": code, "message": text }).to_string();
        response(http_status(status.code()), Body::new(Full::new(Bytes::from(body))))
    })
}

async fn try_answer(
    callers: &Callers,
    request: Request<Incoming>,
) -> Result<Response<Body>, Status> {
    let call = Call::by_json_path(path_of_call(request.uri().path()).unwrap_or_default())?;
    if request.method() != Method::POST {
        return Err(Status::invalid_argument("send this request with POST"));
    }
    // A browser sends `Origin` with each POST. Without this check, any web page that an operator opens could write to a
    // member on the operator's loopback.
    if request.headers().contains_key(header::ORIGIN) {
        return Err(Status::permission_denied(
            "requests of web pages are refused: send no Origin header",
        ));
    }
    let method = method_of(&callers.anonymous, call)
        .ok_or_else(|| Status::internal("the call has no definition"))?;
    let requires_leader =
        request.headers().get("grpc-metadata-hasleader").is_some_and(|it| it == "true");
    let token = token_of(request.headers());
    let reader = RequestReader::new(Body::new(request.into_body()), method.input());
    let requests = stream::try_unfold(reader, async |mut reader| {
        Ok(reader.next().await?.map(|it| (it, reader)))
    });
    let mut answers = call.run(callers, token, requests.boxed(), requires_leader).await?;
    let output = method.output();
    let body = match method.is_server_streaming() {
        true => lines(answers, output),
        false => {
            let answer =
                answers.next().await.unwrap_or_else(|| Err(Status::internal("no answer")))?;
            let shared = &callers.anonymous.shared.memory;
            let mut memory = shared.part(0);
            let has_room = memory.grow(answer.len().saturating_mul(CONVERSION_FACTOR));
            match has_room {
                Err(refusal) if method.name() == "Range" => return Err(refusal),
                // Any other answer is refused only if it has a whole large range.
                Err(refusal) if answer.len() > quorate::limits::ANSWER_BYTES_MAX => {
                    let text =
                        "quorate: the request was applied, but its answer cannot be returned";
                    return Err(Status::aborted(format!("{text}: {}", refusal.message())));
                }
                _ => {}
            }
            let json = callers
                .anonymous
                .prepare(answer.len(), move || (to_json(&output, answer), memory).0);
            Body::new(Full::new(shared.hold(json.await?.into())))
        }
    };
    Ok(response(StatusCode::OK, body))
}

fn method_of(connection: &Connection, call: &Call) -> Option<MethodDescriptor> {
    let pool =
        connection.shared.descriptors.get_or_init(|| DescriptorPool::decode(DESCRIPTORS).ok());
    let (service, method) = call.grpc_path.strip_prefix('/')?.split_once('/')?;
    pool.as_ref()?.get_service_by_name(service)?.methods().find(|it| it.name() == method)
}

fn response(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn lines(answers: Messages, output: MessageDescriptor) -> Body {
    Body::new(StreamBody::new(answers.map(move |answer| {
        let line = match answer.and_then(|answer| to_json(&output, answer)) {
            Ok(json) => [&b"{\"result\":"[..], &json, b"}\n"].concat(),
            Err(status) => {
                let (code, http) = (i32::from(status.code()), http_status(status.code()));
                let error = json!({
                    "grpc_code": code, "http_code": http.as_u16(), "message": status.message(),
                    "http_status": http.canonical_reason(),
                });
                format!("{}\n", json!({ "error": error })).into_bytes()
            }
        };
        Ok::<_, Status>(Frame::data(Bytes::from(line)))
    })))
}

pub(crate) fn to_json(output: &MessageDescriptor, answer: Bytes) -> Result<Vec<u8>, Status> {
    let failed =
        |error: &dyn std::fmt::Display| Status::internal(format!("cannot write JSON: {error}"));
    let message = DynamicMessage::decode(output.clone(), answer).map_err(|error| failed(&error))?;
    let mut json = serde_json::Serializer::new(Vec::new());
    let options = SerializeOptions::new().use_proto_field_name(true);
    message.serialize_with_options(&mut json, &options).map_err(|error| failed(&error))?;
    Ok(json.into_inner())
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
            StatusCode::BAD_REQUEST
        }
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Aborted => StatusCode::CONFLICT,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Reads the JSON objects in the body of a request, one after the other, as they arrive.
pub(crate) struct RequestReader {
    body: Body,
    input: MessageDescriptor,
    unread: BytesMut,
    scan: ObjectScan,
    is_first: bool,
}

impl RequestReader {
    pub(crate) fn new(body: Body, input: MessageDescriptor) -> Self {
        Self { body, input, unread: BytesMut::new(), scan: ObjectScan::default(), is_first: true }
    }

    /// Returns the next request as an encoded protobuf message. An empty body counts as `{}`.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let object = loop {
            if let Some(end) = self.scan.find_end(&self.unread) {
                break self.unread.split_to(end);
            }
            if self.unread.len() > REQUEST_BYTES_MAX {
                return Err(message_too_large());
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.unread.extend(frame.into_data()),
                Some(Err(error)) => {
                    return Err(Status::cancelled(format!(
                        "cannot read the request: {}",
                        error.message()
                    )));
                }
                None if self.unread.trim_ascii().is_empty() => {
                    return Ok(std::mem::take(&mut self.is_first).then(Bytes::new));
                }
                // The object is incomplete, and parsing it gives the error that says so.
                None => break self.unread.split(),
            }
        };
        (self.scan, self.is_first) = (ObjectScan::default(), false);
        self.parse(object).map(Some)
    }

    fn parse(&self, mut object: BytesMut) -> Result<Bytes, Status> {
        if object.starts_with(BYTE_ORDER_MARK) {
            object.advance(BYTE_ORDER_MARK.len());
        }
        // As in etcd, unknown fields are ignored: a newer client may send them.
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let mut json = serde_json::Deserializer::from_slice(&object);
        let message =
            DynamicMessage::deserialize_with_options(self.input.clone(), &mut json, &options);
        let invalid = |error| match self.input.get_field_by_name("password") {
            // The parser's error can quote the password.
            Some(_) => {
                "The request must be a JSON object, with the name and the password as strings"
                    .to_owned()
            }
            None => format!(
                "{error:.300}. The request must be a JSON object, with keys and values in base64"
            ),
        };
        message
            .map(|it| encode(&it))
            .map_err(|error| Status::invalid_argument(invalid(error.to_string())))
    }
}

/// Finds the end of a JSON object that arrives in pieces, and looks at each byte once.
#[derive(Default)]
struct ObjectScan {
    scanned: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl ObjectScan {
    /// The length of the first object in `text`, if it is complete. Each call must pass the text of the call before, or a
    /// longer one.
    fn find_end(&mut self, text: &[u8]) -> Option<usize> {
        while let Some(byte) = text.get(self.scanned) {
            self.scanned += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.is_in_string,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' => self.depth += 1,
                b'}' if self.depth <= 1 => return Some(self.scanned),
                b'}' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_an_object_is_found_however_the_text_is_cut() {
        let object = br#" {"a":{"b":"}\"\\"},"c":"{"}"#;
        let text = [&object[..], b"{}"].concat();
        for cut in 0..object.len() {
            let mut scan = ObjectScan::default();
            assert_eq!(scan.find_end(&text[..cut]), None);
            assert_eq!(scan.find_end(&text), Some(object.len()));
        }
    }
}
