//! `quorate ui`: serves one page on loopback that shows a group live.
//!
//! ```text
//! page.js ──GET /state.json──▶ http ◀──latest view── monitor ──requests──▶ members
//!                                                       │
//!     checkup (verdict), history (events), holdings (locks), work (shards) ──▶ shown ──▶ view
//! ```
//!
//! After one check at the start, only the monitor talks to the group, and only while a page asks for the state. All pages
//! get the same view, so the load on the group does not depend on their number. The exception is `browse`, which borrows
//! a client of the monitor for one read when the operator asks for keys.

mod browse;
mod history;
mod holdings;
mod http;
mod monitor;
mod moves;
mod rates;
mod shown;
pub(crate) mod text;
mod view;
mod work;

use crate::connection::{Connection, connect_checked};
use crate::failure::{Failure, is_denial};
use crate::output::Output;
use quorate::{ClientBuilder, ErrorKind};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::TcpListener;

/// The arguments of `quorate ui`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The loopback address of the page. With port 0 the system chooses a free port
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7400", value_parser = loopback)]
    listen: SocketAddr,
}

/// Serves the page until the process is ended. The group does not have to be up.
pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let builder = connection.builder()?;
    // Replicas that wait for their first permit have no address in the anchor yet.
    let endpoints = match connection.unserved() {
        Some(_) => None,
        None => Some(connection.endpoints()?),
    };
    let listener = TcpListener::bind(args.listen).await.map_err(|error| {
        let advice = "choose another address with --listen";
        io::Error::new(error.kind(), format!("cannot listen on {}: {error}: {advice}", args.listen))
    })?;
    let gate = http::Gate::new()?;
    let checked = async {
        let Some(endpoints) = endpoints else { return Ok(()) };
        check(builder.endpoints(endpoints)).await
    };
    let (monitor, feed) = monitor::Monitor::new();
    let served = async {
        writeln!(
            io::stdout(),
            "The page is at http://{}{}/",
            listener.local_addr()?,
            gate.prefix()
        )?;
        axum::serve(listener, http::router(feed, gate)).await
    };
    tokio::select! {
        // A mistyped endpoint is found at once, so the address of the page is not printed then.
        biased;
        Err(failure) = checked => Err(failure),
        served = served => Ok(served?),
        never = monitor.run(connection.clone(), out) => never,
    }
}

/// Connects once, and fails if an endpoint, a certificate or the credentials are wrong, or if the user lacks `Monitor`.
/// Waiting for the group would not help then.
async fn check(builder: ClientBuilder) -> Result<(), Failure> {
    let error = match connect_checked(builder).await {
        Ok(client) => {
            let denial = client.recent_events().await.err().filter(is_denial);
            return denial.map_or(Ok(()), |it| Err(Failure::from(it).context(view::DENIED)));
        }
        Err(error) => error,
    };
    match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::Unauthenticated => Err(error.into()),
        _ => Ok(()),
    }
}

/// Parses `ip:port`, `localhost:port` or a port alone, and refuses addresses that other machines can reach.
fn loopback(typed: &str) -> Result<SocketAddr, String> {
    let typed = typed.trim().to_ascii_lowercase();
    let port = typed.trim_prefix("localhost:");
    if let Ok(port) = port.parse() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    match typed.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => Ok(address),
        Ok(_) => Err("the page is not encrypted, so it is served on loopback only: use \
                      127.0.0.1:7400, and `ssh -L` to see it from another machine"
            .to_owned()),
        Err(_) => Err("expected a loopback address with a port, such as 127.0.0.1:7400".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_are_accepted() {
        for typed in ["127.0.0.1:80", " LocalHost:80\r\n", "80"] {
            assert_eq!(loopback(typed), Ok((Ipv4Addr::LOCALHOST, 80).into()), "{typed}");
        }
        assert!(loopback("[::1]:80").is_ok());
        for typed in ["0.0.0.0:80", "[::]:80", "192.0.2.1:80"] {
            assert!(loopback(typed).unwrap_err().contains("loopback only"), "{typed}");
        }
        for typed in ["", ":80", "localhost", "127.0.0.1", "example.org:80", "70000"] {
            assert!(loopback(typed).unwrap_err().contains("with a port"), "{typed}");
        }
    }
}
