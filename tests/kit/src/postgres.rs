//! A PostgreSQL server in a temporary directory.

use crate::{ChildProcess, Signal, free_port, until};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// PostgreSQL refuses to run as root.
const UNPRIVILEGED: u32 = 65534;

pub struct Postgres {
    server: Option<ChildProcess>,
    dir: TempDir,
    /// The IP addresses at which it listens, separated by commas.
    addresses: String,
    port: u16,
    syncs: bool,
}

fn programs() -> PathBuf {
    let found = crate::programs::postgres();
    found.expect("install PostgreSQL, or set POSTGRES_BIN to the directory of its initdb")
}

impl Postgres {
    /// A server that never syncs its files.
    pub async fn new() -> Self {
        Self::unstarted(&std::env::temp_dir(), false).initialized().await
    }

    /// A server with the default durability, in a new directory below `parent`.
    pub async fn durable_in(parent: &Path) -> Self {
        Self::unstarted(parent, true).initialized().await
    }

    /// Restarts the server with a further IP address, and trusts the hosts of that subnet. This is for
    /// a test in a network namespace of its own.
    pub async fn listen_also_at(&mut self, address: &str) {
        self.stop().await;
        self.addresses += &format!(",{address}");
        let rules = self.dir().join("data/pg_hba.conf");
        let old = fs::read_to_string(&rules).unwrap();
        fs::write(rules, old + "host all all samenet trust\n").unwrap();
        self.start().await;
    }

    /// Starts a standby. From now on, each commit of this server waits for the standby's disk.
    pub async fn add_synchronous_standby(&self) -> Self {
        let standby = self.add_standby().await;
        self.execute("ALTER SYSTEM SET synchronous_standby_names = '*'");
        self.execute("SELECT pg_reload_conf()");
        let state = || self.value("SELECT sync_state FROM pg_stat_replication");
        until("the standby is synchronous", || state() == "sync").await;
        standby
    }

    /// Starts a standby for which no commit waits.
    pub async fn add_standby(&self) -> Self {
        let standby = Self::unstarted(self.dir().parent().unwrap(), self.syncs);
        let options = ["--write-recovery-conf", "--checkpoint=fast", "--dbname", &self.url()];
        standby.filled_by("pg_basebackup", &options).await
    }

    /// Makes this standby miss all further commits of its primary.
    pub async fn stop_replication(&self) {
        self.execute("ALTER SYSTEM SET primary_conninfo = ''");
        self.execute("SELECT pg_reload_conf()");
        let receivers = || self.value("SELECT count(*) FROM pg_stat_wal_receiver");
        until("the replication ends", || receivers() == "0").await;
    }

    pub fn promote(&self) {
        assert_eq!(self.value("SELECT pg_promote()"), "t");
    }

    /// One of PostgreSQL's own programs, such as `pg_dump`.
    pub fn program(&self, name: &str) -> Command {
        self.as_owner(programs().join(name))
    }

    /// PgBouncer, which also refuses to run as root.
    pub fn pgbouncer(&self) -> Command {
        self.as_owner(crate::programs::pgbouncer().expect("install PgBouncer"))
    }

    fn unstarted(parent: &Path, syncs: bool) -> Self {
        let dir = tempfile::tempdir_in(parent).unwrap();
        if dir.path().metadata().unwrap().uid() == 0 {
            chown(&dir, Some(UNPRIVILEGED), None).unwrap();
        }
        Self { server: None, dir, addresses: "127.0.0.1".to_owned(), port: free_port(), syncs }
    }

    async fn initialized(self) -> Self {
        self.filled_by("initdb", &["--auth=trust", "--username=postgres", "--locale=C"]).await
    }

    async fn filled_by(mut self, program: &str, options: &[&str]) -> Self {
        let made = self.command(program).arg("--no-sync").args(options).output();
        let dir = self.dir().display();
        assert!(made.as_ref().is_ok_and(|it| it.status.success()), "in {dir}: {made:?}");
        self.start().await;
        self
    }

    /// A command that runs as the server's user, in its directory.
    pub fn as_owner(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.uid(self.dir().metadata().unwrap().uid()).current_dir(&self.dir);
        command
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.as_owner(programs().join(program));
        command.args(["-D", "data"]);
        command
    }

    pub async fn start(&mut self) {
        let mut command = self.command("postgres");
        command.args(["-h", &self.addresses, "-k", "", "-p", &self.port.to_string()]);
        command.args((!self.syncs).then_some("-F"));
        self.server = Some(ChildProcess::with_log(&mut command, &self.dir.path().join("log")));
        until("PostgreSQL answers", || self.psql("SELECT")).await;
    }

    pub async fn stop(&mut self) {
        let mut server = self.server.take().unwrap();
        server.signal(Signal::INT);
        assert!(server.ended().await.success());
    }

    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}", self.port)
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn execute(&self, statement: &str) {
        self.psql(statement).unwrap();
    }

    /// The result of a query with one row and one column.
    pub fn value(&self, query: &str) -> String {
        self.psql(query).unwrap()
    }

    fn psql(&self, statement: &str) -> Result<String, String> {
        let mut command = Command::new(programs().join("psql"));
        command.env("PGOPTIONS", "-c search_path=public,quorate");
        let ran = command.args(["-XAt", "-c", statement, &self.url()]).output().unwrap();
        let text = String::from_utf8_lossy(&ran.stdout).trim().to_owned();
        ran.status.success().then_some(text).ok_or_else(|| format!("{ran:?}"))
    }
}
