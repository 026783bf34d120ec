//! Reaches the API server with a kubeconfig. The crate `kube` knows all forms of credentials.

use crate::invalid;
use hyper::body::Bytes;
use hyper::{Request, Response};
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ConfigExt};
use kube::config::KubeConfigOptions;
use kube::{Client, Config};
use std::io;
use tower::{BoxError, ServiceBuilder};

/// `no_pod` says why the process has no service account.
pub(super) async fn connect(no_pod: &io::Error) -> io::Result<Client> {
    // The error of a kubeconfig can quote its credentials.
    let config = Config::infer().await.map_err(|_| {
        invalid(format!(
            "there is neither a service account ({no_pod}) nor a valid kubeconfig: set \
             automountServiceAccountToken to true in a pod, or else KUBECONFIG"
        ))
    })?;
    new_client(config)
}

/// Unlike [`connect`], does not turn to the pod's cluster if the kubeconfig is invalid.
pub(super) async fn connect_in_pod() -> io::Result<Client> {
    let config = Config::from_kubeconfig(&KubeConfigOptions::default()).await;
    let config = config.map_err(|_| {
        invalid("KUBECONFIG names no valid kubeconfig: unset it to use the pod's service account")
    })?;
    new_client(config)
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
