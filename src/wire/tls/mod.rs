//! TLS 1.3 between clients and members, with a [`secret`] or with certificates.
//!
//! ```text
//!                           shows                               accepts from the other side
//!  client that connects     its own certificate, if it has one  a member's certificate
//!  member that connects     its own, a member's                 a member's certificate
//!  member that answers      its own, a member's                 clients: any certificate of the authority, or none
//!                                                               Raft and snapshots: a member's certificate
//!
//!  a member's certificate:  signed by the authority, and valid for one of the names of members
//! ```
//!
//! A certificate counts as a member's if it has a certain subject alternative name, the *name of members*. By default
//! all members share this name. It lets a client distinguish a member from other processes that have certificates of
//! the same authority.
//!
//! The name is not compared with the peer's address. The addresses of a group change, and a member that does not know
//! the latest ones yet would refuse a valid peer.
//!
//! Invariants
//! - The files are read again when a connection is opened, but at most once a second. If the new files fail the checks
//!   that apply at start-up, the last valid ones stay in use. A warning is then logged at once, and again every minute.
//! - A background thread reads the files. If it takes longer than `RELOAD_WAIT`, a new connection uses the previous
//!   certificates.
//! - New files do not affect open connections.
//! - TLS session resumption is off, so each connection is checked with the current certificates.
//! - No error, no log record and no `Debug` output shows a part of a private key.
//! - The rest of the program may use rustls with its own settings. [`provider`] explains how this crate avoids a
//!   conflict.
//!
//! | file | what it is |
//! |---|---|
//! | [`files`] | reads certificates and keys |
//! | [`names`] | reads the names in a certificate |
//! | [`config`] | builds the rustls configurations from the certificates and keys |
//! | [`verifier`] | decides which certificates are those of members |
//! | [`refusals`] | explains and logs failed handshakes |
//! | [`keys`], over [`der`] | private keys that sign handshakes |
//! | [`provider`] | the cryptography |

mod config;
mod der;
mod files;
mod keys;
mod names;
mod provider;
mod refusals;
mod secret;
mod verifier;

#[cfg(feature = "node")]
pub(crate) use secret::{read_anchor_key, read_file as read_secret_file};

use self::config::{RustlsConfigs, TlsFiles, TlsSettings, Trust};
use self::files::bad_option;
use self::refusals::RefusalLog;
use self::verifier::FurtherNames;
use super::shown::{CertificateNames, Shown};
use super::socket::{Socket, Stream};
use crate::error::{Error, Reason, Result};
use crate::types::Secret;
use crate::util::poison::IgnorePoison;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream, rustls};

/// The name that marks a certificate as that of a member, unless the application chooses other names.
const MEMBER_NAME: &str = "member.quorate.internal";
/// The shortest time between two reads of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// How long a connection waits for the thread that reads the files.
const RELOAD_WAIT: Duration = Duration::from_millis(200);
/// How often a warning about the same invalid files is repeated.
const REMIND_EVERY: Duration = Duration::from_secs(60);

/// The TLS settings that encrypt connections, with a shared [secret](Self::secret) or with
/// certificates in PEM files.
///
/// Without a secret, all members and clients have certificates from one certificate authority.
/// Members and clients recognize a
/// member by a special name in its certificate, the [name of members](Self::member_names), so no other certificate may
/// have this name. A member's certificate may have further names. If it has an extended key usage, that must allow both
/// server and client authentication.
///
/// The files may be replaced one after the other while they are in use. New connections use the new files about a
/// second later, once they fit together: the key belongs to the certificate, and the authority has signed the
/// certificate. To change the authority, first add the new one to the authority's file everywhere, then replace the
/// certificates, and then remove the old authority.
///
/// The type of a member's key affects its speed, because the member signs each handshake on the same few threads that
/// do its other work. A signature takes a tenth of a millisecond or less with an elliptic curve key (ECDSA, Ed25519),
/// and milliseconds with an RSA key.
///
/// Only TLS 1.3 is supported. This crate does not affect a program's own use of rustls: it neither enables nor installs
/// a cryptography provider for the whole process.
///
/// Needs the feature `tls`.
///
/// ```no_run
/// # async fn f() -> quorate::Result<()> {
/// use quorate::{Client, Node, Tls};
///
/// let tls = Tls::new("tls/ca.pem").identity("tls/member.pem", "tls/member.key");
/// let node = Node::builder("data").listen("10.0.0.1:7401").tls(tls).solo().await?;
///
/// let tls = Tls::new("tls/ca.pem").identity("tls/client.pem", "tls/client.key");
/// let client = Client::builder().endpoints(["10.0.0.1:7401"]).tls(tls).connect().await?;
/// # let _ = (node, client); Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Tls {
    settings: TlsSettings,
    reload_interval: Duration,
    /// Shared by all clones, so that the files are read once for all of them.
    state: Arc<Mutex<State>>,
}

/// The certificates in use, and the state that limits how often the files are reloaded and warnings are logged.
#[derive(Debug, Default)]
struct State {
    /// `None` until valid files have been loaded for the first time.
    loaded: Option<Loaded>,
    /// When the files were last read.
    read: Option<Instant>,
    /// Whether a thread is reading the files. No further reload starts meanwhile, so that a slow file system blocks
    /// only one thread.
    is_reloading: bool,
    /// The last warning about the current files, and when it was logged.
    warned: Option<(String, Instant)>,
    refusals: RefusalLog,
}

/// The contents of the last valid files, and the rustls configurations built from them.
#[derive(Debug)]
struct Loaded {
    files: TlsFiles,
    configs: RustlsConfigs,
}

/// Held by the thread that reads the files. Dropping it clears `is_reloading`, so that another reload can start.
struct ReloadGuard(Tls);

impl Drop for ReloadGuard {
    fn drop(&mut self) {
        self.0.state().is_reloading = false;
    }
}

impl Tls {
    /// For `quorate-anchors`, and no part of the API: cryptography for TLS 1.3 that needs no
    /// feature of rustls.
    #[doc(hidden)]
    #[must_use]
    pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
        provider::provider()
    }

    /// Trusts certificates that are signed by an authority in this PEM file, which may contain several.
    ///
    /// ```
    /// # use quorate::Tls;
    /// let anonymous_client = Tls::new("tls/ca.pem");
    /// # let _ = anonymous_client;
    /// ```
    #[must_use]
    pub fn new(authority: impl Into<PathBuf>) -> Self {
        Self::trusting(Trust::Authority(authority.into()))
    }

    /// Encrypts with a secret that all members and clients share, and needs no certificates.
    /// **Each holder of the secret counts as a member, and may do everything.** Replicas also
    /// encrypt their [anchor](crate::_docs::anchor#encryption) with it.
    ///
    /// A secret has at least 32 random characters, as from `quorate secret`. While a group
    /// [changes its secret](crate::_docs::tls#change-the-secret), list both, with a comma or a line
    /// end between them. An invalid secret fails the start of the node or the client. One that is
    /// easy to guess, or looks like a path, founds no new group.
    ///
    /// ```
    /// # let secret = String::new();
    /// let builder = quorate::Node::builder("data").tls(quorate::Tls::secret(secret));
    /// # let _ = builder;
    /// ```
    #[must_use]
    pub fn secret(secret: impl Into<String>) -> Self {
        Self::trusting(Trust::Secret(Secret(secret.into())))
    }

    /// Encrypts with a shared secret like [`secret`](Self::secret), which it reads from a file. New
    /// connections use its present content.
    #[must_use]
    pub fn secret_file(path: impl Into<PathBuf>) -> Self {
        Self::trusting(Trust::SecretFile(path.into()))
    }

    fn trusting(trust: Trust) -> Self {
        let settings = TlsSettings {
            trust,
            identity: None,
            member_names: vec![MEMBER_NAME.to_owned()],
            further_names: FurtherNames::default(),
            allows_anonymous: false,
            is_optional: false,
            requires_member: false,
            #[cfg(test)]
            is_unchecked: false,
        };
        Self { settings, reload_interval: RELOAD_INTERVAL, state: Arc::default() }
    }

    /// Uses the certificate and the private key in these PEM files. In the certificate file, intermediate certificates
    /// may follow the first one. A member always needs an identity. A client needs one unless the members accept
    /// anonymous clients.
    ///
    /// ```
    /// # use quorate::Tls;
    /// let tls = Tls::new("tls/ca.pem").identity("tls/member.pem", "tls/member.key");
    /// # let _ = tls;
    /// ```
    #[must_use]
    pub fn identity(self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        let identity = Some((certificate.into(), key.into()));
        self.with(|settings| settings.identity = identity)
    }

    /// Sets the names that identify members: a certificate that is valid for any of them counts as a member's. They are
    /// domain names or IP addresses; the default is `member.quorate.internal`. All members and clients of a group must
    /// set the same names. A wildcard in a certificate, such as `*.shop.svc`, does not count.
    ///
    /// If each member's certificate names only its own host, pass the names of all these hosts, including the hosts
    /// that will join later.
    ///
    /// ```
    /// # use quorate::Tls;
    /// let hosts = ["a.example.com", "b.example.com", "c.example.com"];
    /// let tls = Tls::new("tls/ca.pem").member_names(hosts);
    /// # let _ = tls;
    /// ```
    #[must_use]
    pub fn member_names<N: Into<String>>(self, names: impl IntoIterator<Item = N>) -> Self {
        let member_names = names.into_iter().map(Into::into).collect();
        self.with(|settings| settings.member_names = member_names)
    }

    /// Sets names that identify members in addition to the [fixed ones](Self::member_names), and replaces those of the
    /// previous call. With this, a running member admits a host that was not known at its start.
    ///
    /// The names hold for new connections of each node and client that has this value, a clone of it, or a value that
    /// was built from a clone. **A certificate of the authority for one of these names may do everything in the group.**
    ///
    /// # Errors
    ///
    /// [`Reason::BadOption`] if a name is neither a domain name nor an IP address. The previous names then stay.
    ///
    /// ```
    /// # use quorate::Tls;
    /// let tls = Tls::new("tls/ca.pem").member_names(["a.example.com"]);
    /// // Start the node with `tls.clone()`. Later:
    /// tls.set_further_member_names(["b.example.com"])?;
    /// assert!(tls.set_further_member_names(["b.example.com:7401"]).is_err());
    /// # Ok::<(), quorate::Error>(())
    /// ```
    pub fn set_further_member_names<N: Into<String>>(
        &self,
        names: impl IntoIterator<Item = N>,
    ) -> Result<()> {
        self.settings.further_names.set(&names.into_iter().map(Into::into).collect::<Vec<_>>())
    }

    /// Lets a member accept clients without a certificate. A certificate that a client does show still has to be valid,
    /// and Raft traffic still needs the certificate of a member.
    ///
    /// ```
    /// # use quorate::Tls;
    /// let tls = Tls::new("ca.pem").identity("member.pem", "member.key").anonymous_clients();
    /// # let _ = tls;
    /// ```
    #[must_use]
    pub fn anonymous_clients(self) -> Self {
        self.with(|settings| settings.allows_anonymous = true)
    }

    /// Also accepts connections in plain text, and connects in plain text to a member that has no TLS. With this, a
    /// running group moves to TLS one process at a time. **It protects no more than plain text does**, so remove it
    /// when all members and clients have certificates.
    ///
    /// ```
    /// # use quorate::Tls;
    /// let tls = Tls::new("ca.pem").identity("member.pem", "member.key").optional();
    /// # let _ = tls;
    /// ```
    #[must_use]
    pub fn optional(self) -> Self {
        self.with(|settings| settings.is_optional = true)
    }

    pub(super) fn is_optional(&self) -> bool {
        self.settings.is_optional
    }

    /// Skips the check of this side's certificate, so that a test can see how the other side refuses the certificate.
    #[cfg(test)]
    pub(super) fn unchecked(self) -> Self {
        self.with(|settings| settings.is_unchecked = true)
    }

    #[cfg(test)]
    pub(super) fn reloading_every(self, reload_interval: Duration) -> Self {
        Self { reload_interval, state: Arc::default(), ..self }
    }

    /// Returns the settings for a member. [`Self::check`] then fails unless `identity` names a member's certificate.
    pub(super) fn of_member(self) -> Self {
        self.with(|settings| settings.requires_member = true)
    }

    /// Changes a setting. Clones share the loaded files in `state` and keep the old settings, so the result gets an
    /// empty `state` of its own.
    fn with(mut self, change: impl FnOnce(&mut TlsSettings)) -> Self {
        change(&mut self.settings);
        Self { state: Arc::default(), ..self }
    }

    /// Loads the files, and fails if they are invalid. This blocks the thread, so call it only during start-up.
    pub(super) fn check(&self) -> Result<()> {
        let has_authority = matches!(self.settings.trust, Trust::Authority(_));
        if has_authority && self.settings.requires_member && self.settings.identity.is_none() {
            let detail = "a member needs a certificate: set one with identity()";
            return Err(bad_option(detail.to_owned()));
        }
        self.reload()
    }

    /// Encrypts an outgoing connection. Fails if the other side is not a member.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    pub(super) async fn connect(&self, stream: Stream, address: &str) -> Result<Socket> {
        let RustlsConfigs { client, members, .. } = self.configs().await?;
        // For an IP address, rustls sends no server name.
        let name = members.map_or_else(|| Ipv4Addr::UNSPECIFIED.into(), |it| it.first_name());
        match TlsConnector::from(client).connect(name, stream).await {
            Ok(stream) => Ok(Socket::Tls(Box::new(TlsStream::from(stream)))),
            // A member without TLS cannot parse the TLS handshake and closes the connection, so hint at that cause.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof
                ) =>
            {
                let hint =
                    "the connection ended before it was encrypted; does the other side use tls()?";
                Err(Reason::Unreachable { detail: format!("{address}: {hint} ({error})") }.into())
            }
            Err(error) => Err(connection_error(address, &error)),
        }
    }

    /// Encrypts an incoming connection. Also returns what the caller has shown.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    pub(super) async fn accept(&self, stream: Stream) -> io::Result<(Socket, Shown)> {
        /// The first byte of a TLS handshake. A preamble begins with another one.
        const HANDSHAKE: u8 = 0x16;
        let mut first = [HANDSHAKE];
        if self.is_optional() && stream.peek(&mut first).await? > 0 && first != [HANDSHAKE] {
            return Ok((Socket::Plain(stream), Shown::Plain));
        }
        let RustlsConfigs { server, members, .. } =
            self.configs().await.map_err(io::Error::other)?;
        let server = server.ok_or_else(|| io::Error::other("a member without a certificate"))?;
        let ends = [stream.peer_addr().ok(), stream.local_addr().ok()];
        let stream = TlsAcceptor::from(server).accept(stream).await.inspect_err(|error| {
            // Do not log a caller that just closes its connection, because health checks do that.
            let Some(error) = refusals::of_rustls(error) else { return };
            let Some(skipped) = self.state().refusals.count() else { return };
            refusals::log(error, ends, skipped);
        })?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let shown = match (shown, members) {
            (None, _) => Shown::Nothing,
            (Some(_), None) => Shown::MemberCertificate,
            (Some(it), Some(members)) if members.has(it) => Shown::MemberCertificate,
            (Some(it), Some(_)) => Shown::ClientCertificate(CertificateNames::read(it)),
        };
        Ok((Socket::Tls(Box::new(TlsStream::from(stream))), shown))
    }

    /// The rustls configurations for a new connection. Reads the files again first if `reload_interval` has passed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the background thread still finishes reading the files.
    async fn configs(&self) -> Result<RustlsConfigs> {
        if let Some(guard) = self.begin_reload() {
            let reload = super::shortage::spawn_blocking(move || guard.0.reload_or_warn());
            // On the first load there are no older certificates to fall back on, so wait without a timeout.
            let is_first = self.state().loaded.is_none();
            let limit = if is_first { Duration::MAX } else { RELOAD_WAIT };
            match reload {
                Ok(reload) => drop(timeout(limit, reload).await),
                // No thread could start. tokio may keep the job and its `ReloadGuard` queued, so clear the flag here.
                Err(_) => self.state().is_reloading = false,
            }
        }
        let state = self.state();
        let configs = state.loaded.as_ref().map(|loaded| loaded.configs.clone());
        configs.ok_or_else(|| bad_option("the certificates could not be read".to_owned()))
    }

    #[cfg(feature = "node")]
    pub(super) fn sealing_keys(&self) -> Vec<super::sealing_key::SealingKey> {
        let state = self.state();
        state.loaded.as_ref().map(|loaded| loaded.configs.sealing.clone()).unwrap_or_default()
    }

    #[cfg(feature = "node")]
    pub(super) fn weakness(&self) -> Option<String> {
        self.state().loaded.as_ref()?.configs.weakness.clone()
    }

    #[cfg(feature = "node")]
    pub(super) async fn refresh_secrets(&self) {
        if matches!(self.settings.trust, Trust::SecretFile(_)) {
            // After a failure, the last valid secrets stay in use.
            _ = self.configs().await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    /// Starts a reload, unless the files were read a moment ago or another clone is reading them.
    fn begin_reload(&self) -> Option<ReloadGuard> {
        let (mut state, now) = (self.state(), Instant::now());
        let is_fresh =
            state.read.is_some_and(|read| now.duration_since(read) < self.reload_interval);
        if state.loaded.is_some() && (state.is_reloading || is_fresh) {
            return None;
        }
        (state.read, state.is_reloading) = (Some(now), true);
        Some(ReloadGuard(self.clone()))
    }

    /// Reads the files, and logs a warning if they are invalid.
    pub(super) fn reload_or_warn(&self) {
        let Err(error) = self.reload() else { return };
        let (error, now) = (error.to_string(), Instant::now());
        let mut state = self.state();
        let is_known = |(warned, at): &(String, Instant)| {
            *warned == error && now.duration_since(*at) < REMIND_EVERY
        };
        if !state.warned.as_ref().is_some_and(is_known) {
            tracing::warn!(
                error,
                "the files for TLS are unreadable or invalid; the last valid ones stay in use"
            );
            state.warned = Some((error, now));
        }
    }

    /// Reads the files, and uses them if they have changed and are valid.
    fn reload(&self) -> Result<()> {
        let files = self.read()?;
        let is_known = |loaded: &Loaded| loaded.files == files;
        if self.state().loaded.as_ref().is_some_and(is_known) {
            self.state().warned = None;
            return Ok(());
        }
        let (configs, notes) = self.settings.configs(&files)?;
        for note in notes {
            tracing::warn!("{note}");
        }
        let mut state = self.state();
        (state.read, state.warned) = (Some(Instant::now()), None);
        if state.loaded.replace(Loaded { files, configs }).is_some() {
            match &self.settings.trust {
                authority @ Trust::Authority(_) => {
                    tracing::info!(%authority, "certificates were replaced")
                }
                secret => tracing::info!("{secret} was replaced"),
            }
        }
        Ok(())
    }

    fn read(&self) -> Result<TlsFiles> {
        let read = |path: &Path| {
            crate::util::text::read_bytes(path)
                .map_err(|error| bad_option(format!("cannot read {}: {error}", path.display())))
        };
        let identity = match &self.settings.identity {
            Some((certificate, key)) => Some((read(certificate)?, read(key)?)),
            None => None,
        };
        let trusted = match &self.settings.trust {
            Trust::Authority(path) => read(path)?,
            Trust::SecretFile(path) => secret::read_file(path)?,
            Trust::Secret(Secret(secret)) => secret.clone().into_bytes(),
        };
        Ok(TlsFiles { trusted, identity })
    }
}

/// The error for a failed attempt to connect: `Untrusted` if either side refused a certificate, else `Unreachable`.
pub(super) fn connection_error(address: &str, error: &io::Error) -> Error {
    let refused = refusals::of_rustls(error);
    let cause = refused.map_or_else(|| error.to_string(), refusals::describe);
    let detail = format!("{address}: {cause}");
    match refused {
        Some(refused) if is_untrusted(refused) => Reason::Untrusted { detail }.into(),
        _ => Reason::Unreachable { detail }.into(),
    }
}

/// Whether one side has refused the other's certificate. Unlike other failures, such a refusal would happen again on
/// every retry.
fn is_untrusted(error: &rustls::Error) -> bool {
    use rustls::AlertDescription as Alert;
    match error {
        rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented => true,
        rustls::Error::AlertReceived(alert) => matches!(
            alert,
            Alert::NoCertificate
                | Alert::BadCertificate
                | Alert::UnsupportedCertificate
                | Alert::CertificateRevoked
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::UnknownCA
                | Alert::AccessDenied
                | Alert::DecryptError
                | Alert::CertificateRequired
        ),
        _ => false,
    }
}
