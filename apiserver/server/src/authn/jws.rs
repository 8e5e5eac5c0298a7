//! A JSON Web Signature in compact form (RFC 7515), split and decoded but not yet verified.

use super::keys::VerifyingKey;
use serde_json::Value;
use xebec_api::codec::{self, Budget, Census};
use xebec_api::meta;
use xebec_jwt::Token;

/// Limit on a header or the claims, which are decoded before the signature is verified.
const PART_LIMIT: Census = Census { maps: 1024, values: 32_768 };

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
        let Token { header, claims, message, signature, .. } = Token::split(token)?;
        let object = |part: &[u8]| {
            let decoded = codec::decode_untyped_within(part, &Budget::new(PART_LIMIT)).ok()?;
            Some(decoded.value).filter(Value::is_object)
        };

        Some(Self {
            header: object(&header).filter(|header| header.get("crit").is_none())?,
            claims: object(&claims)?,
            message,
            signature,
        })
    }

    /// A claim that is a string, or the empty string.
    pub(super) fn claim(&self, name: &str) -> &str {
        meta::str_at(&self.claims, &[name])
    }

    pub(super) fn algorithm(&self) -> &str {
        meta::str_at(&self.header, &["alg"])
    }

    /// The header's `kid`, or the empty string.
    pub(super) fn key_id(&self) -> &str {
        meta::str_at(&self.header, &["kid"])
    }

    /// Whether the header names this key, or none.
    pub(super) fn may_use_key(&self, id: &str) -> bool {
        [id, ""].contains(&self.key_id())
    }

    /// Whether one of the ServiceAccount keys signed it. The key decides the algorithm; the header must agree.
    pub(super) fn is_signed_by(&self, keys: &[VerifyingKey]) -> bool {
        keys.iter()
            .filter(|public| public.key.algorithm() == self.algorithm() && self.may_use_key(&public.id))
            .any(|public| public.verifies(self.message, &self.signature))
    }
}
