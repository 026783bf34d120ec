//! A minimal gRPC client for etcd's protocol, on one connection. It is public for the program and the tests of this
//! crate, and is not part of its API.
#![allow(missing_docs)]

use crate::codec::{Encoded, decode, encode};
use futures::stream::{BoxStream, Stream, StreamExt};
use http::uri::{PathAndQuery, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status};

#[derive(Clone, Debug)]
pub struct GrpcClient {
    sender: SendRequest<Body>,
    origin: Uri,
    /// Whether calls carry `hasleader`, which makes them fail at a member without a leader.
    pub requires_leader: bool,
    token: Option<AsciiMetadataValue>,
}

impl GrpcClient {
    /// Begins HTTP/2 on a connection to `origin`. The connection closes when the last clone and its last call are dropped.
    pub async fn new(
        io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        origin: Uri,
    ) -> Result<Self, hyper::Error> {
        let (sender, connection) =
            Builder::new(TokioExecutor::new()).handshake(TokioIo::new(io)).await?;
        #[expect(
            clippy::disallowed_methods,
            reason = "the task ends with the last user of the connection"
        )]
        tokio::spawn(connection);
        Ok(Self { sender, origin, requires_leader: false, token: None })
    }

    /// A client on the same connection whose calls carry this token. `None` if a header cannot hold the token.
    pub fn with_token(&self, token: &str) -> Option<Self> {
        let mut token = AsciiMetadataValue::try_from(token).ok()?;
        // `Debug` does not show a sensitive value.
        token.set_sensitive(true);
        Some(Self { token: Some(token), ..self.clone() })
    }

    /// Makes a call with one request and one answer, such as `/etcdserverpb.KV/Put`.
    pub async fn call<A: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<A, Status> {
        let mut answers = self.stream(path, futures::stream::iter([request])).await?;
        let answer = answers.next().await.unwrap_or_else(|| Err(Status::internal("no answer")))?;
        // Read to the end. The client would reset a stream that is dropped earlier.
        answers.next().await.transpose()?;
        Ok(answer)
    }

    /// Makes a call with any number of requests and answers.
    pub async fn stream<A: Message + Default + 'static>(
        &self,
        path: &'static str,
        requests: impl Stream<Item: Message> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<A, Status>>, Status> {
        let answers = self.encoded(path, requests.map(|request| encode(&request)).boxed()).await?;
        Ok(answers.map(|answer| decode(answer?)).boxed())
    }

    pub async fn encoded(
        &self,
        path: &'static str,
        requests: BoxStream<'static, bytes::Bytes>,
    ) -> Result<tonic::Streaming<bytes::Bytes>, Status> {
        let mut sender = self.sender.clone();
        let service = tower::service_fn(move |request| sender.send_request(request));
        let grpc = tonic::client::Grpc::with_origin(service, self.origin.clone());
        let mut request = Request::new(requests);
        if self.requires_leader {
            request
                .metadata_mut()
                .insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        }
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        let mut grpc = grpc.max_decoding_message_size(usize::MAX);
        Ok(grpc.streaming(request, PathAndQuery::from_static(path), Encoded).await?.into_inner())
    }
}
