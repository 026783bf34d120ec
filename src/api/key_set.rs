//! Reads the public keys of a token issuer from a JSON Web Key Set (RFC 7517).

use serde_json::Value;
use std::ops::RangeInclusive;

/// A public key that verifies signatures. The numbers are still in base64url.
#[derive(Clone, Debug)]
pub(crate) struct IssuerKey {
    /// The `kid` by which a token names the key.
    pub(crate) id: Option<String>,
    /// The only algorithm for which the key may be used.
    pub(crate) algorithm: Option<String>,
    pub(crate) numbers: KeyNumbers,
}

#[derive(Clone, Debug)]
pub(crate) enum KeyNumbers {
    Rsa { n: String, e: String },
    P256 { x: String, y: String },
    P384 { x: String, y: String },
    Ed25519 { x: String },
}

/// Returns the keys that can verify tokens, and skips the others. The error completes "the keys of the issuer …".
pub(crate) fn parse(text: &str) -> Result<Vec<IssuerKey>, String> {
    const EXPECTED: &str =
        "give the document at the issuer's jwks_uri, which begins with {\"keys\":";
    // Report only the position. The message of the parser could quote a part of a private key.
    let set: Value = serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| format!("are not JSON (line {}): {EXPECTED}", error.line()))?;
    let all = set["keys"].as_array().ok_or_else(|| format!("are not a key set: {EXPECTED}"))?;
    if all.iter().any(|key| key.get("d").or(key.get("k")).is_some()) {
        return Err("contain a private or shared key: give only public keys".to_owned());
    }
    let keys: Vec<_> = all.iter().filter_map(read_key).collect();
    match keys.is_empty() {
        true => Err("have no signing key for RSA, P-256, P-384 or Ed25519".to_owned()),
        false => Ok(keys),
    }
}

/// Like [`parse`], but also fails if a key of a supported kind could verify no token.
pub(crate) fn check(text: &str) -> Result<(), String> {
    parse(text)?.iter().try_for_each(|key| match key.fault() {
        Some(fault) => {
            let id = key.id.as_deref().unwrap_or_default();
            Err(format!("have a key {id:?} that {fault}: correct or remove it"))
        }
        None => Ok(()),
    })
}

impl IssuerKey {
    fn fault(&self) -> Option<&'static str> {
        let has = |number: &str, bytes: RangeInclusive<usize>| {
            let digits = number.trim_end_matches('=');
            digits.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
                && bytes.contains(&(digits.len() * 3 / 4))
        };
        let (is_whole, algorithms): (_, &[&str]) = match &self.numbers {
            KeyNumbers::Rsa { n, .. } if has(n, 1..=255) => {
                return Some("has fewer than 2048 bits");
            }
            KeyNumbers::Rsa { n, e } => (has(n, 256..=1025) && has(e, 1..=5), &["RS", "PS"]),
            KeyNumbers::P256 { x, y } => (has(x, 32..=32) && has(y, 32..=32), &["ES256", "ECDH"]),
            KeyNumbers::P384 { x, y } => (has(x, 48..=48) && has(y, 48..=48), &["ES384", "ECDH"]),
            KeyNumbers::Ed25519 { x } => (has(x, 32..=32), &["Ed"]),
        };
        let fits = |named: &String| algorithms.iter().any(|start| named.starts_with(start));
        match is_whole {
            true if self.algorithm.as_ref().is_none_or(fits) => None,
            true => Some("names an algorithm for another kind of key"),
            false => Some("has a number that is not base64url of the right length"),
        }
    }
}

fn read_key(key: &Value) -> Option<IssuerKey> {
    let field = |name: &str| key[name].as_str().map(str::to_owned);
    let numbers = match (key["kty"].as_str()?, key["crv"].as_str()) {
        _ if key["use"].as_str().is_some_and(|usage| !["sig", "jwt-svid"].contains(&usage)) => {
            return None;
        }
        ("RSA", _) => KeyNumbers::Rsa { n: field("n")?, e: field("e")? },
        ("EC", Some("P-256")) => KeyNumbers::P256 { x: field("x")?, y: field("y")? },
        ("EC", Some("P-384")) => KeyNumbers::P384 { x: field("x")?, y: field("y")? },
        ("OKP", Some("Ed25519")) => KeyNumbers::Ed25519 { x: field("x")? },
        _ => return None,
    };
    Some(IssuerKey { id: field("kid"), algorithm: field("alg"), numbers })
}
