//! One connection, and the checks that keep it from harming the database or losing a write.
//!
//! A backend that waits for a lock, a standby or its disk outlives its connection. So a new
//! connection first counts the waiting statements of its group. That also works through a pooler,
//! and after a restart. The adapter cancels no statement, because that would reveal a commit that
//! the standby lacks.

use super::errors::convert;
use super::scram_only::{ScramOnly, ScramOnlyTls};
use super::timeline;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_postgres::config::Host;
use tokio_postgres::error::DbError;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Client, Config, Error, Row, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

/// A new connection is not used while this many statements wait. One may just be a large saved
/// state.
const WAITING_MAX: usize = 2;
/// A backend that waits for a vanished client does not count: it can stay for hours.
/// Only the login's own role may see its statements.
const WAITING: &str = "SET LOCAL ROLE NONE;
    SELECT concat('pid ', pid, ': ', wait_event_type, ' ', wait_event,
        ', behind pid ' || (pg_blocking_pids(pid))[1])
    FROM pg_catalog.pg_stat_activity
    WHERE state = 'active' AND datname = current_database() AND starts_with(query, ':mark')
        AND query_start < now() - interval ':age ms'
        AND wait_event_type IS DISTINCT FROM 'Client'";
/// Returns a null if four fifths of the connections are in use that the server, the database or
/// the login allows. Each role sees these columns of all backends.
const CROWDED: &str = "SELECT NULL FROM (
        SELECT current_setting('max_connections')::int
            - current_setting('superuser_reserved_connections')::int
            - coalesce(current_setting('reserved_connections', true)::int, 0), NULL::oid, NULL::oid
        UNION ALL SELECT datconnlimit, oid, NULL FROM pg_catalog.pg_database
            WHERE datname = current_database()
        UNION ALL SELECT rolconnlimit, NULL, oid FROM pg_catalog.pg_roles
            WHERE rolname = session_user
    ) limits (most, base, login)
    WHERE most > 0 AND most * 0.8 <= (SELECT count(*) FROM pg_catalog.pg_stat_activity
        WHERE datid = coalesce(base, datid) AND usesysid = coalesce(login, usesysid))";
/// The code of the notices in `create.sql`, which are meant for the service's log.
const OWN_NOTICE: &str = "QA001";

pub(super) struct Connection {
    pub(super) client: Client,
    /// Whether the database had few free connections when this one was opened.
    pub(super) is_crowded: bool,
    /// Why the role cannot read the server's timeline, if it cannot.
    pub(super) timeline_refusal: Option<DbError>,
    has_skipped_standby: Arc<AtomicBool>,
    _task: JoinSet<()>,
}

impl Connection {
    pub(super) async fn open(config: &Config, tls: MakeRustlsConnect) -> Result<Self, Error> {
        config.connect(tls).await.map(Self::new)
    }

    /// Like [`Self::open`], but shows the password only through SCRAM. `config` has to require TLS.
    pub(super) async fn open_with_scram(
        config: &Config,
        tls: MakeRustlsConnect,
    ) -> Result<Self, Error> {
        config.connect(ScramOnlyTls(tls)).await.map(Self::new)
    }

    /// The same if TLS is optional. tokio-postgres would give no access to a plain socket of its own.
    pub(super) async fn open_with_scram_on(
        socket: TcpStream,
        config: &Config,
        tls: MakeRustlsConnect,
    ) -> Result<Self, Error> {
        let host = match config.get_hosts() {
            [Host::Tcp(name)] => name,
            _ => "",
        };
        let Ok(tls) =
            MakeTlsConnect::<ScramOnly<TcpStream>>::make_tls_connect(&mut ScramOnlyTls(tls), host);
        config.connect_raw(ScramOnly::new(socket), tls).await.map(Self::new)
    }

    fn new<S, T>((client, mut connection): (Client, tokio_postgres::Connection<S, T>)) -> Self
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let has_skipped_standby = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_skipped_standby);
        let task = async move {
            while let Some(Ok(message)) = poll_fn(|it| connection.poll_message(it)).await {
                let AsyncMessage::Notice(notice) = message else { continue };
                // The text of this warning depends on the server's language.
                if notice.routine() == Some("SyncRepWaitForLSN") {
                    flag.store(true, Ordering::SeqCst);
                } else if notice.code().code() == OWN_NOTICE {
                    tracing::warn!("{}", notice.message());
                }
            }
        };
        Self {
            client,
            is_crowded: false,
            timeline_refusal: None,
            has_skipped_standby,
            _task: JoinSet::from_iter([task]),
        }
    }

    pub(super) fn has_timeline(&self) -> bool {
        self.timeline_refusal.is_none()
    }

    /// The check of `target_session_attrs=read-write`.
    pub(super) async fn check_writable(&self) -> io::Result<()> {
        let rows = self.client.query_typed("SHOW transaction_read_only", &[]).await;
        match rows.map_err(convert)?.first().map(|row| row.try_get(0)) {
            Some(Ok("off")) => Ok(()),
            _ => Err(io::Error::other("the database does not allow writes")),
        }
    }

    pub(super) async fn check_primary(&self) -> io::Result<()> {
        let rows = self.client.query_typed("SELECT pg_is_in_recovery()", &[]).await;
        row_of_primary(rows.map_err(convert)?).map(drop)
    }

    /// Like [`Self::check_primary`]. The same round trip sets [`Self::timeline_refusal`].
    pub(super) async fn check_timeline(&mut self) -> io::Result<()> {
        let answer = self.client.query_typed(&timeline::probe(), &[]).await;
        self.timeline_refusal = answer.as_ref().err().and_then(timeline::lasting_refusal).cloned();
        match self.has_timeline() {
            true => row_of_primary(answer.map_err(convert)?).map(drop),
            false => self.check_primary().await,
        }
    }

    /// Fails if too many statements that begin with `mark` have waited for `age`. The same round
    /// trip sets [`Self::is_crowded`].
    pub(super) async fn check_load(&mut self, mark: &str, age: Duration) -> io::Result<()> {
        let waiting = WAITING.replace(":age", &age.as_millis().to_string());
        let statement = format!("{waiting} UNION ALL {CROWDED}");
        // An administrator may have closed the view. The anchor has to work nevertheless.
        let answer = self.client.simple_query(&statement.replace(":mark", mark)).await;
        let rows = Vec::from_iter(answer.iter().flatten().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok(),
            _ => None,
        }));
        self.is_crowded = rows.contains(&None);
        let waiting = Vec::from_iter(rows.into_iter().flatten());
        if waiting.len() < WAITING_MAX {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "earlier statements of this group still wait in the database, so the anchor sends no \
             more ({})",
            waiting.join("; ")
        )))
    }

    /// PostgreSQL reports success if the wait of a commit is cancelled, and only adds a warning.
    pub(super) fn check_replicated(&self) -> io::Result<()> {
        match self.has_skipped_standby.load(Ordering::SeqCst) {
            true => Err(io::Error::other("the wait for the synchronous standby was cancelled")),
            false => Ok(()),
        }
    }
}

/// The only row of a statement whose first column is `pg_is_in_recovery()`.
pub(super) fn row_of_primary(mut rows: Vec<Row>) -> io::Result<Row> {
    let row = rows.pop().filter(|it| matches!(it.try_get(0), Ok(false)));
    row.ok_or_else(|| {
        io::Error::other(
            "the server is a standby, which may have old rows. If a pooler sends reads to \
             standbys, give the anchor an address that leads only to the primary",
        )
    })
}
