//! If the database has few free connections, replicas retry rarely, and leave connections for the
//! application and the leader. A refused login is no outage.

use crate::{create, read};
use quorate::anchor::Anchor;
use quorate::anchor::AnchorSlot::{Backup, Record};
use quorate_anchors::open;
use quorate_test_kit::{ChildProcess, Postgres, eventually, free_port, needs, until};
use std::io::ErrorKind;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Instant;

const BACKENDS: &str = "FROM pg_stat_activity WHERE usename = 'shop'";

async fn server_with_user() -> Postgres {
    let server = Postgres::new().await;
    server.execute("CREATE USER shop");
    server.execute("CREATE DATABASE shop OWNER shop");
    server
}

fn anchor_of(server: &Postgres) -> Arc<dyn Anchor> {
    open(&server.url().replace("postgres@", "shop@"), "billing").unwrap()
}

async fn await_backends(server: &Postgres, count: usize) {
    let has_count = || server.value(&format!("SELECT count(*) {BACKENDS}")) == count.to_string();
    until(&format!("the user has {count} backends"), has_count).await;
}

#[needs(postgres)]
#[tokio::test]
async fn after_refused_connections_only_the_renewals_of_the_leader_go_on_at_once() {
    let mut server = server_with_user().await;
    let leader = anchor_of(&server);
    let follower = anchor_of(&server);
    assert!(leader.swap(Record, None, b"record".into()).await.unwrap().is_written());
    server.execute("ALTER USER shop CONNECTION LIMIT 0");
    server.execute(&format!("SELECT pg_terminate_backend(pid) {BACKENDS}"));
    await_backends(&server, 0).await;
    // This call may still find its closed connection.
    leader.read(Record).await.unwrap_err();
    let log = server.dir().join("log");
    let attempts = || std::fs::read_to_string(&log).unwrap().matches("too many conn").count();

    for (anchor, slot) in [(&follower, Record), (&leader, Backup)] {
        let before = attempts();
        let began = Instant::now();
        for _ in 0..50 {
            let error = anchor.read(slot).await.unwrap_err();
            assert!(error.to_string().contains("no free connection"), "{error}");
        }
        let allowed = 2 + began.elapsed().as_secs() as usize / 2;
        assert!(attempts() - before <= allowed, "{} attempts", attempts() - before);
    }
    let before = attempts();
    for _ in 0..5 {
        leader.read(Record).await.unwrap_err();
    }
    assert_eq!(attempts() - before, 5);

    server.execute("ALTER USER shop CONNECTION LIMIT -1");
    leader.read(Record).await.unwrap();
    eventually("the follower connects again", async || follower.read(Record).await).await;
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_restart_of_the_database_causes_no_pause() {
    let mut server = server_with_user().await;
    let follower = anchor_of(&server);
    server.stop().await;
    for _ in 0..5 {
        assert_eq!(follower.read(Record).await.unwrap_err().kind(), ErrorKind::Other);
    }
    server.start().await;
    follower.read(Record).await.unwrap();
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn only_a_replica_that_writes_keeps_one_of_the_last_connections() {
    let mut server = server_with_user().await;
    for (limit, undo) in [
        ("ALTER USER shop CONNECTION LIMIT 5", "ALTER USER shop CONNECTION LIMIT -1"),
        ("ALTER DATABASE shop CONNECTION LIMIT 5", "ALTER DATABASE shop CONNECTION LIMIT -1"),
        ("ALTER SYSTEM SET max_connections = 8", "ALTER SYSTEM RESET max_connections"),
    ] {
        server.execute(limit);
        server.stop().await;
        server.start().await;
        let anchors = [(); 8].map(|()| anchor_of(&server));
        // A backend that is ending also counts, so a replica may close a connection needlessly.
        for (index, anchor) in anchors.iter().enumerate() {
            let reads = async || {
                let count = server.value(&format!("SELECT count(*) {BACKENDS}"));
                anchor.read(Record).await.is_ok() && count == (index + 1).min(3).to_string()
            };
            eventually("the first three replicas keep a connection", reads).await;
        }
        let old = anchors[0].read(Record).await.unwrap().map(|record| record.version);
        let swap = async || anchors[7].swap(Record, old.clone(), b"record".into()).await;
        assert!(eventually("the last replica writes", swap).await.is_written());
        await_backends(&server, 4).await;
        server.execute(undo);
    }
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_server_without_random_uuids_is_refused_with_the_oldest_version() {
    let mut server = Postgres::new().await;
    server.execute("ALTER FUNCTION gen_random_uuid RENAME TO missing_in_12");
    let error = create(&server.url(), "record").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains("PostgreSQL 13"), "{error}");
    server.stop().await;
}

#[needs(postgres, pgbouncer)]
#[tokio::test]
async fn a_login_that_a_pooler_refuses_is_a_denial_and_its_stopped_database_is_an_outage() {
    let mut server = server_with_user().await;
    let port = free_port();
    let settings = format!(
        "[databases]\nshop = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_port = {port}\n\
         listen_addr = 127.0.0.1\nunix_socket_dir =\nauth_type = scram-sha-256\n\
         auth_file = users\nquery_wait_timeout = 1\n",
        server.port()
    );
    std::fs::write(server.dir().join("pooler.ini"), settings).unwrap();
    std::fs::write(server.dir().join("users"), "\"shop\" \"right\"\n").unwrap();
    let log = server.dir().join("pooler.log");
    let _pooler = ChildProcess::with_log(server.pgbouncer().arg("pooler.ini"), &log);
    let url = |login, database| format!("postgres://{login}@127.0.0.1:{port}/{database}");
    eventually("the pooler answers", async || read(&url("shop:right", "shop")).await).await;
    for login in ["shop:wrong", "unknown:right"] {
        let error = read(&url(login, "shop")).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error:?}");
        assert!(error.to_string().contains("PGPASSWORD"), "{error}");
    }
    let error = read(&url("shop:right", "mistyped")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error:?}");
    server.stop().await;
    assert_eq!(read(&url("shop:right", "shop")).await.unwrap_err().kind(), ErrorKind::Other);
}

#[cfg(target_os = "linux")]
#[needs(network_namespaces)]
#[test]
fn a_server_beyond_loopback_needs_tls_unless_a_mode_is_set() {
    let script = r#"ip link set lo up && ip address add 192.0.2.1 dev lo &&
        SERVER=192.0.2.1 "$0" --ignored in_a_namesp"#;
    let mut command = std::process::Command::new("unshare");
    command.args(["--user", "--map-root-user", "--net", "sh", "-c", script]);
    let ran =
        command.arg(std::env::current_exe().unwrap()).env_remove("PGSSLMODE").output().unwrap();
    assert!(String::from_utf8_lossy(&ran.stdout).contains("1 passed"), "{ran:?}");
}

#[tokio::test]
#[ignore = "another test runs it, with an address of its own"]
async fn logs_in_without_tls_in_a_namespace() {
    let Ok(remote) = std::env::var("SERVER") else { return };
    let listener = TcpListener::bind("0.0.0.0:5432").await.unwrap();
    // The server has no TLS, and ends each connection after the first message in plain text.
    let logs_in = async |address: String| {
        let serve = async {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut message = [0; 500];
            if client.read(&mut message).await.unwrap() == 8 {
                client.write_all(b"N").await.unwrap();
                return client.read(&mut message).await.is_ok_and(|length| length > 8);
            }
            true
        };
        let (has_logged_in, outcome) = tokio::join!(serve, read(&address));
        (has_logged_in, outcome.unwrap_err())
    };
    let (has_logged_in, error) = logs_in(format!("postgres://shop@{remote}/shop")).await;
    assert_eq!((has_logged_in, error.kind()), (false, ErrorKind::InvalidInput));
    assert!(error.to_string().contains("sslmode=disable"), "{error}");
    for mode in ["disable", "prefer"] {
        assert!(logs_in(format!("postgres://shop@{remote}/shop?sslmode={mode}")).await.0, "{mode}");
    }
    assert!(logs_in("postgres://shop@127.0.0.1/shop".to_owned()).await.0);
}
