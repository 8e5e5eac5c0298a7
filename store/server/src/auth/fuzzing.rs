//! Token entry points for [`crate::fuzzing`].

use std::time::Duration;

use xebec_jwt::Signer;

use super::{jwt::Jwt, options::AuthOptions};

/// Methods whose key files are PEM.
const METHODS: [&str; 4] = ["RS256", "ES256", "ES384", "EdDSA"];

/// Verifies JWTs signed with a fixed secret.
#[derive(Debug)]
pub(crate) struct TokenChecker {
    jwt: Jwt,
    signer: Signer,
}

impl TokenChecker {
    pub fn new(secret: &[u8]) -> Self {
        let signer = || Signer::new("HS256", None, Some(secret)).expect("HMAC accepts any non-empty secret");
        Self { jwt: Jwt { signer: signer(), ttl: Duration::from_secs(60) }, signer: signer() }
    }

    pub fn accepts(&self, token: &str) -> bool {
        self.jwt.verify(token).is_ok()
    }

    pub fn sign(&self, header: &[u8], claims: &[u8]) -> String {
        self.signer.token(header, claims).expect("HMAC cannot fail")
    }
}

/// Parses an `--auth-token` value, and parses `pem` as a key of every method that has key files.
pub(crate) fn read_token_options(options: &str, pem: &[u8]) -> Result<(), String> {
    for method in METHODS {
        for (public, private) in [(Some(pem), None), (None, Some(pem))] {
            if let Ok(signer) = Signer::new(method, public, private) {
                signer.verifies(b"message", b"signature");
            }
        }
    }
    AuthOptions::parse(options).map(drop).map_err(|error| error.to_string())
}
