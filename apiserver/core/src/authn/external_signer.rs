//! What the API server accepts from an external signer of ServiceAccount tokens (KEP-740).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;

const KEY_ID_BYTES_MAX: usize = 1024;
/// The algorithms that Kubernetes verifies ServiceAccount tokens with.
const ALGORITHMS: [&str; 4] = ["RS256", "ES256", "ES384", "ES512"];
/// The shortest lifetime that a TokenRequest can ask for, in seconds.
const LIFETIME_SECONDS_MIN: u64 = 600;

/// A signer's response that breaks the protocol, or contradicts a flag.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignerViolation {
    #[error("the token's header must be JSON in base64url, with only alg, kid and typ")]
    Header,
    #[error("the token's type must be JWT")]
    Type,
    #[error("unsupported signing algorithm {0:?}")]
    Algorithm(String),
    #[error("a key ID must have 1 to {KEY_ID_BYTES_MAX} bytes")]
    KeyId,
    #[error("the signer's longest token lifetime of {0} s is below {LIFETIME_SECONDS_MIN} s")]
    ShortLifetime(i64),
    #[error("--service-account-max-token-expiration-seconds exceeds the signer's longest token lifetime of {0} s")]
    ExceededLifetime(u64),
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Header {
    alg: String,
    kid: String,
    typ: String,
}

/// The key ID of a token's header, which is in base64url.
pub fn signing_key_id(header: &str) -> Result<String, SignerViolation> {
    let json = URL_SAFE_NO_PAD.decode(header).map_err(|_| SignerViolation::Header)?;
    let header: Header = serde_json::from_slice(&json).map_err(|_| SignerViolation::Header)?;

    if header.typ != "JWT" {
        return Err(SignerViolation::Type);
    }
    check_key_id(&header.kid)?;
    if !ALGORITHMS.contains(&header.alg.as_str()) {
        return Err(SignerViolation::Algorithm(header.alg));
    }
    Ok(header.kid)
}

/// An empty ID would match every token.
pub fn check_key_id(id: &str) -> Result<(), SignerViolation> {
    if (1..=KEY_ID_BYTES_MAX).contains(&id.len()) { Ok(()) } else { Err(SignerViolation::KeyId) }
}

/// The longest lifetime of a token in seconds, from the signer's limit and the operator's, where 0 is none.
pub fn token_seconds_max(of_signer: i64, of_flag: u64) -> Result<u64, SignerViolation> {
    let limit = u64::try_from(of_signer).ok().filter(|seconds| *seconds >= LIFETIME_SECONDS_MIN);
    let limit = limit.ok_or(SignerViolation::ShortLifetime(of_signer))?;

    match of_flag {
        0 => Ok(limit),
        seconds if seconds <= limit => Ok(seconds),
        _ => Err(SignerViolation::ExceededLifetime(limit)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_names_a_key_and_a_known_algorithm_and_nothing_else() {
        let read = |json: &str| signing_key_id(&URL_SAFE_NO_PAD.encode(json));

        assert_eq!(read(r#"{"alg":"ES256","kid":"k","typ":"JWT"}"#), Ok("k".to_owned()));
        assert_eq!(read(r#"{"alg":"ES256","kid":"k"}"#), Err(SignerViolation::Type));
        assert_eq!(read(r#"{"alg":"ES256","typ":"JWT"}"#), Err(SignerViolation::KeyId));
        assert_eq!(read(r#"{"alg":"none","kid":"k","typ":"JWT"}"#), Err(SignerViolation::Algorithm("none".into())));
        assert_eq!(read(r#"{"alg":"ES256","kid":"k","typ":"JWT","jku":"u"}"#), Err(SignerViolation::Header));
        assert_eq!(signing_key_id("a.b"), Err(SignerViolation::Header));
        assert_eq!(check_key_id(&"k".repeat(1025)), Err(SignerViolation::KeyId));
    }

    #[test]
    fn the_operator_may_only_shorten_the_signers_lifetime() {
        assert_eq!(token_seconds_max(7200, 0), Ok(7200));
        assert_eq!(token_seconds_max(7200, 3600), Ok(3600));
        assert_eq!(token_seconds_max(7200, 7201), Err(SignerViolation::ExceededLifetime(7200)));
        assert_eq!(token_seconds_max(599, 0), Err(SignerViolation::ShortLifetime(599)));
        assert_eq!(token_seconds_max(-1, 0), Err(SignerViolation::ShortLifetime(-1)));
    }
}
