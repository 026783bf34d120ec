//! Reaches the API server with the variables and the files that Kubernetes gives each pod.

use crate::unblocked;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, Response};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use quorate::text::{self, pem};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
// A direct dependency on rustls would let the feature `ring` enable a second provider.
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

type HttpClient = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

pub(super) struct Pod {
    client: Mutex<HttpClient>,
    server: String,
    pub(super) namespace: String,
}

impl Pod {
    /// Blocks.
    pub(super) fn load() -> io::Result<Self> {
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let server = format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?);
        let client = Mutex::new(new_client()?);
        Ok(Self { client, server, namespace: account_file("namespace")? })
    }

    pub(super) async fn send(&self, mut request: Request<Vec<u8>>) -> io::Result<Response<Bytes>> {
        // The kubelet replaces the token before it expires.
        let token = unblocked(|| account_file("token")).await?;
        let mut token =
            HeaderValue::try_from(format!("Bearer {token}")).map_err(io::Error::other)?;
        token.set_sensitive(true);
        request.headers_mut().insert(AUTHORIZATION, token);
        let uri = format!("{}{}", self.server, request.uri());
        *request.uri_mut() = uri.parse().map_err(io::Error::other)?;
        let client = || self.client.lock().unwrap_or_else(PoisonError::into_inner);
        let sent = client().request(request.map(Full::from));
        let answer = sent.await;
        // The cluster may have replaced its authority.
        if answer.as_ref().is_err_and(|it| it.is_connect()) {
            *client() = unblocked(new_client).await?;
        }
        let (head, body) = answer.map_err(io::Error::other)?.into_parts();
        Ok(Response::from_parts(head, body.collect().await.map_err(io::Error::other)?.to_bytes()))
    }
}

/// Blocks.
fn new_client() -> io::Result<HttpClient> {
    let authorities = pem::certificates(account_file("ca.crt")?.as_bytes())
        .map_err(|error| io::Error::other(format!("cannot read {ACCOUNT}/ca.crt: {error}")))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let tls = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_only();
    Ok(Client::builder(TokioExecutor::new()).build(connector.enable_http1().build()))
}

/// The provider that the application has installed, if any. This crate installs none.
fn provider() -> Arc<CryptoProvider> {
    // Unlike that of quorate, this provider also has TLS 1.2.
    #[cfg(all(feature = "kubernetes", feature = "ring"))]
    #[allow(deprecated, reason = "rustls 0.23.48 prefers providers with post-quantum ciphers")]
    let own = tokio_rustls::rustls::crypto::ring::default_provider;
    #[cfg(not(all(feature = "kubernetes", feature = "ring")))]
    let own = quorate::Tls::crypto_provider;
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(own()))
}

fn variable(name: &str) -> io::Result<String> {
    std::env::var(name).map_err(|_| io::Error::other(format!("{name} is not set")))
}

fn account_file(name: &str) -> io::Result<String> {
    let path = format!("{ACCOUNT}/{name}");
    match text::read(&path) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(io::Error::other(format!("cannot read {path}: {error}"))),
    }
}
