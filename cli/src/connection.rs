//! The global flags that say how to reach a group, and the clients that are made from them.

use crate::failure::{Exit, Failure};
use crate::login::Login;
use crate::paths::{file, given};
use crate::{input, names, typed};
use quorate::admin::StoredGroup;
use quorate::text::pem;
use quorate::{Client, ClientBuilder, NodeOptions, Tls, limits};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) const ENDPOINT_DEFAULT: &str = "127.0.0.1:7401";
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const MEMBER_NAME_DEFAULT: &str = "member.quorate.internal";

/// A group with an anchor, of which no member serves this command.
#[derive(Clone, Debug)]
pub(crate) struct Unserved {
    pub(crate) group: StoredGroup,
    pub(crate) cause: String,
}

/// An empty variable of the environment counts as not set, as it does for most programs. The endpoints and the secret
/// are the exceptions.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Connection", about = None, long_about = None)]
pub(crate) struct Connection {
    /// Addresses of members, as host:port, separated by commas [default: those in QUORATE_ANCHOR, or 127.0.0.1:7401]
    #[arg(long, global = true, env = "QUORATE_ENDPOINTS", value_name = "ADDRESSES")]
    #[arg(hide_env_values = true)] // a mistyped address can contain a password
    endpoints: Vec<String>,
    /// Encrypt with the group's secret in this file. QUORATE_SECRET can have the secret itself
    #[arg(long, global = true, env = "QUORATE_SECRET_FILE", value_name = "FILE", value_parser = file())]
    secret_file: Option<PathBuf>,
    /// Encrypt, and trust the authorities in this PEM file
    #[arg(long, global = true, env = "QUORATE_CACERT", value_name = "FILE", value_parser = file())]
    cacert: Option<PathBuf>,
    /// The certificate of this client
    #[arg(long, global = true, env = "QUORATE_CERT", value_name = "FILE", value_parser = file())]
    cert: Option<PathBuf>,
    /// The private key of that certificate, if it is not in the same file
    #[arg(global = true, env = "QUORATE_KEY", value_name = "FILE", value_parser = file())]
    #[arg(id = "key_file", long = "key", hide_env_values = true)]
    key: Option<PathBuf>,
    /// The names in the certificates of members [default: member.quorate.internal]
    #[arg(long, global = true, env = "QUORATE_MEMBER_NAMES", value_name = "NAMES")]
    member_names: Vec<String>,
    /// Identities are always strict, so this only refuses the value `false`
    #[arg(id = "strict_identities", long = "strict-identities", global = true, hide = true)]
    #[arg(env = "QUORATE_STRICT_IDENTITIES", value_parser = only_strict)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    _strict_identities: Option<bool>,
    /// Allow unencrypted connections to addresses that are not loopback
    #[arg(long, global = true, env = "QUORATE_PLAINTEXT", value_parser = typed::switch)]
    plaintext: bool,
    #[command(flatten)]
    login: Login,
    /// How long connecting, and each request, may take
    #[arg(long, global = true, env = "QUORATE_TIMEOUT", value_name = "TIME")]
    #[arg(alias = "command-timeout", default_value = "5s", value_parser = timeout)]
    timeout: Duration,
    /// The addresses in the anchor's record, if the endpoint is from there.
    #[arg(skip)]
    recorded: Option<Vec<String>>,
    #[arg(skip)]
    unserved: Option<Unserved>,
    /// The client of a copy of the anchor's saved state.
    #[arg(skip)]
    copy: Option<Client>,
}

impl Connection {
    /// A connection to a member that was found through the anchor, whose record has `recorded`.
    pub(crate) fn at(&self, address: String, recorded: Vec<String>) -> Self {
        Self { endpoints: vec![address], recorded: Some(recorded), ..self.clone() }
    }

    /// Undoes the search through the anchor.
    pub(crate) fn unlocated(&self) -> Self {
        let endpoints = if self.recorded.is_some() { Vec::new() } else { self.endpoints.clone() };
        Self { endpoints, recorded: None, unserved: None, ..self.clone() }
    }

    pub(crate) fn recorded(&self) -> Option<&[String]> {
        self.recorded.as_deref()
    }

    pub(crate) fn without_members(&self, unserved: Unserved) -> Self {
        Self { unserved: Some(unserved), ..self.clone() }
    }

    pub(crate) fn to_copy(&self, client: Client) -> Self {
        Self { copy: Some(client), ..self.clone() }
    }

    pub(crate) fn has_endpoints(&self) -> bool {
        !self.endpoints.is_empty()
    }

    pub(crate) fn unserved(&self) -> Option<&Unserved> {
        self.unserved.as_ref()
    }

    /// The given endpoints, or the default. An empty value is refused: a script whose variable is empty must not
    /// write to another group.
    pub(crate) fn endpoints(&self) -> Result<Vec<String>, Failure> {
        if self.endpoints.is_empty() && self.unserved.is_none() {
            Ok(vec![ENDPOINT_DEFAULT.to_owned()])
        } else {
            self.given_endpoints()
        }
    }

    /// Adds the next step if the default endpoint was unavailable.
    pub(crate) fn hint_default(&self, failure: Failure) -> Failure {
        if !self.endpoints.is_empty()
            || self.unserved.is_some()
            || !failure.is(Exit::Unavailable)
            || failure.to_string().is_empty()
        {
            return failure;
        }
        failure.hint(format!("{ENDPOINT_DEFAULT} is the default endpoint: --endpoints or QUORATE_ENDPOINTS names others"))
    }

    /// The endpoints as single addresses, without duplicates. The library checks each one when it connects.
    pub(crate) fn given_endpoints(&self) -> Result<Vec<String>, Failure> {
        if let Some(Unserved { cause, .. }) = &self.unserved {
            return Err(Failure::new(Exit::Unavailable, cause).hint(
                "without members, only `anchor`, `get`, `export`, `config`, `backup` and `restore` work",
            ));
        }
        let mut seen = BTreeSet::new();
        let all = self.endpoints.iter().flat_map(|text| typed::list(text));
        let all: Vec<_> = all.filter(|it| seen.insert(typed::canonical_address(it))).collect();
        if all.is_empty() {
            return Err(Failure::usage(
                "no endpoint is given: pass the address of a member with --endpoints host:port, or \
                 set QUORATE_ENDPOINTS",
            ));
        }
        Ok(all.into_iter().map(str::to_owned).collect())
    }

    /// A builder with the security, the credentials and the timeout, but without endpoints.
    pub(crate) fn builder(&self) -> Result<ClientBuilder, Failure> {
        let mut builder = Client::builder().timeout(self.timeout);
        if let Some(credentials) = self.login.credentials()? {
            builder = builder.credentials(credentials);
        }
        if let Some(secret) = self.secret() {
            if self.plaintext || self.tls()?.is_some() {
                return Err(Failure::usage(
                    "a secret (QUORATE_SECRET, --secret-file) excludes --cacert and --plaintext: \
                     leave one of them out",
                ));
            }
            return Ok(builder.tls(secret));
        }
        match (self.tls()?, self.plaintext) {
            (Some(_), true) => Err(Failure::usage(
                "--cacert (QUORATE_CACERT) and --plaintext (QUORATE_PLAINTEXT) exclude each other: \
                 leave one of them out",
            )),
            (Some(tls), false) => Ok(builder.tls(tls)),
            (None, true) => Ok(builder.plaintext()),
            (None, false) if std::env::var_os("QUORATE_SECRET").is_some() => Err(Failure::usage(
                "QUORATE_SECRET is empty: give the secret, or unset it to use loopback without one",
            )),
            (None, false) => Ok(builder),
        }
    }

    pub(crate) fn login(&self) -> &Login {
        &self.login
    }

    pub(crate) fn has_tls(&self) -> bool {
        given(&self.cacert).is_some() || self.secret().is_some()
    }

    /// The first certificate in the file of `--cert`, in DER.
    pub(crate) fn certificate(&self) -> Result<Option<Vec<u8>>, Failure> {
        let Some(path) = given(&self.cert) else { return Ok(None) };
        let bytes = input::bytes(&path, "certificate", limits::REQUEST_BYTES_MAX)?;
        let chain = pem::certificates(&bytes)
            .map_err(|cause| input::unreadable(&path, "certificate", cause))?;
        Ok(chain.first().map(|own| own.to_vec()))
    }

    /// Whether `certificate` has one of the names of members as a DNS name.
    pub(crate) fn names_member(&self, certificate: &[u8]) -> bool {
        const DNS_NAME_TAG: u8 = 0x82;
        let mut names: Vec<_> = self.member_names.iter().flat_map(|it| typed::list(it)).collect();
        names.extend(names.is_empty().then_some(MEMBER_NAME_DEFAULT));
        names.into_iter().any(|name| {
            let encoded = [&[DNS_NAME_TAG, name.len() as u8], name.as_bytes()].concat();
            certificate.windows(encoded.len()).any(|it| it.eq_ignore_ascii_case(&encoded))
        })
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Connects to the group through the endpoint that answers first.
    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        if let Some(client) = &self.copy {
            return Ok(client.clone());
        }
        let endpoints = self.endpoints()?;
        Ok(connect_checked(self.builder()?.endpoints(endpoints)).await?)
    }

    /// The secret itself has no flag, because all users of a host can read the arguments of a
    /// process.
    pub(crate) fn secret(&self) -> Option<Tls> {
        given(&self.secret_file).map(Tls::secret_file).or(secret_text().map(Tls::secret))
    }

    /// Adds the secret that opens an anchor, or the choice of plain text.
    pub(crate) fn secure(&self, mut options: NodeOptions) -> NodeOptions {
        options.secret_file = given(&self.secret_file);
        if options.secret_file.is_none() {
            options.secret = secret_text().as_deref().map(Into::into);
        }
        options.plaintext = self.plaintext;
        options
    }

    fn tls(&self) -> Result<Option<Tls>, Failure> {
        let (cert, key) = (given(&self.cert), given(&self.key));
        let Some(authority) = given(&self.cacert) else {
            if cert.is_none() && key.is_none() {
                return Ok(None);
            }
            return Err(Failure::usage(
                "--cert and --key need the authority of the group: add --cacert (QUORATE_CACERT)",
            ));
        };
        let tls = match (cert, key) {
            (Some(cert), key) => Tls::new(authority).identity(&cert, key.as_ref().unwrap_or(&cert)),
            (None, None) => Tls::new(authority),
            (None, Some(_)) => {
                return Err(Failure::usage(
                    "--key needs its certificate: add --cert (QUORATE_CERT)",
                ));
            }
        };
        let names: Vec<_> = self.member_names.iter().flat_map(|it| typed::list(it)).collect();
        Ok(Some(if names.is_empty() { tls } else { tls.member_names(names) }))
    }
}

/// Connects, and refuses a group of another name than the command was given.
pub(crate) async fn connect_checked(builder: ClientBuilder) -> quorate::Result<Client> {
    let client = builder.connect().await?;
    names::check_group(&client).await?;
    Ok(client)
}

fn secret_text() -> Option<String> {
    let text = std::env::var_os("QUORATE_SECRET")?.to_string_lossy().into_owned();
    Some(text).filter(|text| !text.trim().is_empty())
}

fn only_strict(text: &str) -> Result<bool, String> {
    if text.trim().is_empty() || typed::switch(text)? {
        return Ok(true);
    }
    Err("identities are always strict: remove the flag, or QUORATE_STRICT_IDENTITIES".to_owned())
}

fn timeout(text: &str) -> Result<Duration, String> {
    if text.trim().is_empty() {
        return Ok(TIMEOUT_DEFAULT);
    }
    let timeout = typed::duration(text)?;
    if timeout.is_zero() || timeout > limits::CALL_TIMEOUT_MAX {
        return Err(format!("a timeout is more than 0 and at most {:?}", limits::CALL_TIMEOUT_MAX));
    }
    Ok(timeout)
}
