//! An OIDC issuer's public keys (RFC 7517), and the signature algorithms of RFC 7518 that are asymmetric.

use super::jws::Jws;
use super::keys::UNCOMPRESSED_POINT;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use p521::ecdsa::signature::Verifier as _;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;
use xebec_api::meta;

/// Every supported algorithm. `none` and the HMAC family are not among them.
pub(super) const ALGORITHMS: [&str; 9] =
    ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512"];

/// One key of a key set.
pub(super) struct Jwk {
    id: String,
    /// The only algorithm that the key may be used with, or empty.
    algorithm: String,
    material: Material,
}

enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    Ec { curve: String, point: Vec<u8> },
}

impl Jwk {
    /// `None` for a key of another type or purpose, which a key set may contain.
    pub(super) fn parse(key: &Value) -> Option<Self> {
        let text = |field: &str| meta::str_at(key, &[field]);
        let bytes = |field: &str| URL_SAFE_NO_PAD.decode(text(field).trim_end_matches('=')).ok();
        // Some issuers keep the sign byte of the DER integer, which ring rejects.
        let integer = |field: &str| Some(bytes(field)?.into_iter().skip_while(|byte| *byte == 0).collect());
        let material = match (text("kty"), text("use")) {
            ("RSA", "" | "sig") => Material::Rsa(RsaPublicKeyComponents { n: integer("n")?, e: integer("e")? }),
            ("EC", "" | "sig") => Material::Ec {
                curve: text("crv").to_owned(),
                point: [vec![UNCOMPRESSED_POINT], bytes("x")?, bytes("y")?].concat(),
            },
            _ => return None,
        };
        Some(Self { id: text("kid").to_owned(), algorithm: text("alg").to_owned(), material })
    }

    /// Whether this key signed the token.
    pub(super) fn has_signed(&self, jws: &Jws<'_>) -> bool {
        let (algorithm, message, signed) = (jws.algorithm(), jws.message, jws.signature.as_slice());
        if !jws.may_use_key(&self.id) || !["", algorithm].contains(&self.algorithm.as_str()) {
            return false;
        }
        match &self.material {
            Material::Rsa(key) => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                key.verify(parameters, message, signed).is_ok()
            }
            Material::Ec { curve, point } => {
                let parameters = match (algorithm, curve.as_str()) {
                    ("ES256", "P-256") => &signature::ECDSA_P256_SHA256_FIXED,
                    ("ES384", "P-384") => &signature::ECDSA_P384_SHA384_FIXED,
                    ("ES512", "P-521") => return verify_p521(point, message, signed).is_ok(),
                    _ => return false,
                };
                UnparsedPublicKey::new(parameters, point).verify(message, signed).is_ok()
            }
        }
    }
}

fn verify_p521(point: &[u8], message: &[u8], signature: &[u8]) -> Result<(), p521::ecdsa::Error> {
    p521::ecdsa::VerifyingKey::from_sec1_bytes(point)?.verify(message, &p521::ecdsa::Signature::from_slice(signature)?)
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
