//! The ciphers of encryption at rest, with upstream's layout of nonce, tag and ciphertext.

use crate::constant_time::constant_time_eq;
use aes::cipher::{Block, BlockCipherDecrypt, BlockCipherEncrypt, BlockModeDecrypt as _, BlockModeEncrypt as _};
use aes::cipher::{KeyInit, KeyIvInit as _, StreamCipher as _};
use aes::{Aes128, Aes192, Aes256};
use poly1305::Poly1305;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk};
use ring::rand::{SecureRandom as _, SystemRandom};
use salsa20::XSalsa20;
use xebec_apiserver_core::encryption::Algorithm;

const AES_BLOCK_BYTES: usize = 16;
const SECRETBOX_NONCE_BYTES: usize = 24;
const POLY1305_TAG_BYTES: usize = 16;
/// Length of a KMS seed, and of the random HKDF info from which each value's key is derived.
pub(super) const SEED_BYTES: usize = 32;

/// A key with its algorithm. `None` from any method: the key or the data is not valid.
pub(super) enum Cipher {
    Local(Algorithm, Vec<u8>),
    /// AES-256-GCM under a key that is derived again for each value, so that random nonces cannot collide.
    Seed(Vec<u8>),
}

impl Cipher {
    /// GCM authenticates `key`, the value's key in the store, so that a value cannot be moved to another object.
    pub(super) fn encrypt(&self, key: &[u8], plaintext: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Local(Algorithm::AesGcm, secret) => gcm_seal(&gcm_key(secret)?, key, plaintext),
            Self::Local(Algorithm::AesCbc, secret) => match secret.len() {
                16 => cbc_encrypt::<Aes128>(secret, plaintext),
                24 => cbc_encrypt::<Aes192>(secret, plaintext),
                _ => cbc_encrypt::<Aes256>(secret, plaintext),
            },
            Self::Local(Algorithm::Secretbox, secret) => secretbox_seal(secret, plaintext),
            Self::Seed(seed) => {
                let info = random::<SEED_BYTES>()?;
                Some([&info[..], &gcm_seal(&derived_key(seed, &info)?, key, plaintext)?].concat())
            }
        }
    }

    pub(super) fn decrypt(&self, key: &[u8], stored: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Local(Algorithm::AesGcm, secret) => gcm_open(&gcm_key(secret)?, key, stored),
            Self::Local(Algorithm::AesCbc, secret) => match secret.len() {
                16 => cbc_decrypt::<Aes128>(secret, stored),
                24 => cbc_decrypt::<Aes192>(secret, stored),
                _ => cbc_decrypt::<Aes256>(secret, stored),
            },
            Self::Local(Algorithm::Secretbox, secret) => secretbox_open(secret, stored),
            Self::Seed(seed) => {
                let (info, sealed) = stored.split_at_checked(SEED_BYTES)?;
                gcm_open(&derived_key(seed, info)?, key, sealed)
            }
        }
    }
}

/// Bytes from the operating system's generator.
pub(super) fn random<const N: usize>() -> Option<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).ok()?;
    Some(bytes)
}

fn gcm_key(secret: &[u8]) -> Option<LessSafeKey> {
    let algorithm = if secret.len() == 16 { &AES_128_GCM } else { &AES_256_GCM };
    UnboundKey::new(algorithm, secret).ok().map(LessSafeKey::new)
}

/// HKDF-Expand only: the seed is uniformly random already.
fn derived_key(seed: &[u8], info: &[u8]) -> Option<LessSafeKey> {
    let key = Prk::new_less_safe(HKDF_SHA256, seed);
    let info = [info];
    Some(LessSafeKey::new(key.expand(&info, &AES_256_GCM).ok()?.into()))
}

/// Nonce, ciphertext, tag.
fn gcm_seal(key: &LessSafeKey, authenticated: &[u8], plaintext: &[u8]) -> Option<Vec<u8>> {
    let nonce = random::<NONCE_LEN>()?;
    let mut sealed = [&nonce[..], plaintext].concat();
    let nonce = Nonce::assume_unique_for_key(nonce);
    let authenticated = Aad::from(authenticated);
    let tag = key.seal_in_place_separate_tag(nonce, authenticated, &mut sealed[NONCE_LEN..]).ok()?;
    sealed.extend_from_slice(tag.as_ref());
    Some(sealed)
}

fn gcm_open(key: &LessSafeKey, authenticated: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, ciphertext) = sealed.split_first_chunk::<NONCE_LEN>()?;
    let mut data = ciphertext.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let length = key.open_in_place(nonce, Aad::from(authenticated), &mut data).ok()?.len();
    data.truncate(length);
    Some(data)
}

/// IV, then the ciphertext of the PKCS #7 padded data.
fn cbc_encrypt<C: BlockCipherEncrypt + KeyInit>(secret: &[u8], plaintext: &[u8]) -> Option<Vec<u8>> {
    let iv = random::<AES_BLOCK_BYTES>()?;
    let padding = AES_BLOCK_BYTES - plaintext.len() % AES_BLOCK_BYTES;
    let mut data = [&iv[..], plaintext].concat();
    data.resize(data.len() + padding, padding as u8);

    let (blocks, _) = Block::<C>::slice_as_chunks_mut(&mut data[AES_BLOCK_BYTES..]);
    cbc::Encryptor::<C>::new_from_slices(secret, &iv).ok()?.encrypt_blocks(blocks);
    Some(data)
}

fn cbc_decrypt<C: BlockCipherDecrypt + KeyInit>(secret: &[u8], stored: &[u8]) -> Option<Vec<u8>> {
    let (iv, ciphertext) = stored.split_at_checked(AES_BLOCK_BYTES)?;
    let mut data = ciphertext.to_vec();
    let (blocks, []) = Block::<C>::slice_as_chunks_mut(&mut data) else { return None };
    cbc::Decryptor::<C>::new_from_slices(secret, iv).ok()?.decrypt_blocks(blocks);

    let padding = data.last().copied().filter(|padding| (1..=AES_BLOCK_BYTES).contains(&usize::from(*padding)))?;
    let length = data.len() - usize::from(padding);
    // CBC has no tag. Without the check for an envelope or JSON, a wrong key would pass once in 256 times.
    let is_object = data.starts_with(b"k8s\0") || data.starts_with(b"{\"");
    let is_valid = is_object && data[length..].iter().all(|byte| *byte == padding);
    data.truncate(length);
    is_valid.then_some(data)
}

/// NaCl's secretbox: the first 32 bytes of the key stream are the Poly1305 key, the rest encrypts.
fn secretbox(secret: &[u8], nonce: &[u8]) -> Option<(XSalsa20, Poly1305)> {
    let mut stream = XSalsa20::new_from_slices(secret, nonce).ok()?;
    let mut mac_key = [0; 32];
    stream.apply_keystream(&mut mac_key);
    Some((stream, Poly1305::new_from_slice(&mac_key).ok()?))
}

/// Nonce, tag, ciphertext.
fn secretbox_seal(secret: &[u8], plaintext: &[u8]) -> Option<Vec<u8>> {
    let nonce = random::<SECRETBOX_NONCE_BYTES>()?;
    let (mut stream, mac) = secretbox(secret, &nonce)?;
    let mut data = plaintext.to_vec();
    stream.apply_keystream(&mut data);
    Some([&nonce[..], &mac.compute_unpadded(&data)[..], &data].concat())
}

fn secretbox_open(secret: &[u8], stored: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = stored.split_at_checked(SECRETBOX_NONCE_BYTES)?;
    let (tag, ciphertext) = rest.split_at_checked(POLY1305_TAG_BYTES)?;
    let (mut stream, mac) = secretbox(secret, nonce)?;
    if !constant_time_eq(&mac.compute_unpadded(ciphertext), tag) {
        return None;
    }

    let mut data = ciphertext.to_vec();
    stream.apply_keystream(&mut data);
    Some(data)
}
