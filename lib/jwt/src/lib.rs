//! JSON Web Tokens: keys, signatures and the compact form. What the claims mean is up to the store and the API server.

#![forbid(unsafe_code)]

mod der;
mod public_key;
mod signer;
mod token;

pub use public_key::{Components, PublicKey};
pub use signer::Signer;
pub use token::Token;

/// Why a key cannot be used. No variant holds key material.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No algorithm has this name.
    #[error("unsupported signing method {0}")]
    UnknownAlgorithm(String),
    /// The algorithm needs this key.
    #[error("{0} is missing")]
    MissingKey(&'static str),
    /// The public key is not the private key's.
    #[error("public and private keys don't match")]
    Mismatch,
    /// The file is not PEM, or has no key.
    #[error("no key found")]
    NoKey,
    /// The key is malformed, or does not fit the algorithm.
    #[error("invalid key: {0}")]
    InvalidKey(String),
    /// The key is of a type that Kubernetes does not sign with.
    #[error("neither an RSA key nor one on P-256, P-384 or P-521")]
    UnsupportedKey,
    /// There is only a public key.
    #[error("token signing attempted with verify-only key")]
    VerifyOnly,
    /// The random source failed.
    #[error("signing failed")]
    Signing,
}

impl Error {
    fn invalid_key(reason: impl std::fmt::Display) -> Self {
        Self::InvalidKey(reason.to_string())
    }
}
