//! What the caller of a connection has shown in the handshake.

/// The result of the TLS handshake of an incoming connection.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "tls"), expect(dead_code, reason = "all connections are plain"))]
pub(crate) enum Shown {
    /// The connection has no TLS, so nothing that the caller says about itself can be checked.
    Plain,
    /// TLS without a certificate.
    Nothing,
    /// The certificate of a member, or the group's secret.
    MemberCertificate,
    ClientCertificate(CertificateNames),
}

/// The names in a certificate that can identify a user.
#[derive(Clone, Debug, Default)]
pub(crate) struct CertificateNames {
    /// `None` unless the subject has exactly one common name.
    pub(crate) common_name: Option<String>,
    /// The URI and DNS names among the alternative names, in their canonical form.
    pub(crate) alternative: Vec<String>,
}

impl Shown {
    /// Whether the caller may act as a member. Without TLS, every caller may.
    pub(crate) fn may_be_member(&self) -> bool {
        matches!(self, Self::Plain | Self::MemberCertificate)
    }
}
