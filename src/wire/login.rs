//! The client's side of a login: the first call on each connection of a client that has credentials.

use super::shortage::spawn_blocking;
use crate::api::auth::LoginRequest;
use crate::erased::boxed;
use crate::error::{Error, Reason};
use crate::types::{Credentials, CredentialsKind, Secret, SecretSource, limits};
use std::io::{self, Read};
use std::path::Path;

/// The request with which a client logs in. Reads the file of the secret, if there is one.
#[boxed]
pub(crate) async fn read_credentials(credentials: &Credentials) -> Result<LoginRequest, Error> {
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
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| io::Error::other("it is not UTF-8 text: save it as UTF-8"))?;
    match text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        "" => Err(io::Error::other("the file is empty")),
        secret => Ok(Secret(secret.to_owned())),
    }
}
