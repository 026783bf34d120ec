//! Real processes and a real PostgreSQL go through the faults of a service, without an operator.

mod anchored;
mod handlers;
mod old_lock;

use quorate::Client;
use quorate_test_kit::{
    ChildProcess, Postgres, Signal, eventually, free_address, free_addresses, needs, until,
};
use std::io;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const SETTINGS: &str = r#"{"log":"info","batch":7}"#;

struct Pod {
    process: ChildProcess,
    http: String,
}

struct Service {
    pods: Vec<Pod>,
    /// The addresses of all replicas so far.
    peers: Vec<String>,
    has_anchor: bool,
    postgres: Postgres,
    dir: TempDir,
}

impl Pod {
    /// The body of the answer, if its status is 200.
    async fn request(&self, line: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect(&self.http).await?;
        stream.write_all(format!("{line} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        match answer.split_once("\r\n\r\n") {
            Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
            _ => Err(io::Error::other(answer)),
        }
    }

    async fn answer(&self, line: &str) -> String {
        eventually(line, async || self.request(line).await).await
    }
}

#[expect(clippy::disallowed_methods, reason = "the task ends when its client is dropped")]
async fn connect(postgres: &Postgres) -> tokio_postgres::Client {
    let (client, connection) =
        tokio_postgres::connect(&postgres.url(), tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn number(db: &tokio_postgres::Client, query: &str) -> i64 {
    db.query_one(query, &[]).await.unwrap().get(0)
}

impl Service {
    async fn start(count: usize, has_anchor: bool) -> Self {
        let postgres = Postgres::new().await;
        let dir = tempfile::tempdir().unwrap();
        let peers = free_addresses(count);
        let mut service = Self { pods: Vec::new(), peers, has_anchor, postgres, dir };
        service.pods =
            service.peers.iter().map(|it| service.spawn(it, &service.postgres.url())).collect();
        service.works().await;
        service
    }

    async fn database(&self) -> tokio_postgres::Client {
        connect(&self.postgres).await
    }

    fn directory_of(&self, address: &str) -> PathBuf {
        self.dir.path().join(address.replace([':', '.'], "-"))
    }

    fn spawn(&self, address: &str, database: &str) -> Pod {
        let http = free_address();
        let dir = self.directory_of(address);
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-example-billing"));
        command.env_clear().env("HTTP", &http).env("DATABASE_URL", database);
        match self.has_anchor {
            true => command.env("QUORATE_ANCHOR", self.postgres.url()).env("QUORATE_PERMIT", "15s"),
            false if self.peers.len() == 1 => command.env("QUORATE_SOLO", "true"),
            false => command.env("QUORATE_PEERS", self.peers.join(",")),
        };
        command.env("QUORATE_LISTEN", address).env("QUORATE_ANCHOR_KEY", quorate_test_kit::SECRET);
        command.env("QUORATE_DATA_DIR", &dir);
        Pod { process: ChildProcess::with_log(&mut command, &dir.with_extension("log")), http }
    }

    fn add(&mut self, database: &str) -> Pod {
        self.peers.push(free_address());
        self.spawn(self.peers.last().unwrap(), database)
    }

    /// Each pod takes a lock and finds a cart, and the relay empties the outbox.
    async fn works(&self) {
        for pod in &self.pods {
            let charge = || pod.answer("POST /charge/17?ms=10");
            let (one, other) = tokio::join!(charge(), charge());
            assert_ne!(one, other);
            assert!(pod.answer("GET /cart/5").await.contains("has cart 5"));
            pod.answer("GET /livez").await;
        }
        let db = self.database().await;
        eventually("the relay", async || number(&db, "SELECT count(*) FROM outbox").await == 0)
            .await;
    }

    async fn all_log(&self, words: &str) {
        until(words, || self.pods.iter().all(|it| it.process.log().contains(words))).await;
    }

    async fn restart_database(&mut self) {
        self.postgres.stop().await;
        self.all_log("work=\"relay\" error=cannot connect to DATABASE_URL: error connecting").await;
        self.postgres.start().await;
    }

    /// The relay panics at a row without a customer.
    async fn panic_in_each_leader(&self) {
        let db = self.database().await;
        db.batch_execute("INSERT INTO outbox DEFAULT VALUES").await.unwrap();
        self.all_log("it has panicked").await;
        db.batch_execute("DELETE FROM outbox WHERE customer IS NULL").await.unwrap();
    }

    /// The new release joins the group, and then finds that its database is none.
    async fn fail_a_release(&mut self, client: &Client) {
        let wrong = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut pod = self.add(&format!("postgres://x@{}", wrong.local_addr().unwrap()));
        let connection = wrong.accept().await.unwrap();
        let members = async || client.members().await.unwrap().len();
        eventually("the release joins", async || members().await > self.pods.len()).await;
        drop(connection);
        assert_eq!(pod.process.ended().await.code(), Some(1));
        assert_eq!(members().await, self.pods.len());
    }

    /// Pauses the leader inside its transaction, while it has locked the row of its fence.
    async fn pause_the_leader(&mut self) {
        let relay = self.pods[0].answer("GET /relay").await;
        let leader = self.pods.iter().position(|it| relay.starts_with(&it.http)).unwrap();
        let db = self.database().await;
        db.batch_execute("BEGIN; LOCK TABLE outbox").await.unwrap();
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        eventually("the relay waits", async || number(&db, waiting).await > 0).await;
        let paused = self.pods.remove(leader);
        paused.process.signal(Signal::STOP);
        db.batch_execute("COMMIT").await.unwrap();
        self.works().await;
        paused.process.signal(Signal::CONT);
        self.pods.push(paused);
    }

    async fn update(&mut self) {
        for _ in 0..self.pods.len() {
            let new = self.add(&self.postgres.url());
            new.answer("GET /readyz").await;
            let mut old = self.pods.remove(0);
            old.process.signal(Signal::TERM);
            let (ended, _) = tokio::join!(old.process.ended(), new.answer("POST /charge/17"));
            assert!(ended.success());
            self.pods.push(new);
        }
    }
}

async fn survives(count: usize) {
    let mut service = Service::start(count, false).await;
    let client = Client::connect(&service.peers).await.unwrap();
    client.put("billing/settings", SETTINGS).await.unwrap();

    service.restart_database().await;
    service.works().await;
    service.panic_in_each_leader().await;
    service.works().await;
    service.fail_a_release(&client).await;
    service.works().await;
    service.pause_the_leader().await;
    service.works().await;
    service.update().await;
    service.works().await;
    check_data(service, &client).await;
}

async fn check_data(mut service: Service, client: &Client) {
    assert_eq!(client.get("billing/settings").await.unwrap().unwrap().value, SETTINGS);
    let db = service.database().await;
    let cents = number(&db, "SELECT cents FROM balances").await;
    assert_eq!(number(&db, "SELECT count(*) FROM sent").await, cents);
    assert_eq!(number(&db, "SELECT count(DISTINCT id) FROM sent").await, cents);
    let late =
        "SELECT count(*) FROM sent a, sent b WHERE a.number < b.number AND a.token > b.token";
    assert_eq!(number(&db, late).await, 0);
    let slots = number(&db, "SELECT count(DISTINCT slot) FROM invoices").await;
    let twice = number(&db, "SELECT count(*) - count(DISTINCT slot) FROM invoices").await;
    assert!(slots > 0 && twice == 0, "{slots} slots, {twice} twice");
    service.postgres.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn three_processes_lose_no_setting_and_relay_no_row_twice() {
    survives(3).await;
}

#[needs(postgres)]
#[tokio::test]
async fn six_processes_lose_no_setting_and_relay_no_row_twice() {
    survives(6).await;
}
