//! Certificate revocation lists (CRLs).

use std::{collections::HashSet, fs, path::Path};

use rustls::{
    CertificateError, Error as TlsError,
    pki_types::{CertificateDer, CertificateRevocationListDer, pem::PemObject as _},
};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

use crate::Error;

/// DER begins with the tag of a sequence, PEM with a letter or a dash.
const SEQUENCE_TAG: u8 = 0x30;

/// The serial numbers in a file's CRLs.
///
/// As in etcd (`client/pkg/transport/listener_tls.go`, `checkCRL`), they apply to every certificate in the presented chain,
/// whatever its issuer: a chain with a revoked intermediate is rejected.
#[derive(Debug)]
pub(crate) struct Revoked(HashSet<Vec<u8>>);

impl Revoked {
    /// Reads one list in DER, or any number in PEM.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let bytes = fs::read(path).map_err(|error| Error::file(path, error))?;
        let lists = match bytes.first() {
            Some(&SEQUENCE_TAG) => vec![bytes.into()],
            _ => CertificateRevocationListDer::pem_slice_iter(&bytes)
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| Error::malformed(path, error))?,
        };
        if lists.is_empty() {
            return Err(Error::malformed(path, "holds no revocation list"));
        }

        let mut serials = HashSet::new();
        for list in &lists {
            let parsed = CertificateRevocationList::from_der(list).map_err(|error| Error::malformed(path, error))?;
            serials.extend(parsed.1.iter_revoked_certificates().map(|revoked| significant(revoked.raw_serial())));
        }
        Ok(Self(serials))
    }

    /// Rejects a revoked certificate.
    pub fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), TlsError> {
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
        match self.0.contains(&significant(parsed.raw_serial())) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(()),
        }
    }
}

/// A serial number without leading zero bytes, which some CAs add.
fn significant(serial: &[u8]) -> Vec<u8> {
    serial.iter().copied().skip_while(|byte| *byte == 0).collect()
}
