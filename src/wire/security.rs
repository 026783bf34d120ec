//! How a connection is protected against other readers, and how each side identifies the other.
//!
//! | | plain text | certificates |
//! |---|---|---|
//! | [`Security::Loopback`] | only between addresses of this machine | none |
//! | [`Security::Plaintext`] | to every address | none |
//! | `Security::Tls` | never | members always show one, and clients by default |
//!
//! Without certificates each side trusts the ids that the other one sends.

use super::socket::{Socket, Stream};
#[cfg(feature = "tls")]
use super::tls::Tls;
use crate::error::Error;
#[cfg(feature = "tls")]
use crate::error::Reason;

/// How connections are protected, on both sides.
#[derive(Clone, Debug, Default)]
pub(crate) enum Security {
    #[default]
    Loopback,
    Plaintext,
    #[cfg(feature = "tls")]
    Tls(Tls),
    /// The application has asked for certificates and for plain text, which is a mistake. [`Self::check`] reports it.
    #[cfg(feature = "tls")]
    Both(Tls),
}

impl Security {
    /// Whether connections may only use addresses of this machine, because others could read the plain text.
    pub(super) fn is_loopback_only(&self) -> bool {
        matches!(self, Self::Loopback)
    }

    /// Fails if no connection could be opened with this setting, for example because a certificate is missing. Call it
    /// before the first connection.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self {
            Self::Loopback | Self::Plaintext => Ok(()),
            #[cfg(feature = "tls")]
            Self::Tls(tls) => tls.check(),
            #[cfg(feature = "tls")]
            Self::Both(_) => {
                let detail = "`tls` and `plaintext` exclude each other: choose one of them";
                Err(Reason::BadOption { detail: detail.to_owned() }.into())
            }
        }
    }

    /// Combines this setting with one that the application has made later. The later one replaces this one, but TLS and
    /// plain text together become `Both`.
    pub(crate) fn and(self, other: Self) -> Self {
        match (self, other) {
            #[cfg(feature = "tls")]
            (Self::Plaintext, Self::Tls(tls))
            | (Self::Tls(tls) | Self::Both(tls), Self::Plaintext) => Self::Both(tls),
            #[cfg(feature = "tls")]
            (both @ Self::Both(_), _) => both,
            (_, other) => other,
        }
    }

    /// TLS for a member. [`Self::check`] fails if its certificate is not that of a member.
    #[cfg(all(feature = "node", feature = "tls"))]
    pub(crate) fn of_member(tls: Tls) -> Self {
        Self::Tls(tls.of_member())
    }

    /// Protects an outgoing connection to `address`. With TLS this fails if no member answers there.
    #[cfg_attr(not(feature = "tls"), expect(clippy::unused_async))]
    pub(super) async fn connect(&self, stream: Stream, address: &str) -> Result<Socket, Error> {
        let _ = address;
        match self {
            Self::Loopback | Self::Plaintext => Ok(Socket::Plain(stream)),
            #[cfg(feature = "tls")]
            Self::Tls(tls) | Self::Both(tls) => tls.connect(stream, address).await,
        }
    }

    /// Protects an incoming connection. Also returns whether the caller has proved that it is a member. Without TLS no
    /// proof is needed.
    #[cfg_attr(not(feature = "tls"), expect(clippy::unused_async))]
    pub(super) async fn accept(&self, stream: Stream) -> std::io::Result<(Socket, bool)> {
        match self {
            Self::Loopback | Self::Plaintext => Ok((Socket::Plain(stream), true)),
            #[cfg(feature = "tls")]
            Self::Tls(tls) | Self::Both(tls) => tls.accept(stream).await,
        }
    }
}
