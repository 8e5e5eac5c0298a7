//! Authenticated encryption of small secrets with ChaCha20-Poly1305, and random keys.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    rand::{SystemRandom, generate},
};

/// A key is malformed or wrong, sealed bytes were changed, or the system's random source failed.
#[derive(Debug, thiserror::Error)]
#[error("failed to encrypt or decrypt: wrong key or corrupt data")]
pub struct CipherError;

/// 32 random bytes in base64.
///
/// # Errors
/// The system's random source fails.
pub fn random_key() -> Result<String, CipherError> {
    Ok(STANDARD.encode(generate::<[u8; 32]>(&SystemRandom::new()).map_err(|_| CipherError)?.expose()))
}

/// Encrypts `plain` under a [`random_key`]. The result is a random nonce, the ciphertext and its tag.
///
/// # Errors
/// The key is malformed, or the system's random source fails.
pub fn seal(key: &str, plain: &[u8]) -> Result<Vec<u8>, CipherError> {
    let nonce: [u8; NONCE_LEN] = generate(&SystemRandom::new()).map_err(|_| CipherError)?.expose();
    let mut sealed = plain.to_vec();
    let done = cipher(key)?.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed);
    done.map_err(|_| CipherError)?;
    Ok([&nonce[..], &sealed].concat())
}

/// Decrypts what [`seal`] returned.
///
/// # Errors
/// The key is another, or the bytes were changed.
pub fn unseal(key: &str, sealed: &[u8]) -> Result<Vec<u8>, CipherError> {
    let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>().ok_or(CipherError)?;
    let mut buffer = rest.to_vec();
    let plain = cipher(key)?.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut buffer);
    Ok(plain.map_err(|_| CipherError)?.to_vec())
}

fn cipher(key: &str) -> Result<LessSafeKey, CipherError> {
    let bytes = STANDARD.decode(key).map_err(|_| CipherError)?;
    Ok(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &bytes).map_err(|_| CipherError)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_key_opens_unchanged_bytes() {
        let key = random_key().unwrap();
        let mut sealed = seal(&key, b"secret").unwrap();
        assert_eq!(unseal(&key, &sealed).unwrap(), b"secret");
        assert!(unseal(&random_key().unwrap(), &sealed).is_err());
        assert!(unseal(&key, &sealed[..5]).is_err());
        sealed[NONCE_LEN] ^= 1;
        assert!(unseal(&key, &sealed).is_err());
    }
}
