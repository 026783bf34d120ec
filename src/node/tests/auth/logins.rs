//! Tests of the four ways in which a caller is known.

use super::*;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use futures::future::join_all;
use ring::rand::SystemRandom;
use ring::signature::{self as signing, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

pub(super) const ISSUER: &str = "https://kubernetes.default.svc";

fn jwt(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64.encode(sign(signed.as_bytes())))
}

/// A key set with one new P-256 key, and a function that signs claims with that key.
pub(super) fn issuer_key() -> (String, impl Fn(&Value) -> String) {
    let (kind, random) = (&signing::ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
    let key = EcdsaKeyPair::generate_pkcs8(kind, &random).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(kind, key.as_ref(), &random).unwrap();
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let public = json!({"kty": "EC", "crv": "P-256", "kid": "1", "x": BASE64.encode(x), "y": BASE64.encode(y)});
    let sign = move |claims: &Value| {
        let header = json!({"alg": "ES256", "kid": "1"});
        jwt(&header, claims, |text| key.sign(&random, text).unwrap().as_ref().to_vec())
    };
    (json!({"keys": [public]}).to_string(), sign)
}

pub(super) fn claims(subject: &str) -> Value {
    json!({"iss": ISSUER, "aud": ["other", "quorate"], "sub": subject, "exp": 99_999_999_999_u64, "nbf": 0})
}

fn with(claim: &str, value: Value) -> Value {
    let mut claims = claims("pod");
    claims[claim] = value;
    claims
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_json_web_token_needs_the_issuers_signature_audience_and_time_and_a_known_subject() {
    let (jwks, sign) = issuer_key();
    let pod = User::new("pod").role("ann").subject(ISSUER, "pod");
    let issuer = |keys: &str| Issuer::new(ISSUER, "quorate", keys);
    let mut it = Protected::start(1, policy().issuer(issuer(&jwks)).user(pod)).await;
    let unsigned = |algorithm| jwt(&json!({"alg": algorithm}), &claims("pod"), |_| Vec::new());
    let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, jwks.as_bytes());
    let shared = |text: &[u8]| ring::hmac::sign(&secret, text).as_ref().to_vec();
    for (token, cause) in [
        (unsigned("none"), "no key of issuer"),
        (unsigned("ES256"), "no key of issuer"),
        (jwt(&json!({"alg": "HS256"}), &claims("pod"), shared), "no key of issuer"),
        (issuer_key().1(&claims("pod")), "no key of issuer"),
        (sign(&with("iss", json!("https://other"))), "is not in the policy"),
        (sign(&with("aud", json!("other"))), "audience"),
        (sign(&with("aud", Value::Null)), "audience"),
        (sign(&with("exp", json!(1000))), "has expired"),
        (sign(&with("exp", Value::Null)), "never expire"),
        (sign(&with("nbf", json!(99_999_999_998_u64))), "not valid yet"),
        (sign(&with("sub", Value::Null)), "no claim sub"),
        (sign(&claims("root")), "no user has the subject"),
        (sign(&json!([])), "no claim iss"),
        ("a.b.c".to_owned(), "not a signed JSON Web Token"),
        ("short".to_owned(), "neither a token"),
        (BASE64.encode([7; 32]), "another group"),
    ] {
        let text = refusal(it.log_in(0, Credentials::token(&token)).await).to_string();
        assert!(text.contains(cause) && !text.contains(&token), "{cause}: {text}");
    }

    // Kubernetes replaces the file, and the issuer replaces its keys.
    let file = it.authority.path("token");
    std::fs::write(&file, format!("\u{feff}Bearer {}\r\n", sign(&claims("pod")))).unwrap();
    let running = it.log_in(0, Credentials::token_file(&file)).await.unwrap();
    let (random, pem) = (SystemRandom::new(), include_str!("../../../../tests/keys/rsa.key"));
    let der: String = pem
        .lines()
        .skip_while(|it| !it.starts_with("-----"))
        .filter(|it| !it.starts_with("-----"))
        .collect();
    let der = base64::engine::general_purpose::STANDARD.decode(der).unwrap();
    let rsa = RsaKeyPair::from_pkcs8(&der).or_else(|_| RsaKeyPair::from_der(&der)).unwrap();
    let numbers = signing::RsaPublicKeyComponents::<Vec<u8>>::from(rsa.public());
    let edwards = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let keys = json!({"keys": [
        {"kty": "RSA", "use": "sig", "alg": "RS256", "n": BASE64.encode(numbers.n), "e": BASE64.encode(numbers.e)},
        {"kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(edwards.public_key())},
    ]});
    it.auth().set_issuer(issuer(&keys.to_string())).await.unwrap();
    running.put("a/1", "").await.expect("new keys end no login");
    let by_rsa = jwt(&json!({"alg": "RS256"}), &claims("pod"), |text| {
        let mut signature = vec![0; rsa.public().modulus_len()];
        rsa.sign(&signing::RSA_PKCS1_SHA256, &random, text, &mut signature).unwrap();
        signature
    });
    let by_edwards =
        jwt(&json!({"alg": "EdDSA"}), &claims("pod"), |text| edwards.sign(text).as_ref().to_vec());
    for token in [by_rsa, by_edwards] {
        std::fs::write(&file, token).unwrap();
        let client = it.log_in(0, Credentials::token_file(&file)).await.unwrap();
        assert_eq!(client.auth().status().await.unwrap().user.as_deref(), Some("pod"));
        assert_eq!(client.auth().token().await.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
    for (keys, cause) in [
        ("-----BEGIN", "not JSON"),
        ("{}", "not a key set"),
        (r#"{"keys":[{"d":"x"}]}"#, "private"),
    ] {
        let error = it.auth().set_issuer(issuer(keys)).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_is_known_by_a_bound_name_or_else_by_its_common_name_alone() {
    let (one, two) = ("spiffe://example.org/One", "spiffe://example.org/two");
    let policy = policy()
        .user(
            User::new("one")
                .certificate_name("SPIFFE://Example.org/One")
                .certificate_name("One.Example.org"),
        )
        .user(User::new("two").certificate_name(two));
    let mut it = Protected::start(1, policy).await;
    let named = |common_name, uris: &[&str]| it.authority.as_named("client", common_name, uris);
    let user =
        async |tls| it.connect(0, tls, None).await.unwrap().auth().status().await.unwrap().user;
    assert_eq!(user(named(Some("ann"), &[])).await.unwrap(), "ann");
    assert_eq!(user(named(Some("root"), &[one])).await.unwrap(), "one");
    assert_eq!(user(it.authority.as_new("dns", &["one.example.ORG"])).await.unwrap(), "one");
    // Each of these certificates has the organization `root`.
    for (common_name, uris, cause) in [
        (None, &[][..], "no user is named"),
        (Some("Ann"), &["spiffe://example.org/one"], "no user is named \"Ann\""),
        (None, &[one, two], "the users \"one\" and \"two\""),
    ] {
        let client = it.connect(0, named(common_name, uris), None).await.unwrap();
        let text = refusal(client.put("a/1", "").await).to_string();
        assert!(text.contains(cause), "{text}");
    }
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_works_at_every_member_and_after_a_restart_until_it_is_idle() {
    let mut it = Protected::start(3, policy()).await;
    let ann = it.ann(0).await;
    let (used, idle) = (ann.auth().token().await.unwrap(), ann.auth().token().await.unwrap());
    for round in 0..2 {
        for member in 0..3 {
            it.log_in(member, Credentials::token(&idle))
                .await
                .unwrap()
                .put("a/1", "")
                .await
                .unwrap();
        }
        if round == 0 {
            it.group.shutdown().await;
            it.group.start_all().await;
        }
    }

    // An in-process login makes no calls by itself, so its token becomes idle. Its watch goes on.
    let follower = it.group.follower();
    let authenticator = it.group.node(follower).authenticator();
    let login = authenticator.log_in(&Credentials::token(&idle)).await.unwrap();
    let stream = authenticator.client_as(&login);
    let busy = it.log_in(follower, Credentials::token(&used)).await.unwrap();
    it.auth().set_token_idle(2).await.unwrap();
    let digest = login_digest(&idle);
    let ends = async {
        while it.group.node(follower).shared().version().unwrap().tokens().caller(digest).is_some()
        {
            busy.get("a/1").await.unwrap();
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LONG, ends).await.expect("the idle token stays");
    assert!(matches!(
        refusal(it.log_in(0, Credentials::token(&idle)).await),
        LoginRefusal::BadToken { .. }
    ));
    it.log_in(0, Credentials::token(&used)).await.unwrap();
    let (mut watch, session) =
        (stream.watch("a/1").await.unwrap(), stream.session(LONG).await.unwrap());
    busy.put("a/1", "").await.unwrap();
    watch.recv().await.unwrap();
    session.close().await.unwrap();
    it.group.shutdown().await;
}

fn login_digest(token: &str) -> crate::api::auth::TokenDigest {
    crate::member::credentials::tokens::digest(&crate::types::Secret(token.to_owned())).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_passwords_are_slowed_and_a_user_changes_its_own() {
    let mut it = Protected::start(1, policy()).await;
    let (ann, started) = (it.ann(0).await, Instant::now());
    let guesses = (0..5).map(|guess| it.log_in(0, Credentials::password("ann", guess.to_string())));
    assert!(
        join_all(guesses).await.into_iter().all(|it| refusal(it) == LoginRefusal::WrongPassword)
    );
    assert!(started.elapsed() >= Duration::from_secs(1), "four pauses lie between five guesses");
    for user in ["unknown", "bob"] {
        let login = it.log_in(0, Credentials::password(user, PASSWORD)).await;
        assert_eq!(refusal(login), LoginRefusal::WrongPassword);
    }

    // A client that reads its password from a file goes on with the new one, and so does its watch.
    let file = it.authority.path("password");
    std::fs::write(&file, format!("\u{feff}{PASSWORD}\r\n")).unwrap();
    let from_file = it.log_in(0, Credentials::password_file("ann", &file)).await.unwrap();
    let mut watch = from_file.watch("a/1").await.unwrap();
    from_file.put("a/1", "1").await.unwrap();
    watch.recv().await.unwrap();
    std::fs::write(&file, "new").unwrap();
    assert_eq!(
        refusal(ann.auth().change_password("wrong", "new").await),
        LoginRefusal::WrongPassword
    );
    assert_denied(ann.auth().set_password("ann", "new").await);
    ann.auth().change_password(PASSWORD, "new").await.unwrap();
    assert_eq!(refusal(ann.get("a/1").await), LoginRefusal::WrongPassword);
    from_file.put("a/1", "2").await.unwrap();
    watch.recv().await.unwrap();

    let missing = Credentials::password_file("ann", it.authority.path("missing"));
    assert!(it.log_in(0, missing).await.unwrap_err().to_string().contains("cannot read"));
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_logins_at_once_cause_no_election() {
    let users = (0..20).map(|number| User::new(number.to_string()));
    let mut it = Protected::start(3, users.fold(policy(), Policy::user)).await;
    for user in 0..20 {
        it.auth().set_password(user.to_string(), PASSWORD).await.unwrap();
    }
    let leader = it.group.node(it.group.leader().await);
    let (term, authenticator) = (leader.status().term, leader.authenticator());
    // Each user has one wrong password, and one right one that has to be hashed.
    let logins = (0..1000).map(|number| {
        let is_right = number >= 20;
        let password = if is_right { PASSWORD } else { "" };
        let login = Credentials::password((number % 20).to_string(), password);
        let authenticator = authenticator.clone();
        leader
            .runtime
            .run(Box::pin(async move { Ok((is_right, authenticator.log_in(&login).await)) }))
    });
    for (is_right, login) in join_all(logins).await.into_iter().map(Result::unwrap) {
        match login.map_err(|error| error.kind()) {
            // On a busy machine the hashes can take longer than a login waits.
            Err(ErrorKind::Overloaded) => {}
            login => assert_eq!(login.err(), (!is_right).then_some(ErrorKind::Unauthenticated)),
        }
    }
    assert!(it.group.running().all(|node| node.status().term == term));
    it.group.shutdown().await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hashes_leave_no_memory_behind() {
    if !crate::node::tests::reports::is_alone("auth::logins::hashes_leave_no_memory_behind") {
        return;
    }
    let own_kib = || -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.split_once("RssAnon:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    };
    let mut it = Protected::start(1, policy()).await;
    let before = own_kib();
    let auth = it.auth();
    for _ in 0..15 {
        tokio::try_join!(auth.set_password("ann", "a"), auth.set_password("bob", "b")).unwrap();
    }
    assert!(own_kib() < before + 15 * 1024, "from {before} to {} KiB", own_kib());
    it.group.shutdown().await;
}
