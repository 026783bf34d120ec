//! The routes. A request for the relay or for a cart is passed on to the process that has it.

use crate::Billing;
use anyhow::Context;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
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
        .route("/cart/{id}", get(cart).post(add_to_cart))
        .route("/livez", get(async |it: State<Billing>| Answer::Ok(it.app.liveness()?)))
        .route("/readyz", get(async |it: State<Billing>| Answer::Ok(it.app.readiness()?)))
        .with_state(billing)
}

/// `?ms=` is the time that the payment provider takes.
async fn charge(State(billing): State<Billing>, Path(customer): Path<String>, uri: Uri) -> Answer {
    let millis = uri.query().and_then(|it| it.strip_prefix("ms=")).unwrap_or("0").parse()?;
    Ok(format!("{}\n", billing.charge(customer, Duration::from_millis(millis)).await?))
}

async fn relay(State(Billing { app, .. }): State<Billing>, request: Parts) -> Answer<Response> {
    let lead = match app.find_leader("relay").await? {
        Owner::Here(lead) => lead,
        Owner::At(address) => return forward(&address, &request, b"").await,
    };
    Ok(format!("{} relays with {}\n", app.address(), lead.token()).into_response())
}

async fn cart(
    State(Billing { app, .. }): State<Billing>,
    Path(id): Path<String>,
    request: Parts,
) -> Answer<Response> {
    let shard = match app.find_shard("carts", &id).await? {
        Owner::Here(shard) => shard,
        Owner::At(address) => return forward(&address, &request, b"").await,
    };
    Ok(format!("{} has cart {id} in shard {}\n", app.address(), shard.index()).into_response())
}

/// A real service would change the cart in its memory here.
async fn add_to_cart(
    State(Billing { app, .. }): State<Billing>,
    Path(id): Path<String>,
    request: Parts,
    item: String,
) -> Answer<Response> {
    if let Owner::At(address) = app.find_shard("carts", &id).await? {
        return forward(&address, &request, item.as_bytes()).await;
    }
    let content_type = request.headers.get(CONTENT_TYPE);
    if !content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/plain")) {
        let refusal = (StatusCode::UNSUPPORTED_MEDIA_TYPE, "send the item as text/plain\n");
        return Ok(refusal.into_response());
    }
    Ok(format!("{} adds {item} to cart {id}\n", app.address()).into_response())
}

/// Stands in for an HTTP client. It passes on the method, the status, the bodies and their content
/// types, but no other header. The group's TLS does not cover this connection.
async fn forward(address: &str, request: &Parts, body: &[u8]) -> Answer<Response> {
    let mut head = format!("{} {} HTTP/1.0\r\n", request.method, request.uri);
    if let Some(content_type) = request.headers.get(CONTENT_TYPE) {
        head += &format!("content-type: {}\r\n", content_type.to_str()?);
    }
    head += &format!("content-length: {}\r\n\r\n", body.len());

    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&[head.as_bytes(), body].concat()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        anyhow::Ok(answer)
    };
    let answer = timeout(Duration::from_secs(2), exchange).await??;

    let (head, body) = answer.split_once("\r\n\r\n").context("the answer is cut off")?;
    let status = head.split(' ').nth(1).context("the answer has no status")?;
    let mut response = Response::builder().status(status);
    if let Some(content_type) = head.lines().find_map(|line| line.strip_prefix("content-type: ")) {
        response = response.header(CONTENT_TYPE, content_type);
    }
    Ok(response.body(body.to_owned().into())?)
}
