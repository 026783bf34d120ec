//! A server whose certificate is not checked gets the password only through SCRAM.

use crate::read;
use quorate_test_kit::{Postgres, needs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread;

const MAKE_CERTIFICATE: &str = "openssl req -x509 -nodes -newkey ec -pkeyopt group:P-256 \
    -subj /CN=server -addext subjectAltName=IP:127.0.0.1 -keyout server.key -out server.crt";
/// The bodies of the server's requests for authentication.
const CLEAR: &[u8] = b"\0\0\0\x03";
const MD5: &[u8] = b"\0\0\0\x05salt";
const SCRAM: &[u8] = b"\0\0\0\x0aSCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0";

fn tls_of(dir: &Path) -> Arc<ServerConfig> {
    let certificate = CertificateDer::from_pem_file(dir.join("server.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(dir.join("server.key")).unwrap();
    let tls = ServerConfig::builder_with_provider(quorate::Tls::crypto_provider().into());
    let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    Arc::new(tls.with_single_cert(vec![certificate], key).unwrap())
}

fn read_body(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
    stream.read_exact(&mut body).map(|()| body)
}

/// Answers the startup message with `request`, and returns the client's answer to that.
fn ask(mut stream: impl Read + Write, request: &[u8]) -> io::Result<Vec<u8>> {
    read_body(&mut stream)?;
    stream.write_all(&[&b"R"[..], &(request.len() as u32 + 4).to_be_bytes(), request].concat())?;
    stream.flush()?;
    stream.read_exact(&mut [0])?;
    read_body(&mut stream)
}

/// What a stand-in for a server gets for its `request`, and the error of the client.
async fn answer_to(
    request: &'static [u8],
    tls: Option<Arc<ServerConfig>>,
    parameters: &str,
) -> (String, io::Error) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url =
        format!("postgres://shop:hunter2@{}/shop?{parameters}", listener.local_addr().unwrap());
    let server = thread::spawn(move || {
        let (mut socket, _) = listener.accept()?;
        read_body(&mut socket)?;
        socket.write_all(if tls.is_some() { b"S" } else { b"N" })?;
        match tls {
            Some(tls) => {
                ask(StreamOwned::new(ServerConnection::new(tls).unwrap(), socket), request)
            }
            None => ask(socket, request),
        }
    });
    let error = read(&url).await.unwrap_err();
    let join = tokio::task::spawn_blocking(move || server.join().unwrap().unwrap_or_default());
    (String::from_utf8_lossy(&join.await.unwrap()).into_owned(), error)
}

#[needs(openssl)]
#[tokio::test]
async fn only_a_verified_server_or_a_chosen_mode_gets_the_password_in_clear_or_as_md5() {
    let dir = tempfile::tempdir().unwrap();
    let made = Command::new("sh").args(["-c", MAKE_CERTIFICATE]).current_dir(&dir).output();
    assert!(made.unwrap().status.success());
    let tls = || Some(tls_of(dir.path()));
    let verified = format!("ssl=true&sslrootcert={}/server.crt", dir.path().display());
    for (request, expected) in [(CLEAR, "hunter2"), (MD5, "md5")] {
        // `ssl=true` requires TLS, as the default does for a server on another host.
        for (tls, parameters) in [(None, ""), (tls(), ""), (tls(), "ssl=true")] {
            let (answer, error) = answer_to(request, tls, parameters).await;
            assert_eq!((&*answer, error.kind()), ("", ErrorKind::InvalidInput), "{error}");
            assert!(error.to_string().contains("sslmode=verify-full"), "{error}");
        }
        for (tls, parameters) in
            [(None, "sslmode=prefer"), (tls(), "sslmode=require"), (tls(), &*verified)]
        {
            let (answer, error) = answer_to(request, tls, parameters).await;
            assert!(answer.starts_with(expected), "{parameters}: {error}");
        }
    }
    for parameters in ["", "ssl=true"] {
        let (answer, _) = answer_to(SCRAM, tls(), parameters).await;
        assert!(answer.contains("-PLUS") && answer.contains("p=tls-server-end-point"), "{answer}");
    }
}

#[needs(postgres, openssl)]
#[tokio::test]
async fn an_address_without_a_mode_logs_in_with_scram_and_where_no_password_is_asked() {
    let mut server = Postgres::new().await;
    server.execute("CREATE USER shop PASSWORD 'hunter2'; CREATE USER old PASSWORD 'hunter2'");
    let port = server.port();
    let url = |user, rest| format!("postgres://{user}:hunter2@127.0.0.1:{port}/postgres?{rest}");
    for (ssl, parameters) in [("off", "target_session_attrs=read-write"), ("on", "ssl=true")] {
        server.execute(&format!("ALTER SYSTEM SET ssl = {ssl}"));
        server.stop().await;
        let rules = "'postgres all trust' 'shop all scram-sha-256' 'old all password'";
        let script =
            format!("cd data; {MAKE_CERTIFICATE}; printf 'host all %s\\n' {rules} > pg_hba.conf");
        assert!(server.as_owner("sh").args(["-ec", &script]).output().unwrap().status.success());
        server.start().await;
        for parameters in ["", parameters] {
            read(&url("shop", parameters)).await.unwrap();
            read(&url("postgres", parameters)).await.unwrap();
            let error = read(&url("old", parameters)).await.unwrap_err();
            assert!(error.to_string().contains("in clear"), "{error}");
        }
        read(&url("old", "sslmode=prefer")).await.unwrap();
    }
    server.execute("ALTER USER shop SET default_transaction_read_only = on");
    let error = read(&url("shop", "target_session_attrs=read-write")).await.unwrap_err();
    assert!(error.to_string().contains("does not allow writes"), "{error}");
    server.stop().await;
}
