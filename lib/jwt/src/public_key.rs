//! RSA and ECDSA public keys, from PEM files and from JSON Web Keys (RFC 7517).

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::{PemObject as _, SectionKind};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::{
    Error, Signer,
    der::{self, BIT_STRING, SEQUENCE},
    signer::Method,
};

/// The first byte of an elliptic curve point that has both coordinates (SEC 1).
const UNCOMPRESSED_POINT: u8 = 4;

#[derive(Debug)]
struct KeyType {
    /// A JSON Web Key's `crv`; `None` for RSA.
    curve: Option<&'static str>,
    /// Kubernetes signs with the first.
    algorithms: &'static [&'static str],
    /// The content of the AlgorithmIdentifier in a SubjectPublicKeyInfo (RFC 3279, RFC 5480).
    identifier: &'static [u8],
}

const KEY_TYPES: [KeyType; 4] = [
    KeyType {
        curve: None,
        algorithms: &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"],
        identifier: b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00",
    },
    KeyType {
        curve: Some("P-256"),
        algorithms: &["ES256"],
        identifier: b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07",
    },
    KeyType {
        curve: Some("P-384"),
        algorithms: &["ES384"],
        identifier: b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x22",
    },
    KeyType {
        curve: Some("P-521"),
        algorithms: &["ES512"],
        identifier: b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x23",
    },
];

/// A public key, which verifies only the algorithms of its own type.
#[derive(Clone, Debug)]
pub struct PublicKey {
    key_type: &'static KeyType,
    /// An RSAPublicKey, or a point.
    bits: Vec<u8>,
}

/// The numbers of a JSON Web Key, big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Components<'a> {
    /// The modulus and the exponent.
    Rsa { n: &'a [u8], e: &'a [u8] },
    /// A point on a named curve.
    Ec { curve: &'a str, x: &'a [u8], y: &'a [u8] },
}

impl PublicKey {
    /// The key of each public key, private key and certificate in a PEM file.
    pub fn all_in_pem(pem: &[u8]) -> Result<Vec<Self>, Error> {
        let mut keys = Vec::new();
        for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(pem) {
            let (kind, der) = section.map_err(|_| Error::NoKey)?;
            let key = match kind {
                SectionKind::PublicKey => Self::from_spki(&der),
                SectionKind::Certificate => {
                    let (_, certificate) = X509Certificate::from_der(&der).map_err(Error::invalid_key)?;
                    Self::from_spki(certificate.public_key().raw)
                }
                _ if is_private(kind) => key_pair(kind, &der).map(|(_, public)| public),
                _ => continue,
            };
            keys.push(key.ok_or(Error::UnsupportedKey)?);
        }

        if keys.is_empty() { Err(Error::NoKey) } else { Ok(keys) }
    }

    /// Reads a SubjectPublicKeyInfo in DER.
    pub fn from_spki(spki: &[u8]) -> Option<Self> {
        let (body, _) = der::read(spki, SEQUENCE)?;
        let (identifier, rest) = der::read(body, SEQUENCE)?;
        let (bits, _) = der::read(rest, BIT_STRING)?;
        let key_type = KEY_TYPES.iter().find(|known| known.identifier == identifier)?;
        Some(Self { key_type, bits: bits.strip_prefix(&[0])?.to_vec() })
    }

    /// `None` for an unknown curve.
    pub fn from_components(components: Components<'_>) -> Option<Self> {
        let (curve, bits) = match components {
            Components::Rsa { n, e } => (None, der::write(SEQUENCE, &[n, e].map(der::write_unsigned).concat())),
            Components::Ec { curve, x, y } => (Some(curve), [&[UNCOMPRESSED_POINT], x, y].concat()),
        };
        Some(Self { key_type: KEY_TYPES.iter().find(|known| known.curve == curve)?, bits })
    }

    /// `None` for a malformed key or a compressed point.
    pub fn components(&self) -> Option<Components<'_>> {
        if let Some(curve) = self.key_type.curve {
            let point = self.bits.strip_prefix(&[UNCOMPRESSED_POINT])?;
            let (x, y) = point.split_at(point.len() / 2);
            return Some(Components::Ec { curve, x, y });
        }

        let (numbers, _) = der::read(&self.bits, SEQUENCE)?;
        let (n, rest) = der::read_unsigned(numbers)?;
        let (e, _) = der::read_unsigned(rest)?;
        Some(Components::Rsa { n, e })
    }

    /// The algorithm that Kubernetes uses with a key of this type.
    pub fn algorithm(&self) -> &'static str {
        self.key_type.algorithms[0]
    }

    /// The `kid` that Kubernetes gives the key: the hash of its SubjectPublicKeyInfo.
    pub fn id(&self) -> String {
        let identifier = der::write(SEQUENCE, self.key_type.identifier);
        let bits = der::write(BIT_STRING, &[&[0], &self.bits[..]].concat());
        URL_SAFE_NO_PAD.encode(digest(&SHA256, &der::write(SEQUENCE, &[identifier, bits].concat())))
    }

    /// Whether this key signed the message with the algorithm.
    pub fn verifies(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        self.key_type.algorithms.contains(&algorithm)
            && Method::named(algorithm).is_some_and(|method| method.check().accepts(&self.bits, message, signature))
    }
}

impl Signer {
    /// Reads the first private key of a PEM file. Its type decides the algorithm.
    pub fn from_private_pem(pem: &[u8]) -> Result<(Self, PublicKey), Error> {
        let mut sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(pem).map_while(Result::ok);
        let (kind, der) = sections.find(|(kind, _)| is_private(*kind)).ok_or(Error::NoKey)?;
        key_pair(kind, &der).ok_or(Error::UnsupportedKey)
    }
}

fn is_private(kind: SectionKind) -> bool {
    matches!(kind, SectionKind::PrivateKey | SectionKind::RsaPrivateKey | SectionKind::EcPrivateKey)
}

fn key_pair(kind: SectionKind, der: &[u8]) -> Option<(Signer, PublicKey)> {
    KEY_TYPES.iter().find_map(|key_type| {
        let (signer, bits) = Signer::from_der(key_type.algorithms[0], kind, der)?;
        Some((signer, PublicKey { key_type, bits }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_same_in_every_form() {
        for (algorithm, private, public) in [
            ("RS256", include_str!("testdata/rsa-pkcs1.pem"), include_str!("testdata/rsa-public.pem")),
            ("RS256", include_str!("testdata/rsa-pkcs8.pem"), include_str!("testdata/rsa-public.pem")),
            ("ES256", include_str!("testdata/ec-p256-sec1.pem"), include_str!("testdata/ec-p256-public.pem")),
            ("ES384", include_str!("testdata/ec-p384-pkcs8.pem"), include_str!("testdata/ec-p384-public.pem")),
            ("ES512", include_str!("testdata/ec-p521-sec1.pem"), include_str!("testdata/ec-p521-public.pem")),
        ] {
            let both = [public, private].concat();
            let (signer, own) = Signer::from_private_pem(both.as_bytes()).unwrap();
            let signature = signer.sign(b"message").unwrap();
            let (_, spki) = <(SectionKind, Vec<u8>)>::from_pem_slice(public.as_bytes()).unwrap();

            let mut keys = PublicKey::all_in_pem(both.as_bytes()).unwrap();
            keys.extend(PublicKey::from_components(own.components().unwrap()));
            assert_eq!(keys.len(), 3);
            for key in keys {
                assert_eq!(key.algorithm(), algorithm);
                assert_eq!(key.id(), URL_SAFE_NO_PAD.encode(digest(&SHA256, &spki)));
                assert!(key.verifies(algorithm, b"message", &signature));
                assert!(!key.verifies(algorithm, b"massage", &signature));
            }
        }
    }

    #[test]
    fn rsa_components_have_no_sign_byte() {
        let key = PublicKey::from_components(Components::Rsa { n: &[0, 0xff, 0xfe], e: &[1, 0, 1] }).unwrap();
        assert_eq!(key.components(), Some(Components::Rsa { n: &[0xff, 0xfe], e: &[1, 0, 1] }));
    }
}
