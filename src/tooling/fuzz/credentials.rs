//! Fuzz targets for tokens, and for the keys of their issuers.

use super::{jwt, tokens};
use crate::api::key_set;
use crate::mvcc::{self, PolicyState};
use crate::types::{Issuer, Policy, Secret, User};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::signature::{Ed25519KeyPair, KeyPair};
use std::sync::LazyLock;

const ISSUER: &str = "spiffe://a";
const SUBJECT: &str = "spiffe://a/b";
const CLAIMS: &str = r#"{"sub":"spiffe://a/b","aud":["q"],"exp":1e11,"nbf":0}"#;

static KEY: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("any seed is valid"));

fn own_keys() -> String {
    let public = BASE64.encode(KEY.public_key());
    format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","x":"{public}"}}]}}"#)
}

fn policy(keys: &str) -> PolicyState {
    let user = User::root().subject(ISSUER, SUBJECT);
    mvcc::fuzz::stored(Policy::new().issuer(Issuer::new(ISSUER, "q", keys)).user(user))
}

fn accepts(policy: &PolicyState, token: String) -> bool {
    jwt::verify(policy, &Secret(token)).is_ok()
}

/// An input of one line is a token. With more lines, the issuer signs the first as the header, and
/// the rest as the claims.
pub(crate) fn token(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let policy = policy(&own_keys());
    let Some((header, claims)) = text.split_once('\n') else {
        let _ = tokens::digest(&Secret(text.to_string()));
        return assert!(!accepts(&policy, text.into()), "the issuer has not signed it");
    };
    let signed = [header, claims].map(|part| BASE64.encode(part)).join(".");
    if accepts(&policy, format!("{signed}.{}", BASE64.encode(KEY.sign(signed.as_bytes())))) {
        let claims: serde_json::Value = serde_json::from_str(claims).expect("it was accepted");
        assert!(claims["sub"] == SUBJECT && claims["exp"].as_f64() > Some(1e9), "{claims}");
    }
}

/// Checks a key set, and tries a wrong signature of each kind with its keys.
pub(crate) fn key_set(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let is_valid = key_set::check(&text).is_ok();
    if key_set::parse(&text).is_err() {
        return assert!(!is_valid);
    }
    let policy = policy(&text);
    for (algorithm, length) in [("RS256", 256), ("ES256", 64), ("ES384", 96), ("EdDSA", 64)] {
        let header = format!(r#"{{"alg":"{algorithm}"}}"#);
        let parts = [header.as_bytes(), CLAIMS.as_bytes(), &[1; 256][..length]];
        assert!(!accepts(&policy, parts.map(|part| BASE64.encode(part)).join(".")));
    }
}
