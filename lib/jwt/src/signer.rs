//! JWT signatures (RFC 7518, RFC 8037) with ring, and with `p521` for ES512, whose curve ring lacks.

use std::fmt;

use p521::{
    SecretKey,
    ecdsa::{
        Signature, SigningKey, VerifyingKey,
        signature::{Signer as _, Verifier as _},
    },
    pkcs8::DecodePrivateKey as _,
};
use ring::{
    hmac,
    rand::SystemRandom,
    signature::{self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair},
    signature::{UnparsedPublicKey, VerificationAlgorithm},
};
use rustls::pki_types::pem::{PemObject, SectionKind};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};

use crate::{
    Error,
    der::{BIT_STRING, INTEGER, OCTET_STRING, SEQUENCE, read},
};

/// How tokens are signed.
pub(crate) enum Method {
    Hmac(hmac::Algorithm),
    Rsa { encoding: &'static dyn RsaEncoding, verify: &'static dyn VerificationAlgorithm },
    Ecdsa { algorithm: &'static EcdsaSigningAlgorithm, verify: &'static dyn VerificationAlgorithm, secret_bytes: usize },
    P521,
    Ed25519,
}

impl Method {
    pub(crate) fn check(&self) -> Check {
        match self {
            Self::Rsa { verify, .. } | Self::Ecdsa { verify, .. } => Check::Ring(*verify),
            Self::P521 => Check::P521,
            Self::Ed25519 | Self::Hmac(_) => Check::Ring(&signature::ED25519),
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        let rsa = |encoding, verify| Some(Self::Rsa { encoding, verify });
        match name {
            "HS256" => Some(Self::Hmac(hmac::HMAC_SHA256)),
            "HS384" => Some(Self::Hmac(hmac::HMAC_SHA384)),
            "HS512" => Some(Self::Hmac(hmac::HMAC_SHA512)),
            "RS256" => rsa(&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => rsa(&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => rsa(&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => rsa(&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => rsa(&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => rsa(&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => Some(Self::Ecdsa {
                algorithm: &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
                verify: &signature::ECDSA_P256_SHA256_FIXED,
                secret_bytes: 32,
            }),
            "ES384" => Some(Self::Ecdsa {
                algorithm: &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
                verify: &signature::ECDSA_P384_SHA384_FIXED,
                secret_bytes: 48,
            }),
            "ES512" => Some(Self::P521),
            "EdDSA" => Some(Self::Ed25519),
            _ => None,
        }
    }
}

enum Pair {
    Rsa(Box<RsaKeyPair>, &'static dyn RsaEncoding),
    Ecdsa(Box<EcdsaKeyPair>),
    /// The signing key, and the public key as an uncompressed SEC1 point.
    P521(Box<SigningKey>, Box<[u8]>),
    Ed25519(Box<Ed25519KeyPair>),
}

impl Pair {
    fn public(&self) -> &[u8] {
        match self {
            Self::Rsa(pair, _) => pair.public_key().as_ref(),
            Self::Ecdsa(pair) => pair.public_key().as_ref(),
            Self::P521(_, public) => public,
            Self::Ed25519(pair) => pair.public_key().as_ref(),
        }
    }
}

/// How signatures are checked.
pub(crate) enum Check {
    Ring(&'static dyn VerificationAlgorithm),
    P521,
}

impl Check {
    pub(crate) fn accepts(&self, public: &[u8], message: &[u8], signed: &[u8]) -> bool {
        match self {
            Self::Ring(algorithm) => UnparsedPublicKey::new(*algorithm, public).verify(message, signed).is_ok(),
            Self::P521 => match (VerifyingKey::from_sec1_bytes(public), Signature::from_slice(signed)) {
                (Ok(key), Ok(signature)) => key.verify(message, &signature).is_ok(),
                _ => false,
            },
        }
    }
}

enum Keys {
    Secret(hmac::Key),
    Pair { pair: Option<Pair>, public: Vec<u8>, check: Check },
}

/// Signs and verifies by one method, or only verifies.
pub struct Signer {
    /// The method's name, as a token's header has it.
    pub name: String,
    keys: Keys,
}

impl fmt::Debug for Signer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Signer").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Signer {
    /// From the contents of key files: PEM, for HMAC any bytes.
    pub fn new(name: &str, public: Option<&[u8]>, private: Option<&[u8]>) -> Result<Self, Error> {
        let method = Method::named(name).ok_or_else(|| Error::UnknownAlgorithm(name.to_owned()))?;
        if let Method::Hmac(algorithm) = method {
            let secret = private.filter(|secret| !secret.is_empty()).ok_or(Error::MissingKey("a priv-key"))?;
            let keys = Keys::Secret(hmac::Key::new(algorithm, secret));
            return Ok(Self { name: name.to_owned(), keys });
        }

        let private = private.map(section).transpose()?;
        let pair = private.map(|(kind, der)| read_pair(&method, kind, &der)).transpose()?;
        let given = public.map(read_public).transpose()?;
        let public = match (&pair, given) {
            (None, None) => return Err(Error::MissingKey("a pub-key or a priv-key")),
            (Some(pair), Some(given)) if pair.public() != given => {
                return Err(Error::Mismatch);
            }
            (Some(pair), _) => pair.public().to_vec(),
            (None, Some(given)) => given,
        };

        let check = method.check();
        Ok(Self { name: name.to_owned(), keys: Keys::Pair { pair, public, check } })
    }

    /// A signer and its public key, if the private key fits the method.
    pub(crate) fn from_der(name: &str, kind: SectionKind, der: &[u8]) -> Option<(Self, Vec<u8>)> {
        let method = Method::named(name)?;
        let pair = read_pair(&method, kind, der).ok()?;
        let public = pair.public().to_vec();
        let keys = Keys::Pair { pair: Some(pair), public: public.clone(), check: method.check() };
        Some((Self { name: name.to_owned(), keys }, public))
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let failed = |_| Error::Signing;
        let pair = match &self.keys {
            Keys::Secret(key) => return Ok(hmac::sign(key, message).as_ref().to_vec()),
            Keys::Pair { pair, .. } => pair.as_ref().ok_or(Error::VerifyOnly)?,
        };

        match pair {
            Pair::Ed25519(pair) => Ok(pair.sign(message).as_ref().to_vec()),
            Pair::Ecdsa(pair) => {
                pair.sign(&SystemRandom::new(), message).map(|signed| signed.as_ref().to_vec()).map_err(failed)
            }
            Pair::P521(pair, _) => {
                let signed: Result<Signature, _> = pair.try_sign(message);
                signed.map(|signed| signed.to_bytes().to_vec()).map_err(|_| Error::Signing)
            }
            Pair::Rsa(pair, encoding) => {
                let mut signed = vec![0; pair.public().modulus_len()];
                pair.sign(*encoding, &SystemRandom::new(), message, &mut signed).map(|()| signed).map_err(failed)
            }
        }
    }

    /// Whether `signed` is this key's signature of the message.
    pub fn verifies(&self, message: &[u8], signed: &[u8]) -> bool {
        match &self.keys {
            Keys::Secret(key) => hmac::verify(key, message, signed).is_ok(),
            Keys::Pair { public, check, .. } => check.accepts(public, message, signed),
        }
    }
}

fn section(text: &[u8]) -> Result<(SectionKind, Vec<u8>), Error> {
    <(SectionKind, Vec<u8>)>::from_pem_slice(text).map_err(|_| Error::NoKey)
}

fn read_pair(method: &Method, kind: SectionKind, der: &[u8]) -> Result<Pair, Error> {
    match method {
        Method::Rsa { encoding, .. } => {
            let pair = match kind {
                SectionKind::RsaPrivateKey => RsaKeyPair::from_der(der),
                _ => RsaKeyPair::from_pkcs8(der),
            };
            Ok(Pair::Rsa(Box::new(pair.map_err(Error::invalid_key)?), *encoding))
        }
        Method::Ecdsa { algorithm, secret_bytes, .. } => {
            let random = SystemRandom::new();
            let pair = match kind {
                SectionKind::EcPrivateKey => {
                    let (secret, public) = sec1(der, *secret_bytes)
                        .ok_or_else(|| Error::invalid_key("its curve does not match the signing method"))?;
                    EcdsaKeyPair::from_private_key_and_public_key(algorithm, secret, public, &random)
                }
                _ => EcdsaKeyPair::from_pkcs8(algorithm, der, &random),
            };
            Ok(Pair::Ecdsa(Box::new(pair.map_err(Error::invalid_key)?)))
        }
        Method::P521 => {
            let secret = match kind {
                SectionKind::EcPrivateKey => SecretKey::from_sec1_der(der).map_err(Error::invalid_key)?,
                _ => SecretKey::from_pkcs8_der(der).map_err(Error::invalid_key)?,
            };
            let pair = SigningKey::from(secret);
            let public = pair.verifying_key().to_sec1_point(false).as_bytes().into();
            Ok(Pair::P521(Box::new(pair), public))
        }
        Method::Ed25519 | Method::Hmac(_) => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map_err(Error::invalid_key)?;
            Ok(Pair::Ed25519(Box::new(pair)))
        }
    }
}

/// Extracts the public key from a SubjectPublicKeyInfo or a certificate, in ring's format.
fn read_public(text: &[u8]) -> Result<Vec<u8>, Error> {
    let (kind, der) = section(text)?;
    match kind {
        SectionKind::Certificate => {
            let (_, certificate) = X509Certificate::from_der(&der).map_err(Error::invalid_key)?;
            Ok(certificate.public_key().subject_public_key.data.to_vec())
        }
        SectionKind::PublicKey => {
            let (_, info) = SubjectPublicKeyInfo::from_der(&der).map_err(Error::invalid_key)?;
            Ok(info.subject_public_key.data.to_vec())
        }
        _ => Err(Error::InvalidKey("the PEM block is not a public key or a certificate".to_owned())),
    }
}

/// Secret and public key of an ECPrivateKey (RFC 5915).
fn sec1(der: &[u8], secret_bytes: usize) -> Option<(&[u8], &[u8])> {
    let (mut body, _) = read(der, SEQUENCE)?;
    let (_version, rest) = read(body, INTEGER)?;
    let (secret, rest) = read(rest, OCTET_STRING)?;
    body = rest;
    if let Some((_parameters, rest)) = read(body, 0xa0) {
        body = rest;
    }
    let (tagged, _) = read(body, 0xa1)?;
    let (bits, _) = read(tagged, BIT_STRING)?;
    let (_unused_bits, public) = bits.split_first()?;
    (secret.len() == secret_bytes).then_some((secret, public))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made with `openssl genpkey` for these tests.
    const ED25519_PRIVATE: &str = "-----BEGIN PRIVATE KEY-----
MC4CAQAwBQYDK2VwBCIEIIWI5SyupKK83lYjPn27Lwwb8z6sabQgeB7fORJrlhRC
-----END PRIVATE KEY-----
";
    const ED25519_PUBLIC: &str = "-----BEGIN PUBLIC KEY-----
MCowBQYDK2VwAyEADvDKD3lS68DqWa30PAPO32LR/i5vTFkpjxiCH74JMqs=
-----END PUBLIC KEY-----
";

    fn round_trip(signer: &Signer) {
        let signed = signer.sign(b"message").unwrap();
        assert!(signer.verifies(b"message", &signed), "{signer:?}");
        assert!(!signer.verifies(b"massage", &signed), "{signer:?}");
    }

    #[test]
    fn only_the_signed_message_verifies() {
        round_trip(&Signer::new("HS256", None, Some(b"secret")).unwrap());
        round_trip(&Signer::new("HS512", None, Some(b"secret")).unwrap());
        round_trip(&Signer::new("EdDSA", None, Some(ED25519_PRIVATE.as_bytes())).unwrap());
    }

    /// Made with openssl for these tests: as `genrsa`, `pkcs8`, `req -x509`, `ecparam -genkey` and `genpkey` write keys.
    macro_rules! testdata {
        ($name:literal) => {
            include_bytes!(concat!("testdata/", $name, ".pem")).as_slice()
        };
    }

    #[test]
    fn keys_are_read_in_every_form_that_openssl_writes() {
        let table = [
            ("RS256", None, testdata!("rsa-pkcs1")),
            ("RS512", Some(testdata!("rsa-public")), testdata!("rsa-pkcs8")),
            ("PS256", Some(testdata!("rsa-certificate")), testdata!("rsa-pkcs1")),
            ("ES256", Some(testdata!("ec-p256-public")), testdata!("ec-p256-sec1")),
            ("ES384", None, testdata!("ec-p384-pkcs8")),
            ("ES512", Some(testdata!("ec-p521-public")), testdata!("ec-p521-sec1")),
            ("ES512", Some(testdata!("ec-p521-public")), testdata!("ec-p521-pkcs8")),
        ];
        for (method, public, private) in table {
            let signer = Signer::new(method, public, Some(private)).unwrap();
            round_trip(&signer);
            if let Some(public) = public {
                let signed = signer.sign(b"message").unwrap();
                assert!(Signer::new(method, Some(public), None).unwrap().verifies(b"message", &signed), "{method}");
            }
        }
    }

    #[test]
    fn mismatched_keys_and_keys_of_another_method_are_rejected() {
        let table = [
            ("EdDSA", Some(ED25519_PUBLIC.as_bytes()), testdata!("rsa-pkcs8")),
            ("RS256", Some(testdata!("ec-p256-public")), testdata!("rsa-pkcs1")),
            ("ES384", None, testdata!("ec-p256-sec1")),
            ("ES256", None, testdata!("ec-p384-pkcs8")),
            ("ES512", None, testdata!("ec-p256-sec1")),
            ("ES512", Some(testdata!("ec-p256-public")), testdata!("ec-p521-sec1")),
        ];
        for (method, public, private) in table {
            assert!(Signer::new(method, public, Some(private)).is_err(), "{method}");
        }
    }

    #[test]
    fn a_signer_without_private_key_verifies_only() {
        let both = Signer::new("EdDSA", Some(ED25519_PUBLIC.as_bytes()), Some(ED25519_PRIVATE.as_bytes())).unwrap();
        let verifier = Signer::new("EdDSA", Some(ED25519_PUBLIC.as_bytes()), None).unwrap();
        let signed = both.sign(b"message").unwrap();
        assert!(verifier.verifies(b"message", &signed));
        assert!(matches!(verifier.sign(b"message"), Err(Error::VerifyOnly)));
    }

    #[test]
    fn unknown_methods_and_missing_keys_are_rejected() {
        for (method, private) in
            [("none", None), ("ES512", None), ("HS256", None), ("EdDSA", None), ("RS256", Some(ED25519_PRIVATE))]
        {
            assert!(Signer::new(method, None, private.map(str::as_bytes)).is_err(), "{method}");
        }
    }
}
