//! The addresses, variables and certificates that services already have.

use crate::{create, read};
use quorate::anchor::AnchorSlot::Record;
use quorate_anchors::open;
use quorate_test_kit::{PATIENCE, Postgres, needs};
use std::process::Command;

/// Each case has variables, an address, and a part of the outcome. `DIR` and `PORT` are replaced.
fn try_all(server: &Postgres, cases: &[(&str, &str, &str)]) {
    let fill = |text: &str| {
        let text = text.replace("URL", "postgres://shop:hunter2@localhost:PORT/postgres");
        text.replace("PORT", &server.port().to_string())
            .replace("DIR", server.dir().to_str().unwrap())
    };
    for (variables, address, expected) in cases {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--nocapture", "reads_in_a_process_of_its_own"]);
        command.env_clear().env("HOME", server.dir()).env("ADDRESS", fill(address));
        command.envs(
            variables.split(' ').filter_map(|it| it.split_once('=')).map(|it| (it.0, fill(it.1))),
        );
        let said =
            String::from_utf8(command.current_dir(server.dir()).output().unwrap().stdout).unwrap();
        assert!(
            said.contains(expected) && !said.contains("hunter2"),
            "{variables} {address}: {said}"
        );
    }
}

#[tokio::test]
#[ignore = "`try_all` runs it with other variables"]
async fn reads_in_a_process_of_its_own() {
    let Ok(address) = std::env::var("ADDRESS") else { return };
    tracing_subscriber::fmt().with_ansi(false).init();
    match read(&address).await {
        Ok(Some(_)) => println!("found"),
        other => println!("{}", format!("{other:?}").replace("found", "there")),
    }
}

async fn restart_after(server: &mut Postgres, script: &str) {
    server.stop().await;
    let made = server.as_owner("sh").args(["-ec", script]).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    server.start().await;
}

async fn server_with_passwords() -> Postgres {
    let mut server = Postgres::new().await;
    create(&server.url(), "record").await.unwrap();
    for user in ["shop", "shop@server", "plain", "localhost"] {
        server.execute(&format!("CREATE USER \"{user}\" SUPERUSER PASSWORD 'hunter2'"));
    }
    let script = "printf '%s\\n' 'host all postgres all trust' 'hostssl all plain all reject' \
        'hostssl all localhost all cert' 'host all all all md5' > data/pg_hba.conf";
    restart_after(&mut server, script).await;
    server
}

#[needs(postgres)]
#[tokio::test]
async fn each_form_connects_or_is_refused_by_name() {
    let mut server = server_with_passwords().await;
    let lines = "other:*:*:*:wrong\r\nlocalhost:*:postgres:shop:hunter\\2\r\n";
    std::fs::write(server.dir().join("lines"), lines).unwrap();
    let bare = "postgres://shop@localhost:PORT/postgres";
    let by_query = "postgres://localhost/postgres?port=PORT&user=shop@server&password=hunter2";
    try_all(
        &server,
        &[
            ("", "URL?schema=quorate&sslrootcert=&target_session_attrs=primary", "found"),
            (
                "",
                "URL?pgbouncer=true&statement-cache-capacity=0",
                "pgbouncer, statement-cache-capacity\"\nfound",
            ),
            ("", "URL?gssencmode=disable&keepalives_count=3&client_encoding=UTF8", "found"),
            ("", by_query, "found"),
            ("", &format!("jdbc:{by_query}&hunter2=1"), "after the password"),
            ("", "postgresql+psycopg://postgres@:PORT?hostaddr=127.0.0.1", "found"),
            (
                "",
                "host=localhost port = PORT dbname=postgres user=shop password='hunter\\2'",
                "found",
            ),
            ("", "URL?ssl=true", "does not support TLS"),
            ("", "URL?ssl-mode=require", "does not support TLS"),
            ("", "URL?slmode=verify-full", "slmode is not supported"),
            ("", "URL?gssencmode=require", "gssencmode is not supported"),
            ("", "URL?connect_timeout=soon", "connect_timeout has a wrong value"),
            ("", bare, "PGPASSWORD"),
            ("PGPASSWORD=hunter2", bare, "found"),
            ("PGPASSFILE=DIR/lines", bare, "found"),
            ("PGSSLMODE=require", "URL", "PGSSLMODE"),
            ("PGSSLMODE=require PGPASSWORD=wrong", "URL?sslmode=disable", "found"),
            ("PGSSLMODE=disable", "URL?sslrootcert=system", "InvalidInput"),
            ("PGREQUIRESSL=1 PGSSLCERT=none PGSSLROOTCERT=none", "URL?sslmode=prefer", "found"),
            ("", "URL?user=shop;password=hunter2", "malformed"),
            ("PGSSLCRL=list", "URL", "PGSSLCRL is not supported"),
            ("PGHOST=localhost PGPORT=PORT PGUSER=postgres", "postgres://", "found"),
            ("PGDATABASE=template1", "postgres://postgres@localhost:PORT", "PGDATABASE\"\nfound"),
        ],
    );
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn each_connection_reads_the_password_from_its_file() {
    let mut server = server_with_passwords().await;
    let file = server.dir().join("password");
    std::fs::write(&file, "old").unwrap();
    let url = format!("{}/postgres?user=shop&password_file={}", server.url(), file.display());
    let anchor = open(&url, "billing").unwrap();
    anchor.read(Record).await.unwrap_err();
    std::fs::write(&file, b"hunter\xb2").unwrap();
    let error = anchor.read(Record).await.unwrap_err().to_string();
    assert!(error.contains("password_file") && error.contains("save it as UTF-8"), "{error}");
    let utf16 = "\u{feff}hunter2\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    std::fs::write(&file, Vec::from_iter(utf16)).unwrap();
    anchor.read(Record).await.unwrap().unwrap();
    server.stop().await;
}

#[needs(postgres, openssl)]
#[tokio::test]
async fn the_certificates_of_the_postgresql_manual_work() {
    let mut server = server_with_passwords().await;
    let script = "new='openssl req -nodes -newkey ec -pkeyopt group:P-256'
        $new -x509 -subj /CN=ca -keyout ca.key -out ca.pem
        $new -subj /CN=localhost -keyout data/server.key -out request
        sign='openssl x509 -req -in request -CA ca.pem -CAkey ca.key'
        $sign -out first.pem
        echo basicConstraints=CA:FALSE > fields; $sign -extfile fields -out common.pem
        echo subjectAltName=DNS:other > fields; $sign -extfile fields -out other.pem
        openssl req -x509 -key data/server.key -subj /CN=localhost -out self.pem
        cp ca.pem data; cp common.pem data/server.crt
        printf \"ssl=on\\nssl_ca_file='ca.pem'\\n\" >> data/postgresql.conf";
    restart_after(&mut server, script).await;
    let full = "URL?sslmode=verify-full&sslrootcert=ca.pem";
    try_all(
        &server,
        &[
            ("", full, "found"),
            (
                "",
                "postgres://postgres@127.0.0.1:PORT?sslmode=verify-full&sslrootcert=ca.pem",
                "write the host",
            ),
            (
                "",
                "URL?user=localhost&sslcert=first.pem&sslkey=data/server.key&password=none",
                "found",
            ),
            ("", "URL?user=plain", "found"),
            ("", "URL?user=plain&sslrootcert=ca.pem", "pg_hba.conf"),
            ("PGSSLMODE=verify-full PGSSLROOTCERT=self.pem", "URL", "set sslrootcert"),
        ],
    );
    restart_after(&mut server, "cp other.pem data/server.crt").await;
    try_all(&server, &[("", full, "write the host")]);
    for (file, version) in [("first.pem", 2), ("first.pem", 3), ("self.pem", 3)] {
        server.execute(&format!("ALTER SYSTEM SET ssl_max_protocol_version = 'TLSv1.{version}'"));
        restart_after(&mut server, &format!("cp {file} data/server.crt")).await;
        try_all(
            &server,
            &[
                ("", "URL?sslmode=require&channel_binding=require", "found"),
                ("", &full.replace("ca.pem", file), "found"),
                ("", &full.replace("ca.pem", "other.pem"), "InvalidInput"),
            ],
        );
    }
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn the_primary_is_found_behind_a_silent_host_and_a_standby() {
    let (mut primary, mut standby) = tokio::join!(Postgres::new(), Postgres::new());
    restart_after(&mut standby, "touch data/standby.signal").await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let ports = [silent.local_addr().unwrap().port(), standby.port(), primary.port()];
    let url =
        format!("postgres://postgres@{}", ports.map(|it| format!("127.0.0.1:{it}")).join(","));
    assert!(tokio::time::timeout(PATIENCE, create(&url, "record")).await.unwrap().unwrap());
    read(&primary.url()).await.unwrap().unwrap();
    assert!(read(&standby.url()).await.unwrap_err().to_string().contains("standby"));
    tokio::join!(primary.stop(), standby.stop());
}
