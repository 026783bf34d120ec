//! Tests that the audit log has what happened, and that no log and no file has a secret.

use super::logins::{ISSUER, claims, issuer_key};
use super::*;
use crate::logging::tests::Records;
use crate::node::tests::reports::is_alone;

fn files_below(dir: &Path, found: &mut Vec<Vec<u8>>) {
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        match entry.file_type().unwrap().is_dir() {
            true => files_below(&entry.path(), found),
            false => found.push(std::fs::read(entry.path()).unwrap()),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_has_logins_denials_and_changes_and_nothing_has_a_secret() {
    if !is_alone(
        "auth::secrets::the_audit_log_has_logins_denials_and_changes_and_nothing_has_a_secret",
    ) {
        return;
    }
    let log = Records::up_to(tracing::Level::TRACE);
    tracing::subscriber::set_global_default(log.clone()).unwrap();
    let (keys, sign) = issuer_key();
    let policy = policy().issuer(Issuer::new(ISSUER, "quorate", keys));
    let mut it = Protected::start(1, policy.user(User::new("pod").subject(ISSUER, "pod"))).await;
    let signed = Credentials::token(sign(&claims("pod")));
    for _ in 0..3 {
        it.group.node(0).authenticator().log_in(&signed).await.unwrap();
    }
    let (ann, wrong) = (it.ann(0).await, "a wrong password");
    let token = ann.auth().token().await.unwrap();
    let by_token = it.log_in(0, Credentials::token(&token)).await.unwrap();
    by_token.put("a/1", "a value").await.unwrap();
    let refused = it.log_in(0, Credentials::password("ann", wrong)).await.unwrap_err();
    it.by_certificate(0, "root").await.auth().grant("bob", Permission::Monitor).await.unwrap();
    for _ in 0..150 {
        assert_denied(ann.get("b/1").await);
    }

    let count = |words: &[&str]| log.containing(words).len();
    assert_eq!(count(&["quorate::audit", "logged in", "JSON Web Token"]), 1);
    assert_eq!(count(&["INFO quorate::audit", "logged in", "user=\"ann\"", "password"]), 1);
    assert_eq!(count(&["INFO quorate::audit", "denied", "login", "user=\"ann\""]), 1);
    assert_eq!(count(&["INFO quorate::audit", "user=\"root\"", "grant `monitor` to role"]), 1);
    assert_eq!(count(&["DEBUG quorate::audit", "user=\"ann\"", "write key a/1"]), 1);
    assert_eq!(count(&["quorate::audit", "\"ann\" lacks `read key b/1`"]), 150);
    assert_eq!(count(&["INFO quorate::audit", " denied "]), 100, "the others have a lower level");
    assert_eq!(count(&["quorate::audit", "a value"]), 0);

    let mut texts = log.take();
    let builder = Client::builder().credentials(Credentials::password("ann", PASSWORD));
    let (version, login) =
        (it.group.node(0).shared().version().unwrap(), Credentials::token(&token));
    let hash = version.policy().user("ann").unwrap().password.clone().unwrap().0;
    texts.push(format!(
        "{builder:?} {login:?} {ann:?} {refused:?} {refused} {:?}",
        version.policy()
    ));
    texts.push(format!("{:?}", it.auth().policy().await.unwrap()));
    drop(version);
    assert!(texts.iter().all(|text| !text.contains(&hash.escape_ascii().to_string())));
    let mut all: Vec<Vec<u8>> = texts.into_iter().map(String::into_bytes).collect();
    let mut backup = Vec::new();
    it.group.node(0).backup(&mut backup).await.unwrap();
    it.group.shutdown().await;
    all.push(backup);
    files_below(&it.group.data(0), &mut all);
    for bytes in all {
        let text = String::from_utf8_lossy(&bytes);
        assert!([PASSWORD, wrong, &token].iter().all(|secret| !text.contains(secret)));
    }
}
