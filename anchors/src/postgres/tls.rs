//! Turns `sslmode` and the related parameters into a configuration of rustls.

use super::parameters::Parameters;
use super::password::read_file;
use super::verifier::{Check, Verifier};
use crate::invalid;
use quorate::text::pem;
use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

#[derive(Clone, Copy)]
pub(super) struct Protection {
    mode: SslMode,
    check: Check,
    /// Whether neither the address nor a variable sets a mode.
    pub(super) is_default: bool,
    /// Whether `sslmode` is set, or another driver's parameter makes TLS optional.
    is_chosen: bool,
}

impl Protection {
    pub(super) fn new(parameters: &Parameters) -> io::Result<Self> {
        let authority = parameters.text("sslrootcert");
        let of_file = if authority.is_some() { Check::Authority } else { Check::Nothing };
        let (mut mode, mut check) = match parameters.word("sslmode").as_deref() {
            Some("disable") => (SslMode::Disable, Check::Nothing),
            Some("verify-full") => (SslMode::Require, Check::Name),
            // A public authority signs for all hosts, so only the name identifies the server.
            _ if authority.as_deref() == Some("system") => (SslMode::Require, Check::Name),
            Some("verify-ca") if authority.is_none() => {
                return Err(invalid("sslmode=verify-ca needs sslrootcert=<file>"));
            }
            Some("require" | "verify-ca" | "no-verify") => (SslMode::Require, of_file),
            Some("allow" | "prefer") | None => (SslMode::Prefer, of_file),
            Some(_) => {
                return Err(invalid(
                    "sslmode (PGSSLMODE) is none of disable, prefer, require, verify-ca and \
                     verify-full",
                ));
            }
        };
        // The parameters of other drivers can only demand more.
        for name in ["ssl", "sslaccept"] {
            match parameters.word(name).as_deref() {
                None | Some("0" | "false" | "accept-invalid-certs") => continue,
                Some("1" | "true" | "require") => check = check.max(of_file),
                Some("strict") => check = Check::Name,
                Some(_) => {
                    return Err(invalid(format!("{name} has an unknown value: write sslmode")));
                }
            }
            mode = SslMode::Require;
        }
        let is_default =
            mode == SslMode::Prefer && !parameters.has("sslmode") && !parameters.has("ssl");
        let is_chosen = parameters.has("sslmode") || (mode == SslMode::Prefer && !is_default);
        Ok(Self { mode, check, is_default, is_chosen })
    }

    /// The mode for a server at `ip`. With `prefer`, a host on the way could turn TLS off.
    pub(super) fn mode_for(self, ip: IpAddr) -> SslMode {
        let is_local = ip.to_canonical().is_loopback() || ip.is_unspecified();
        if self.is_default && !is_local { SslMode::Require } else { self.mode }
    }

    /// Whether a server that is reached over TCP in `mode` may get the password only through SCRAM.
    /// A chosen mode keeps libpq's meaning, in which the server decides.
    pub(super) fn needs_scram(self, mode: SslMode) -> bool {
        let is_verified = mode == SslMode::Require && self.check != Check::Nothing;
        !self.is_chosen && !is_verified
    }

    pub(super) fn allows_plain_text(self, mode: SslMode) -> bool {
        mode == SslMode::Prefer && self.check == Check::Nothing
    }

    /// Blocks. Reads the files again, because certificates rotate.
    pub(super) fn connector(self, parameters: &Parameters) -> io::Result<MakeRustlsConnect> {
        #[cfg(feature = "ring")]
        #[allow(deprecated, reason = "rustls 0.23.48 prefers providers with post-quantum ciphers")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        #[cfg(not(feature = "ring"))]
        #[allow(deprecated, reason = "only this call finds the provider that a feature enables")]
        let provider = Arc::clone(ClientConfig::builder().crypto_provider());
        let versions = match parameters.word("ssl_min_protocol_version").as_deref() {
            None | Some("tlsv1" | "tlsv1.1" | "tlsv1.2") => rustls::DEFAULT_VERSIONS,
            Some("tlsv1.3") => &[&rustls::version::TLS13],
            Some(_) => {
                return Err(invalid("ssl_min_protocol_version is neither TLSv1.2 nor TLSv1.3"));
            }
        };
        let own = match parameters.bytes("sslrootcert") {
            _ if self.check == Check::Nothing => None,
            None | Some(b"system") => None,
            Some(_) => Some(certificates(parameters, "sslrootcert")?),
        };
        let verifier = Verifier::new(self.check, own, provider.signature_verification_algorithms)?;
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(versions)
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match parameters.has("sslcert") && self.mode != SslMode::Disable {
            true => builder.with_client_cert_resolver(Arc::new(identity(parameters, &provider)?)),
            false => builder.with_no_client_auth(),
        };
        if parameters.word("sslnegotiation").as_deref() == Some("direct") {
            config.alpn_protocols = vec![b"postgresql".to_vec()];
        }
        Ok(MakeRustlsConnect::new(config))
    }
}

fn certificates(parameters: &Parameters, name: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    Ok(read_file(parameters, name, pem::certificates)?.unwrap_or_default())
}

fn identity(parameters: &Parameters, provider: &CryptoProvider) -> io::Result<SingleCertAndKey> {
    let mut keys = read_file(parameters, "sslkey", pem::private_keys)?.ok_or_else(|| {
        invalid("sslcert needs sslkey. If the file has the server's authority, write sslrootcert")
    })?;
    let key = provider.key_provider.load_private_key(keys.remove(0));
    let key = key.map_err(|error| invalid(format!("the key in sslkey cannot be used: {error}")))?;
    Ok(CertifiedKey::new(certificates(parameters, "sslcert")?, key).into())
}
