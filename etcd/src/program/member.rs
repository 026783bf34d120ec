//! Runs a member: opens its ports, starts the node, serves until a signal arrives, and shuts down.

use crate::flags::{Flags, is_off};
use crate::peer_hosts::PeerHosts;
use crate::process::{Failure, end_signal};
use crate::settings::NodeSettings;
use crate::urls::Url;
use crate::{systemd, tls};
use quorate::{Client, Node};
use quorate_etcd::admissions::Admissions;
use quorate_etcd::rustls::ServerConfig;
use quorate_etcd::{MemberMetrics, ServeError, Server};
use std::pin::pin;
use std::time::Duration;
use tokio::net::TcpListener;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

pub(crate) const USAGE: &str = "\
A member of a quorate group that serves etcd's v3 API.

Usage: quorate-etcd [flags]
       quorate-etcd copy --help

Each flag can also be a variable: --data-dir is ETCD_DATA_DIR. Other flags of etcd are accepted and have no effect, or are
refused with the reason. Defaults are in brackets.
";

const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long a learner puts off its clients, in case it is about to become a voter.
const PROMOTION_TIME: Duration = Duration::from_secs(2);

pub(crate) async fn run(flags: &Flags) -> Result<(), Failure> {
    begin_log(flags)?;
    if !flags.ignored.is_empty() {
        tracing::warn!(settings = flags.ignored.join(", "), "these settings have no effect");
    }
    // The member starts anyway, because the sample file of etcd 3.5 has this setting.
    if flags.text("enable-v2").is_some_and(|value| !is_off(value)) {
        tracing::error!(
            "--enable-v2 does not work: there is no v2 API, and each request to /v2 fails. Switch its clients to v3, \
             such as Patroni from `etcd` to `etcd3`, and remove the setting"
        );
    }
    warn_about_logins(flags);
    let token_idle = flags.parsed("auth-token-ttl", "a number of seconds above 0", |text| {
        text.parse::<u32>().ok().filter(|seconds| *seconds > 0)
    })?;
    let mut client_urls = Url::list(flags, "listen-client-urls")?;
    if client_urls.is_empty() {
        client_urls.push(Url::local(2379));
    }
    let version = flags.parsed("reported-version", "a version such as 3.5.21", |text| {
        let numbers: Vec<_> = text.split('.').map(|part| part.parse::<u16>().ok()).collect();
        matches!(numbers[..], [Some(_), Some(_), Some(_)]).then(|| text.to_owned())
    })?;
    let memory =
        flags.parsed("answer-memory-bytes", "a number of bytes", |text| text.parse().ok())?;
    let names_users = flags.switch("client-cert-auth")?;
    let NodeSettings { builder, members, joins, peer_url, peer_hosts } =
        NodeSettings::new(flags, &client_urls)?;
    // etcd's clients and tools expect that a new cluster is at revision 1, and grows without a restart.
    let builder = builder.revisions_without_clock().grow_as_etcd();
    client_urls.extend(Url::list(flags, "listen-client-http-urls")?);
    check_certificates_apply(flags, &client_urls, &peer_url)?;
    // Check the ports and certificates first, so that a wrong flag leaves no data directory behind.
    let allows_plaintext = flags.switch("plaintext")?;
    let clients = bind(flags, &client_urls, allows_plaintext).await?;
    let probes = bind(flags, &Url::list(flags, "listen-metrics-urls")?, true).await?;

    let recorder = MemberMetrics::default();
    metrics::set_global_recorder(recorder.clone())
        .map_err(|error| Failure::Other(error.to_string()))?;
    // logrotate and `systemctl reload` send SIGHUP, which would end the member like a crash.
    #[cfg(unix)]
    let _hangup = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
    let mut signal = pin!(end_signal()?);
    tracing::info!(peer = %peer_url, members = members.join(","), joins, "starting; a first start waits for the other members");
    if joins && peer_url.is_tls {
        tracing::info!(
            "if the group does not trust this host yet, run `etcdctl member add NAME --peer-urls {peer_url}`"
        );
    }
    let started =
        async { if joins { builder.join(&members).await } else { builder.form(&members).await } };
    let node = tokio::select! {
        node = started => node.map_err(with_next_step)?,
        () = &mut signal => return Ok(()),
    };
    await_promotion(&node).await;
    let mut server = Server::new(&node).member_metrics(recorder).client_cert_auth(names_users);
    server = memory.into_iter().fold(server, Server::answer_memory);
    for (listener, tls) in clients {
        server = match tls {
            Some(config) => server.tls(listener, config),
            None => server.listen(listener),
        };
    }
    server =
        probes.into_iter().fold(server, |server, (listener, tls)| server.probes(listener, tls));
    server = if allows_plaintext { server.plaintext() } else { server };
    server = if peer_url.is_tls { server.peers_use_tls() } else { server };
    server = version.into_iter().fold(server, Server::version);
    let urls: Vec<_> = client_urls.iter().map(Url::to_string).collect();
    let (node_id, etcd_id) = (node.id().get(), format!("{:x}", node.id().get()));
    tracing::info!(node = node_id, etcd_id, urls = urls.join(","), "serving client requests");
    let failure = tokio::select! {
        served = server.serve_until(signal) => served.err(),
        never = PeerHosts::follow(peer_hosts, &node) => never,
        never = systemd::report_ready(&node) => never,
        never = set_token_idle(node.client(), token_idle) => never,
    };
    let ended = node.shutdown().await;
    match failure {
        Some(error) => Err(Failure::Other(error.to_string())),
        None => Ok(ended?),
    }
}

/// Scripts expect that a member that was added as a voter votes as soon as it answers. If the member needs longer to catch
/// up, the server promotes it later.
async fn await_promotion(node: &Node) {
    if !node.status().voters.contains(&node.id()) {
        let _ = tokio::time::timeout(PROMOTION_TIME, Admissions::new(node).complete(node)).await;
    }
}

/// Says what happens instead of etcd's settings for tokens and passwords.
fn warn_about_logins(flags: &Flags) {
    if flags.text("auth-token").is_some_and(|kind| kind != "simple") {
        tracing::warn!(
            "--auth-token has no effect: the group signs no JSON Web Tokens, and refuses those that etcd has signed. Its own \
             tokens work at all members and after a restart, and end when they have been idle for --auth-token-ttl"
        );
    }
    if flags.text("bcrypt-cost").is_some() {
        tracing::warn!(
            "--bcrypt-cost has no effect: passwords are hashed with Argon2id, at a fixed cost"
        );
    }
}

/// Puts `--auth-token-ttl` into the policy. That needs a majority, so the member serves in the meantime.
async fn set_token_idle(client: Client, seconds: Option<u32>) -> ! {
    let (auth, mut has_warned) = (client.auth(), false);
    while let Some(seconds) = seconds
        && let Err(error) = auth.set_token_idle(seconds).await
    {
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(%error, "--auth-token-ttl is not in force yet; the member keeps trying");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    std::future::pending().await
}

/// Refuses an authority that no URL uses. The operator would believe that certificates are demanded.
fn check_certificates_apply(
    flags: &Flags,
    client_urls: &[Url],
    peer_url: &Url,
) -> Result<(), Failure> {
    let demands = |prefix| {
        let has_authority = flags.text(&format!("{prefix}trusted-ca-file")).is_some();
        flags.switch(&format!("{prefix}client-cert-auth")).map(|is_on| is_on || has_authority)
    };
    let refuse = |side| {
        Err(Failure::Usage(format!(
            "the flags demand certificates of {side}s, but no {side} URL begins with https://: change the URL, or remove the flags"
        )))
    };
    if demands("peer-")? && !peer_url.is_tls {
        return refuse("peer");
    }
    if demands("")? {
        if !client_urls.iter().any(|url| url.is_tls) {
            return refuse("client");
        }
        for url in client_urls.iter().filter(|url| !url.is_tls) {
            tracing::warn!(%url, "clients need no certificate at this URL");
        }
    }
    Ok(())
}

/// Adds the remedy to an error whose own text speaks of the library's options.
fn with_next_step(error: quorate::Error) -> Failure {
    match error.reason() {
        quorate::Reason::FoundersDiffer { .. } => Failure::Usage(format!(
            "{error}. If the members have changed since the group was founded, add --initial-cluster-state existing"
        )),
        quorate::Reason::IncarnationRefused { node } => Failure::Other(format!(
            "{error}. Run `etcdctl member remove {:x}` and `etcdctl member add`, and start it with \
             --initial-cluster-state existing",
            node.get()
        )),
        quorate::Reason::TimingDiffers => {
            Failure::Other(format!("{error}. Give all members the same --heartbeat-interval"))
        }
        _ => error.into(),
    }
}

async fn bind(
    flags: &Flags,
    urls: &[Url],
    allows_plaintext: bool,
) -> Result<Vec<(TcpListener, Option<ServerConfig>)>, Failure> {
    let tls = urls.iter().any(|url| url.is_tls).then(|| tls::server_config(flags)).transpose()?;
    let mut listeners = Vec::new();
    for url in urls {
        let failed = |error| Failure::Other(format!("cannot listen on {url}: {error}"));
        let listener = TcpListener::bind(url.address()).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        if !url.is_tls && !allows_plaintext && !address.ip().to_canonical().is_loopback() {
            return Err(Failure::Usage(ServeError::PlaintextRefused(address).to_string()));
        }
        listeners.push((listener, tls.clone().filter(|_| url.is_tls)));
    }
    Ok(listeners)
}

fn begin_log(flags: &Flags) -> Result<(), Failure> {
    let level = flags.parsed("log-level", "debug, info, warn or error", |text| {
        match &*text.to_ascii_lowercase() {
            "panic" | "fatal" => Some(Level::ERROR),
            "warning" => Some(Level::WARN),
            level => level.parse().ok(),
        }
    })?;
    // Other crates log details that are of no use to an operator.
    let own = Targets::new().with_target("quorate", level.unwrap_or(Level::INFO));
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    tracing_subscriber::registry().with(lines).with(own).init();
    Ok(())
}
