//! The compact form of a JSON Web Signature (RFC 7515).

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};

use crate::{Error, Signer};

/// The parts of a token. None can be trusted before the signature is verified.
#[non_exhaustive]
pub struct Token<'a> {
    /// The header as JSON.
    pub header: Vec<u8>,
    /// The claims as JSON.
    pub claims: Vec<u8>,
    /// The signed bytes.
    pub message: &'a [u8],
    /// The signature of `message`.
    pub signature: Vec<u8>,
}

impl<'a> Token<'a> {
    /// `None` unless the text has three parts in base64url.
    pub fn split(text: &'a str) -> Option<Self> {
        let (message, signature) = text.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let decode = |part| URL_SAFE_NO_PAD.decode(part).ok();
        Some(Self {
            header: decode(header)?,
            claims: decode(claims)?,
            message: message.as_bytes(),
            signature: decode(signature)?,
        })
    }
}

impl Signer {
    /// A signed token; the header and the claims are JSON.
    pub fn token(&self, header: impl AsRef<[u8]>, claims: impl AsRef<[u8]>) -> Result<String, Error> {
        let message = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
        let signature = self.sign(message.as_bytes())?;
        Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}
