//! The adapter in a pod, against stand-ins for the API server.
//!
//! Each test runs again in a mount namespace of its own, where it writes a pod's files.

#![cfg(target_os = "linux")]

use quorate::admin::StoredGroup;
use quorate::anchor::Anchor;
use quorate::anchor::AnchorSlot::{Backup, Record};
use quorate::anchor::SwapOutcome;
use quorate::{Autopilot, Node, Replica};
use quorate_test_kit::{SECRET, eventually, free_address, free_port, needs};
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

const MAKE_POD: &str = "mount -t tmpfs none /var/run
    account=/var/run/secrets/kubernetes.io/serviceaccount
    mkdir -p $account; cd $account; echo shop > namespace; echo word > token
    new='openssl req -x509 -nodes -newkey ec -pkeyopt group:P-256'
    $new -subj /CN=ca -keyout ca.key -out ca.crt
    $new -subj /CN=api -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
    exec \"$0\" --exact \"$1\" --nocapture";
const KUBECONFIG: &str = "/var/run/kubeconfig";
const THROTTLED: &str = "429 Too Many Requests\r\nRetry-After: 60";

/// In a pod, returns its API server. Otherwise runs the calling test in a pod, and returns `None`.
fn enter_pod() -> Option<ApiServer> {
    if std::env::var_os("IS_IN_POD").is_some() {
        let port = std::env::var("KUBERNETES_SERVICE_PORT").unwrap();
        return Some(ApiServer::new(port.parse().unwrap()));
    }
    let port = free_port().to_string();
    let mut pod = Command::new("unshare");
    pod.args(["--map-root-user", "--mount", "sh", "-ec", MAKE_POD]);
    pod.arg(std::env::current_exe().unwrap()).arg(std::thread::current().name().unwrap());
    pod.env("IS_IN_POD", "true").env("HOME", "/var/run/home");
    match std::thread::current().name().unwrap().contains("home_directory") {
        true => pod.env_remove("KUBECONFIG"),
        false => pod.env("KUBECONFIG", format!("/var/run/missing:{KUBECONFIG}")),
    };
    pod.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").env("KUBERNETES_SERVICE_PORT", port);
    let ended = pod.output().unwrap();
    let said = String::from_utf8_lossy(&ended.stdout) + String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && said.contains("1 passed"), "{said}");
    None
}

fn anchor() -> Arc<dyn Anchor> {
    quorate_anchors::open("kubernetes:shop/billing", "billing").unwrap()
}

fn record(nonce: u64) -> String {
    json!({ "record": { "nonce": nonce, "phase": "serving", "permit_ms": 30_000 } }).to_string()
}

#[derive(Clone, Default)]
struct ApiServer(Arc<Mutex<Script>>);

#[derive(Default)]
struct Script {
    /// The status and the headers of the next answers. All later requests get a Lease.
    refusals: VecDeque<&'static str>,
    requests: usize,
    /// If set, the server keeps these objects by their paths, and ignores the other fields.
    objects: Option<BTreeMap<String, Value>>,
}

/// Reads, creates or updates an object as the API server does. `version` is new.
fn serve(
    objects: &mut BTreeMap<String, Value>,
    request: &str,
    body: &[u8],
    version: usize,
) -> (&'static str, Value) {
    let [method, target, _] = Vec::from_iter(request.split(' '))[..] else { panic!("{request}") };
    let missing = ("404 NotFound", json!({ "reason": "NotFound" }));
    if method == "GET" {
        return objects.get(target).map_or(missing, |object| ("200 OK", object.clone()));
    }
    let mut object: Value = serde_json::from_slice(body).unwrap();
    let metadata = &mut object["metadata"];
    let path = match method {
        "POST" => format!("{target}/{}", metadata["name"].as_str().unwrap()),
        _ => target.to_owned(),
    };
    let old = objects.get(&path).map_or(&Value::Null, |old| &old["metadata"]["resourceVersion"]);
    if *old != metadata["resourceVersion"] {
        return ("409 Conflict", json!({ "reason": "Conflict" }));
    }
    metadata["uid"] = "a".into();
    metadata["resourceVersion"] = version.to_string().into();
    if !target.contains("dryRun") {
        objects.insert(path, object.clone());
    }
    ("200 OK", object)
}

impl ApiServer {
    fn new(port: u16) -> Self {
        let certificate = CertificateDer::from_pem_file("server.crt").unwrap();
        let key = PrivateKeyDer::from_pem_file("server.key").unwrap();
        let tls = ServerConfig::builder_with_provider(quorate::Tls::crypto_provider().into());
        let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let tls = Arc::new(tls.with_single_cert(vec![certificate], key).unwrap());
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let server = Self::default();
        let shared = server.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let connection = ServerConnection::new(Arc::clone(&tls)).unwrap();
                _ = shared.answer(StreamOwned::new(connection, client));
            }
        });
        server
    }

    fn answer(&self, stream: StreamOwned<ServerConnection, TcpStream>) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let mut request = String::new();
        stream.read_line(&mut request)?;
        let mut length = 0;
        for line in stream.by_ref().lines() {
            match line?.split_once(' ') {
                Some(("content-length:", number)) => length = number.parse().unwrap(),
                Some(_) => {}
                None => break,
            }
        }
        let mut content = vec![0; length];
        stream.read_exact(&mut content)?;
        let mut script = self.0.lock().unwrap();
        script.requests += 1;
        let version = script.requests;
        if let Some(objects) = &mut script.objects {
            let (head, body) = serve(objects, &request, &content, version);
            return respond(stream.get_mut(), head, &body.to_string());
        }
        let head = script.refusals.pop_front().unwrap_or("200 OK");
        let annotations = json!({ "quorate-record": record(1) });
        let metadata = json!({ "uid": "a", "resourceVersion": "1", "annotations": annotations });
        let body = match &head[..3] {
            "200" => json!({ "metadata": metadata }).to_string(),
            "429" => "Too many requests, please try again later.".to_owned(),
            "403" => json!({ "message": r#"User "billing" cannot patch"# }).to_string(),
            _ => json!({ "reason": &head[4..], "message": head }).to_string(),
        };
        respond(stream.get_mut(), head, &body)
    }

    /// Copies the objects of one `kind` from the namespace `shop`, as a backup tool does.
    fn copy(&self, kind: &str, namespace: &str) {
        let mut script = self.0.lock().unwrap();
        let objects = script.objects.as_mut().unwrap();
        let (path, object) =
            objects.iter().find(|(path, _)| path.contains(&format!("/shop/{kind}/"))).unwrap();
        objects.insert(path.replace("/shop/", &format!("/{namespace}/")), object.clone());
    }

    fn refuse(&self, head: &'static str, times: usize) {
        self.0.lock().unwrap().refusals = vec![head; times].into();
    }

    fn take_requests(&self) -> usize {
        std::mem::take(&mut self.0.lock().unwrap().requests)
    }
}

fn respond(stream: &mut impl Write, head: &str, body: &str) -> io::Result<()> {
    let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("HTTP/1.1 {head}\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    stream.flush()
}

/// The steps of "Restore a namespace" in `docs/stores.md`, with the calls that the commands make.
#[needs(mount_namespaces, openssl)]
#[tokio::test]
async fn a_restored_namespace_whose_secret_is_older_than_its_lease_starts_after_accept_loss() {
    let Some(server) = enter_pod() else { return };
    server.0.lock().unwrap().objects = Some(BTreeMap::new());
    let dir = tempfile::tempdir().unwrap();
    let permit = Duration::from_secs(6);
    let anchor_in = |namespace: &str| {
        quorate_anchors::open(&format!("kubernetes:{namespace}/billing"), "billing").unwrap()
    };
    let start = async |namespace: &str, pod: &str| {
        let autopilot = Autopilot::anchor(anchor_in(namespace)).permit(permit).anchor_key(SECRET);
        let node = Node::builder(dir.path().join(pod)).listen(&*free_address());
        node.group_name("billing").autopilot(autopilot).await
    };
    let value = async |replica: Replica| {
        let client = replica.client();
        eventually("a read", async || client.get("key").await).await.unwrap().value
    };
    let live = start("shop", "live").await.unwrap();
    let client = live.client();
    eventually("a put", async || client.put("key", "1").await).await;
    server.copy("leases", "complete");
    server.copy("secrets", "complete");
    server.copy("secrets", "torn");
    eventually("a put", async || client.put("key", "2").await).await;
    server.copy("leases", "torn");
    drop(live);

    let [complete, torn] = ["complete", "torn"]
        .map(|namespace| StoredGroup::new(anchor_in(namespace), "billing").key(SECRET).unwrap());
    assert_eq!(complete.contents().await.unwrap().fault, None);
    let (started, refused) = tokio::join!(start("complete", "first"), start("torn", "second"));
    assert_eq!(value(started.unwrap()).await, "1");
    let refusal = refused.unwrap_err().to_string();
    assert!(refusal.contains("quorate anchor accept-loss"), "{refusal}");
    assert!(torn.contents().await.unwrap().fault.is_some());

    let takeover = torn.take_over(false).await.unwrap();
    let file = dir.path().join("kept");
    std::fs::write(&file, takeover.contents().bytes.as_ref().unwrap()).unwrap();
    takeover.draft(Some(&file), &dir.path().join("draft")).await.unwrap().commit().await.unwrap();
    assert_eq!(value(start("torn", "third").await.unwrap()).await, "1");
}

#[needs(mount_namespaces, openssl)]
#[tokio::test]
async fn retry_after_pauses_all_requests_but_a_renewal_near_the_end_of_the_permit() {
    let Some(server) = enter_pod() else { return };
    let leader = anchor();
    let follower = anchor();
    let old = leader.read(Record).await.unwrap().unwrap().version;
    let renewed = Instant::now();
    assert!(leader.swap(Record, Some(old), record(2).into()).await.unwrap().is_written());
    server.take_requests();
    server.refuse(THROTTLED, 2);
    for slot in [Record, Record, Backup] {
        for anchor in [&leader, &follower] {
            let error = anchor.read(slot).await.unwrap_err();
            assert!(error.to_string().contains("the API server throttles"), "{error}");
        }
    }
    assert_eq!(server.take_requests(), 2);

    while leader.read(Record).await.is_err() {
        sleep(Duration::from_millis(200)).await;
    }
    assert!((20..60).contains(&renewed.elapsed().as_secs()), "{:?}", renewed.elapsed());
    follower.read(Record).await.unwrap_err();
    assert_eq!(server.take_requests(), 1);
}

#[needs(mount_namespaces, openssl)]
#[tokio::test]
async fn neither_an_outage_nor_a_throttled_secret_pauses_the_requests_for_the_lease() {
    let Some(server) = enter_pod() else { return };
    let anchor = anchor();
    server.refuse(THROTTLED, 1);
    anchor.read(Backup).await.unwrap_err();
    server.refuse("503 Unavailable", 5);
    for _ in 0..5 {
        anchor.read(Record).await.unwrap_err();
    }
    anchor.read(Record).await.unwrap();
    anchor.read(Backup).await.unwrap_err();
    assert_eq!(server.take_requests(), 7);
}

#[needs(mount_namespaces, openssl)]
#[tokio::test]
async fn a_token_is_refused_at_its_second_failure_and_then_sent_less_often() {
    let Some(server) = enter_pod() else { return };
    let anchor = anchor();
    server.refuse("401 Unauthorized", 1);
    anchor.read(Record).await.unwrap();
    server.take_requests();
    server.refuse("401 Unauthorized", 100);
    let began = Instant::now();
    for _ in 0..50 {
        assert_eq!(anchor.read(Record).await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    }
    assert!(server.take_requests() <= 4 + began.elapsed().as_secs() as usize);
}

#[needs(mount_namespaces, openssl)]
#[tokio::test]
async fn a_kubeconfig_wins_for_a_tool_if_the_build_reads_one_and_never_for_a_replica() {
    prefers_kubeconfig(KUBECONFIG).await;
}

#[needs(mount_namespaces, openssl)]
#[tokio::test]
async fn a_tool_reads_the_kubeconfig_in_the_home_directory_as_kubectl_does() {
    prefers_kubeconfig("/var/run/home/.kube/config").await;
}

async fn prefers_kubeconfig(file: &str) {
    let Some(own) = enter_pod() else { return };
    std::fs::create_dir_all("/var/run/home/.kube").unwrap();
    let port = free_port();
    let other = ApiServer::new(port);
    let authority = std::path::absolute("ca.crt").unwrap();
    let url = format!("https://127.0.0.1:{port}");
    let cluster = json!({ "server": url, "certificate-authority": authority });
    let kubeconfig = json!({
        "current-context": "other",
        "clusters": [{ "name": "other", "cluster": cluster }],
        "users": [{ "name": "other", "user": { "token": "word" } }],
        "contexts": [{ "name": "other", "context": { "cluster": "other", "user": "other" } }],
    });
    std::fs::write(file, kubeconfig.to_string()).unwrap();
    anchor().read(Record).await.unwrap();
    assert_eq!([own.take_requests(), other.take_requests()], [1, 0]);
    let of_tool = || quorate_anchors::open_for_tool("kubernetes:shop/billing", "billing").unwrap();
    let read = of_tool().read(Record).await;
    let requests = [own.take_requests(), other.take_requests()];
    if !cfg!(feature = "kubernetes") {
        assert!(read.unwrap_err().to_string().contains("set KUBECONFIG to a missing file"));
        return assert_eq!(requests, [0, 0]);
    }
    read.unwrap();
    assert_eq!(requests, [0, 1]);

    std::fs::write(file, "[").unwrap();
    assert_eq!(of_tool().read(Record).await.unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[needs(mount_namespaces, openssl)]
#[tokio::test]
async fn a_write_tells_the_version_so_that_the_next_one_needs_no_read() {
    let Some(server) = enter_pod() else { return };
    let anchor = anchor();
    let outcome = anchor.swap(Backup, None, vec![1]).await.unwrap();
    assert_eq!(outcome, SwapOutcome::Written(Some("a/1".to_owned())));
    server.take_requests();
    assert!(anchor.swap(Backup, Some("a/1".to_owned()), vec![2]).await.unwrap().is_written());
    assert_eq!(server.take_requests(), 1);
}

#[needs(mount_namespaces, openssl)]
#[tokio::test]
async fn an_interruption_returns_the_record_also_if_the_role_lacks_patch() {
    let Some(server) = enter_pod() else { return };
    let anchor = anchor();
    let stored = anchor.interrupt().await.unwrap().unwrap();
    assert_eq!(server.take_requests(), 2);
    server.0.lock().unwrap().refusals = ["200 OK", "403 Forbidden"].into();
    assert_eq!(anchor.interrupt().await.unwrap().as_ref(), Some(&stored));
    let outcome = anchor.swap(Record, Some(stored.version), record(2).into()).await.unwrap();
    assert!(outcome.is_written());
}

#[needs(mount_namespaces, openssl)]
#[tokio::test]
async fn saves_in_a_row_take_two_requests_each_and_no_pause() {
    let Some(server) = enter_pod() else { return };
    let anchor = anchor();
    anchor.swap(Backup, None, vec![0]).await.unwrap();
    let version = anchor.read_version(Record).await.unwrap();
    server.take_requests();
    for save in 0..20 {
        assert!(anchor.swap(Backup, version.clone(), vec![save]).await.unwrap().is_written());
        assert!(anchor.swap(Record, version.clone(), record(1).into()).await.unwrap().is_written());
    }
    assert_eq!(server.take_requests(), 40);
}
