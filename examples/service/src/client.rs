//! The life of a process that is a remote client of the group: a pod of the `Deployment`.

use crate::http::Phase;
use crate::{counter, variable};
use anyhow::{Context, Result, bail};
use quorate::{Client, ClientBuilder, Tls};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::watch;

/// How long a client that stops waits for the group to release its session. Without a majority the group cannot.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to the group, and works until `stop` completes.
pub async fn run(
    endpoints: String,
    phase: &watch::Sender<Phase>,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let mut stop = pin!(stop);
    tracing::info!(
        "waiting for a member at {endpoints}: if none runs there, start one, or correct QUORATE_ENDPOINTS"
    );
    let builder = with_security(Client::builder().endpoints([endpoints]))?;
    phase.send_replace(Phase::Starting("the client is waiting for the group"));
    let client = tokio::select! {
        client = counter::patiently(|| builder.clone().connect()) => client.context("the client cannot connect")?,
        () = &mut stop => return Ok(()),
    };

    let outcome = tokio::select! {
        () = stop => Ok(()),
        ended = work(&client, phase) => ended.context("the client cannot work"),
    };

    // `select!` has dropped the work, and with it the session. Once that is released, the next candidate leads.
    phase.send_replace(Phase::Stopping);
    if !matches!(tokio::time::timeout(RELEASE_TIMEOUT, client.clear_up()).await, Ok(Ok(()))) {
        tracing::warn!("the session was not released, so it lasts until its time to live is over");
    }
    outcome
}

async fn work(client: &Client, phase: &watch::Sender<Phase>) -> quorate::Result<()> {
    let settings = counter::settings(client).await?;
    phase.send_replace(Phase::Client(settings.clone()));
    let name = variable("HOSTNAME").unwrap_or_else(|| format!("client-{}", std::process::id()));
    counter::run(client, &name, &settings).await
}

/// Applies the variables for certificates or plain text, which have the same names for members and the command line.
fn with_security(mut builder: ClientBuilder) -> Result<ClientBuilder> {
    match variable("QUORATE_PLAINTEXT").map(|value| value.to_lowercase()).as_deref() {
        Some("true" | "yes" | "on" | "1") => builder = builder.plaintext(),
        Some("false" | "no" | "off" | "0") | None => {}
        Some(other) => bail!("QUORATE_PLAINTEXT is {other:?}: set it to true or false"),
    }
    let mut tls = match ["QUORATE_CACERT", "QUORATE_CERT", "QUORATE_KEY"].map(variable) {
        [None, None, None] => return Ok(builder),
        [Some(authority), None, None] => Tls::new(authority),
        // The key may be in the file of the certificate.
        [Some(authority), Some(cert), key] => {
            Tls::new(authority).identity(&cert, key.as_ref().unwrap_or(&cert))
        }
        _ => bail!("QUORATE_KEY needs QUORATE_CERT, and QUORATE_CERT needs QUORATE_CACERT"),
    };
    if let Some(names) = variable("QUORATE_MEMBER_NAMES") {
        tls = tls.member_names(names.split([',', ' ']).filter(|name| !name.is_empty()));
    }
    Ok(builder.tls(tls))
}
