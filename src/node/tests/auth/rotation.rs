//! Tests of running clients whose file of credentials changes before or after the policy.

use super::logins::{ISSUER, claims, issuer_key};
use super::*;

const GAP: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_pauses_until_the_file_has_the_new_password() {
    let mut it = Protected::start(1, policy()).await;
    let file = it.authority.path("password");
    std::fs::write(&file, PASSWORD).unwrap();
    let login = Credentials::password_file("ann", &file);
    let client = it.log_in(0, login.clone()).await.unwrap();
    let mut watch = client.watch("a/1").await.unwrap();
    it.auth().set_password("ann", "new").await.unwrap();
    it.trusted().put("a/1", "").await.unwrap();
    timeout(GAP, watch.recv()).await.expect_err("the old password gets no event");
    assert_eq!(refusal(it.log_in(0, login).await), LoginRefusal::WrongPassword);
    std::fs::write(&file, "new").unwrap();
    timeout(LONG, watch.recv()).await.unwrap().unwrap();
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_uses_its_previous_token_until_the_group_has_the_new_key() {
    let [old, new] = [issuer_key(), issuer_key()];
    let issuer = |keys| Issuer::new(ISSUER, "quorate", keys);
    let pod = User::new("pod").role("ann").subject(ISSUER, "pod");
    let mut it = Protected::start(1, policy().issuer(issuer(old.0)).user(pod)).await;
    let file = it.authority.path("token");
    std::fs::write(&file, old.1(&claims("pod"))).unwrap();
    let client = it.log_in(0, Credentials::token_file(&file)).await.unwrap();
    let mut watch = client.watch("a/1").await.unwrap();
    std::fs::write(&file, new.1(&claims("pod"))).unwrap();
    for _ in 0..2 {
        it.restart_with(|it| it).await;
        client.put("a/1", "").timeout(LONG).await.unwrap();
        timeout(LONG, watch.recv()).await.unwrap().unwrap();
        it.auth().set_issuer(issuer(new.0.clone())).await.unwrap();
    }
    it.group.shutdown().await;
}
