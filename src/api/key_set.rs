//! Reads the public keys of a token issuer from a JSON Web Key Set (RFC 7517).

use serde_json::Value;

/// A public key that verifies signatures. The numbers are still in base64url.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "auth"), expect(dead_code, reason = "only a login reads the key"))]
pub(crate) struct IssuerKey {
    /// The `kid` by which a token names the key.
    pub(crate) id: Option<String>,
    /// The only algorithm for which the key may be used.
    pub(crate) algorithm: Option<String>,
    pub(crate) numbers: KeyNumbers,
}

#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "auth"), expect(dead_code, reason = "only a login reads the key"))]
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

fn read_key(key: &Value) -> Option<IssuerKey> {
    let field = |name: &str| key[name].as_str().map(str::to_owned);
    let numbers = match (key["kty"].as_str()?, key["crv"].as_str()) {
        _ if key["use"].as_str().is_some_and(|usage| usage != "sig") => return None,
        ("RSA", _) => KeyNumbers::Rsa { n: field("n")?, e: field("e")? },
        ("EC", Some("P-256")) => KeyNumbers::P256 { x: field("x")?, y: field("y")? },
        ("EC", Some("P-384")) => KeyNumbers::P384 { x: field("x")?, y: field("y")? },
        ("OKP", Some("Ed25519")) => KeyNumbers::Ed25519 { x: field("x")? },
        _ => return None,
    };
    Some(IssuerKey { id: field("kid"), algorithm: field("alg"), numbers })
}
