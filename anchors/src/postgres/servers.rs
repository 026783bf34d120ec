//! Finds the primary among the hosts of an address, and logs in.

use super::address::{URL_PORT, malformed};
use super::connection::Connection;
use super::errors::{convert, convert_with_tls_by_default, is_turned_away};
use super::parameters::Parameters;
use super::password;
use super::tls::Protection;
use crate::{invalid, unblocked};
use futures::stream::{FuturesUnordered, StreamExt};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::error::DbError;
use tokio_postgres::{Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

/// After this time without an answer, the adapter also tries the next server.
const NEXT_SERVER_AFTER: Duration = Duration::from_millis(750);
/// The parameters with a number or a word that tokio-postgres applies.
const PASSED_ON: [&str; 8] = [
    "channel_binding",
    "connect_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "sslnegotiation",
    "tcp_user_timeout",
];

pub(super) struct Servers {
    parameters: Arc<Parameters>,
    protection: Protection,
    /// Has neither a host nor a password.
    config: Config,
    hosts: Vec<Host>,
    /// Set after a server has refused to tell its timeline. Each refusal is an error in its log.
    timeline_refusal: OnceLock<DbError>,
}

struct Host {
    /// A name, an IP address, or the directory of a Unix socket.
    name: String,
    ip: Option<IpAddr>,
    port: u16,
}

impl Servers {
    pub(super) fn new(parameters: Parameters) -> io::Result<Self> {
        let hosts = hosts(&parameters)?;
        let config = config(&parameters)?;
        let protection = Protection::new(&parameters)?;
        // Report a missing file at the start.
        protection.connector(&parameters)?;
        password::of_password_file(&parameters)?;
        let timeline_refusal = OnceLock::new();
        Ok(Self { parameters: Arc::new(parameters), protection, config, hosts, timeline_refusal })
    }

    pub(super) async fn connect(&self) -> io::Result<Connection> {
        first_success(self.hosts.iter().map(|it| self.connect_to_host(it)).collect()).await
    }

    async fn connect_to_host(&self, host: &Host) -> io::Result<Connection> {
        let is_socket = host.name.starts_with('/') && host.ip.is_none();
        let user = self.parameters.text("user").or(std::env::var("USER").ok()).unwrap_or_default();
        let database = self.parameters.text("dbname").unwrap_or(user.clone());
        let name = if is_socket { "localhost" } else { &host.name };
        let login = [name.to_owned(), host.port.to_string(), database, user];
        let parameters = Arc::clone(&self.parameters);
        let protection = self.protection;
        let (password, tls) = unblocked(move || {
            let password = password::find(&parameters, login.each_ref().map(String::as_str))?;
            Ok((password, protection.connector(&parameters)?))
        })
        .await?;
        let mut config = self.config.clone();
        config.host(&host.name).port(host.port);
        // This stays for a Unix socket.
        config.ssl_mode(SslMode::Disable);
        if let Some(password) = password {
            config.password(password);
        }
        let ips = match host.ip {
            _ if is_socket => return self.log_in(config, &tls).await,
            Some(ip) => vec![ip],
            None => {
                let found = tokio::net::lookup_host((&*host.name, host.port)).await;
                found.map_err(io::Error::other)?.map(|it| it.ip()).collect()
            }
        };
        let log_in_at = |ip| {
            let mut config = config.clone();
            config.hostaddr(ip).ssl_mode(protection.mode_for(ip));
            self.log_in(config, &tls)
        };
        first_success(ips.into_iter().map(log_in_at).collect()).await
    }

    async fn log_in(&self, mut config: Config, tls: &MakeRustlsConnect) -> io::Result<Connection> {
        let mode = config.get_ssl_mode();
        let connection = match self.open(&config, tls).await? {
            Err(error) if self.protection.allows_plain_text(mode) && is_turned_away(&error) => {
                config.ssl_mode(SslMode::Disable);
                let plain = self.open(&config, tls).await?;
                plain.map_err(|it| if is_turned_away(&it) { error } else { it })
            }
            Err(error) if mode == SslMode::Require && self.protection.is_default => {
                return Err(convert_with_tls_by_default(error));
            }
            opened => opened,
        };
        let mut connection = connection.map_err(convert)?;
        if let Some(refusal) = self.timeline_refusal.get() {
            connection.timeline_refusal = Some(refusal.clone());
            connection.check_primary().await?;
        } else {
            connection.check_timeline().await?;
        }
        if let Some(refusal) = &connection.timeline_refusal {
            self.timeline_refusal.get_or_init(|| refusal.clone());
        }
        Ok(connection)
    }

    /// The inner error is that of the handshake or the login.
    async fn open(
        &self,
        config: &Config,
        tls: &MakeRustlsConnect,
    ) -> io::Result<Result<Connection, Error>> {
        let mode = config.get_ssl_mode();
        let is_guarded = config.get_password().is_some() && self.protection.needs_scram(mode);
        // A Unix socket has no IP address, and the rights of its directory protect it.
        let (true, [ip], [port]) = (is_guarded, config.get_hostaddrs(), config.get_ports()) else {
            return Ok(Connection::open(config, tls.clone()).await);
        };
        if mode == SslMode::Require {
            return Ok(Connection::open_with_scram(config, tls.clone()).await);
        }
        // The server is on loopback, so the socket needs no keepalives.
        let socket = TcpStream::connect((*ip, *port)).await.map_err(io::Error::other)?;
        socket.set_nodelay(true).map_err(io::Error::other)?;
        let opened = Connection::open_with_scram_on(socket, config, tls.clone()).await;
        if let Ok(connection) = &opened
            && config.get_target_session_attrs() == TargetSessionAttrs::ReadWrite
        {
            connection.check_writable().await?;
        }
        Ok(opened)
    }
}

/// Begins the attempts in their order. If all fail, prefers an error that needs an operator.
async fn first_success<T>(attempts: Vec<impl Future<Output = io::Result<T>>>) -> io::Result<T> {
    let mut attempts = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failure = io::Error::other("the host has no address");
    loop {
        running.extend(attempts.next());
        let ended = match attempts.len() {
            // No server is left to try, so this needs no timer. The replica counts each wake-up of
            // the call as an answer of the store, and would extend its time limit.
            0 => Ok(running.next().await),
            _ => tokio::time::timeout(NEXT_SERVER_AFTER, running.next()).await,
        };
        match ended {
            Ok(Some(Ok(success))) => return Ok(success),
            Ok(Some(Err(error))) if is_replaced(&failure, &error) => failure = error,
            Ok(None) => return Err(failure),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}

fn is_replaced(old: &io::Error, new: &io::Error) -> bool {
    match old.kind() {
        ErrorKind::Other => true,
        ErrorKind::QuotaExceeded => new.kind() != ErrorKind::Other,
        _ => false,
    }
}

fn hosts(parameters: &Parameters) -> io::Result<Vec<Host>> {
    let ips = parameters.list("hostaddr")?;
    let names = if parameters.has("host") { parameters.list("host")? } else { ips.clone() };
    if names.is_empty() {
        return Err(invalid(
            "the address has no host: add one, or set PGHOST. For a Unix socket, add \
             ?host=<its directory>, such as /var/run/postgresql",
        ));
    }
    let mut ports = [parameters.list(URL_PORT)?, parameters.list("port")?].concat();
    if ports.len() != names.len() && parameters.has("port") {
        ports = parameters.list("port")?;
    }
    if ![0, 1, names.len()].contains(&ports.len()) || ![0, names.len()].contains(&ips.len()) {
        return Err(invalid(
            "host, hostaddr and port differ in length: give a value for each host",
        ));
    }
    let host = |(index, name): (usize, &&str)| {
        let port = ports.get(index).or(ports.first()).filter(|it| !it.is_empty());
        let ip = ips.get(index).map(|it| it.parse()).transpose();
        Ok(Host {
            name: (*name).to_owned(),
            ip: ip.map_err(|_| invalid("hostaddr is no IP address: give a name as host"))?,
            port: port.map_or(Ok(5432), |it| it.parse()).map_err(|_| malformed())?,
        })
    };
    names.iter().enumerate().map(host).collect()
}

fn config(parameters: &Parameters) -> io::Result<Config> {
    let mut list = String::new();
    let mut config = Config::new();
    for name in PASSED_ON {
        let Some(value) = parameters.word(name) else { continue };
        list += &format!(" {name}='{}'", value.escape_default());
        let wrong = |_| invalid(format!("{name} has a wrong value: write it as for psql"));
        config = list.parse().map_err(wrong)?;
    }
    if parameters.word("target_session_attrs").as_deref() == Some("read-write") {
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    config.application_name(parameters.text("application_name").unwrap_or("quorate".to_owned()));
    if let Some(user) = parameters.text("user") {
        config.user(user);
    }
    if let Some(database) = parameters.text("dbname") {
        config.dbname(database);
    }
    if let Some(options) = parameters.text("options") {
        config.options(options);
    }
    Ok(config)
}
