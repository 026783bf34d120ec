//! Builds the rustls client and server configurations from the contents of the certificate and key files.
//!
//! If peers would refuse this process's certificate, building fails with an error that names the file. The exception is
//! an expired certificate, which only causes a warning, for two reasons. The clock of this machine may be wrong. And if
//! all certificates of a group have expired, its members must still start, so that new certificates can be installed.

use super::files::{bad_option, certificates, certified, private_keys};
use super::provider::provider;
use super::refusals::describe_certificate;
use super::secret;
use super::verifier::{FurtherNames, MemberVerifier};
use crate::error::Result;
use crate::types::Secret;
use crate::wire::sealing_key::SealingKey;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, RootCertStore, ServerConfig};

/// The ALPN name of the protocol. A TLS server for another protocol refuses a client that offers only this name.
const PROTOCOL: &[u8] = b"quorate";

/// What a process needs to recognize the members.
#[derive(Clone, Debug)]
pub(super) enum Trust {
    Authority(PathBuf),
    Secret(Secret),
    SecretFile(PathBuf),
}

impl fmt::Display for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authority(path) => path.display().fmt(f),
            Self::Secret(_) => f.write_str("the group's secret"),
            Self::SecretFile(path) => write!(f, "the secret in {}", path.display()),
        }
    }
}

/// The file paths and options that the application has set through `Tls`.
#[derive(Clone, Debug)]
pub(super) struct TlsSettings {
    pub(super) trust: Trust,
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    pub(super) member_names: Vec<String>,
    pub(super) further_names: FurtherNames,
    pub(super) allows_anonymous: bool,
    /// Whether plain text is used with peers that have no TLS.
    pub(super) is_optional: bool,
    /// Whether the certificate in `identity` must be a member's certificate.
    pub(super) requires_member: bool,
    #[cfg(test)]
    pub(super) is_unchecked: bool,
}

/// The raw bytes of the PEM files. `identity` holds the certificate file and the key file, in that order.
#[derive(PartialEq, Eq)]
pub(super) struct TlsFiles {
    /// The certificates of the authority, or the secrets.
    pub(super) trusted: Vec<u8>,
    pub(super) identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for TlsFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Print no fields, because `identity` contains a private key.
        f.debug_struct("TlsFiles").finish_non_exhaustive()
    }
}

/// The configurations for outgoing and incoming connections.
#[derive(Clone, Debug)]
pub(super) struct RustlsConfigs {
    pub(super) client: Arc<ClientConfig>,
    /// `None` if this process has no certificate, and so cannot accept connections.
    pub(super) server: Option<Arc<ServerConfig>>,
    /// `None` with a secret: each process that completes the handshake is then a member.
    pub(super) members: Option<Arc<MemberVerifier>>,
    /// Empty with certificates.
    #[cfg_attr(not(feature = "node"), expect(dead_code))]
    pub(super) sealing: Vec<SealingKey>,
    /// Says why one of the secrets is weak, if one is.
    #[cfg_attr(not(feature = "node"), expect(dead_code))]
    pub(super) weakness: Option<String>,
}

impl TlsSettings {
    /// Builds the rustls configurations from the contents of the files. Also returns warnings for the log.
    pub(super) fn configs(&self, files: &TlsFiles) -> Result<(RustlsConfigs, Vec<String>)> {
        let Trust::Authority(path) = &self.trust else {
            if self.identity.is_some() || self.allows_anonymous {
                let detail = "a secret excludes identity() and anonymous_clients(): remove them";
                return Err(bad_option(detail.to_owned()));
            }
            let origin = self.trust.to_string();
            let (client, server) = secret::configs(&files.trusted, &origin)?;
            let notes = secret::warnings(&files.trusted, &origin);
            let client = harden_client(client);
            let server = Some(harden_server(server));
            let sealing = secret::sealing_keys(&files.trusted, &origin)?;
            let weakness = notes.first().cloned();
            return Ok((RustlsConfigs { client, server, members: None, sealing, weakness }, notes));
        };
        let mut roots = RootCertStore::empty();
        for (index, authority) in certificates(path, &files.trusted)?.into_iter().enumerate() {
            let (file, number) = (path.display(), index + 1);
            roots.add(authority).map_err(|error| {
                let detail = format!("{file}: certificate {number} is not that of an authority");
                bad_option(format!("{detail}: {error}"))
            })?;
        }
        let (roots, provider) = (Arc::new(roots), Arc::new(provider()));
        let members = MemberVerifier::new(
            Arc::clone(&roots),
            Arc::clone(&provider),
            &self.member_names,
            self.further_names.clone(),
        )?;
        let members = Arc::new(members);
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| bad_option(error.to_string()))?
            .dangerous() // The verifier is as strict as the default one, but accepts other names.
            .with_custom_certificate_verifier(Arc::clone(&members) as Arc<_>);
        let Some(((file, key_file), (chain, keys))) =
            self.identity.as_ref().zip(files.identity.as_ref())
        else {
            let client = harden_client(client.with_no_client_auth());
            return Ok((
                RustlsConfigs {
                    client,
                    server: None,
                    members: Some(members),
                    sealing: Vec::new(),
                    weakness: None,
                },
                Vec::new(),
            ));
        };
        let chain = certificates(file, chain)?;
        let keys = private_keys(key_file, keys, &chain)?;
        let shown = certified((file, key_file), chain, &keys)?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider));
        let clients = if self.allows_anonymous { clients.allow_unauthenticated() } else { clients };
        let clients = clients.build().map_err(|error| bad_option(error.to_string()))?;
        let notes = self.check_own(file, &shown.cert, &members, &*clients)?;
        let shown = Arc::new(SingleCertAndKey::from(shown));
        let client = client.with_client_cert_resolver(Arc::clone(&shown) as Arc<_>);
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| bad_option(error.to_string()))?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(shown);
        let server = Some(harden_server(server));
        let client = harden_client(client);
        Ok((
            RustlsConfigs {
                client,
                server,
                members: Some(members),
                sealing: Vec::new(),
                weakness: None,
            },
            notes,
        ))
    }

    /// Fails if members or clients would refuse our own certificate for any reason other than its validity period.
    /// For that reason it returns a warning.
    fn check_own(
        &self,
        file: &Path,
        chain: &[CertificateDer<'_>],
        members: &MemberVerifier,
        clients: &dyn ClientCertVerifier,
    ) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        let Some((own, between)) = chain.split_first() else { return Ok(notes) };
        let (file, ca) = (file.display(), &self.trust);
        match clients.verify_client_cert(own, between, UnixTime::now()) {
            Ok(_) => {}
            Err(_) if self.is_unchecked() => {}
            Err(error) if is_out_of_time(&error) => {
                notes.push(format!("{file}: {}", cause(&error)))
            }
            Err(error) => {
                let cause = cause(&error);
                let detail = format!("{file} cannot be used with the authority in {ca}: {cause}");
                return Err(bad_option(detail));
            }
        }
        if self.requires_member && !members.has(own) {
            let names = self.member_names.join(", ");
            return Err(bad_option(format!(
                "{file} has none of the names of members: {names} (a wildcard does not count)"
            )));
        }
        if self.requires_member
            && !self.is_unchecked()
            && let Err(error) = members.verify(own, between, &[], UnixTime::now())
            && !is_out_of_time(&error)
        {
            return Err(bad_option(format!(
                "{file} cannot be used by a server: {}",
                cause(&error)
            )));
        }
        Ok(notes)
    }

    /// Whether a test has switched off the check of this side's certificate, to see how the other side refuses it.
    fn is_unchecked(&self) -> bool {
        #[cfg(test)]
        return self.is_unchecked;
        #[cfg(not(test))]
        false
    }
}

fn harden_server(mut server: ServerConfig) -> Arc<ServerConfig> {
    server.alpn_protocols = vec![PROTOCOL.to_vec()];
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Arc::new(server)
}

fn harden_client(mut client: ClientConfig) -> Arc<ClientConfig> {
    client.alpn_protocols = vec![PROTOCOL.to_vec()];
    client.resumption = Resumption::disabled();
    Arc::new(client)
}

/// The text of rustls would call this process's own certificate that of a peer.
fn cause(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(error) => describe_certificate(error),
        other => other.to_string(),
    }
}

/// Whether the only fault of a certificate is that it has expired or is not valid yet.
fn is_out_of_time(error: &rustls::Error) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        error,
        rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }
        )
    )
}
