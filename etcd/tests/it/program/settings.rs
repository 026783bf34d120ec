//! Tests of the settings that deployments of etcd bring along.

use super::run;
use crate::kit::*;

#[tokio::test]
async fn a_file_for_etcd_starts_and_the_log_says_what_has_no_effect() {
    let (dir, [client, json, peer]) = (tempfile::tempdir().unwrap(), [0; 3].map(|_| free_port()));
    let yaml = format!(
        "x-common: &common\n  listen-client-urls: http://127.0.0.1:{client}\n<<: *common\n\
         listen-client-http-urls: http://127.0.0.1:{json}\nlisten-peer-urls: http://127.0.0.1:{peer}\n\
         quota-backend-bytes: 1.073741824e+09\ncipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]\n\
         enable-v2: true\nelection-timeout: 5000\ncompaction-batch-limit: 10\nsocket-options: {{reuse-port: true}}\n"
    );
    std::fs::write(dir.path().join("etcd.yml"), yaml).unwrap();
    let member = Process::start(
        PROGRAM,
        dir.path(),
        "a",
        (client, peer),
        &["--config-file=etcd.yml".to_owned()],
    );
    member.ready().await;
    assert!(http(json, "GET /metrics", "").await.1.contains("quota_backend_bytes 1073741824"));
    let (status, body) = http(client, "GET /v2/machines", "").await;
    assert!(status == 404 && body.contains("v2 API"), "{body}");
    assert!(member.log().lines().any(|it| it.contains("ERROR") && it.contains("no v2 API")));
    for text in [
        "compaction-batch-limit",
        "socket-reuse-port",
        "which is 500 ms",
        "--heartbeat-interval=1000",
    ] {
        assert!(member.log().contains(text), "{text}");
    }
}

#[tokio::test]
async fn a_name_that_yaml_changes_stops_a_new_member_but_not_a_member_with_data() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), (free_port(), free_port()));
    let yaml = format!(
        "name: 01\n\
         listen-client-urls: http://127.0.0.1:{}\nlisten-peer-urls: http://127.0.0.1:{}\n",
        ports.0, ports.1
    );
    std::fs::write(dir.path().join("etcd.yml"), yaml).unwrap();
    let names_cause = |log: &str| log.contains("write \"01\" in quotes");
    let refused = run(dir.path(), &["--config-file=etcd.yml"]).await;
    assert_eq!(refused.status.code(), Some(2));
    assert!(names_cause(&String::from_utf8_lossy(&refused.stderr)), "{refused:?}");

    let member = Process::start(PROGRAM, dir.path(), "1", ports, &[]);
    member.ready().await;
    Etcd::connect(member.port).await.set("k", "v").await;
    drop(member);
    let member =
        Process::start(PROGRAM, dir.path(), "1", ports, &["--config-file=etcd.yml".to_owned()]);
    member.ready().await;
    assert_eq!(Etcd::connect(member.port).await.list("k").await.len(), 1);
    assert!(names_cause(&member.log()));
    drop(member);

    for (flag, cause) in [
        ("--listen-client-http-urls=nonsense", "--listen-client-http-urls"),
        ("--discovery-token=t", "list the members"),
        ("--data-dir=\"1.etcd\"", "remove the quotes"),
    ] {
        let refused = run(dir.path(), &["--name=1", flag]).await;
        assert_eq!(refused.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&refused.stderr).contains(cause), "{refused:?}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn systemd_is_told_when_the_member_serves() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify").to_str().unwrap().to_owned();
    for (variable, address) in [
        (path.clone(), SocketAddr::from_pathname(&path)),
        (format!("@{path}"), SocketAddr::from_abstract_name(&path)),
    ] {
        let (systemd, port) = (UnixDatagram::bind_addr(&address.unwrap()).unwrap(), free_port());
        let mut member = tokio::process::Command::new(PROGRAM)
            .current_dir(dir.path())
            .env("NOTIFY_SOCKET", variable)
            .arg("--log-level=error")
            .arg(format!("--listen-client-urls=http://127.0.0.1:{port}"))
            .arg(format!("--listen-peer-urls=http://127.0.0.1:{}", free_port()))
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut message = [0; 64];
        systemd.set_read_timeout(Some(LONG)).unwrap();
        let length = systemd.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"READY=1");
        Etcd::connect(port).await.set("k", "v").await;
        member.kill().await.unwrap();
    }
}
