//! The client's side of a login: the first call on each connection of a client that has credentials.
//!
//! A file with credentials and the group's policy never change at the same moment. If the file is
//! ahead, the client logs in with its previous content. If the policy is ahead, the client waits.

use super::shortage::spawn_blocking;
use crate::api::auth::LoginRequest;
use crate::error::{Error, Reason};
use crate::types::{Credentials, CredentialsKind, Secret, SecretSource, limits};
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How long a refused login counts as temporary. Kubernetes can take two minutes to update a file.
const ROTATION_TIME: Duration = Duration::from_secs(300);

/// The credentials of one client. All its connections share them.
#[derive(Debug)]
pub(crate) struct ClientLogin {
    credentials: Credentials,
    /// The last content of the file that a member has accepted.
    accepted: Mutex<Option<LoginRequest>>,
    refused_since: Mutex<Option<Instant>>,
}

type SendLogin<'a> = dyn Fn(LoginRequest) -> BoxFuture<'a, Result<(), Error>> + Sync + 'a;

impl ClientLogin {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self { credentials, accepted: Mutex::default(), refused_since: Mutex::default() }
    }

    /// Logs in at the member at `address`.
    pub(super) async fn log_in(&self, address: &str, send: &SendLogin<'_>) -> Result<(), Error> {
        let temporary =
            |error: Error| Reason::Unreachable { detail: format!("{address}: {error}") };
        // The file was readable when the client was created, and may just be being replaced.
        let present = read_credentials(&self.credentials).await.map_err(temporary)?;
        match send(present.clone()).await {
            Ok(()) => *self.accepted.lock().ignore_poison() = self.has_file().then_some(present),
            Err(error) => {
                let previous = self.accepted.lock().ignore_poison().clone();
                let Some(previous) = previous.filter(|_| error.reason().is_denial()) else {
                    return Err(error);
                };
                if previous == present || send(previous).await.is_err() {
                    return Err(if self.may_be_rotation(&error) {
                        temporary(error).into()
                    } else {
                        error
                    });
                }
            }
        }
        *self.refused_since.lock().ignore_poison() = None;
        Ok(())
    }

    fn has_file(&self) -> bool {
        use {CredentialsKind::*, SecretSource::File};
        matches!(self.credentials.0, Password { password: File(_), .. } | Token(File(_)))
    }

    fn may_be_rotation(&self, error: &Error) -> bool {
        let since = *self.refused_since.lock().ignore_poison().get_or_insert_with(|| {
            tracing::warn!(%error, "the login is refused: waiting for a new file or policy");
            Instant::now()
        });
        since.elapsed() < ROTATION_TIME
    }
}

/// The request with which a client logs in. Reads the file of the secret, if there is one.
pub(crate) fn read_credentials(
    credentials: &Credentials,
) -> BoxFuture<'_, Result<LoginRequest, Error>> {
    Box::pin(async move {
        Ok(match &credentials.0 {
            CredentialsKind::Password { user, password } => {
                LoginRequest::Password { user: user.clone(), password: read(password).await? }
            }
            CredentialsKind::Token(token) => {
                let Secret(token) = read(token).await?;
                let token = match token.trim().split_once(' ') {
                    Some((scheme, rest)) if scheme.eq_ignore_ascii_case("bearer") => rest,
                    _ => &token,
                };
                LoginRequest::Token(Secret(token.trim().to_owned()))
            }
            CredentialsKind::Replica => LoginRequest::Replica,
        })
    })
}

async fn read(source: &SecretSource) -> Result<Secret, Error> {
    let path = match source {
        SecretSource::Given(secret) => return Ok(secret.clone()),
        SecretSource::File(path) => path,
    };
    let own = path.clone();
    let read = async { spawn_blocking(move || read_file(&own))?.await? };
    read.await.map_err(|error: io::Error| {
        let detail = format!("cannot read the credentials in {}: {error}", path.display());
        Reason::BadOption { detail }.into()
    })
}

fn read_file(path: &Path) -> io::Result<Secret> {
    let mut bytes = Vec::new();
    // Read only a little more than any secret has. The check of the request then refuses it.
    std::fs::File::open(path)?.take(2 * limits::TOKEN_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    match crate::util::text::decode(&bytes)?.trim_end_matches(['\r', '\n']) {
        "" => Err(io::Error::other("the file is empty")),
        secret => Ok(Secret(secret.to_owned())),
    }
}
