//! Tests of the JSON gateway and the probes.

use crate::kit::*;
use quorate_test_kit::needs;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

/// The status and the answer, without the fields of the header that belong to one server.
async fn post(port: u16, path: &str, body: &str) -> (u16, Value) {
    let (status, answer) = http(port, &format!("POST {path}"), body).await;
    let mut answer: Value = serde_json::from_str(&answer).unwrap_or_else(|_| panic!("{answer}"));
    for path in ["/header", "/result/header"] {
        if let Some(header) = answer.pointer_mut(path) {
            assert!(
                header["cluster_id"].is_string() && header["raft_term"].is_string(),
                "{header}"
            );
            *header = header["revision"].clone();
        }
    }
    (status, answer)
}

#[needs(etcd)]
#[tokio::test]
async fn the_gateway_answers_as_that_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let (etcd, ours) = tokio::join!(Process::etcd(dir.path()), Embedded::start());
    let txn = r#"{"compare": [{"key": "YQ==", "target": "CREATE", "createRevision": "2", "result": 0}],
        "success": [{"requestPut": {"key": "Yg==", "value": "/w==", "lease": 7}}, {"request_range": {"key": "Yg=="}}]}"#;
    for (path, body) in [
        ("/v3/kv/put", r#"{"key": "YQ==", "value": "MQ=="}"#),
        ("/v3beta/kv/put", r#"{"key": "YQ==", "value": "Mg==", "prev_kv": true, "unknown": 1}"#),
        ("/v3/lease/grant", r#"{"ID": "7", "TTL": 600}"#),
        ("/v3/lease/keepalive", r#"{"ID": 7}"#),
        ("/v3/kv/txn", txn),
        (
            "/v3/kv/range",
            r#"{"key": "AA==", "range_end": "AA==", "sort_order": "DESCEND", "limit": 1}"#,
        ),
        ("/v3/lease/leases", "{}"),
        ("/v3/kv/lease/revoke", r#"{"ID": 7}"#),
        ("/v3/lease/revoke", r#"{"ID": 7}"#),
        ("/v3/lease/timetolive", r#"{"ID": 7}"#),
        ("/v3/kv/deleterange", r#"{"key": "YQ==", "prev_kv": true}"#),
        ("/v3/kv/range", r#"{"key": "YQ==", "revision": 99}"#),
        ("/v3/kv/put", ""),
    ] {
        assert_eq!(
            post(ours.port, path, body).await,
            post(etcd.port, path, body).await,
            "{path} {body}"
        );
    }
}

#[tokio::test]
async fn a_watch_is_a_stream_of_lines() {
    let server = Embedded::start().await;
    let requests = r#"{"create_request": {"key": "YQ=="}} {"create_request": {"key": "Yg=="}}"#;
    let mut lines =
        BufReader::new(send_http(server.port, "POST /v3/watch", requests).await).lines();
    let mut next = async || loop {
        let line = tokio::time::timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
        if let Ok(line) = serde_json::from_str::<Value>(&line) {
            break line["result"].clone();
        }
    };
    assert_eq!([&next().await["created"], &next().await["watch_id"]], [&json!(true), &json!("1")]);
    server.client().await.set("b", "1").await;
    let kv = json!({ "key": "Yg==", "value": "MQ==", "create_revision": "2", "mod_revision": "2", "version": "1" });
    assert_eq!(next().await["events"], json!([{ "kv": kv }]));
    drop(lines);
    eventually("the watches are closed", async || {
        server.metric("etcd_debugging_mvcc_watcher_total").await == 0
    })
    .await;
}

#[tokio::test]
async fn a_bad_request_gets_its_cause_and_changes_nothing() {
    let server = Embedded::start().await;
    let put = r#"{"key": "YQ=="}"#;
    for (head, body, status, text) in [
        ("POST /v3/kv/put", r#"{"key": "not base64!"}"#, 400, "keys and values in base64"),
        ("POST /v3/kv/put", r#"{"key": "YQ==""#, 400, "EOF"),
        ("POST /v3/kv/put", "key=YQ==", 400, "must be a JSON object"),
        ("POST /v3/kv/put", &put.repeat(2), 400, "only one request"),
        ("POST /v3/kv/txn", &r#"{"success":[{"request_txn":"#.repeat(5000), 400, "recursion limit"),
        ("GET /v3/kv/put", put, 400, "with POST"),
        ("POST /v3/kv/put\r\nOrigin: https://example.com\r\n", put, 403, "web pages"),
        ("POST /v3/maintenance/downgrade", "{}", 501, "cannot be downgraded"),
        ("POST /v3/auth/enable", "{}", 400, "root user does not exist"),
        ("GET /keys", "", 404, "This port serves"),
    ] {
        let answer = http(server.port, head, body).await;
        assert!(answer.0 == status && answer.1.contains(text), "{head}: {answer:?}");
    }
    assert_eq!(
        post(server.port, "/v3/kv/put", &format!("\u{feff}{put}\r\n")).await,
        (200, json!({ "header": "2" }))
    );
}

#[needs(etcd, promtool)]
#[tokio::test]
async fn the_metrics_have_etcds_names_and_prometheus_reads_them() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--metrics=extensive".to_owned()];
    let etcd =
        Process::start(&etcd_program(), dir.path(), "etcd", (free_port(), free_port()), &flags);
    let ((), ours) = tokio::join!(etcd.ready(), Embedded::start());
    Etcd::connect(etcd.port).await.set("k", "v").await;
    ours.client().await.set("k", "v").await;
    let (theirs, page) =
        (http(etcd.port, "GET /metrics", "").await.1, http(ours.port, "GET /metrics", "").await.1);
    for line in page.lines().filter(|line| line.starts_with("# TYPE")) {
        assert!(theirs.lines().any(|it| it == line), "{line}");
    }
    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#;
    for series in ["started_total{", r#"handled_total{grpc_code="OK","#, "handling_seconds_count{"]
    {
        assert!(page.contains(&format!("grpc_server_{series}{put}")), "{page}");
    }
    if cfg!(target_os = "linux") {
        assert!(ours.metric("process_resident_memory_bytes").await > 1 << 20);
        assert!(ours.metric("process_open_fds").await < ours.metric("process_max_fds").await);
    }
    assert_eq!(ours.metric("etcd_debugging_mvcc_current_revision").await, 2);
    let file = dir.path().join("metrics");
    std::fs::write(&file, page).unwrap();
    let mut promtool = std::process::Command::new("promtool");
    let checked = promtool
        .args(["check", "metrics"])
        .stdin(std::fs::File::open(file).unwrap())
        .output()
        .unwrap();
    // Code 3 means that the page was read, and that some of etcd's names are not in the style of Prometheus.
    assert!(matches!(checked.status.code(), Some(0 | 3)), "{checked:?}");
    assert_eq!(
        http(ours.port, "GET /version", "").await.1,
        r#"{"etcdcluster":"3.5.0","etcdserver":"3.5.21"}"#
    );
}
