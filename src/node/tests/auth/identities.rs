//! Tests of identities that the policy does not clearly allow, and of the keys and tokens of issuers.

use super::logins::{ISSUER, claims, issuer_key};
use super::*;
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_refuses_an_identity_that_the_policy_does_not_clearly_allow() {
    let (keys, sign) = issuer_key();
    let mail = User::new("mail").role("ann").subject(ISSUER, "a@b");
    let policy = policy().issuer(Issuer::new(ISSUER, "quorate", keys).user_claim("email"));
    let mut it = Protected::start(1, policy.user(mail.certificate_name("spiffe://a/new"))).await;
    it.auth().update_user(User::root().certificate_name("spiffe://a/root")).await.unwrap();
    it.auth().update_user(User::root()).await.unwrap();
    let mut claims = claims("");
    claims["email"] = json!("a@b");
    let loose = [
        (it.authority.as_named("removed", Some("root"), &["spiffe://a/root"]), None),
        (it.authority.as_named("replaced", Some("mail"), &["spiffe://a/old"]), None),
        (it.authority.as_named("two", None, &["spiffe://a/new", "spiffe://a/other"]), None),
        (it.authority.as_new("wildcard", &["*.quorate.internal"]), None),
        (it.authority.anonymous(), Some(Credentials::token(sign(&claims)))),
    ];
    claims["email_verified"] = json!(true);
    let clear = [
        (it.authority.as_named("common", Some("ann"), &["spiffe://a/any"]), None),
        (it.authority.as_named("bound", None, &["spiffe://a/new"]), None),
        (it.authority.as_one("member"), None),
        (it.authority.anonymous(), Some(Credentials::token(sign(&claims)))),
    ];
    let write =
        async |it: &Protected, (tls, login)| it.connect(0, tls, login).await?.put("a/1", "").await;
    for caller in loose {
        refusal(write(&it, caller).await);
    }
    for caller in clear {
        write(&it, caller).await.unwrap();
    }
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spiffe_bundle_verifies_a_token_without_an_issuer_and_a_faulty_key_is_refused() {
    let (keys, sign) = issuer_key();
    let issuer = |keys: String| Issuer::new("spiffe://a", "quorate", keys);
    let bundle = issuer(keys.replace(r#""kid""#, r#""use":"jwt-svid","kid""#));
    let user = User::new("pod").subject("spiffe://a", "spiffe://a/ns/pod");
    let mut it = Protected::start(1, policy().issuer(bundle).user(user)).await;
    let token = sign(&json!({"sub": "spiffe://a/ns/pod", "aud": "quorate", "exp": 1e11}));
    it.log_in(0, Credentials::token(token)).await.unwrap();
    for (key, cause) in [
        (json!({"kty": "RSA", "n": "x".repeat(171), "e": "AQAB"}), "2048 bits"),
        (json!({"kty": "RSA", "n": "+".repeat(342), "e": "AQAB"}), "base64url"),
        (json!({"kty": "RSA", "n": "x".repeat(342), "e": "AQAB", "alg": "HS256"}), "algorithm"),
        (json!({"kty": "EC", "crv": "P-256", "x": "AA", "y": "AA"}), "length"),
    ] {
        let error =
            it.auth().set_issuer(issuer(keys.replace('[', &format!("[{key},")))).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    it.group.shutdown().await;
}
