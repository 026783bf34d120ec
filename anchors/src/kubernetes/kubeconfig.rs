//! Reaches the API server with a kubeconfig. The crate `kube` knows all forms of credentials.

use crate::invalid;
use hyper::body::Bytes;
use hyper::{Request, Response};
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ConfigExt};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use std::io;
use std::path::PathBuf;
use tower::{BoxError, ServiceBuilder};

/// `no_pod` says why the process has no service account.
pub(super) async fn connect(files: &[PathBuf], no_pod: &io::Error) -> io::Result<Client> {
    let config = load(files).await.ok_or_else(|| {
        invalid(format!(
            "there is neither a service account ({no_pod}) nor a valid kubeconfig: set \
             automountServiceAccountToken to true in a pod, or else KUBECONFIG"
        ))
    })?;
    new_client(config)
}

/// Does not turn to the pod's cluster if the kubeconfig is invalid.
pub(super) async fn connect_in_pod(files: &[PathBuf]) -> io::Result<Client> {
    let config = load(files).await.ok_or_else(|| {
        invalid(
            "KUBECONFIG names no valid kubeconfig, or ~/.kube/config is none: set KUBECONFIG to a \
             missing file to use the pod's service account",
        )
    })?;
    new_client(config)
}

/// Drops the error, because that of a kubeconfig can quote its credentials.
async fn load(files: &[PathBuf]) -> Option<Config> {
    let mut merged = Kubeconfig::default();
    for file in files {
        merged = merged.merge(Kubeconfig::read_from(file).ok()?).ok()?;
    }
    Config::from_custom_kubeconfig(merged, &KubeConfigOptions::default()).await.ok()
}

fn new_client(config: Config) -> io::Result<Client> {
    // kube's default layers would log each failed request.
    let connector = config.rustls_https_connector().map_err(io::Error::other)?;
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer().map_err(io::Error::other)?)
        .map_err(BoxError::from)
        .service(legacy::Client::builder(TokioExecutor::new()).build(connector));
    Ok(Client::new(service, config.default_namespace))
}

pub(super) async fn send(
    client: &Client,
    request: Request<Vec<u8>>,
) -> io::Result<Response<Bytes>> {
    let answer = client.send(request.map(Body::from)).await.map_err(io::Error::other)?;
    let (head, body) = answer.into_parts();
    Ok(Response::from_parts(head, body.collect_bytes().await.map_err(io::Error::other)?))
}
