//! TLS with etcd's clients, and with the etcd that `copy` reads.

use crate::flags::{Flags, is_off};
use crate::process::Failure;
use quorate::text::pem;
use quorate_etcd::rustls::client::verify_server_name;
use quorate_etcd::rustls::crypto::{CryptoProvider, ring};
use quorate_etcd::rustls::pki_types::CertificateDer;
use quorate_etcd::rustls::server::{
    ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
};
use quorate_etcd::rustls::sign::{CertifiedKey, SingleCertAndKey};
use quorate_etcd::rustls::version::{TLS12, TLS13};
use quorate_etcd::rustls::{
    ClientConfig, RootCertStore, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion,
};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

#[allow(deprecated, reason = "rustls 0.23.48 prefers providers with post-quantum ciphers")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn read_pem<T>(path: &str, parse: fn(&[u8]) -> io::Result<T>) -> Result<T, String> {
    let parsed = quorate::text::read_bytes(path).and_then(|bytes| parse(&bytes));
    parsed.map_err(|error| format!("cannot read {path}: {error}"))
}

fn read_certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    read_pem(path, pem::certificates)
}

/// Whether the first certificate in a file has this name. Its signature is not checked.
pub(crate) fn is_valid_for(path: &str, name: &str) -> bool {
    let (Ok(chain), Ok(name)) = (read_certificates(path), name.try_into()) else { return false };
    ParsedCertificate::try_from(&chain[0]).and_then(|it| verify_server_name(&it, &name)).is_ok()
}

fn read_authorities(path: &str) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        roots
            .add(certificate)
            .map_err(|error| format!("{path} has a certificate that cannot be used: {error}"))?;
    }
    Ok(roots)
}

fn read_identity(certificate: &str, key: &str) -> Result<CertifiedKey, String> {
    let private = read_pem(key, pem::private_keys)?.remove(0);
    let identity = CertifiedKey::from_der(read_certificates(certificate)?, private, &provider());
    identity.map_err(|error| {
        // rustls gives no cause if it cannot load a key.
        let supported = match error {
            quorate_etcd::rustls::Error::General(_) => {
                "; supported are P-256, P-384, Ed25519, and RSA with 2048, 3072 or 4096 bits"
            }
            _ => "",
        };
        format!("{key} cannot be used as the key of {certificate}: {error}{supported}")
    })
}

/// The server's certificate. A handshake reads the files again if they have changed.
#[derive(Debug)]
struct RotatingIdentity {
    paths: [String; 2],
    /// The times at which the files were modified when they were last read, and the last identity that could be used.
    current: Mutex<([Option<SystemTime>; 2], Arc<CertifiedKey>)>,
}

fn modified(paths: &[String; 2]) -> [Option<SystemTime>; 2] {
    paths.each_ref().map(|path| std::fs::metadata(path).and_then(|it| it.modified()).ok())
}

impl ResolvesServerCert for RotatingIdentity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (read_at, identity) = &mut *self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let now = modified(&self.paths);
        if std::mem::replace(read_at, now) != now {
            match read_identity(&self.paths[0], &self.paths[1]) {
                Ok(new) => *identity = Arc::new(new),
                Err(error) => tracing::warn!(error, "the previous certificate stays in use"),
            }
        }
        Some(Arc::clone(identity))
    }
}

/// The value of a flag that limits TLS. `*` and a switch that is off set no limit.
fn limit<'a>(flags: &'a Flags, name: &str) -> Option<&'a str> {
    flags.text(name).filter(|text| !is_off(text))
}

/// The versions of TLS that clients may use.
fn versions(flags: &Flags) -> Result<Vec<&'static SupportedProtocolVersion>, Failure> {
    let position = |flag| match limit(flags, flag) {
        Some(_) => flags.parsed(flag, "TLS1.2 or TLS1.3", |text| {
            ["TLS1.2", "TLS1.3"].iter().position(|it| it.eq_ignore_ascii_case(text))
        }),
        None => Ok(None),
    };
    let allowed =
        position("tls-min-version")?.unwrap_or(0)..=position("tls-max-version")?.unwrap_or(1);
    if allowed.is_empty() {
        return Err(Failure::Usage(
            "--tls-min-version is above --tls-max-version: change one of them".to_owned(),
        ));
    }
    Ok([&TLS12, &TLS13][allowed].to_vec())
}

/// The cryptography with the ciphers of `--cipher-suites`. As in etcd, the flag does not limit TLS 1.3.
fn provider_for_clients(flags: &Flags) -> Result<CryptoProvider, Failure> {
    let mut provider = Arc::unwrap_or_clone(provider());
    if limit(flags, "cipher-suites").is_none() {
        return Ok(provider);
    }
    let name =
        |suite: &SupportedCipherSuite| format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
    let known: Vec<_> = provider.cipher_suites.iter().map(name).collect();
    // Go also knows the suites with ChaCha20 without their hash.
    let listed = flags.list("cipher-suites").map(str::to_ascii_uppercase);
    let listed = listed.map(|it| if it.ends_with("POLY1305") { it + "_SHA256" } else { it });
    let (offered, missing): (Vec<_>, Vec<_>) = listed.partition(|it| known.contains(it));
    if offered.is_empty() {
        return Err(Failure::Usage(format!(
            "--cipher-suites has no supported cipher: choose from {}",
            known.join(", ")
        )));
    }
    if !missing.is_empty() {
        tracing::warn!(
            ciphers = missing.join(", "),
            "these ciphers are not supported, and are not offered"
        );
    }
    provider.cipher_suites.retain(|it| it.tls13().is_some() || offered.contains(&name(it)));
    Ok(provider)
}

pub(crate) fn server_config(flags: &Flags) -> Result<ServerConfig, Failure> {
    let file = |name| flags.required(name, "an https:// URL").map(str::to_owned);
    let paths = [file("cert-file")?, file("key-file")?];
    let current =
        (modified(&paths), Arc::new(read_identity(&paths[0], &paths[1]).map_err(Failure::Usage)?));
    let unusable =
        |error: &dyn std::fmt::Display| Failure::Other(format!("cannot set up TLS: {error}"));
    let builder = ServerConfig::builder_with_provider(provider_for_clients(flags)?.into());
    let builder = builder.with_protocol_versions(&versions(flags)?).map_err(|_| {
        Failure::Usage("--cipher-suites has no cipher for --tls-max-version: add one".to_owned())
    })?;
    // As in etcd, naming an authority is enough to demand certificates.
    let builder = if flags.switch("client-cert-auth")? || flags.text("trusted-ca-file").is_some() {
        let roots = read_authorities(flags.required("trusted-ca-file", "--client-cert-auth")?);
        let verifier = WebPkiClientVerifier::builder_with_provider(
            roots.map_err(Failure::Usage)?.into(),
            provider(),
        );
        builder.with_client_cert_verifier(verifier.build().map_err(|error| unusable(&error))?)
    } else {
        tracing::warn!(
            "clients need no certificate, and may do everything unless authentication is on: set --trusted-ca-file, or run `etcdctl auth enable`"
        );
        builder.with_no_client_auth()
    };
    Ok(builder
        .with_cert_resolver(Arc::new(RotatingIdentity { paths, current: Mutex::new(current) })))
}

pub(crate) fn client_config(flags: &Flags) -> Result<ClientConfig, Failure> {
    let roots =
        read_authorities(flags.required("cacert", "an https:// URL")?).map_err(Failure::Usage)?;
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| Failure::Other(format!("cannot set up TLS: {error}")))?;
    let builder = builder.with_root_certificates(roots);
    let mut config = match flags.text("cert") {
        Some(certificate) => {
            let identity = read_identity(certificate, flags.required("key", "--cert")?)
                .map_err(Failure::Usage)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}
