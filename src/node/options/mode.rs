//! Chooses from the variables of a service how its process takes part in the group.

#[cfg(feature = "node")]
use super::default_directory::DefaultDirectory;
use super::values::{self, OptionValue};
use super::variables::{PREFIX, clean_name};
use super::{NodeOptions, bad_option};
use crate::api::address;
use crate::client::{Client, ClientBuilder};
use crate::error::Result;
use crate::types::Credentials;
use std::ffi::OsString;
use std::path::Path;

const WAYS_TO_START: &str = "no variable says how to start. Set one of these: \
    QUORATE_SOLO=true to run alone, as on a laptop; \
    QUORATE_ANCHOR=<store> or QUORATE_PEERS=<name of all replicas>:7401 for a replica; \
    QUORATE_FORM or QUORATE_JOIN, with QUORATE_DATA_DIR, for a fixed member; \
    QUORATE_ENDPOINTS=<host>:7401 for a client of a group that runs elsewhere";

const WAY_WITHOUT_NODE: &str = "QUORATE_ENDPOINTS is not set: set it to <host>:7401 of a group \
    that runs elsewhere, as in `quorate serve`. This program can only be a client, because it is \
    built without the feature `node` of quorate";

const FIELDS_TO_START: &str = "no option says how to start. Set `solo`, `anchor`, `peers`, \
    `form` or `join`, or call `App::from_client` for a group that runs elsewhere";

/// How the process of a service starts.
pub(crate) enum StartMode {
    #[cfg(feature = "node")]
    /// Has the data directory, unless the application has chosen one.
    Solo(Option<DefaultDirectory>),
    #[cfg(feature = "node")]
    Replica,
    #[cfg(feature = "node")]
    Member,
    Remote(Box<ClientBuilder>),
}

/// Reads the variables that only a client has.
struct ClientVariables<'a>(&'a [(OsString, OsString)]);

impl StartMode {
    /// Whether the start can wait for other processes.
    pub(crate) fn waits_for_others(&self) -> bool {
        #[cfg(feature = "node")]
        if matches!(self, Self::Member) {
            return true;
        }
        matches!(self, Self::Remote(_))
    }

    /// Also fills in the defaults of the mode. `variables` is empty if the application has set
    /// the options itself.
    #[cfg_attr(not(feature = "node"), expect(unused_variables))]
    pub(crate) fn choose(
        service: &str,
        options: &mut NodeOptions,
        variables: &[(OsString, OsString)],
    ) -> Result<Self> {
        let is_allowed = |it: char| it.is_alphanumeric() || "-_.".contains(it);
        if !service.starts_with(char::is_alphanumeric) || !service.chars().all(is_allowed) {
            return Err(bad_option(format!(
                "the name of the service is {service:?}: begin it with a letter or a digit, and \
                 use only those and `-_.`, because it can name a directory"
            )));
        }
        options.check()?;
        #[cfg(feature = "node")]
        {
            options.code.service = Some(service.to_owned());
        }
        let dir = Path::new("quorate-data").join(service);
        let variables = ClientVariables(variables);
        let endpoints = variables.get("ENDPOINTS", values::addresses).transpose();
        #[cfg(feature = "node")]
        if options.solo {
            if endpoints.is_some() && options.listen.is_none() && options.data_dir.is_none() {
                let why =
                    "QUORATE_SOLO and QUORATE_ENDPOINTS exclude each other: unset one of them";
                return Err(bad_option(why.to_owned()));
            }
            if options.data_dir.is_some() {
                return Ok(Self::Solo(None));
            }
            options.default_data_dir(&dir)?;
            return Ok(Self::Solo(Some(DefaultDirectory { service: service.to_owned(), dir })));
        }
        #[cfg(feature = "node")]
        if options.is_replica() {
            let peer = options.peers.first().map(|it| address::parse(it)).transpose();
            let port = peer.map_err(bad_option)?.map_or(7401, |(_, port)| port);
            options.listen.get_or_insert(format!("0.0.0.0:{port}"));
            options.default_data_dir(&dir)?;
            options.group_name.get_or_insert(service.to_owned());
            options.expect.get_or_insert(3);
            return Ok(Self::Replica);
        }
        #[cfg(feature = "node")]
        if !options.form.is_empty() || !options.join.is_empty() {
            drop(options.builder()?);
            options.check_start()?;
            return Ok(Self::Member);
        }
        if options.naming.0.is_none() {
            return Err(bad_option(FIELDS_TO_START.to_owned()));
        }
        let ways = if cfg!(feature = "node") { WAYS_TO_START } else { WAY_WITHOUT_NODE };
        let endpoints = endpoints.ok_or_else(|| bad_option(ways.to_owned()))??;
        // A member may have `QUORATE_ENDPOINTS` too, for the command line in its container.
        if options.data_dir.is_some() {
            let dir = options.describe("data_dir");
            return Err(bad_option(format!(
                "{dir}, which a client does not use, and {WAYS_TO_START}"
            )));
        }
        let builder = with_security(Client::builder().endpoints(endpoints), options)?;
        let builder =
            variables.credentials()?.into_iter().fold(builder, ClientBuilder::credentials);
        Ok(Self::Remote(Box::new(builder)))
    }
}

fn with_security(builder: ClientBuilder, options: &NodeOptions) -> Result<ClientBuilder> {
    #[cfg(feature = "tls")]
    if let Some(tls) = options.secret_tls() {
        return Ok(builder.tls(tls));
    } else if let Some(asking) = options.tls_option() {
        let why = format!("{} needs this PEM file", options.naming.of(asking));
        let authority = options.cacert.as_ref().ok_or_else(|| options.missing("cacert", &why))?;
        let mut tls = crate::wire::Tls::new(authority);
        match (&options.cert, &options.key) {
            // The key may be in the file of the certificate.
            (Some(cert), key) => tls = tls.identity(cert, key.as_ref().unwrap_or(cert)),
            (None, Some(_)) => return Err(options.missing("cert", "a key needs its certificate")),
            (None, None) => {}
        }
        if !options.member_names.is_empty() {
            tls = tls.member_names(&options.member_names);
        }
        return Ok(builder.tls(tls));
    }
    if options.plaintext {
        return Ok(builder.plaintext());
    }
    options.refuse_empty_secret().map(|()| builder)
}

impl ClientVariables<'_> {
    fn get<T>(
        &self,
        name: &str,
        parse: fn(&OptionValue) -> Result<T, String>,
    ) -> Result<Option<T>> {
        let name = format!("{PREFIX}{name}");
        let found = self.0.iter().rfind(|it| clean_name(&it.0.to_string_lossy()) == name);
        let value = found.map(|it| OptionValue::Text(it.1.to_string_lossy().into_owned()));
        let parsed = value
            .filter(|value| !value.is_blank())
            .map(|value| value.check_loaded().and_then(|()| parse(&value)));
        parsed.transpose().map_err(|why| bad_option(format!("{name} {why}")))
    }

    fn credentials(&self) -> Result<Option<Credentials>> {
        let user = self.get("USER", values::text)?;
        let password = self.get("PASSWORD_FILE", values::path)?;
        match (user, password, self.get("TOKEN_FILE", values::path)?) {
            (None, None, token) => Ok(token.map(Credentials::token_file)),
            (Some(user), Some(file), None) => Ok(Some(Credentials::password_file(user, file))),
            _ => Err(bad_option(
                "for a login, set either QUORATE_TOKEN_FILE, or both QUORATE_USER and \
                 QUORATE_PASSWORD_FILE"
                    .to_owned(),
            )),
        }
    }
}
