//! Verification of a peer's address against its certificate's SANs.

use std::net::IpAddr;

use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::Error;

/// Whether a certificate's SANs match the peer's address (etcd `client/pkg/transport/listener_tls.go`, `checkCertSAN`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// An IP SAN matches, or there are no SANs.
    Confirmed,
    /// There are only IP SANs, and none matches.
    Denied,
    /// DNS SANs, possibly with a leading `*.`, which the caller must resolve and compare.
    Hosts(Vec<String>),
}

impl Origin {
    /// Compares a peer's address with the SANs of its DER certificate. The certificate must have been verified before.
    ///
    /// # Errors
    /// [`Error::Parse`] for bytes that are not a certificate, or whose names cannot be read.
    pub fn of(certificate: &[u8], address: IpAddr) -> Result<Self, Error> {
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|e| Error::Parse(e.to_string()))?;
        let names = parsed.subject_alternative_name().map_err(|e| Error::Parse(e.to_string()))?;
        let names = names.map(|names| names.value.general_names.as_slice()).unwrap_or_default();

        let mut addresses = Vec::new();
        let mut hosts = Vec::new();
        for name in names {
            match name {
                GeneralName::IPAddress(bytes) => addresses.push(address_in(bytes)?),
                GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
                _ => {}
            }
        }

        // A dual-stack listener reports IPv4 peers as IPv4-mapped IPv6 addresses.
        let is_named = addresses.contains(&address.to_canonical());
        Ok(match (is_named, hosts.is_empty()) {
            (true, _) => Self::Confirmed,
            (false, false) => Self::Hosts(hosts),
            (false, true) if addresses.is_empty() => Self::Confirmed,
            (false, true) => Self::Denied,
        })
    }
}

fn address_in(bytes: &[u8]) -> Result<IpAddr, Error> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    address
        .map(|address| address.to_canonical())
        .map_err(|_| Error::Parse("an IP SAN has an invalid length".to_owned()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::{CertificateDer, pem::PemObject as _};

    use super::*;
    use crate::{Authority, CertificateRequest, Usage};

    #[test]
    fn a_certificate_speaks_for_the_addresses_it_names_or_leaves_it_to_dns() {
        let authority = Authority::create("ca").unwrap();
        let origin = |addresses: &[&str], hosts: &[&str], from: &str| {
            let request = CertificateRequest {
                common_name: "m1".to_owned(),
                organization: None,
                dns_names: hosts.iter().map(|host| (*host).to_owned()).collect(),
                addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
                usages: vec![Usage::Client],
                validity: Duration::from_secs(60),
            };
            let issued = authority.issue(&request).unwrap();
            let leaf = CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap();
            Origin::of(&leaf, from.parse().unwrap()).unwrap()
        };
        let hosts = || Origin::Hosts(vec!["m1.example".to_owned()]);
        assert_eq!(origin(&[], &[], "10.0.0.1"), Origin::Confirmed);
        assert_eq!(origin(&["10.0.0.1", "fd00::1"], &[], "10.0.0.1"), Origin::Confirmed);
        assert_eq!(origin(&["10.0.0.1"], &[], "::ffff:10.0.0.1"), Origin::Confirmed);
        assert_eq!(origin(&["10.0.0.1"], &[], "10.0.0.2"), Origin::Denied);
        assert_eq!(origin(&["10.0.0.1"], &["m1.example"], "10.0.0.1"), Origin::Confirmed);
        assert_eq!(origin(&["10.0.0.1"], &["m1.example"], "10.0.0.2"), hosts());
        assert_eq!(origin(&[], &["m1.example"], "10.0.0.2"), hosts());
    }
}
