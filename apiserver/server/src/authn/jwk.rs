//! An OIDC issuer's public keys (RFC 7517), and the signature algorithms of RFC 7518 that are asymmetric.

use super::jws::Jws;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use xebec_api::meta;
use xebec_jwt::{Components, PublicKey};

/// Every supported algorithm. `none` and the HMAC family are not among them.
pub(super) const ALGORITHMS: [&str; 9] =
    ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512"];

/// One key of a key set.
pub(super) struct Jwk {
    id: String,
    /// The only algorithm that the key may be used with, or empty.
    algorithm: String,
    key: PublicKey,
}

impl Jwk {
    /// `None` for a key of another type or purpose, which a key set may contain.
    pub(super) fn parse(key: &Value) -> Option<Self> {
        let text = |field: &str| meta::str_at(key, &[field]);
        let bytes = |field: &str| URL_SAFE_NO_PAD.decode(text(field).trim_end_matches('=')).ok();
        let key = match (text("kty"), text("use")) {
            ("RSA", "" | "sig") => PublicKey::from_components(Components::Rsa { n: &bytes("n")?, e: &bytes("e")? })?,
            ("EC", "" | "sig") => {
                PublicKey::from_components(Components::Ec { curve: text("crv"), x: &bytes("x")?, y: &bytes("y")? })?
            }
            _ => return None,
        };
        Some(Self { id: text("kid").to_owned(), algorithm: text("alg").to_owned(), key })
    }

    /// Whether this key signed the token.
    pub(super) fn has_signed(&self, jws: &Jws<'_>) -> bool {
        jws.may_use_key(&self.id)
            && ["", jws.algorithm()].contains(&self.algorithm.as_str())
            && self.key.verifies(jws.algorithm(), jws.message, &jws.signature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Public keys, and a token for each algorithm that OpenSSL signed with one of them.
    const SIGNATURES: &str = include_str!("testdata/signatures.json");

    #[test]
    fn every_algorithm_accepts_its_signature_and_no_other() {
        let data: Value = serde_json::from_str(SIGNATURES).unwrap();
        let keys: Vec<Jwk> = meta::list_at(&data, &["keys"]).iter().filter_map(Jwk::parse).collect();
        let signers = |jws: &Jws<'_>| keys.iter().filter(|key| key.has_signed(jws)).count();
        let mut seen = Vec::new();
        for token in meta::list_at(&data, &["tokens"]) {
            let mut jws = Jws::parse(token.as_str().unwrap()).unwrap();
            seen.push(jws.algorithm().to_owned());
            assert_eq!(signers(&jws), 1, "{}", jws.algorithm());
            jws.message = b"other";
            assert_eq!(signers(&jws), 0, "{}", jws.algorithm());
        }
        assert!(ALGORITHMS.iter().all(|algorithm| seen.iter().any(|one| one == algorithm)), "{seen:?}");
        let unsigned = format!("{}.e30.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#));
        assert_eq!(signers(&Jws::parse(&unsigned).unwrap()), 0);
    }
}
