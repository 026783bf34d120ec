//! What a client shows to prove that it is a user.

use std::fmt;
use std::path::PathBuf;

/// A password or a token, with which a client logs in. `Debug` does not show it.
///
/// A client with a certificate needs no credentials. If it has both, the credentials count.
///
/// ```no_run
/// # async fn f() -> quorate::Result<()> {
/// use quorate::{Client, auth::Credentials};
///
/// let login = Credentials::password_file("billing", "secrets/password");
/// let client = Client::builder().endpoints(["127.0.0.1:7401"]).credentials(login).connect().await?;
/// # let _ = client; Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Credentials(pub(crate) CredentialsKind);

#[derive(Clone, Debug)]
pub(crate) enum CredentialsKind {
    Password {
        user: String,
        password: SecretSource,
    },
    Token(SecretSource),
    /// A replica that is not a member calls the members. It is trusted like them.
    Replica,
}

#[derive(Clone, Debug)]
pub(crate) enum SecretSource {
    Given(Secret),
    File(PathBuf),
}

/// A password or a token. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl Credentials {
    /// The name and the password of a user.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Self {
        let password = SecretSource::Given(Secret(password.into()));
        Self(CredentialsKind::Password { user: user.into(), password })
    }

    /// The name of a user, and a file with the password. The client reads the file at each login, so it can be replaced
    /// while the client runs. It is UTF-8, or UTF-16 with a byte order mark. That mark and line
    /// breaks at the end are not part of the password.
    pub fn password_file(user: impl Into<String>, path: impl Into<PathBuf>) -> Self {
        let password = SecretSource::File(path.into());
        Self(CredentialsKind::Password { user: user.into(), password })
    }

    /// A [token of the group](crate::auth::Auth::token), or a JSON Web Token of an [issuer](crate::auth::Issuer). White
    /// space around it and a leading `Bearer` are ignored.
    pub fn token(token: impl Into<String>) -> Self {
        Self(CredentialsKind::Token(SecretSource::Given(Secret(token.into()))))
    }

    /// A file with a [token](Self::token). The client reads it at each login, so it can be a token that Kubernetes
    /// keeps replacing.
    pub fn token_file(path: impl Into<PathBuf>) -> Self {
        Self(CredentialsKind::Token(SecretSource::File(path.into())))
    }
}
