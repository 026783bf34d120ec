//! Verifies JSON Web Tokens (RFC 7519) of the issuers in the policy.
//!
//! The kind of the issuer's key limits the algorithms, so a token cannot choose `none` or a shared secret. Keys in the
//! header of a token are ignored. Only a login reads the wall clock; the state machine never does.

use crate::api::auth::Caller;
use crate::api::key_set::{self, IssuerKey, KeyNumbers};
use crate::mvcc::PolicyState;
use crate::types::{Issuer, Secret, Subject};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self as ring_signature, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;
use std::time::SystemTime;

/// How far the clocks of the issuer and this member may differ, in seconds.
const CLOCK_SKEW: f64 = 30.0;

/// Returns the caller for which a token stands. The error says what is wrong. It goes to the audit log, so of an
/// unverified token it quotes at most 100 characters of the issuer's name.
pub(crate) fn verify(policy: &PolicyState, Secret(token): &Secret) -> Result<Caller, String> {
    let malformed = || "it is not a signed JSON Web Token".to_owned();
    let (signed, signature) = token.rsplit_once('.').ok_or_else(malformed)?;
    let (header, claims) = signed.split_once('.').ok_or_else(malformed)?;
    let json = |part| serde_json::from_slice::<Value>(&decode(part)?).ok();
    let (header, claims) = json(header).zip(json(claims)).ok_or_else(malformed)?;
    let signature = decode(signature).ok_or_else(malformed)?;

    // A JWT-SVID needs no `iss`: its subject names the trust domain.
    let named = claims["iss"].as_str();
    let domain = claims["sub"].as_str().and_then(trust_domain);
    let known = named.into_iter().chain(domain).find(|name| policy.issuer(name).is_some());
    let name = known.or(named).or(domain).ok_or("it has no claim iss")?;
    let issuer = policy.issuer(name).ok_or_else(|| {
        let name: String = name.chars().take(100).collect();
        format!("its issuer {name:?} is not in the policy")
    })?;
    if header.get("crit").is_some() {
        return Err("its header has extensions that must be understood (crit)".to_owned());
    }
    let algorithm = header["alg"].as_str().unwrap_or_default();
    let is_candidate = |key: &&IssuerKey| {
        key.id.as_deref().zip(header["kid"].as_str()).is_none_or(|(own, named)| own == named)
            && key.algorithm.as_ref().is_none_or(|only| only == algorithm)
    };
    let has_signed = |key: &IssuerKey| {
        check_signature(&key.numbers, algorithm, signed.as_bytes(), &signature).is_some()
    };
    if !key_set::parse(&issuer.keys).unwrap_or_default().iter().filter(is_candidate).any(has_signed)
    {
        return Err(format!(
            "no key of issuer {name:?} has signed it with a supported algorithm: if the issuer has new keys, run \
             `quorate auth keys`"
        ));
    }
    check_claims(issuer, &claims, now())?;
    let claim = &issuer.user_claim;
    let subject = claims[claim].as_str().ok_or_else(|| format!("it has no claim {claim}"))?;
    let known = Subject { issuer: issuer.name.clone(), name: subject.to_owned() };
    let caller = policy
        .caller_of_subject(&known)
        .ok_or_else(|| format!("no user has the subject {subject:?} of issuer {name:?}: add it"))?;
    // Some issuers let an account choose any address.
    if claim == "email" && claims["email_verified"] != true {
        return Err("its issuer has not verified the email address: the claim email_verified has \
                    to be true, or the issuer needs another user_claim"
            .to_owned());
    }
    Ok(caller)
}

/// `spiffe://example.org` for `spiffe://example.org/billing`.
fn trust_domain(id: &str) -> Option<&str> {
    let (_, path) = id.strip_prefix("spiffe://")?.split_once('/')?;
    id.strip_suffix(path)?.strip_suffix('/')
}

fn check_claims(issuer: &Issuer, claims: &Value, now: f64) -> Result<(), String> {
    let (audience, wanted) = (&claims["aud"], &issuer.audience);
    if audience != wanted
        && !audience.as_array().is_some_and(|all| all.iter().any(|it| it == wanted))
    {
        return Err(format!("its audience is not {wanted:?}: ask the issuer for that audience"));
    }
    let ends = claims["exp"].as_f64().ok_or("it has no claim exp, so it would never expire")?;
    if now > ends + CLOCK_SKEW {
        return Err(format!("it has expired {:.0} s ago: get a new one", now - ends));
    }
    match claims.get("nbf").map(Value::as_f64) {
        None => Ok(()),
        Some(Some(begins)) if now + CLOCK_SKEW >= begins => Ok(()),
        Some(_) => {
            Err("it is not valid yet: check the clocks of the issuer and the member".to_owned())
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the times in a token are those of the wall clock")]
fn now() -> f64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// `Some` if `signature` is that of `message`, with this key and algorithm.
fn check_signature(
    key: &KeyNumbers,
    algorithm: &str,
    message: &[u8],
    signature: &[u8],
) -> Option<()> {
    let point = |x: &str, y: &str| Some([vec![4], decode(x)?, decode(y)?].concat());
    let check =
        |kind, key: Vec<u8>| UnparsedPublicKey::new(kind, key).verify(message, signature).ok();
    match (key, algorithm) {
        (KeyNumbers::Rsa { n, e }, _) => {
            let kind = match algorithm {
                "RS256" => &ring_signature::RSA_PKCS1_2048_8192_SHA256,
                "RS384" => &ring_signature::RSA_PKCS1_2048_8192_SHA384,
                "RS512" => &ring_signature::RSA_PKCS1_2048_8192_SHA512,
                "PS256" => &ring_signature::RSA_PSS_2048_8192_SHA256,
                "PS384" => &ring_signature::RSA_PSS_2048_8192_SHA384,
                "PS512" => &ring_signature::RSA_PSS_2048_8192_SHA512,
                _ => return None,
            };
            // Some issuers begin the modulus with a zero byte, which ring refuses.
            let n: Vec<u8> = decode(n)?.into_iter().skip_while(|byte| *byte == 0).collect();
            RsaPublicKeyComponents { n, e: decode(e)? }.verify(kind, message, signature).ok()
        }
        (KeyNumbers::P256 { x, y }, "ES256") => {
            check(&ring_signature::ECDSA_P256_SHA256_FIXED, point(x, y)?)
        }
        (KeyNumbers::P384 { x, y }, "ES384") => {
            check(&ring_signature::ECDSA_P384_SHA384_FIXED, point(x, y)?)
        }
        (KeyNumbers::Ed25519 { x }, "EdDSA" | "Ed25519") => {
            UnparsedPublicKey::new(&ring_signature::ED25519, decode(x)?)
                .verify(message, signature)
                .ok()
        }
        _ => None,
    }
}
