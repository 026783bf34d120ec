//! Tests of users and roles: the cases in which versions of etcd have failed, and each way to be known.

use crate::kit::*;
use futures::StreamExt;
use quorate::KeyRange;
use quorate::admin::Backup;
use quorate::auth::{AccessRole, Issuer, Permission as Right, Policy, User};
use quorate_etcd::client::GrpcClient;
use quorate_etcd::messages::request_op::Request;
use quorate_etcd::messages::watch_request::RequestUnion;
use quorate_etcd::messages::*;
use quorate_etcd::rustls::pki_types::PrivateKeyDer;
use quorate_etcd::rustls::server::WebPkiClientVerifier;
use quorate_etcd::rustls::{ClientConfig, RootCertStore, ServerConfig};
use quorate_test_kit::needs;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::Status;

const WATCH_DENIED: &str =
    "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// The user `app` may use the prefix `app/`, read the key `r` and write the key `w`.
fn policy() -> Policy {
    let role = AccessRole::new("app").allow(Right::read_write(KeyRange::prefix("app/")));
    let role = role.allow(Right::read("r")).allow(Right::write("w"));
    Policy::new().role(role).user(User::new("app").role("app"))
}

/// A protected server, and clients of `app` and `root` on one connection.
async fn protected() -> (Embedded, Etcd, Etcd) {
    let server = Embedded::start().await;
    server.protect(policy()).await;
    let etcd = server.client().await;
    let (app, root) = tokio::join!(etcd.log_in("app"), etcd.log_in("root"));
    (server, app, root)
}

fn put(key: &str) -> PutRequest {
    PutRequest { key: bytes(key), ..Default::default() }
}

fn txn_of(request: Request) -> TxnRequest {
    TxnRequest { failure: vec![operation(request)], ..Default::default() }
}

#[track_caller]
fn fails<T: std::fmt::Debug>(answer: Result<T, Status>, text: &str) {
    assert_eq!(answer.unwrap_err().message(), text);
}

#[tokio::test]
async fn nested_operations_previous_values_and_leases_need_their_rights() {
    let (_server, app, root) = protected().await;
    let lease = root.lease(600).await;
    root.put(PutRequest { lease, ..put("hidden") }).await.unwrap();
    for denied in
        [put("r"), PutRequest { prev_kv: true, ..put("w") }, PutRequest { lease, ..put("w") }]
    {
        fails(app.put(denied.clone()).await, DENIED);
        fails(
            app.txn(txn_of(Request::RequestTxn(txn_of(Request::RequestPut(denied))))).await,
            DENIED,
        );
    }
    fails(app.time_to_live(LeaseTimeToLiveRequest { id: lease, keys: true }).await, DENIED);
    app.time_to_live(LeaseTimeToLiveRequest { id: lease, keys: false }).await.unwrap();
    fails(app.alarm(AlarmRequest { action: 2, ..Default::default() }).await, DENIED);
    // The lock `app` has the prefix `app/`. A denied call leaves no lease.
    fails(app.lock(LockRequest { name: bytes("ap"), lease: 0 }).await, DENIED);
    assert_eq!(root.leases(LeaseLeasesRequest {}).await.unwrap().leases.len(), 1);
    app.lock(LockRequest { name: bytes("app"), lease: 0 }).await.unwrap();
    // The server replaces a comparison with a negative number by one of a range without keys.
    let operand = Some(compare::TargetUnion::Version(-1));
    let compare =
        vec![Compare { key: bytes("r"), result: 1, target_union: operand, ..Default::default() }];
    assert!(app.txn(TxnRequest { compare, ..Default::default() }).await.unwrap().succeeded);
}

#[tokio::test]
async fn a_denied_watch_and_a_revoked_right_end_only_their_own_watch() {
    let (server, app, root) = protected().await;
    let mut watches =
        app.watch(WatchCreateRequest { range_end: bytes([0]), ..watch_of("r") }).await;
    let denied = watches.next().await;
    assert_eq!(
        (denied.watch_id, denied.created, denied.canceled, &*denied.cancel_reason),
        (-1, true, true, WATCH_DENIED)
    );
    for key in ["r", "app/k"] {
        watches.send(RequestUnion::CreateRequest(watch_of(key)));
        assert!(!watches.next().await.canceled);
    }
    let auth = server.node.client().auth();
    auth.revoke("app", Right::read("r")).await.unwrap();
    root.set("r", "secret").await;
    let ended = watches.next().await;
    assert_eq!((ended.watch_id, ended.canceled, &*ended.cancel_reason), (0, true, WATCH_DENIED));
    // A change of the policy has not ended the token either.
    app.set("app/k", "v").await;
    assert_eq!(watches.next().await.events.len(), 1);
    auth.remove_user("app").await.unwrap();
    root.set("app/k", "secret").await;
    let ended = watches.next().await;
    assert!(ended.canceled && ended.events.is_empty() && ended.cancel_reason.ends_with(BAD_TOKEN));
}

#[tokio::test]
async fn switching_authentication_on_ends_anonymous_watches_and_leaves_the_probes_open() {
    let server = Embedded::start().await;
    let etcd = server.client().await;
    fails(
        etcd.authenticate(AuthenticateRequest::default()).await,
        "etcdserver: authentication is not enabled",
    );
    etcd.with_token("stale").set("k", "v").await;
    let mut watches = etcd.watch(watch_of("k")).await;
    assert!(!watches.next().await.canceled);
    server.protect(policy()).await;
    assert!(watches.next().await.cancel_reason.ends_with(NO_USER));
    for path in ["/health", "/livez", "/readyz", "/version", "/metrics"] {
        assert_eq!(http(server.port, &format!("GET {path}"), "").await.0, 200);
    }
    assert_eq!(http(server.port, "POST /v3/kv/txn\r\nAuthorization: stale\r\n", "").await.0, 401);
    server
        .node
        .client()
        .auth()
        .apply(policy().user(User::root()).anonymous_role("app"))
        .await
        .unwrap();
    etcd.set("app/k", "v").await;
    fails(etcd.put(put("k")).await, DENIED);
}

#[tokio::test]
async fn streams_outlive_their_token_and_a_new_password_ends_it() {
    let (server, app, _) = protected().await;
    let (own, id) = (server.node.client(), app.lease(600).await);
    let mut watches = app.watch(watch_of("r")).await;
    let (renewals, sent) = futures::channel::mpsc::unbounded();
    let renewed =
        app.0.stream::<LeaseKeepAliveResponse>("/etcdserverpb.Lease/LeaseKeepAlive", sent);
    let mut renewed = renewed.await.unwrap();
    assert!(watches.next().await.created);
    own.auth().set_token_idle(1).await.unwrap();
    // Each question counts as a use of the token.
    eventually("the token has ended", async || {
        tokio::time::sleep(Duration::from_secs(3)).await;
        app.put(put("w")).await.is_err_and(|it| it.message() == BAD_TOKEN)
    })
    .await;
    own.auth().set_token_idle(300).await.unwrap();
    own.put("r", "v").await.unwrap();
    assert_eq!(watches.next().await.events.len(), 1);
    watches.send(RequestUnion::CreateRequest(watch_of("app/k")));
    assert!(!watches.next().await.canceled);
    renewals.unbounded_send(LeaseKeepAliveRequest { id }).unwrap();
    assert_eq!(renewed.next().await.unwrap().unwrap().ttl, 600);

    let app = app.log_in("app").await;
    app.set("w", "v").await;
    own.auth().set_password("app", "another").await.unwrap();
    fails(app.put(put("w")).await, BAD_TOKEN);
}

fn base64url(bytes: impl AsRef<[u8]>) -> String {
    let digits = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let chunks = bytes.as_ref().chunks(3).flat_map(|chunk| {
        let bits = chunk.iter().zip([16, 8, 0]).map(|(byte, shift)| usize::from(*byte) << shift);
        let bits: usize = bits.sum();
        (0..=chunk.len()).map(move |at| char::from(digits[(bits >> (18 - 6 * at)) & 63]))
    });
    chunks.collect()
}

#[tokio::test]
async fn a_json_web_token_of_an_issuer_names_its_user() {
    let (server, key) =
        (Embedded::start().await, Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap());
    let keys =
        json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": base64url(key.public_key()) }] });
    let pod = User::new("pod").role("app").subject("issuer", "pod-1");
    server
        .protect(policy().issuer(Issuer::new("issuer", "quorate", keys.to_string())).user(pod))
        .await;
    let etcd = server.client().await;
    let until_time = |exp: u64| {
        let claims = json!({ "iss": "issuer", "aud": "quorate", "sub": "pod-1", "exp": exp });
        let signed =
            format!("{}.{}", base64url(r#"{"alg":"EdDSA"}"#), base64url(claims.to_string()));
        etcd.with_token(&format!("Bearer {signed}.{}", base64url(key.sign(signed.as_bytes()))))
    };
    until_time(9_000_000_000).set("w", "v").await;
    fails(until_time(9_000_000_000).put(put("r")).await, DENIED);
    fails(until_time(1).put(put("w")).await, BAD_TOKEN);
}

#[expect(deprecated, reason = "an application may leave the provider to the features of rustls")]
#[tokio::test]
async fn grpc_and_json_act_under_the_clients_certificate_and_never_under_the_servers() {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let identity = |name: &str| {
        let (mut params, key) = (
            CertificateParams::new(["127.0.0.1".to_owned()]).unwrap(),
            KeyPair::generate().unwrap(),
        );
        params.distinguished_name.push(DnType::CommonName, name);
        let chain = vec![params.signed_by(&key, &authority).unwrap().der().clone()];
        (chain, PrivateKeyDer::try_from(key.serialize_der()).unwrap())
    };
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder(roots.clone().into()).allow_unauthenticated();
    let config = ServerConfig::builder().with_client_cert_verifier(verifier.build().unwrap());
    let (chain, key) = identity("root");
    let config = config.with_single_cert(chain, key).unwrap();
    let (server, _, _) = protected().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, node) = (listener.local_addr().unwrap(), server.node.clone());
    tokio::spawn(
        async move { quorate_etcd::Server::new(&node).tls(listener, config).serve().await },
    );
    let connect = async |name: Option<&str>| {
        let config = ClientConfig::builder().with_root_certificates(roots.clone());
        let config = match name.map(identity) {
            Some((chain, key)) => config.with_client_auth_cert(chain, key).unwrap(),
            None => config.with_no_client_auth(),
        };
        let stream = TcpStream::connect(address).await.unwrap();
        tokio_rustls::TlsConnector::from(Arc::new(config))
            .connect(address.ip().into(), stream)
            .await
            .unwrap()
    };
    let grpc = async |name| {
        Etcd(
            GrpcClient::new(connect(name).await, "https://127.0.0.1".parse().unwrap())
                .await
                .unwrap(),
        )
    };
    for (name, key, error) in [
        (Some("app"), "w", None),
        (Some("app"), "r", Some(DENIED)),
        (Some("stranger"), "w", Some(DENIED)),
        (None, "w", Some(NO_USER)),
    ] {
        let answer = grpc(name).await.put(put(key)).await;
        assert_eq!(answer.as_ref().err().map(Status::message), error);
        let (mut stream, mut answer) = (connect(name).await, String::new());
        let body = json!({ "key": base64url(key) + "==" }).to_string();
        let request =
            format!("POST /v3/kv/put HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains(error.unwrap_or("200 OK")), "{answer}");
    }
    // A token counts instead of the certificate, even a bad one.
    let root = grpc(Some("root")).await;
    fails(root.log_in("app").await.put(put("r")).await, DENIED);
    fails(root.with_token("stale").put(put("r")).await, BAD_TOKEN);
    root.set("r", "v").await;
}

/// Adds `root` and `app`, which may use the prefix `app/`, and switches authentication on.
async fn protect_with_etcdctl(url: &str) {
    for command in [
        &["user", "add", "root:root's secret"][..],
        &["user", "add", "app:app's secret"],
        &["user", "grant-role", "root", "root"],
        &["role", "add", "app"],
        &["role", "grant-permission", "app", "readwrite", "app/", "--prefix"],
        &["user", "grant-role", "app", "app"],
        &["put", "app/k", "v"],
        &["auth", "enable"],
    ] {
        succeeded(etcdctl(url, command).await);
    }
}

#[needs(etcdctl)]
#[tokio::test]
async fn a_token_works_after_a_restart_and_no_secret_is_logged_or_stored() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), (free_port(), free_port()));
    let flags = [
        "--log-level=debug",
        "--auth-token-ttl=777",
        "--auth-token=jwt,sign-method=RS256",
        "--bcrypt-cost=4",
    ]
    .map(str::to_owned);
    let mut member = Process::start(PROGRAM, dir.path(), "a", ports, &flags);
    member.ready().await;
    let native = quorate::Client::builder()
        .endpoints([format!("127.0.0.1:{}", ports.1)])
        .connect()
        .await
        .unwrap();
    eventually("the flag is in force", async || {
        native.auth().policy().await.unwrap().token_idle_seconds == 777
    })
    .await;
    protect_with_etcdctl(&member.url()).await;
    let etcd = Etcd::connect(member.port).await;
    let login = AuthenticateRequest { name: "app".into(), password: "app's secret".into() };
    let answer = etcd.authenticate(login.clone()).await.unwrap();
    let mut seen = format!("{login:?} {answer:?} {:?}", etcd.with_token(&answer.token).0);
    for body in [r#"{"name": "app", "password": "a wrong secret"}"#, r#"{"password": 4711471147}"#]
    {
        let (status, text) = http(member.port, "POST /v3/auth/authenticate", body).await;
        assert_eq!(status, 400);
        seen += &text;
    }
    member.terminate();
    member.ended().await;
    let log = member.log();
    assert!(log.contains("signs no JSON Web Tokens") && log.contains("Argon2id"), "{log}");
    seen += &log;
    let mut grep = std::process::Command::new("grep");
    grep.args(["-rF", "-e", "'s secret", "-e", &answer.token]).arg(dir.path().join("a.etcd"));
    assert_eq!(grep.status().unwrap().code(), Some(1));
    for secret in ["'s secret", "wrong secret", "4711471147", &answer.token] {
        assert!(!seen.contains(secret), "{secret} in {seen}");
    }

    let member = Process::start(PROGRAM, dir.path(), "a", ports, &[]);
    member.ready().await;
    let app = Etcd::connect(member.port).await.with_token(&answer.token);
    app.set("app/k", "v").await;
    fails(app.put(put("k")).await, DENIED);
}

#[needs(etcd, etcdctl)]
#[tokio::test]
async fn the_copy_of_a_protected_etcd_is_protected_and_has_its_users_and_roles() {
    let dir = tempfile::tempdir().unwrap();
    let source = Process::etcd(dir.path()).await;
    protect_with_etcdctl(&source.url()).await;
    std::fs::write(dir.path().join("password"), "\u{feff}root's secret\r\n").unwrap();
    let copy = async |flags: &[&str]| {
        let mut command = tokio::process::Command::new(PROGRAM);
        command.current_dir(dir.path()).env("ETCDCTL_PASSWORD", "app's secret");
        command
            .args(["copy", "--from", &source.url(), "--to", "copy"])
            .args(flags)
            .output()
            .await
            .unwrap()
    };
    for (flags, text) in [
        (&[][..], "Name a user with the role root"),
        (&["--user=app"], "Name a user with the role root"),
        (&["--user=root"], "refuses the user \"root\" or its password"),
        (&["--user=root:root's secret"], "--user takes only the name"),
    ] {
        let error = String::from_utf8(copy(flags).await.stderr).unwrap();
        assert!(error.contains(text) && !error.contains("secret"), "{error}");
    }
    let said = succeeded(copy(&["--user=root", "--password-file=password"]).await);
    assert!(
        said.contains("Authentication is on") && said.contains("have none: \"app\"."),
        "{said}"
    );

    Backup::restore(dir.path().join("copy"), dir.path().join("new.etcd")).await.unwrap();
    let new = Process::alone(PROGRAM, dir.path(), "new").await;
    let etcd = Etcd::connect(new.port).await;
    fails(etcd.put(put("app/k")).await, NO_USER);
    let password =
        AuthUserChangePasswordRequest { name: "app".into(), password: "app's secret".into() };
    etcd.log_in("root").await.set_password(password).await.unwrap();
    let app = etcd.log_in("app").await;
    assert_eq!(app.list("app/").await.len(), 1);
    fails(app.put(put("k")).await, DENIED);
}
