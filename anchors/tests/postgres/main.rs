//! The adapter against a real PostgreSQL: directly, with TLS, and behind PgBouncer.

mod acknowledged;
mod addresses;
mod changes;
mod dumps;
mod failover;
#[path = "../../conformance/many_changes.rs"]
mod many_changes;
mod passwords;
mod refusals;
mod slow;
mod stalls;
mod tables;

use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use quorate_anchors::{check, open};
use quorate_test_kit::{ChildProcess, Postgres, eventually, free_port, needs};
use std::io::{self, ErrorKind};
use std::sync::Arc;

async fn conforms(server: &Postgres, anchor: &dyn Anchor) -> io::Result<()> {
    check(anchor, async |slot| {
        server.execute(&format!("DELETE FROM quorate_anchor WHERE slot = lower('{slot:?}')"))
    })
    .await
}

async fn read(url: &str) -> io::Result<Option<StoredObject>> {
    open(url, "billing")?.read(AnchorSlot::Record).await
}

async fn create(url: &str, record: &str) -> io::Result<bool> {
    Ok(open(url, "billing")?.swap(AnchorSlot::Record, None, record.into()).await?.is_written())
}

#[needs(postgres, pgbouncer)]
#[tokio::test]
async fn the_adapter_conforms_directly_after_a_restart_and_behind_a_pooler() {
    let mut server = Postgres::new().await;
    let anchor =
        open(&format!(" {}\r", server.url().replacen("postgres", "PostgreSQL", 1)), "billing")
            .unwrap();
    conforms(&server, &anchor).await.unwrap();
    server.execute("ALTER SYSTEM SET default_transaction_isolation = serializable");
    server.stop().await;
    assert_eq!(anchor.read(AnchorSlot::Record).await.unwrap_err().kind(), ErrorKind::Other);
    server.start().await;
    conforms(&server, &anchor).await.unwrap();

    let port = free_port();
    let settings = format!(
        "[databases]\n* = host=127.0.0.1 port={} user=postgres\n[pgbouncer]\nlisten_port = {port}\n\
         listen_addr = 127.0.0.1\nunix_socket_dir =\nauth_type = any\npool_mode = statement\n\
         server_round_robin = 1\ndefault_pool_size = 3\n",
        server.port()
    );
    std::fs::write(server.dir().join("pooler.ini"), settings).unwrap();
    let log = server.dir().join("pooler.log");
    let _pooler = ChildProcess::with_log(server.pgbouncer().arg("pooler.ini"), &log);
    server.execute("DROP TABLE quorate_anchor");
    let url = format!("postgres://postgres@127.0.0.1:{port}");
    eventually("the pooler answers", async || read(&url).await).await;
    conforms(&server, &open(&url, "billing").unwrap()).await.unwrap();

    let broken = conforms(&server, &CreatesAtUpdate(anchor)).await.unwrap_err();
    assert!(broken.to_string().ends_with("a swap of a deleted object fails"), "{broken}");
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_large_configuration_outlives_its_replica_with_more_than_512_kib_of_history() {
    let mut server = Postgres::new().await;
    let changes = if std::env::var_os("THOROUGH").is_some() { 200 } else { 8 };
    let kept = many_changes::survive(&server.url(), server.dir(), changes).await.unwrap();
    assert_eq!(kept, 20.min(changes + 1));
    server.stop().await;
}

/// The fault of a Lease that is updated without its uid.
struct CreatesAtUpdate(Arc<dyn Anchor>);

impl Anchor for CreatesAtUpdate {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        self.0.read(slot)
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(async move { self.0.swap(slot, self.read(slot).await?.and(old), new).await })
    }
}

#[needs(postgres, openssl)]
#[tokio::test]
async fn tls_is_verified_as_the_url_demands_and_a_denial_is_not_a_missing_record() {
    let mut server = Postgres::new().await;
    let url = server.url();
    read(&format!("{url}?sslmode=require")).await.unwrap_err();
    server.execute("CREATE USER guest PASSWORD 'hunter2'");
    server.execute("ALTER SYSTEM SET ssl = on");
    server.stop().await;
    let script = "set -e; new='openssl req -x509 -nodes -newkey ec -pkeyopt group:P-256'
        $new -subj /CN=ca -keyout ca.key -out ca.pem
        $new -subj /CN=other -keyout other.key -out other.pem
        $new -subj /CN=server -keyout data/server.key -out data/server.crt -CA ca.pem -CAkey ca.key \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
        printf 'hostssl all %s all %s\\n' postgres trust guest md5 > data/pg_hba.conf";
    let made = server.as_owner("sh").args(["-c", script]).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    server.start().await;

    let with =
        |mode, file| format!("{url}?sslmode={mode}&sslrootcert={}/{file}", server.dir().display());
    conforms(&server, &open(&with("verify-full", "ca.pem"), "billing").unwrap()).await.unwrap();
    let by_name = |url: String| url.replace("127.0.0.1", "localhost");
    for accepted in
        [url.clone(), format!("{url}?sslmode=Require"), by_name(with("verify-ca", "ca.pem"))]
    {
        read(&accepted).await.expect(&accepted);
    }
    for refused in [
        by_name(with("verify-full", "ca.pem")),
        with("require", "other.pem"),
        format!("{url}?sslmode=verify-full"),
    ] {
        read(&refused).await.expect_err(&refused);
    }
    for login in ["guest:hunter2@", "guest:hunter2-wrong@"] {
        let error = read(&(url.replace("postgres@", login) + "/postgres")).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error:?}");
        assert!(!format!("{error:?}").contains("hunter2"));
    }
    server.stop().await;
}

#[test]
fn a_malformed_address_is_refused_without_its_password() {
    for address in [
        "hunter2",
        "mysql://a:hunter2@host",
        "postgres:hunter2",
        "postgres://a:b@hunter2@host",
        "postgres://a:hunter2/database",
        "postgres://a:b@c?hunter2=1@host",
        "Host=db;Password=hunter2",
        "postgres://a:hunter2@host?sslmode=yes",
        "postgres://a:hunter2@host?sslmode=verify-ca",
    ] {
        let error = open(address, "billing").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{address}");
        assert!(!format!("{error:?}").contains("hunter2"), "{error}");
    }
}
