//! A certificate authority (CA) that issues certificates for tests.

use crate::wire::Tls;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};
use std::fs;
use std::path::PathBuf;
use tempfile::TempDir;

/// The name that by default marks a certificate as that of a member.
pub(crate) const MEMBER: &str = "member.quorate.internal";

fn params(names: &[&str]) -> CertificateParams {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    CertificateParams::new(names).unwrap()
}

/// Like `params`, with a validity period in the past.
fn expired_params(names: &[&str]) -> CertificateParams {
    let mut params = params(names);
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2021, 1, 1);
    params
}

/// An authority, and a directory with the certificates that it has signed.
pub(crate) struct Authority {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new() -> Self {
        Self::with(params(&[]))
    }

    /// Replaces the authority by a new authority with the same name, and overwrites `ca.pem`.
    pub(crate) fn renew(&mut self) {
        self.issuer = Self::issuer(&self.dir, params(&[]));
    }

    /// An authority whose own certificate has expired.
    pub(crate) fn expired() -> Self {
        Self::with(expired_params(&[]))
    }

    fn with(params: CertificateParams) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let issuer = Self::issuer(&dir, params);
        Self { dir, issuer }
    }

    fn issuer(dir: &TempDir, mut params: CertificateParams) -> Issuer<'static, KeyPair> {
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        fs::write(dir.path().join("ca.pem"), certificate.pem()).unwrap();
        Issuer::new(params, key)
    }

    /// Issues a certificate for `names`. Writes it to `{file}.pem`, and its key to `{file}.key`.
    pub(crate) fn issue(&self, file: &str, names: &[&str]) {
        self.write(file, &params(names));
    }

    /// Issues a certificate with this common name and these URIs, and returns TLS settings that use it.
    pub(crate) fn as_named(&self, file: &str, common_name: Option<&str>, uris: &[&str]) -> Tls {
        let mut params = params(&[]);
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "root");
        common_name
            .into_iter()
            .for_each(|it| params.distinguished_name.push(DnType::CommonName, it));
        let uris = uris.iter().map(|uri| rcgen::SanType::URI((*uri).try_into().unwrap()));
        params.subject_alt_names.extend(uris);
        self.write(file, &params);
        self.as_one(file)
    }

    /// Like `issue`, but the certificate has already expired.
    pub(crate) fn issue_expired(&self, file: &str, names: &[&str]) {
        self.write(file, &expired_params(names));
    }

    /// Like `issue`, but the certificate is valid only for client authentication, not for a server.
    pub(crate) fn issue_for_calling(&self, file: &str, names: &[&str]) {
        let mut params = params(names);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.write(file, &params);
    }

    /// Issues a certificate through a new intermediate authority, and writes the certificate's key to a file. Returns
    /// the intermediate certificate and the issued certificate, in PEM.
    pub(crate) fn issue_below(&self, file: &str, names: &[&str]) -> (String, String) {
        self.issue_through(IsCa::Ca(BasicConstraints::Unconstrained), file, names)
    }

    fn issue_through(&self, is_ca: IsCa, file: &str, names: &[&str]) -> (String, String) {
        let (key, middle_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let mut middle = params(&[]);
        middle.is_ca = is_ca;
        middle.distinguished_name.push(DnType::CommonName, "middle");
        let middle_pem = middle.signed_by(&middle_key, &self.issuer).unwrap().pem();
        let end = params(names).signed_by(&key, &Issuer::new(middle, middle_key)).unwrap();
        fs::write(self.path(&format!("{file}.key")), key.serialize_pem()).unwrap();
        (middle_pem, end.pem())
    }

    /// Issues a certificate through an issuer that lacks the CA flag, and writes the issuer's certificate to `ca.pem`.
    pub(crate) fn issue_below_unmarked(&self, file: &str, names: &[&str]) {
        let (trusted, end) = self.issue_through(IsCa::NoCa, file, names);
        fs::write(self.path("ca.pem"), trusted).unwrap();
        fs::write(self.path(&format!("{file}.pem")), end).unwrap();
    }

    fn write(&self, file: &str, params: &CertificateParams) {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.path(&format!("{file}.pem")), certificate.pem()).unwrap();
        fs::write(self.path(&format!("{file}.key")), key.serialize_pem()).unwrap();
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// TLS settings that trust this authority and show no certificate.
    pub(crate) fn anonymous(&self) -> Tls {
        Tls::new(self.path("ca.pem"))
    }

    /// TLS settings that trust this authority and use the certificate `{file}.pem` with the key `{file}.key`.
    pub(crate) fn as_one(&self, file: &str) -> Tls {
        self.anonymous()
            .identity(self.path(&format!("{file}.pem")), self.path(&format!("{file}.key")))
    }

    /// Issues a certificate for these names, and returns TLS settings that use it.
    pub(crate) fn as_new(&self, file: &str, names: &[&str]) -> Tls {
        self.issue(file, names);
        self.as_one(file)
    }
}
