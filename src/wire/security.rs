//! Whether connections are encrypted, and how each side authenticates the other.
//!
//! | | plain text | certificates |
//! |---|---|---|
//! | [`Security::Loopback`] | only between addresses of this machine. On Linux a member admits only its own user and root | none |
//! | `Security::SharedLoopback` | only between addresses of this machine | none |
//! | [`Security::Plaintext`] | to every address | none |
//! | `Security::Tls` | never, unless it is optional | members always show one, and clients by default |
//!
//! Without certificates, each side trusts the group id and node id that the other side sends.

#[cfg(feature = "node")]
use super::sealing_key::SealingKey;
use super::shown::Shown;
use super::socket::{Socket, Stream};
#[cfg(feature = "tls")]
use super::tls::Tls;
use crate::error::Error;
#[cfg(feature = "tls")]
use crate::error::Reason;
use futures::future::BoxFuture;

/// How connections are protected, on both sides.
#[derive(Clone, Debug, Default)]
pub(crate) enum Security {
    #[default]
    Loopback,
    /// etcd's rule, for quorate-etcd: loopback is open to all users of the machine.
    #[cfg_attr(not(feature = "node"), expect(dead_code))]
    SharedLoopback,
    Plaintext,
    #[cfg(feature = "tls")]
    Tls(Tls),
    /// An invalid setting: the application has asked for both TLS and plain text. [`Self::check`] reports it.
    #[cfg(feature = "tls")]
    Both(Tls),
}

/// The part that members and anchors use.
#[cfg(feature = "node")]
impl Security {
    /// A key for each of the group's secrets, as of [`Self::check`] or a later reload.
    pub(crate) fn sealing_keys(&self) -> Vec<SealingKey> {
        #[cfg(feature = "tls")]
        if let Self::Tls(tls) = self {
            return tls.sealing_keys();
        }
        Vec::new()
    }

    /// Says why one of these secrets is easy to guess, if one is, and what to do about it.
    pub(crate) fn secret_weakness(&self) -> Option<String> {
        #[cfg(feature = "tls")]
        if let Self::Tls(tls) = self {
            return tls.weakness();
        }
        None
    }

    /// Reads a file with the secrets again, unless that was done a moment ago.
    pub(crate) fn refresh_secrets(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            #[cfg(feature = "tls")]
            if let Self::Tls(tls) = self {
                tls.refresh_secrets().await;
            }
        })
    }

    /// Whether the group is moving to TLS.
    pub(crate) fn is_optional(&self) -> bool {
        !matches!(self, Self::Loopback | Self::SharedLoopback | Self::Plaintext)
            && self.allows_plain()
    }
}

impl Security {
    /// Whether only loopback addresses are allowed: the application has neither set up TLS nor allowed plain text.
    pub(crate) fn is_loopback_only(&self) -> bool {
        matches!(self, Self::Loopback | Self::SharedLoopback)
    }

    /// Whether connections may be unencrypted.
    pub(crate) fn allows_plain(&self) -> bool {
        match self {
            Self::Loopback | Self::SharedLoopback | Self::Plaintext => true,
            #[cfg(feature = "tls")]
            Self::Tls(tls) | Self::Both(tls) => tls.is_optional(),
        }
    }

    /// Fails if no connection could be opened with this setting, for example because a certificate is missing. Call it
    /// before the first connection.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self {
            Self::Loopback | Self::SharedLoopback | Self::Plaintext => Ok(()),
            #[cfg(feature = "tls")]
            Self::Tls(tls) => tls.check(),
            #[cfg(feature = "tls")]
            Self::Both(_) => {
                let detail = "`tls` and `plaintext` exclude each other: choose one of them";
                Err(Reason::BadOption { detail: detail.to_owned() }.into())
            }
        }
    }

    /// Combines the current setting with the application's next choice, `other`. Normally `other` wins. But if one is
    /// TLS and the other is `Plaintext`, the result is the invalid setting `Both`, which no later choice replaces.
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

    /// Creates the TLS setting for a member. [`Self::check`] then fails for a client's certificate.
    #[cfg(all(feature = "node", feature = "tls"))]
    pub(crate) fn of_member(tls: Tls) -> Self {
        Self::Tls(tls.of_member())
    }

    /// Makes the TLS handshake of an outgoing connection, if TLS is set up. The peer must show a member's certificate.
    pub(super) fn connect<'a>(
        &'a self,
        stream: Stream,
        address: &'a str,
    ) -> BoxFuture<'a, Result<Socket, Error>> {
        Box::pin(async move {
            let _ = address;
            match self {
                Self::Loopback | Self::SharedLoopback | Self::Plaintext => {
                    Ok(Socket::Plain(stream))
                }
                #[cfg(feature = "tls")]
                Self::Tls(tls) | Self::Both(tls) => tls.connect(stream, address).await,
            }
        })
    }

    /// Makes the TLS handshake of an incoming connection, if TLS is set up. Also returns what the caller has shown.
    pub(super) fn accept(&self, stream: Stream) -> BoxFuture<'_, std::io::Result<(Socket, Shown)>> {
        Box::pin(async move {
            match self {
                Self::Loopback | Self::SharedLoopback | Self::Plaintext => {
                    Ok((Socket::Plain(stream), Shown::Plain))
                }
                #[cfg(feature = "tls")]
                Self::Tls(tls) | Self::Both(tls) => tls.accept(stream).await,
            }
        })
    }
}
