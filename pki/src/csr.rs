//! Signing of certificate requests, with the requested subject kept byte for byte.

use rcgen::{CertificateParams, SanType, SubjectPublicKeyInfo};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use x509_parser::{
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, ParsedExtension},
    prelude::{FromDer as _, X509Certificate},
};

use crate::{Error, certificate_pem, signer::Signer};

pub(crate) fn parse_error(error: impl ToString) -> Error {
    Error::Parse(error.to_string())
}

/// Issues a certificate (PEM) with the subject, key and alternative names of a PEM request. Everything else comes from
/// `params`; other requested extensions are not granted.
pub(crate) fn sign(request_pem: &str, mut params: CertificateParams, signer: &Signer) -> Result<String, Error> {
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
    let key = SubjectPublicKeyInfo::from_der(info.subject_pki.raw)?;
    signer.sign(params, &key, Some(info.subject.as_raw()))
}

/// The certificates of a PEM bundle that are not roots. A peer that trusts only the root needs them in the chain.
pub(crate) fn intermediates(bundle: &str) -> Result<String, Error> {
    let mut chain = String::new();
    for der in CertificateDer::pem_slice_iter(bundle.as_bytes()) {
        let der = der.map_err(parse_error)?;
        let (_, certificate) = X509Certificate::from_der(&der).map_err(parse_error)?;
        if certificate.subject().as_raw() != certificate.issuer().as_raw() {
            chain.push_str(&certificate_pem(&der));
        }
    }
    Ok(chain)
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{DnType, KeyPair};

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
        let signed = der(&authority.sign_csr(&request, &options).unwrap());
        let ca = der(authority.certificate_pem());

        let identity = Identity::from_der(&signed).unwrap();
        assert_eq!((identity.common_name.as_str(), identity.organizations), ("eve", vec!["dev".into(), "ops".into()]));
        let [certificate, ca] = [&signed, &ca].map(|der| X509Certificate::from_der(der).unwrap().1);
        certificate.verify_signature(Some(ca.public_key())).unwrap();
        let names = certificate.subject_alternative_name().unwrap().unwrap();
        assert_eq!(names.value.general_names, [GeneralName::DNSName("a.example")]);
    }

    #[test]
    fn a_signed_request_is_followed_by_intermediates_but_not_by_the_root() {
        let root = Authority::create("root").unwrap();
        let (next, cross_signed) = root.create_successor("next").unwrap();
        let intermediate = Authority::from_pem(&(cross_signed + root.certificate_pem()), &next.key_pem()).unwrap();
        let request = crate::KeyAndRequest::generate("eve", None, &[], &[]).unwrap().request_pem;
        let options = SignOptions { usages: vec![Usage::Client], validity: Duration::from_secs(600) };

        for (authority, certificates) in [(root, 1), (intermediate, 2)] {
            let chain = authority.sign_csr(&request, &options).unwrap();
            assert_eq!(chain.matches("BEGIN CERTIFICATE").count(), certificates);
        }
    }
}
