//! Tests of the program: its start and end, members, TLS, backups, and the copy from etcd.

mod certificates;
mod members;
mod settings;

use crate::kit::*;
use quorate::KeyRange;
use quorate::admin::Backup;
use quorate_etcd::messages::*;
use quorate_test_kit::needs;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use std::path::Path;
use tokio::process::Command;

async fn run(dir: &Path, arguments: &[&str]) -> std::process::Output {
    let output = Command::new(PROGRAM).current_dir(dir).args(arguments).kill_on_drop(true).output();
    tokio::time::timeout(LONG, output).await.expect("it does not end").unwrap()
}

#[tokio::test]
async fn a_start_with_wrong_flags_names_the_cause_and_leaves_no_directory() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("old/member/snap")).unwrap();
    let local = format!("--listen-client-urls=http://127.0.0.1:{}", free_port());
    for (flag, text) in [
        ("--listen-client-urls=http://0.0.0.0:0", "use TLS or a loopback address"),
        ("--listen-peer-urls=http://0.0.0.0:1", "allow it with --plaintext"),
        ("--listen-client-urls=https://127.0.0.1:0", "needs --cert-file"),
        ("--client-cert-auth", "no client URL begins with https://"),
        ("--peer-trusted-ca-file=ca.pem", "no peer URL begins with https://"),
        ("--data-dir=old", "quorate-etcd copy"),
        ("--discovery-token=t", "list the members in --initial-cluster"),
        ("--heartbeat-interval=1", "outside of"),
        ("--config-file=missing.yaml", "missing.yaml: cannot read it"),
    ] {
        let output =
            run(dir.path(), &[&local, "--initial-advertise-peer-urls=http://127.0.0.1:1", flag])
                .await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(text), "{flag}: {error}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    assert!(succeeded(run(dir.path(), &["--version"]).await).starts_with("etcd Version: 3.5."));
}

#[tokio::test]
async fn a_member_joins_is_promoted_restarts_and_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let ports = [0; 2].map(|_| (free_port(), free_port()));
    let first = Process::start(PROGRAM, dir.path(), "first", ports[0], &[]);
    first.ready().await;
    let etcd = Etcd::connect(first.port).await;
    let written = etcd.set("k", "v").await;
    let cluster = format!(
        "--initial-cluster=first=http://127.0.0.1:{},new=http://127.0.0.1:{}",
        ports[0].1, ports[1].1
    );
    let flags = [cluster, "--initial-cluster-state=existing".to_owned()];
    let mut new = Process::start(PROGRAM, dir.path(), "new", ports[1], &flags);
    new.ready().await;
    let listed =
        async || etcd.members(MemberListRequest { linearizable: true }).await.unwrap().members;
    eventually("it has its name", async || listed().await.iter().any(|it| it.name == "new")).await;
    let member = listed().await.pop().unwrap();
    assert_eq!((member.is_learner, member.client_ur_ls), (true, vec![new.url()]));
    etcd.promote(MemberPromoteRequest { id: member.id }).await.unwrap();
    let again = etcd.promote(MemberPromoteRequest { id: member.id }).await.unwrap_err();
    assert_eq!(again.message(), "etcdserver: can only promote a learner member");

    new.terminate();
    assert!(new.ended().await.success());
    let mut new = Process::start(PROGRAM, dir.path(), "new", ports[1], &flags);
    new.ready().await;
    let hash = async |port| {
        Etcd::connect(port).await.hash_kv(HashKvRequest { revision: written }).await.unwrap().hash
    };
    let before = hash(new.port).await;
    first.ready().await;
    etcd.set("k", "changed").await;
    assert_eq!(hash(first.port).await, before);
    assert_ne!(etcd.hash_kv(HashKvRequest::default()).await.unwrap().hash, before);

    assert_eq!(etcd.remove(MemberRemoveRequest { id: member.id }).await.unwrap().members.len(), 1);
    assert_eq!(new.ended().await.code(), Some(1));
    assert!(new.log().contains("removed"), "{}", new.log());
}

#[tokio::test]
async fn locks_and_promotions_work_with_the_longest_heartbeat() {
    let dir = tempfile::tempdir().unwrap();
    let ports = [0; 2].map(|_| (free_port(), free_port()));
    let mut flags = vec!["--heartbeat-interval=10000".to_owned()];
    let first = Process::start(PROGRAM, dir.path(), "first", ports[0], &flags);
    first.ready().await;
    let etcd = Etcd::connect(first.port).await;
    etcd.lock(LockRequest { name: bytes("lock"), lease: 0 }).await.unwrap();

    flags.push(format!("--initial-cluster=first=http://127.0.0.1:{}", ports[0].1));
    flags.push("--initial-cluster-state=existing".to_owned());
    let new = Process::start(PROGRAM, dir.path(), "new", ports[1], &flags);
    new.ready().await;
    let listed = etcd.members(MemberListRequest { linearizable: true }).await.unwrap();
    etcd.promote(MemberPromoteRequest { id: listed.members[1].id }).await.unwrap();
}

#[tokio::test]
async fn a_full_group_shows_etcds_alarm_and_error() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--quota-backend-bytes=1048576".to_owned()];
    let member = Process::start(PROGRAM, dir.path(), "small", (free_port(), free_port()), &flags);
    member.ready().await;
    let etcd = Etcd::connect(member.port).await;
    let put = PutRequest { key: bytes("k"), value: vec![1; 200_000].into(), ..Default::default() };
    let is_refused =
        |error: tonic::Status| error.message() == "etcdserver: mvcc: database space exceeded";
    eventually("it is full", async || etcd.put(put.clone()).await.is_err_and(is_refused)).await;
    assert_eq!(
        etcd.alarm(AlarmRequest::default()).await.unwrap().alarms[0].alarm(),
        AlarmType::Nospace
    );
    assert_eq!(http(member.port, "GET /health", "").await.0, 503);
    assert_eq!(http(member.port, "GET /health?exclude=NOSPACE", "").await.0, 200);
}

/// Writes `<name>.pem` with a new authority. The result writes `<name>.pem` and `<name>.key` as Windows would. They
/// are for 127.0.0.1, and for the hosts in the name, which has `+` between them.
fn authority(dir: &Path, name: &str) -> impl Fn(&str) + use<> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(dir.join(format!("{name}.pem")), issuer.pem()).unwrap();
    let dir = dir.to_owned();
    move |name| {
        let key = KeyPair::generate().unwrap();
        let hosts = name.split('+').chain(["127.0.0.1"]);
        let certificate = CertificateParams::new(hosts.map(str::to_owned).collect::<Vec<_>>())
            .unwrap()
            .signed_by(&key, &issuer)
            .unwrap();
        let mark = if name == "server" { "\u{feff}" } else { "" };
        for (ending, pem) in [("key", key.serialize_pem()), ("pem", certificate.pem())] {
            std::fs::write(
                dir.join(format!("{name}.{ending}")),
                mark.to_owned() + &pem.replace('\n', "\r\n"),
            )
            .unwrap();
        }
    }
}

#[needs(etcdctl)]
#[tokio::test]
async fn with_tls_only_clients_of_the_authority_are_served_and_certificates_can_be_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (sign, sign_other) = (authority(dir.path(), "ca"), authority(dir.path(), "other"));
    ["server", "client"].into_iter().for_each(sign);
    sign_other("stranger");
    let (ports, probes) = ([0; 2].map(|_| (free_port(), free_port())), free_port());
    let [url, peer, other_peer] =
        [ports[0].0, ports[0].1, ports[1].1].map(|port| format!("https://127.0.0.1:{port}"));
    let peers = format!(
        "initial-cluster: a={peer},b={other_peer}\n\
         peer-transport-security: {{ cert-file: server.pem, key-file: server.key, trusted-ca-file: ca.pem }}\n"
    );
    let files = [
        format!(
            "name: a\nlisten-client-urls: {url}\nlisten-peer-urls: {peer}\nlisten-metrics-urls: http://127.0.0.1:{probes}\n\
             client-transport-security: {{ cert-file: server.pem, key-file: server.key, trusted-ca-file: ca.pem }}\n"
        ),
        format!(
            "name: b\nlisten-client-urls: http://127.0.0.1:{}\nlisten-peer-urls: {other_peer}\n",
            ports[1].0
        ),
    ];
    let members = [0, 1].map(|index| {
        std::fs::write(dir.path().join(format!("{index}.yaml")), files[index].clone() + &peers)
            .unwrap();
        Process::start(
            PROGRAM,
            dir.path(),
            ["a", "b"][index],
            ports[index],
            &[format!("--config-file={index}.yaml")],
        )
    });
    members[1].ready().await;
    eventually("the probes say ready", async || http(probes, "GET /readyz", "").await.0 == 200)
        .await;
    assert_eq!(http(probes, "POST /v3/kv/range", "{}").await.0, 404);

    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let identity = |ca: &str, name: &str| {
        [("cacert", ca, "pem"), ("cert", name, "pem"), ("key", name, "key")]
            .map(|(flag, name, ending)| format!("--{flag}={}", path(&format!("{name}.{ending}"))))
    };
    let [ca, cert, key] = identity("ca", "client");
    succeeded(etcdctl(&url, &[&ca, &cert, &key, "put", "k", "v"]).await);
    assert!(
        succeeded(etcdctl(&url, &[&ca, &cert, &key, "member", "list"]).await).contains(&other_peer)
    );
    let copy = async |to: &str, flags: &[String]| {
        let arguments =
            ["copy", "--from", &url, "--to", to].into_iter().chain(flags.iter().map(|it| &**it));
        run(dir.path(), &arguments.collect::<Vec<_>>()).await
    };
    assert!(succeeded(copy("1", &identity("ca", "client")).await).contains("Keys: 1,"));
    assert!(!copy("2", &identity("ca", "stranger")).await.status.success());
    assert!(!copy("2", &[ca]).await.status.success());
    let refusals = || members[0].log().matches("handshake of an etcd client was refused").count();
    eventually("the first refusal is logged", async || refusals() > 0).await;
    assert!(members[0].log().contains("invalid peer certificate"), "{}", members[0].log());
    sign_other("server");
    succeeded(copy("2", &identity("other", "client")).await);
}

#[needs(etcdctl)]
#[tokio::test]
async fn a_snapshot_of_etcdctl_is_a_backup_of_quorate() {
    let (server, dir) = (Embedded::start().await, tempfile::tempdir().unwrap());
    let (etcd, file) = (server.client().await, dir.path().join("snapshot.db"));
    etcd.set("large", vec![7; 1_500_000]).await;
    let revision = etcd.set("k", "v").await;
    succeeded(
        etcdctl(
            &format!("127.0.0.1:{}", server.port),
            &["snapshot", "save", file.to_str().unwrap()],
        )
        .await,
    );
    let info = Backup::inspect(&file).await.unwrap();
    assert_eq!((info.keys, info.revision.get()), (2, revision as u64));
    let mut saved = std::fs::read(&file).unwrap();
    let (blocks, digest) = saved.split_at(saved.len() - 32);
    assert_eq!(ring::digest::digest(&ring::digest::SHA256, blocks).as_ref(), digest);

    Backup::restore(&file, dir.path().join("restored.etcd")).await.unwrap();
    let restored = Process::alone(PROGRAM, dir.path(), "restored").await;
    assert_eq!(Etcd::connect(restored.port).await.list("large").await[0].value, vec![7; 1_500_000]);

    saved[1000] ^= 1;
    std::fs::write(&file, saved).unwrap();
    assert!(matches!(
        Backup::inspect(&file).await.unwrap_err().reason(),
        quorate::Reason::BackupDamaged { .. }
    ));
}

#[needs(etcd)]
#[tokio::test]
async fn the_keys_and_leases_of_an_etcd_are_copied_whole_or_not_at_all() {
    let dir = tempfile::tempdir().unwrap();
    let source = Process::etcd(dir.path()).await;
    let etcd = Etcd::connect(source.port).await;
    futures::future::join_all(
        (0..300).map(|index| etcd.set(format!("k/{index}"), [index as u8, 0xff])),
    )
    .await;
    etcd.set("k/large", vec![7; 1_500_000]).await;
    let lease = etcd.lease(600).await;
    let revision =
        etcd.put(PutRequest { key: bytes("k/leased"), lease, ..Default::default() }).await.unwrap();
    let revision = revision.header.unwrap().revision;
    let copy = async |to| run(dir.path(), &["copy", "--from", &source.url(), "--to", to]).await;
    let said = succeeded(copy("copy").await);
    assert!(said.contains(&format!("revision {revision} of etcd. Keys: 302, leases: 1")), "{said}");
    assert!(said.trim().ends_with("quorate restore copy DATA_DIR"), "{said}");

    let data = dir.path().join("new");
    Backup::restore(dir.path().join("copy"), &data).await.unwrap();
    let node = quorate::Node::builder(data).revisions_without_clock().solo().await.unwrap();
    // No revision of etcd comes back, however high that was.
    let first = node.client().get("k/0").await.unwrap().unwrap();
    assert!(first.create_revision.get() > revision as u64, "{first:?}");
    let copied =
        node.client().range(KeyRange::all()).await.unwrap().entries.into_iter().map(KeyValue::from);
    let content = |kv: KeyValue| (kv.key, kv.value, kv.lease);
    assert!(copied.map(content).eq(etcd.list("k/").await.into_iter().map(content)));

    assert_eq!(copy("copy").await.status.code(), Some(2), "the file exists");
    let of_file = run(dir.path(), &["copy", "--from=copy", "--to=second"]).await;
    assert!(String::from_utf8_lossy(&of_file.stderr).contains("etcdutl snapshot restore"));
    etcd.set([b'x'; 2000], "v").await;
    let error = String::from_utf8(copy("second").await.stderr).unwrap();
    assert!(error.contains("cannot copy the key \"xxx") && error.contains("1024"), "{error}");
    let names = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|it| it.unwrap().file_name().into_string().unwrap());
    assert_eq!(names.filter(|name| name == "second" || name.starts_with('.')).count(), 0);
}
