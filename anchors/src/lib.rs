//! Adapters that keep the [anchor](quorate::anchor) of a quorate group in Kubernetes or in
//! PostgreSQL.
//!
//! | feature | address |
//! |---|---|
//! | `kubernetes-pod` | `kubernetes:billing`, or `kubernetes:<namespace>/billing` |
//! | `kubernetes` | the same, also outside a pod. It adds the crate `kube` to read a kubeconfig |
//! | `postgres` | `postgres://user:password@host/database?sslmode=verify-full` |
//!
//! ```no_run
//! # fn f() -> quorate::Result<()> {
//! let builder = quorate::App::from_env("billing")?.anchors(quorate_anchors::open);
//! # Ok(()) }
//! ```

#![deny(missing_docs, unsafe_code)]

mod conformance;
#[cfg(feature = "kubernetes-pod")]
mod kubernetes;
#[cfg(any(feature = "kubernetes-pod", feature = "postgres"))]
mod pause;
#[cfg(feature = "postgres")]
mod postgres;

pub use conformance::check;

use quorate::anchor::Anchor;
use std::io;
use std::sync::Arc;

/// Opens the anchor at `address` for the group `group_name`. Does not contact the store.
///
/// # Errors
///
/// If the address is malformed, or its feature is off. The text never contains the address.
pub fn open(address: &str, group_name: &str) -> io::Result<Arc<dyn Anchor>> {
    open_with(address, group_name, false)
}

/// Opens an anchor like [`open`], but for an operator's tool. In a pod, a `KUBECONFIG` that names a
/// file wins over the service account, as for `kubectl`. A replica ignores that variable, which may
/// be meant for the service's own work in another cluster.
///
/// # Errors
///
/// As for `open`.
pub fn open_for_tool(address: &str, group_name: &str) -> io::Result<Arc<dyn Anchor>> {
    open_with(address, group_name, true)
}

#[cfg_attr(not(all(feature = "kubernetes-pod", feature = "postgres")), expect(unused_variables))]
fn open_with(address: &str, group_name: &str, is_tool: bool) -> io::Result<Arc<dyn Anchor>> {
    let address = &match address.trim().strip_prefix("jdbc:") {
        // Unlike libpq, JDBC verifies the server with `ssl=true`.
        Some(url) if !url.contains("sslmode=") => url.replace("ssl=true", "sslmode=verify-full"),
        url => url.unwrap_or(address.trim()).to_owned(),
    };
    let (scheme, rest) = address.split_once(':').unwrap_or_default();
    // SQLAlchemy adds its driver, as in `postgresql+psycopg`.
    let scheme = scheme.split('+').next().unwrap_or_default();
    match scheme.trim().to_ascii_lowercase().as_str() {
        #[cfg(feature = "kubernetes-pod")]
        "kubernetes" | "k8s" => Ok(Arc::new(kubernetes::Kubernetes::new(rest, is_tool)?)),
        #[cfg(not(feature = "kubernetes-pod"))]
        "kubernetes" | "k8s" => {
            Err(invalid("enable the feature `kubernetes-pod` of quorate-anchors"))
        }
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => Ok(Arc::new(postgres::Postgres::new(rest, group_name)?)),
        #[cfg(not(feature = "postgres"))]
        "postgres" | "postgresql" => {
            Err(invalid("enable the feature `postgres` of quorate-anchors"))
        }
        #[cfg(feature = "postgres")]
        _ if postgres::is_list(address) => {
            Ok(Arc::new(postgres::Postgres::new(address, group_name)?))
        }
        _ => Err(invalid(
            "the store is unknown: write kubernetes:<name>, or \
             postgres://<user>@<host>/<database>",
        )),
    }
}

fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text.into())
}

#[cfg(any(feature = "kubernetes-pod", feature = "postgres"))]
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Runs `work`, which reads files, outside the threads of the replica's tasks.
#[cfg(any(feature = "kubernetes-pod", feature = "postgres"))]
async fn unblocked<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
