//! Parses a URL as libpq does. tokio-postgres knows neither `sslrootcert` nor the verifying modes.
//!
//! Invariant: no error quotes the URL. A password with an unescaped character can end up in any part.

use super::tls::Trust;
use crate::invalid;
use percent_encoding::percent_decode_str;
use std::io;
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;

const MALFORMED: &str = "the URL is malformed, or has an unknown parameter: write \
    postgres://<user>:<password>@<host>:<port>/<database>?sslmode=<mode>, with %40 for each other @";

/// `address` is the URL after `postgres:`.
pub(super) fn parse(address: &str) -> io::Result<(Config, Trust)> {
    let (login, rest) = address.split_at(address.find('@').map_or(0, |at| at + 1));
    if rest.contains('@') || !address.starts_with("//") {
        return Err(invalid(MALFORMED));
    }
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut mode = None;
    let mut authority = None;
    let mut others = Vec::new();
    for parameter in query.split('&').filter(|it| !it.is_empty()) {
        match parameter.split_once('=') {
            Some(("sslmode", value)) => mode = Some(value.to_ascii_lowercase()),
            Some(("sslrootcert", path)) => {
                authority = Some(percent_decode_str(path).decode_utf8_lossy().into_owned())
            }
            _ => others.push(parameter),
        }
    }
    let url = format!("postgres:{login}{place}?{}", others.join("&"));
    let has_host = |it: &Config| !it.get_hosts().is_empty() || !it.get_hostaddrs().is_empty();
    let mut config = url.parse().ok().filter(has_host).ok_or_else(|| invalid(MALFORMED))?;
    let is_system = authority.take_if(|it| it == "system").is_some();
    let (mode, trust) = match (mode.as_deref().unwrap_or("prefer"), authority) {
        ("disable", _) => (SslMode::Disable, Trust::Any),
        ("verify-full", authority) => (SslMode::Require, Trust::Name(authority)),
        // A public authority signs for all hosts, so only the name identifies the server.
        _ if is_system => (SslMode::Require, Trust::Name(None)),
        ("verify-ca", None) => return Err(invalid("sslmode=verify-ca needs sslrootcert=<file>")),
        ("require" | "verify-ca", file) => {
            (SslMode::Require, file.map_or(Trust::Any, Trust::Authority))
        }
        ("allow" | "prefer", file) => (SslMode::Prefer, file.map_or(Trust::Any, Trust::Authority)),
        _ => {
            return Err(invalid(
                "sslmode is none of disable, prefer, require, verify-ca and verify-full",
            ));
        }
    };
    config.ssl_mode(mode);
    Ok((config, trust))
}
