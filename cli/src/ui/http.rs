//! The HTTP side of the page: its files, its state, and the checks of each request.
//!
//! Invariants
//! - No request changes the group: there are only `GET` routes.
//! - A request is answered only if its `Host` is loopback. Otherwise a web site could point its own name at 127.0.0.1
//!   (DNS rebinding) and read the state through the operator's browser.

use super::monitor::Feed;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{self, HeaderName, HeaderValue};
use axum::http::{StatusCode, uri::Authority};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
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

pub(super) fn router(feed: Feed) -> Router {
    let mut router = Router::new().route("/state.json", get(state));
    for (path, kind, text) in FILES {
        router = router.route(path, get(async move || ([(header::CONTENT_TYPE, kind)], text)));
    }
    router.layer(middleware::from_fn(guard)).with_state(feed)
}

async fn state(State(feed): State<Feed>) -> Response {
    match feed.current().await {
        Some(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "there is no current state\n").into_response(),
    }
}

async fn guard(request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let mut response = match host.is_some_and(is_loopback) {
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
