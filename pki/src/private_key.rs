//! Private keys for signing certificates. ring reads only PKCS #8, and kubeadm writes RSA keys as PKCS #1.

use rcgen::KeyPair;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, pem::PemObject as _};

use crate::Error;

/// A PrivateKeyInfo's version 0 and the algorithm rsaEncryption (RFC 5208).
const RSA_HEADER: &[u8] = b"\x02\x01\x00\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";
/// A PrivateKeyInfo's version 0 and the algorithm ecPublicKey on P-256 (RFC 5480).
const P256_HEADER: &[u8] =
    b"\x02\x01\x00\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;

/// A new P-256 key. rcgen's default is P-384, whose handshakes cost ten times as much, and which would change the tokens' algorithm.
pub(crate) fn generate() -> Result<KeyPair, Error> {
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)
}

/// Reads a PEM key: PKCS #8, RSA as PKCS #1, or P-256 as SEC 1.
pub(crate) fn key_pair(pem: &str) -> Result<KeyPair, Error> {
    let wrap = |header: &[u8], key: &[u8]| der(SEQUENCE, &[header, &der(OCTET_STRING, key)].concat());
    let pkcs8 = match PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|e| Error::Parse(e.to_string()))? {
        PrivateKeyDer::Pkcs1(key) => wrap(RSA_HEADER, key.secret_pkcs1_der()),
        PrivateKeyDer::Sec1(key) => wrap(P256_HEADER, key.secret_sec1_der()),
        key => key.secret_der().to_vec(),
    };
    Ok(KeyPair::try_from(&PrivatePkcs8KeyDer::from(pkcs8))?)
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    let long_form = (content.len() >= 0x80).then_some(0x80 | length.len() as u8);
    [tag].into_iter().chain(long_form).chain(length).chain(content.iter().copied()).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn keys_in_kubeadms_encodings_are_read() {
        let formats: [(&str, &[&str]); 2] = [
            ("BEGIN RSA PRIVATE KEY", &["genrsa", "-traditional", "2048"]),
            ("BEGIN EC PRIVATE KEY", &["ecparam", "-name", "prime256v1", "-genkey", "-noout"]),
        ];
        for (label, args) in formats {
            let pem = String::from_utf8(Command::new("openssl").args(args).output().unwrap().stdout).unwrap();
            assert!(pem.contains(label));
            rcgen::CertificateParams::default().self_signed(&key_pair(&pem).unwrap()).unwrap();
        }
    }
}
