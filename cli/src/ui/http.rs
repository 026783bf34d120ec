//! The HTTP side of the page: its files, its state, and the checks of each request.
//!
//! Invariants
//! - No request changes the group: there are only `GET` routes.
//! - A request is answered only if its `Host` is loopback. Otherwise a web site could point its own name at 127.0.0.1
//!   (DNS rebinding) and read the state through the operator's browser.
//! - The other users of the machine do not get the rights of this command's user: see [`Gate`].

use super::browse::answer;
use super::monitor::Feed;
use crate::failure::{Exit, Failure};
use crate::output::hex;
use axum::extract::{RawQuery, Request, State};
use axum::http::header::{self, HeaderName, HeaderValue};
use axum::http::{StatusCode, uri::Authority};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use std::net::IpAddr;

/// The path, the content type and the text of each file.
const FILES: [(&str, &str, &str); 4] = [
    ("/", "text/html; charset=utf-8", include_str!("page.html")),
    ("/page.css", "text/css; charset=utf-8", include_str!("page.css")),
    ("/page.js", "text/javascript; charset=utf-8", include_str!("page.js")),
    ("/icon.svg", "image/svg+xml", include_str!("icon.svg")),
];

/// The browser loads nothing from elsewhere, runs no inline script, and refuses to turn a string into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

/// The headers of every response.
const HEADERS: [(&str, &str); 5] = [
    ("content-security-policy", POLICY),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

const NEEDS_SECRET: (StatusCode, &str) =
    (StatusCode::FORBIDDEN, "open the address that `quorate ui` has printed at its start\n");

/// The random first part of each path. Other users of the machine can reach the port, and would
/// otherwise read what the command may read.
#[derive(Clone)]
pub(super) struct Gate(String);

impl Gate {
    pub(super) fn new() -> Result<Self, Failure> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)
            .map_err(|it| Failure::new(Exit::Failed, format!("cannot make a secret: {it}")))?;
        Ok(Self(hex(u128::from_be_bytes(bytes))))
    }

    /// What the paths of the page begin with.
    pub(super) fn prefix(&self) -> String {
        format!("/{}", self.0)
    }

    fn admits(&self, path: &str) -> bool {
        let shown = path.split('/').nth(1).unwrap_or_default();
        // Compare all bytes, so that the time of the answer does not tell how many are right.
        let difference = self.0.bytes().zip(shown.bytes()).fold(0, |all, (a, b)| all | (a ^ b));
        shown.len() == self.0.len() && difference == 0
    }
}

pub(super) fn router(feed: Feed, gate: Gate) -> Router {
    // The routes take any secret, and only the gate compares it.
    let mut router = Router::new()
        .route("/{secret}/state.json", get(state))
        .route("/{secret}/keys.json", get(read_keys));
    for (path, kind, text) in FILES {
        let file = async move || ([(header::CONTENT_TYPE, kind)], text);
        router = router.route(&format!("/{{secret}}{path}"), get(file));
    }
    router.layer(middleware::from_fn_with_state(gate, guard)).with_state(feed)
}

async fn state(State(feed): State<Feed>) -> Response {
    match feed.current().await {
        Some(view) => ([(header::CONTENT_TYPE, "application/json")], view.json).into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "there is no current state\n").into_response(),
    }
}

async fn read_keys(State(feed): State<Feed>, RawQuery(query): RawQuery) -> Response {
    let Some(client) = feed.current().await.and_then(|view| view.client) else {
        return (StatusCode::SERVICE_UNAVAILABLE, "no member answers\n").into_response();
    };
    match answer(&client, &query.unwrap_or_default()).await {
        Ok(answer) => Json(answer).into_response(),
        Err(error) if error.is_retryable() => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response()
        }
        Err(error) => Json(json!({ "error": Failure::from(error).to_string() })).into_response(),
    }
}

async fn guard(State(gate): State<Gate>, request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let mut response = match host.is_some_and(is_loopback) {
        true if !gate.admits(request.uri().path()) => NEEDS_SECRET.into_response(),
        true => next.run(request).await,
        false => {
            (StatusCode::FORBIDDEN, "open this page as localhost or 127.0.0.1\n").into_response()
        }
    };
    for (name, value) in HEADERS {
        response
            .headers_mut()
            .insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

/// Whether a `Host` header names this machine. Any port is accepted, because a tunnel can have another one.
fn is_loopback(header: &str) -> bool {
    let Ok(authority) = header.parse::<Authority>() else { return false };
    let host = authority.host();
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    !header.contains('@')
        && (host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.is_loopback()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_only_resembles_loopback_is_foreign() {
        for host in ["127.0.0.1:7400", "LOCALHOST:1", "localhost", "[::1]:7400"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in ["", "127.0.0.1.example", "localhost.example:1", "a@localhost", "0.0.0.0:1"] {
            assert!(!is_loopback(host), "{host}");
        }
    }
}
