//! A JSON Web Signature in compact form (RFC 7515), split and decoded but not yet verified.

use super::keys::VerifyingKey;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use xebec_api::codec::{self, Budget, Census};

/// Limit on a header or the claims, which are decoded before the signature is verified.
const PART_LIMIT: Census = Census { maps: 1024, values: 32_768 };
use xebec_api::meta;

/// A decoded token. Nothing in it can be trusted before its signature is verified.
pub(super) struct Jws<'a> {
    header: Value,
    pub(super) claims: Value,
    /// The signed bytes.
    pub(super) message: &'a [u8],
    pub(super) signature: Vec<u8>,
}

impl<'a> Jws<'a> {
    /// `None` if the token is not a JWS, or needs a critical extension: none is supported.
    pub(super) fn parse(token: &'a str) -> Option<Self> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let object = |part: &str| {
            let decoded =
                codec::decode_untyped_within(&URL_SAFE_NO_PAD.decode(part).ok()?, &Budget::new(PART_LIMIT)).ok()?;
            Some(decoded.value).filter(Value::is_object)
        };
        Some(Self {
            header: object(header).filter(|header| header.get("crit").is_none())?,
            claims: object(claims)?,
            message: message.as_bytes(),
            signature: URL_SAFE_NO_PAD.decode(signature).ok()?,
        })
    }

    /// A claim that is a string, or the empty string.
    pub(super) fn claim(&self, name: &str) -> &str {
        meta::str_at(&self.claims, &[name])
    }

    pub(super) fn algorithm(&self) -> &str {
        meta::str_at(&self.header, &["alg"])
    }

    /// Whether the header names this key, or none.
    pub(super) fn may_use_key(&self, id: &str) -> bool {
        [id, ""].contains(&meta::str_at(&self.header, &["kid"]))
    }

    /// Whether one of the ServiceAccount keys signed it. The key decides the algorithm; the header must agree.
    pub(super) fn is_signed_by(&self, keys: &[VerifyingKey]) -> bool {
        keys.iter()
            .filter(|key| key.algorithm.name() == self.algorithm() && self.may_use_key(&key.id))
            .any(|key| key.verifies(self.message, &self.signature))
    }
}
