//! The routes. A request for the relay or for a cart is passed on to the process that has it.

use crate::Billing;
use anyhow::{Context, ensure};
use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use quorate::Owner;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Any error, as the status 503.
struct Unavailable(anyhow::Error);
type Answer<T = String> = Result<T, Unavailable>;

impl<E: Into<anyhow::Error>> From<E> for Unavailable {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Unavailable {
    fn into_response(self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, format!("{:#}\n", self.0)).into_response()
    }
}

pub fn router(billing: Billing) -> Router {
    Router::new()
        .route("/charge/{customer}", post(charge))
        .route("/relay", get(relay))
        .route("/cart/{id}", get(cart))
        .route("/livez", get(async |it: State<Billing>| Answer::Ok(it.app.liveness()?)))
        .route("/readyz", get(async |it: State<Billing>| Answer::Ok(it.app.readiness()?)))
        .with_state(billing)
}

/// `?ms=` is the time that the payment provider takes.
async fn charge(billing: State<Billing>, Path(customer): Path<String>, uri: Uri) -> Answer {
    let millis = uri.query().and_then(|it| it.strip_prefix("ms=")).unwrap_or("0").parse()?;
    Ok(format!("{}\n", billing.charge(&customer, Duration::from_millis(millis)).await?))
}

async fn relay(State(Billing { app, .. }): State<Billing>, uri: Uri) -> Answer {
    match app.find_leader("relay").await? {
        Owner::Here(lead) => Ok(format!("{} relays with {}\n", app.address(), lead.token())),
        Owner::At(address) => forward(&address, &uri).await,
    }
}

async fn cart(
    State(Billing { app, .. }): State<Billing>,
    Path(id): Path<String>,
    uri: Uri,
) -> Answer {
    match app.find_shard("carts", &id).await? {
        Owner::Here(it) => Ok(format!("{} has cart {id} in shard {}\n", app.address(), it.index())),
        Owner::At(address) => forward(&address, &uri).await,
    }
}

/// Stands in for an HTTP client. The group's TLS does not cover this connection.
async fn forward(address: &str, uri: &Uri) -> Answer {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(format!("GET {uri} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (head, body) = response.split_once("\r\n\r\n").context("the answer is cut off")?;
        ensure!(head.split(' ').nth(1) == Some("200"), "{address}: {body}");
        Ok(body.to_owned())
    };
    Ok(timeout(Duration::from_secs(2), exchange).await??)
}
