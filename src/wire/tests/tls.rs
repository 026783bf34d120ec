//! Tests which certificates members and clients accept or refuse in a TLS handshake.

use super::authority::{Authority, MEMBER as MEMBER_NAME};
use super::certificates::refusal as startup_refusal;
use super::*;
use std::fs;

const CLIENT: &[&str] = &["worker.example.com"];

pub(super) async fn server(tls: &Tls) -> Kit {
    tls.check().unwrap();
    Kit::with(
        &quorate_test_kit::free_address(),
        Security::Tls(tls.clone()),
        ServerLimits::default(),
    )
    .await
}

pub(super) fn client(kit: &Kit, tls: &Tls) -> RpcClient {
    let security = Security::Tls(tls.clone());
    RpcClient::new(kit.address.clone(), Endpoint::client(), security, Handle::current())
}

fn peer(kit: &Kit, tls: &Tls) -> PeerClient {
    let security = Security::Tls(tls.clone());
    let introduce = Arc::new(|| (MEMBER, hello()));
    PeerClient::new(PeerKind::Raft, kit.address.clone(), security, introduce)
}

async fn call(mut peer: PeerClient) -> Result<Bytes, Error> {
    peer.call(1, Bytes::from_static(b"append"), TIMEOUT).await
}

/// Asserts that the call failed as unauthenticated, not retryable and not applied. Returns the error message.
pub(super) fn refusal(answer: Result<Bytes, Error>) -> String {
    let error = answer.expect_err("nobody is let in");
    assert_eq!(error.kind(), crate::error::ErrorKind::Unauthenticated, "{error}");
    assert!(!error.is_retryable() && !error.may_have_applied());
    error.to_string()
}

/// The test sends both small and large frames over TLS, in both directions.
#[tokio::test(flavor = "multi_thread")]
async fn members_and_clients_with_certificates_from_the_trusted_authority_are_accepted() {
    let authority = Authority::new();
    let member = authority.as_new("member", &[MEMBER_NAME, "a.example.com"]);
    let kit = server(&member).await;
    let worker = client(&kit, &authority.as_new("worker", CLIENT));
    assert_eq!(send_text(&worker, "hello").await.unwrap(), "hello");
    let large = "x".repeat(3_000_000);
    assert_eq!(send_text(&worker, &large).await.unwrap(), large);
    let many = (0..200).map(|n| {
        let worker = worker.clone();
        async move {
            let text = "y".repeat(n * 311);
            assert_eq!(send_text(&worker, &text).await.unwrap(), text);
        }
    });
    futures::future::join_all(many).await;
    assert_eq!(call(peer(&kit, &member)).await.unwrap(), "append");
    kit.server.shutdown(TIMEOUT).await;
}

/// The certificate of a client is valid, but does not allow Raft traffic.
#[tokio::test(flavor = "multi_thread")]
async fn a_caller_with_a_client_certificate_is_refused_when_it_acts_as_a_member() {
    let authority = Authority::new();
    let kit = server(&authority.as_new("member", &[MEMBER_NAME])).await;
    let worker = authority.as_new("worker", CLIENT);
    let refused = refusal(call(peer(&kit, &worker)).await);
    assert!(refused.contains("not that of a member"), "{refused}");
    // A client may not claim to be a member on an Rpc connection either.
    let security = Security::Tls(worker.clone());
    let posing = RpcClient::new(kit.address.clone(), MEMBER, security, Handle::current());
    refusal(send_text(&posing, "hello").await);
    assert!(kit.handler.seen.lock().unwrap().is_empty(), "none of its messages was handled");
    kit.server.shutdown(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_needs_a_certificate_unless_anonymous_clients_are_allowed() {
    let authority = Authority::new();
    let member = authority.as_new("member", &[MEMBER_NAME]);
    let kit = server(&member).await;
    let refused = refusal(send_text(&client(&kit, &authority.anonymous()), "hello").await);
    assert!(refused.contains("CertificateRequired"), "{refused}");
    kit.server.shutdown(TIMEOUT).await;

    let kit = server(&member.anonymous_clients()).await;
    assert_eq!(send_text(&client(&kit, &authority.anonymous()), "hello").await.unwrap(), "hello");
    // A caller without a certificate still cannot act as a member, and an invalid certificate is still refused.
    refusal(call(peer(&kit, &authority.anonymous())).await);
    let other = Authority::new();
    let stranger = other.as_new("worker", CLIENT);
    fs::copy(authority.path("ca.pem"), other.path("ca.pem")).unwrap();
    // The client's own check refuses this certificate. `unchecked` skips that check, so that the server sees it.
    assert!(reason_of(stranger.check()).to_string().contains("cannot be used with the authority"));
    refusal(send_text(&client(&kit, &stranger.unchecked()), "hello").await);
    kit.server.shutdown(TIMEOUT).await;
}

/// The error must come at once, and not after a timeout.
#[tokio::test(flavor = "multi_thread")]
async fn if_only_one_side_uses_tls_the_error_hints_at_the_mismatch() {
    let authority = Authority::new();
    let encrypted = server(&authority.as_new("member", &[MEMBER_NAME])).await;
    let plain = Kit::new().await;
    let worker = authority.as_new("worker", CLIENT);
    for (client, hint) in [
        (encrypted.client(), "give this side certificates with tls()"),
        (client(&plain, &worker), "does the other side use tls()?"),
    ] {
        let error = send_text(&client, "hello").await.unwrap_err();
        assert!(matches!(error.reason(), Reason::Unreachable { .. }), "{error}");
        assert!(error.to_string().contains(hint), "{error}");
    }
    encrypted.server.shutdown(TIMEOUT).await;
    plain.server.shutdown(TIMEOUT).await;
}

/// The client refuses a server whose certificate has expired, is from another authority, or lacks `MEMBER_NAME`.
#[tokio::test(flavor = "multi_thread")]
async fn expired_certificates_and_servers_without_a_trusted_member_certificate_are_refused() {
    let (authority, other) = (Authority::new(), Authority::new());
    let worker = authority.as_new("worker", CLIENT);
    authority.issue_expired("expired", &[MEMBER_NAME]);
    for (tls, why) in [
        (authority.as_one("expired"), "expired"),
        (other.as_new("member", &[MEMBER_NAME]), "invalid peer certificate"),
        (authority.as_new("server", &["127.0.0.1", "a.example.com"]), "not valid for name"),
    ] {
        let kit = server(&tls).await;
        let refused = refusal(send_text(&client(&kit, &worker), "hello").await);
        assert!(refused.contains(why), "{refused}");
        assert!(refused.contains(&kit.address), "{refused}");
        kit.server.shutdown(TIMEOUT).await;
    }
    // Now the certificate of the client has expired.
    let kit = server(&authority.as_new("member", &[MEMBER_NAME])).await;
    let refused = refusal(send_text(&client(&kit, &authority.as_one("expired")), "hello").await);
    assert!(refused.contains("CertificateExpired"), "{refused}");
    kit.server.shutdown(TIMEOUT).await;
}

/// Each member has a certificate for its own host only, so `member_names` lists all hosts.
#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_for_any_of_the_configured_member_names_is_accepted_as_a_member() {
    let authority = Authority::new();
    let names = ["a.example.com", "127.0.0.1"];
    let first = authority.as_new("a", &["a.example.com"]).member_names(names);
    let second = authority.as_new("b", &["127.0.0.1"]).member_names(names);
    for (own, other) in [(&first, &second), (&second, &first)] {
        own.clone().of_member().check().unwrap();
        let kit = server(own).await;
        assert_eq!(call(peer(&kit, other)).await.unwrap(), "append");
        kit.server.shutdown(TIMEOUT).await;
    }
}

/// The test replaces the files one after the other while it makes calls. Open connections must stay open. New
/// connections must use the new files as soon as key, certificate and authority match.
#[tokio::test(flavor = "multi_thread")]
async fn certificates_can_be_replaced_while_they_are_in_use() {
    let mut authority = Authority::new();
    let member =
        authority.as_new("member", &[MEMBER_NAME]).of_member().reloading_every(Duration::ZERO);
    let worker = authority.as_new("worker", CLIENT).reloading_every(Duration::ZERO);
    // This member reads its files only once, so it keeps the old certificate.
    let peers = authority.as_new("peer", &[MEMBER_NAME]).reloading_every(TIMEOUT);
    peers.check().unwrap();
    let kit = server(&member).await;
    let old = client(&kit, &worker);
    assert_eq!(send_text(&old, "before").await.unwrap(), "before");

    // The server must keep its last valid files if the new files are unusable: an authority that has not signed the
    // server's certificate, a truncated file, a missing file, or a client's certificate. In each case the server must
    // still accept a member with an old certificate.
    let (ca, pem, key) =
        (authority.path("ca.pem"), authority.path("member.pem"), authority.path("member.key"));
    let kept = [&ca, &pem, &key].map(|path| fs::read(path).unwrap());
    let restore = || {
        for (path, bytes) in [&ca, &pem, &key].into_iter().zip(&kept) {
            fs::write(path, bytes).unwrap();
        }
    };
    let is_accepted = async || assert_eq!(call(peer(&kit, &peers)).await.unwrap(), "append");
    let other = Authority::new();
    fs::copy(other.path("ca.pem"), &ca).unwrap();
    is_accepted().await;
    restore();
    fs::write(&pem, &kept[1][..kept[1].len() / 2]).unwrap();
    is_accepted().await;
    fs::remove_file(&key).unwrap();
    is_accepted().await;
    restore();
    authority.issue("member", CLIENT);
    is_accepted().await;
    restore();

    // To change the authority: trust both, replace the certificates, and then trust only the new one.
    authority.renew();
    let new = fs::read(&ca).unwrap();
    fs::write(&ca, [&kept[0][..], &new[..]].concat()).unwrap();
    is_accepted().await;
    let early = authority.as_new("early", CLIENT).reloading_every(Duration::ZERO);
    // This client trusts only the new authority, and the member still shows its old certificate.
    fs::write(authority.path("new.pem"), &new).unwrap();
    let strict = Tls::new(authority.path("new.pem"))
        .identity(authority.path("early.pem"), authority.path("early.key"));
    refusal(send_text(&client(&kit, &strict), "hello").await);
    assert_eq!(send_text(&client(&kit, &early), "hello").await.unwrap(), "hello");
    authority.issue("member", &[MEMBER_NAME]);
    authority.issue("worker", CLIENT);
    assert_eq!(send_text(&client(&kit, &strict), "hello").await.unwrap(), "hello");
    fs::write(&ca, &new).unwrap();
    assert_eq!(send_text(&client(&kit, &worker), "hello").await.unwrap(), "hello");
    assert_eq!(call(peer(&kit, &member)).await.unwrap(), "append");
    assert_eq!(send_text(&old, "after").await.unwrap(), "after");
    kit.server.shutdown(TIMEOUT).await;
}

#[tokio::test]
async fn a_wildcard_does_not_make_a_certificate_that_of_a_member() {
    let authority = Authority::new();
    let wildcard = authority.as_new("web", &["*.quorate.internal"]);
    let error = wildcard.clone().of_member().check().unwrap_err().to_string();
    assert!(error.contains("web.pem") && error.contains("a wildcard does not count"), "{error}");

    let kit = server(&wildcard).await;
    let caller = client(&kit, &authority.as_new("client", &["client"]));
    let error = refusal(send_text(&caller, "hello").await);
    assert!(error.contains("a wildcard does not count"), "{error}");
}

/// The errors are reported before any connection is opened.
#[tokio::test]
async fn invalid_tls_files_and_settings_fail_the_startup_check_with_the_cause() {
    let authority = Authority::new();
    authority.issue("member", &[MEMBER_NAME]);
    authority.issue("other", &[MEMBER_NAME]);
    let path = |file: &str| authority.path(file);
    fs::write(path("empty.pem"), "").unwrap();
    fs::write(path("odd.pem"), "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
        .unwrap();
    let member = || authority.as_one("member");
    for (tls, text) in [
        (Tls::new(path("none.pem")), "cannot read"),
        (Tls::new(path("empty.pem")), "empty.pem: it has no certificate"),
        (Tls::new(path("odd.pem")), "odd.pem"),
        (authority.anonymous().identity(path("none.pem"), path("member.key")), "none.pem"),
        (authority.anonymous().identity(path("member.pem"), path("other.key")), "go together"),
        (authority.anonymous().identity(path("member.pem"), path("ca.pem")), "no private key"),
        (member().member_names(["not a name"]), "is not a valid name of members"),
        (member().member_names([] as [&str; 0]), "members need at least one name"),
    ] {
        let detail = startup_refusal(&tls);
        assert!(detail.contains(text), "{detail}");
    }
    authority.issue_for_calling("caller", &[MEMBER_NAME]);
    for (tls, text) in [
        (authority.anonymous(), "identity()"),
        (authority.as_one("caller"), "caller.pem cannot be used by a server"),
        (authority.as_new("worker", CLIENT), "none of the names of members"),
    ] {
        tls.check().unwrap();
        let detail = startup_refusal(&tls.of_member());
        assert!(detail.contains(text), "{detail}");
    }
    member().of_member().check().unwrap();
    assert!(!format!("{:?}", member()).contains("PRIVATE"), "the `Debug` output shows no key");
}

/// The server must close a connection whose caller sends nothing, or such callers would use up the limit of handshakes.
#[tokio::test(flavor = "multi_thread")]
async fn the_server_disconnects_a_caller_that_does_not_complete_the_tls_handshake() {
    let authority = Authority::new();
    let member = authority.as_new("member", &[MEMBER_NAME]);
    member.check().unwrap();
    let security = Security::Tls(member);
    let bounds = ServerLimits { handshake: BRIEF, ..ServerLimits::default() };
    let kit = Kit::with(&quorate_test_kit::free_address(), security, bounds).await;
    let mut silent = kit.raw().await;
    assert_closed(&mut silent).await;
    let mut other = kit.raw().await;
    other.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut received = Vec::new();
    // The server may send an alert before it closes.
    let _ = tokio::time::timeout(TIMEOUT, other.read_to_end(&mut received)).await.expect("it ends");
    kit.server.shutdown(TIMEOUT).await;
}
