//! Tests of groups that one shared secret encrypts.

use super::*;
use crate::logging::tests::Records;
use crate::node::tests::reports::is_alone;

const OLD: &str = "old-0123456789abcdef0123456789abcdef";
const NEW: &str = "new-0123456789abcdef0123456789abcdef";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restarts_lead_from_plain_text_to_a_secret_and_to_another() {
    let mut group = Group::start(3, HEARTBEAT).await;
    let file = group.dir.path().join("secret");
    std::fs::write(&file, format!("\u{feff}{OLD}\r\n{NEW}\r\n")).unwrap();
    let builder = Client::builder().endpoints(&group.addresses).timeout(LONG);
    let client = builder.clone().tls(Tls::secret_file(file).optional()).connect().await.unwrap();
    let both = Tls::secret(format!("{NEW},{OLD}"));
    for tls in [Tls::secret(OLD).optional(), Tls::secret(OLD), both, Tls::secret(NEW)] {
        group.options = Box::new(move |_, it| it.tls(tls.clone()));
        for member in 0..3 {
            group.stop(member).await;
            client.put("k", "").await.unwrap();
            group.restart(member).await;
            timeout(LONG, group.node(member).ready()).await.unwrap().unwrap();
        }
    }
    assert_eq!(client.get("k").await.unwrap().unwrap().version, 12);
    assert!(client.auth().status().await.unwrap().is_member);
    builder.tls(Tls::secret(OLD)).connect().await.unwrap_err();
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_name_a_wrong_secret() {
    if !is_alone("auth::group_secret::both_sides_name_a_wrong_secret") {
        return;
    }
    let log = Records::up_to(tracing::Level::TRACE);
    tracing::subscriber::set_global_default(log.clone()).unwrap();
    let mut group = Group::start_with(1, |_, it| it.tls(Tls::secret(OLD))).await;
    let plain = Client::builder().endpoints(&group.addresses).timeout(Duration::from_secs(2));
    let authority = Authority::new();
    for (builder, cause) in [
        (plain.clone().tls(Tls::secret(NEW)), "another secret"),
        (plain.clone().tls(Tls::secret(NEW).optional()), "another secret"),
        (plain.clone().tls(authority.as_new("member", &[MEMBER])), "does one side have a secret"),
        (plain.clone().tls(Tls::secret("0123456789")), "too short"),
        (plain, "the group's secret"),
    ] {
        let text = format!("{builder:?} {}", builder.clone().connect().await.unwrap_err());
        assert!(text.contains(cause) && !text.contains("0123456789"), "{text}");
    }
    assert!(!log.containing(&["WARN", "handshake was refused", "another secret"]).is_empty());
    assert!(log.containing(&["0123456789"]).is_empty());
    group.shutdown().await;
}
