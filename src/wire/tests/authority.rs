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

/// Sets the validity period of a certificate to dates in the past.
fn expire(params: &mut CertificateParams) {
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2021, 1, 1);
}

/// An authority, and a folder with the certificates that it has signed.
pub(crate) struct Authority {
    folder: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let issuer = Self::issuer(&folder);
        Self { folder, issuer }
    }

    /// Replaces the authority by a new authority with the same name, and overwrites `ca.pem`.
    pub(crate) fn renew(&mut self) {
        self.issuer = Self::issuer(&self.folder);
    }

    /// An authority whose own certificate has expired.
    pub(crate) fn expired() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        expire(&mut params);
        let issuer = Self::issuer_with(&folder, params);
        Self { folder, issuer }
    }

    fn issuer(folder: &TempDir) -> Issuer<'static, KeyPair> {
        Self::issuer_with(folder, CertificateParams::new(Vec::new()).unwrap())
    }

    fn issuer_with(folder: &TempDir, mut params: CertificateParams) -> Issuer<'static, KeyPair> {
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        fs::write(folder.path().join("ca.pem"), certificate.pem()).unwrap();
        Issuer::new(params, key)
    }

    /// Issues a certificate for `names`. Writes it to `{file}.pem`, and its key to `{file}.key`.
    pub(crate) fn issue(&self, file: &str, names: &[&str]) {
        self.write(file, &params(names));
    }

    /// Like `issue`, but the certificate has already expired.
    pub(crate) fn issue_expired(&self, file: &str, names: &[&str]) {
        let mut params = params(names);
        expire(&mut params);
        self.write(file, &params);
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
        let (key, middle_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let mut middle = params(&[]);
        middle.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        middle.distinguished_name.push(DnType::CommonName, "middle");
        let middle_pem = middle.signed_by(&middle_key, &self.issuer).unwrap().pem();
        let end = params(names).signed_by(&key, &Issuer::new(middle, middle_key)).unwrap();
        fs::write(self.path(&format!("{file}.key")), key.serialize_pem()).unwrap();
        (middle_pem, end.pem())
    }

    /// Issues a certificate through an issuer that lacks the CA flag, and writes the issuer's certificate to `ca.pem`.
    pub(crate) fn issue_below_unmarked(&self, file: &str, names: &[&str]) {
        let (key, middle_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let mut middle = params(&[]);
        middle.distinguished_name.push(DnType::CommonName, "middle");
        let trusted = middle.signed_by(&middle_key, &self.issuer).unwrap();
        let end = params(names).signed_by(&key, &Issuer::new(middle, middle_key)).unwrap();
        fs::write(self.path("ca.pem"), trusted.pem()).unwrap();
        fs::write(self.path(&format!("{file}.pem")), end.pem()).unwrap();
        fs::write(self.path(&format!("{file}.key")), key.serialize_pem()).unwrap();
    }

    fn write(&self, file: &str, params: &CertificateParams) {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.path(&format!("{file}.pem")), certificate.pem()).unwrap();
        fs::write(self.path(&format!("{file}.key")), key.serialize_pem()).unwrap();
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.folder.path().join(file)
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
