//! Signing of certificates, with the issuer's and the subject's names kept byte for byte (RFC 5280, 4.1.2.6).
//!
//! rcgen holds a name as a map by attribute type. It would drop all but the last `DC=` of a CA, whose certificates then do not
//! verify, and all but the last `O=` of a user, each of which is a group. So the names in its draft are replaced before signing.

use std::time::SystemTime;

use rcgen::{Certificate, CertificateParams, Issuer, KeyIdMethod, KeyPair, PublicKeyData, SigningKey as _};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use x509_parser::{
    extensions::ParsedExtension,
    prelude::{FromDer as _, X509Certificate},
};

use crate::{
    Error, certificate_pem,
    csr::parse_error,
    der::{SEQUENCE, elements, encode},
};

const BIT_STRING: u8 = 0x03;
/// Positions in a v3 TBSCertificate (RFC 5280, 4.1).
const ISSUER_INDEX: usize = 3;
const SUBJECT_INDEX: usize = 5;
const KEY_INDEX: usize = 6;
const KEY_ID_BYTES: usize = 20;

/// A CA's key, and its name as DER.
pub(crate) struct Signer {
    issuer: Issuer<'static, KeyPair>,
    name: Vec<u8>,
    has_certified_key: bool,
    /// When the CA ends.
    pub not_after: SystemTime,
}

impl Signer {
    /// The first certificate of `certificate_pem` is the CA's.
    pub(crate) fn new(certificate_pem: &str, key: KeyPair) -> Result<Self, Error> {
        let der = CertificateDer::from_pem_slice(certificate_pem.as_bytes()).map_err(parse_error)?;
        let (_, certificate) = X509Certificate::from_der(&der).map_err(parse_error)?;

        let mut params = CertificateParams::default();
        for extension in certificate.extensions() {
            if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
                params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
            }
        }

        let has_certified_key = *certificate.public_key().subject_public_key.data == *key.der_bytes();
        Ok(Self {
            issuer: Issuer::new(params, key),
            name: certificate.subject().as_raw().to_vec(),
            has_certified_key,
            not_after: certificate.validity().not_after.to_datetime().into(),
        })
    }

    pub(crate) fn key(&self) -> &KeyPair {
        self.issuer.key()
    }

    /// Whether the key is the one in the certificate.
    pub(crate) fn has_certified_key(&self) -> bool {
        self.has_certified_key
    }

    /// Issues a certificate as PEM. `subject` is a name as DER, which replaces that of `params`.
    pub(crate) fn sign(
        &self,
        params: CertificateParams,
        key: &impl PublicKeyData,
        subject: Option<&[u8]>,
    ) -> Result<String, Error> {
        self.complete(&params.signed_by(key, &self.issuer)?, subject, None)
    }

    /// Issues a certificate for a name and a SubjectPublicKeyInfo, both as DER. The key may be of a type that rcgen lacks.
    pub(crate) fn sign_encoded(&self, params: &CertificateParams, subject: &[u8], key: &[u8]) -> Result<String, Error> {
        let mut params = params.clone();
        // RFC 7093, method 4, truncated as rcgen does it.
        let digest = ring::digest::digest(&ring::digest::SHA256, key);
        params.key_identifier_method = KeyIdMethod::PreSpecified(digest.as_ref()[..KEY_ID_BYTES].to_vec());

        self.complete(&params.signed_by(self.key(), &self.issuer)?, Some(subject), Some(key))
    }

    /// Replaces fields of rcgen's draft, and signs it again.
    fn complete(&self, draft: &Certificate, subject: Option<&[u8]>, key: Option<&[u8]>) -> Result<String, Error> {
        // A Certificate is a sequence of the TBSCertificate, the signature algorithm and the signature.
        let malformed = || parse_error("the issued certificate is not DER");
        let parts = elements(draft.der()).ok_or_else(malformed)?;
        let [to_be_signed, algorithm, _] = parts[..] else { return Err(malformed()) };
        let mut fields = elements(to_be_signed).ok_or_else(malformed)?;
        *fields.get_mut(ISSUER_INDEX).ok_or_else(malformed)? = &self.name;
        if let Some(subject) = subject {
            *fields.get_mut(SUBJECT_INDEX).ok_or_else(malformed)? = subject;
        }
        if let Some(key) = key {
            *fields.get_mut(KEY_INDEX).ok_or_else(malformed)? = key;
        }

        let to_be_signed = encode(SEQUENCE, &fields.concat());
        let signature = encode(BIT_STRING, &[&[0], &self.key().sign(&to_be_signed)?[..]].concat());
        let der = encode(SEQUENCE, &[&to_be_signed, algorithm, &signature].concat());
        X509Certificate::from_der(&der).map_err(parse_error)?;
        Ok(certificate_pem(&der))
    }
}

/// A user's name as DER: an `O=` for each group, then the `CN=`.
pub(crate) fn user_subject(user: &str, groups: &[String]) -> Vec<u8> {
    const SET: u8 = 0x31;
    const UTF8_STRING: u8 = 0x0c;
    const ORGANIZATION: &[u8] = b"\x06\x03\x55\x04\x0a";
    const COMMON_NAME: &[u8] = b"\x06\x03\x55\x04\x03";

    let attribute =
        |oid: &[u8], text: &str| encode(SET, &encode(SEQUENCE, &[oid, &encode(UTF8_STRING, text.as_bytes())].concat()));
    let mut name: Vec<u8> = groups.iter().flat_map(|group| attribute(ORGANIZATION, group)).collect();
    name.extend(attribute(COMMON_NAME, user));
    encode(SEQUENCE, &name)
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use crate::{Authority, KeyAndRequest, SignOptions, renewal::client};

    #[test]
    fn a_users_certificate_names_each_group() {
        use rustls::pki_types::{CertificateDer, pem::PemObject as _};

        let groups = ["developers".to_owned(), "büro".to_owned()];
        let issued =
            Authority::create("ca").unwrap().issue_user("jo", &groups, std::time::Duration::from_hours(1)).unwrap();

        let der = CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap();
        let identity = crate::Identity::from_der(&der).unwrap();
        assert_eq!(identity.common_name, "jo");
        assert_eq!(identity.organizations, groups);
    }

    #[test]
    fn certificates_of_a_ca_with_a_directory_name_verify() {
        let dir = tempfile::tempdir().unwrap();
        let openssl = |args: &str| {
            let output = Command::new("openssl").args(args.split(' ')).current_dir(&dir).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        };
        openssl(
            "req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -multivalue-rdn -subj /DC=com/DC=example/OU=a+CN=ca",
        );
        let authority = Authority::load(&dir.path().join("ca.crt"), &dir.path().join("ca.key")).unwrap();

        let own = client("a", None);
        let request = KeyAndRequest::generate("b", None, &[], &[]).unwrap().request_pem;
        for certificate in [
            authority.issue(&own).unwrap().certificate_pem,
            authority.sign_csr(&request, &SignOptions { usages: own.usages, validity: own.validity }).unwrap(),
            authority.create_successor("next").unwrap().1,
        ] {
            fs::write(dir.path().join("issued.crt"), certificate).unwrap();
            openssl("verify -CAfile ca.crt issued.crt");
        }
    }
}
