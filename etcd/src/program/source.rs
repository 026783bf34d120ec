//! The etcd that `copy` reads: connects to it, logs in, and explains its errors.

use crate::flags::Flags;
use crate::process::Failure;
use crate::tls;
use crate::urls::Url;
use quorate::limits;
use quorate_etcd::client::GrpcClient;
use quorate_etcd::messages::{AuthenticateRequest, AuthenticateResponse};
use quorate_etcd::rustls::pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tonic::{Code, Status};

pub(crate) const PATIENCE: Duration = limits::CALL_TIMEOUT_MAX;
const CONNECT_TIME: Duration = Duration::from_secs(10);
const NEEDS_ROOT: &str = "Name a user with the role root, with --user and --password-file or with --cert. A user that may \
    only read all keys can copy them with --without-auth";

/// The user of `--user`, and its password.
pub(crate) fn credentials(flags: &Flags) -> Result<Option<AuthenticateRequest>, Failure> {
    let usage = |text: &str| Failure::Usage(text.to_owned());
    if flags.text("user").is_none() && flags.text("password-file").is_none() {
        return Ok(None);
    }
    let name = flags.required("user", "--password-file")?.to_owned();
    if name.contains(':') {
        return Err(usage(
            "--user takes only the name, because other processes can read arguments: put the password into \
             --password-file or ETCDCTL_PASSWORD",
        ));
    }
    let password = match flags.text("password-file") {
        Some(path) => {
            let text = quorate::text::read(path)
                .map_err(|error| usage(&format!("cannot read --password-file: {error}")))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        None => std::env::var("ETCDCTL_PASSWORD").unwrap_or_default(),
    };
    match password.is_empty() {
        true => Err(usage(
            "--user needs a password, in --password-file or in the variable ETCDCTL_PASSWORD",
        )),
        false => Ok(Some(AuthenticateRequest { name, password })),
    }
}

/// What a login has shown about etcd's authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Authentication {
    On,
    Off,
    /// The server has no service `Auth`.
    Missing,
}

/// Gives `etcd` the token of `login`. Without a user, the refusal of an empty login tells whether authentication is on:
/// etcd 3.4 has no call for that.
pub(crate) async fn log_in(
    etcd: &mut GrpcClient,
    login: Option<&AuthenticateRequest>,
) -> Result<Authentication, Failure> {
    let call = etcd.call("/etcdserverpb.Auth/Authenticate", login.cloned().unwrap_or_default());
    match timeout(PATIENCE, call).await.map_err(late)? {
        Ok(AuthenticateResponse { token, .. }) => {
            *etcd = etcd
                .with_token(&token)
                .ok_or_else(|| Failure::Other("etcd has sent a malformed token".to_owned()))?;
            Ok(Authentication::On)
        }
        Err(status) if status.code() == Code::Unimplemented => Ok(Authentication::Missing),
        Err(status) if status.message().ends_with("authentication is not enabled") => {
            Ok(Authentication::Off)
        }
        Err(status) if status.message().contains("authentication failed") => match login {
            Some(login) => Err(Failure::Other(format!(
                "etcd refuses the user {:?} or its password: check both",
                login.name
            ))),
            None => Ok(Authentication::On),
        },
        Err(status) => Err(unreadable(status)),
    }
}

pub(crate) async fn connect(flags: &Flags, url: &Url) -> Result<GrpcClient, Failure> {
    let tls = url.is_tls.then(|| tls::client_config(flags)).transpose()?;
    let connected = async {
        let (stream, origin) = (TcpStream::connect(url.address()).await?, url.to_string().parse()?);
        stream.set_nodelay(true)?;
        let Some(config) = tls else { return Ok(GrpcClient::new(stream, origin).await?) };
        let name = ServerName::try_from(url.host_name().to_owned())?;
        let stream =
            tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        Ok::<_, Box<dyn std::error::Error>>(GrpcClient::new(stream, origin).await?)
    };
    let connected = timeout(CONNECT_TIME, connected).await.unwrap_or_else(|late| Err(late.into()));
    connected.map_err(|error| Failure::Other(format!("cannot connect to {url}: {error}")))
}

pub(crate) async fn ask<A: prost::Message + Default + 'static>(
    etcd: &GrpcClient,
    path: &'static str,
    request: impl prost::Message + 'static,
) -> Result<A, Failure> {
    let answer = timeout(PATIENCE, etcd.call(path, request)).await;
    answer.map_err(late)?.map_err(unreadable)
}

fn late(_: Elapsed) -> Failure {
    Failure::Other(format!("etcd has not answered within {PATIENCE:?}"))
}

fn unreadable(status: Status) -> Failure {
    let next_step = match status.code() {
        Code::OutOfRange => "Turn its compaction off during the copy",
        _ if status.message().ends_with("user name is empty") => NEEDS_ROOT,
        Code::PermissionDenied => NEEDS_ROOT,
        Code::Unauthenticated => {
            "The token has ended during the copy: give etcd's tokens more time"
        }
        _ => {
            "Check that the URL is a client URL with the right scheme, and that the certificate may read all keys"
        }
    };
    Failure::Other(format!("cannot read etcd: {}. {next_step}", status.message()))
}
