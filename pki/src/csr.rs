//! Signing of certificate requests, with the requested subject kept byte for byte.
//!
//! rcgen holds a subject as a map by attribute type, so it would drop all but the last `O=`, each of which is a group
//! to the API server. It builds the certificate with a placeholder subject, which is then replaced before signing.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{CertificateParams, Issuer, KeyPair, SanType, SigningKey as _, SubjectPublicKeyInfo};
use x509_parser::{
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, ParsedExtension},
    prelude::{FromDer as _, X509Certificate},
};

use crate::Error;

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
/// Position of the subject in a v3 TBSCertificate (RFC 5280, 4.1).
const SUBJECT_INDEX: usize = 5;

fn parse_error(error: impl ToString) -> Error {
    Error::Parse(error.to_string())
}

/// Issues a certificate (PEM) with the subject, key and alternative names of a PEM request. Everything else comes from
/// `params`; other requested extensions are not granted.
pub(crate) fn sign(
    request_pem: &str,
    mut params: CertificateParams,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<String, Error> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(request_pem.as_bytes()).map_err(parse_error)?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents).map_err(parse_error)?;
    request.verify_signature().map_err(parse_error)?;
    for extension in request.requested_extensions().into_iter().flatten() {
        if let ParsedExtension::SubjectAlternativeName(names) = extension {
            for name in &names.general_names {
                params.subject_alt_names.push(alternative_name(name)?);
            }
        }
    }
    let info = &request.certification_request_info;
    let draft = params.signed_by(&SubjectPublicKeyInfo::from_der(info.subject_pki.raw)?, issuer)?;

    // A Certificate is a sequence of the TBSCertificate, the signature algorithm and the signature.
    let malformed = || parse_error("the issued certificate is not DER");
    let parts = elements(draft.der()).ok_or_else(malformed)?;
    let [to_be_signed, algorithm, _] = parts[..] else { return Err(malformed()) };
    let mut fields = elements(to_be_signed).ok_or_else(malformed)?;
    *fields.get_mut(SUBJECT_INDEX).ok_or_else(malformed)? = info.subject.as_raw();
    let to_be_signed = encode(SEQUENCE, &fields.concat());
    let signature = encode(BIT_STRING, &[&[0], &issuer.key().sign(&to_be_signed)?[..]].concat());
    let der = encode(SEQUENCE, &[&to_be_signed, algorithm, &signature].concat());
    X509Certificate::from_der(&der).map_err(parse_error)?;

    let text = STANDARD.encode(der);
    let lines: Vec<_> = text.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    Ok(format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n")))
}

fn alternative_name(name: &GeneralName<'_>) -> Result<SanType, Error> {
    Ok(match *name {
        GeneralName::DNSName(name) => SanType::DnsName(name.try_into()?),
        GeneralName::RFC822Name(address) => SanType::Rfc822Name(address.try_into()?),
        GeneralName::URI(uri) => SanType::URI(uri.try_into()?),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(Into::into);
            SanType::IpAddress(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(Into::into)).map_err(parse_error)?)
        }
        _ => return Err(parse_error("unsupported type of subject alternative name")),
    })
}

/// The lengths of the header and of the content of the DER value that `der` begins with.
fn lengths(der: &[u8]) -> Option<(usize, usize)> {
    let first = usize::from(*der.get(1)?);
    let Some(count) = first.checked_sub(0x80) else { return Some((2, first)) };
    Some((2 + count, der.get(2..2 + count)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte))))
}

/// The encoded elements of a DER sequence.
fn elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut elements) = (sequence.get(lengths(sequence)?.0..)?, Vec::new());
    while !rest.is_empty() {
        let (header, content) = lengths(rest)?;
        let (element, after) = rest.split_at_checked(header + content)?;
        elements.push(element);
        rest = after;
    }
    Some(elements)
}

fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = &length[length.iter().position(|byte| *byte != 0).unwrap_or(length.len() - 1)..];
    let long_form = (content.len() >= 0x80).then_some(0x80 | digits.len() as u8);
    [&[tag], long_form.as_slice(), digits, content].concat()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::DnType;

    use super::*;
    use crate::{Authority, Identity, SignOptions, Usage};

    #[test]
    fn every_organization_is_kept() {
        let mut params = CertificateParams::new(["a.example".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "eve");
        params.distinguished_name.push(DnType::OrganizationName, "dev");
        // The OID of `O=` again, under a key that rcgen's map takes for another.
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 10]), "ops");
        let request = params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
        let authority = Authority::create("test").unwrap();
        let options = SignOptions { usages: vec![Usage::Client], validity: Duration::from_secs(600) };
        let der = |pem: &str| x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap().1.contents;
        let (signed, ca) = (der(&authority.sign_csr(&request, &options).unwrap()), der(authority.certificate_pem()));

        let identity = Identity::from_der(&signed).unwrap();
        assert_eq!((identity.common_name.as_str(), identity.organizations), ("eve", vec!["dev".into(), "ops".into()]));
        let [certificate, ca] = [&signed, &ca].map(|der| X509Certificate::from_der(der).unwrap().1);
        certificate.verify_signature(Some(ca.public_key())).unwrap();
        let names = certificate.subject_alternative_name().unwrap().unwrap();
        assert_eq!(names.value.general_names, [GeneralName::DNSName("a.example")]);
    }
}
