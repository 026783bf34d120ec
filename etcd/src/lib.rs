//! etcd's v3 API on a [quorate] node, so that `etcdctl` and etcd's clients in every language work with a quorate group.
//!
//! ```no_run
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = quorate::Node::builder("data").client_addresses(["http://127.0.0.1:2379"]).solo().await?;
//! let listener = tokio::net::TcpListener::bind("127.0.0.1:2379").await?;
//! quorate_etcd::serve(&node, listener).await?;
//! # Ok(()) }
//! ```
//!
//! [`Server`] has the options, such as TLS. `etcd/MANUAL.md` in the repository lists the calls, and how the answers
//! differ from etcd's.
//!
//! ```text
//! server: accepts connections ─┬─ grpc ───────────┬─▶ calls ─▶ callers ─▶ services ─▶ the node's public API
//!                              ├─ json: /v3/… ────┘
//!                              └─ probes: /health, /livez, /readyz, /version, /metrics
//! ```
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

#[doc(hidden)]
pub mod admissions;
mod authority;
mod callers;
mod calls;
#[doc(hidden)]
pub mod client;
mod codec;
mod connection;
mod errors;
#[doc(hidden)]
pub mod fuzz;
mod grpc;
mod handshakes;
mod host;
mod json;
mod memory;
#[doc(hidden)]
pub mod messages;
mod metrics;
mod probes;
mod server;
mod services;

#[doc(hidden)]
pub use calls::call_paths;
pub use metrics::recorder::MemberMetrics;
pub use server::{REPORTED_VERSION, ServeError, Server, serve};
/// The version of rustls whose `ServerConfig` [`Server::tls`] takes.
pub use tokio_rustls::rustls;
