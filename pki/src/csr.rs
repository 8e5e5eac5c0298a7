//! Signing of certificate requests, with the requested subject kept byte for byte.

use rcgen::{CertificateParams, SanType};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use x509_parser::{
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, ParsedExtension},
    prelude::{FromDer as _, X509Certificate},
};

use crate::{Error, certificate_pem, ecdsa::is_self_signed, signer::Signer};

pub(crate) fn parse_error(error: impl ToString) -> Error {
    Error::Parse(error.to_string())
}

/// Issues a certificate (PEM) with the subject, key and alternative names of a PEM request. Everything else comes from
/// `params`; other requested extensions are not granted.
pub(crate) fn sign(request_pem: &str, mut params: CertificateParams, signer: &Signer) -> Result<String, Error> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(request_pem.as_bytes()).map_err(parse_error)?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents).map_err(parse_error)?;
    if !is_self_signed(&request) {
        return Err(parse_error("the signature does not match the public key"));
    }

    for extension in request.requested_extensions().into_iter().flatten() {
        if let ParsedExtension::SubjectAlternativeName(names) = extension {
            for name in &names.general_names {
                params.subject_alt_names.extend(alternative_name(name)?);
            }
        }
    }

    let info = &request.certification_request_info;
    signer.sign_encoded(&params, info.subject.as_raw(), info.subject_pki.raw)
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

/// `None` for the types that upstream's signer does not grant either, such as a Windows user name.
fn alternative_name(name: &GeneralName<'_>) -> Result<Option<SanType>, Error> {
    Ok(Some(match *name {
        GeneralName::DNSName(name) => SanType::DnsName(name.try_into()?),
        GeneralName::RFC822Name(address) => SanType::Rfc822Name(address.try_into()?),
        GeneralName::URI(uri) => SanType::URI(uri.try_into()?),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(Into::into);
            SanType::IpAddress(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(Into::into)).map_err(parse_error)?)
        }
        _ => return Ok(None),
    }))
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
        let request = params.serialize_request(&crate::private_key::generate().unwrap()).unwrap().pem().unwrap();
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
    fn requests_of_the_kinds_that_go_takes_are_signed_for_their_own_key() {
        let authority = Authority::create("test").unwrap();
        let options = SignOptions { usages: vec![Usage::Client], validity: Duration::from_secs(600) };
        let der = |pem: &str| x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap().1.contents;

        for flags in [
            "P-521",
            "P-256 -sha512",
            "P-384 -sha256",
            "P-256 -addext subjectAltName=otherName:1.3.6.1.4.1.311.20.2.3;UTF8:jo@example.com",
        ] {
            let line =
                format!("req -new -nodes -keyout /dev/null -subj /CN=jo -newkey ec -pkeyopt ec_paramgen_curve:{flags}");
            let output = std::process::Command::new("openssl").args(line.split(' ')).output().unwrap();
            let pem = String::from_utf8(output.stdout).unwrap();

            let signed = der(&authority.sign_csr(&pem, &options).unwrap());

            let mut request = der(&pem);
            let key =
                X509CertificationRequest::from_der(&request).unwrap().1.certification_request_info.subject_pki.raw;
            assert_eq!(X509Certificate::from_der(&signed).unwrap().1.public_key().raw, key, "{flags}");

            *request.last_mut().unwrap() ^= 1;
            assert!(!is_self_signed(&X509CertificationRequest::from_der(&request).unwrap().1), "{flags}");
        }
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
