//! Certificate authorities, and the requests and certificates that pass through them.

use std::{
    fs,
    net::IpAddr,
    path::Path,
    time::{Duration, SystemTime},
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SanType,
};
use xebec_machine::files::StagedFile;

use crate::{
    Error,
    private_key::{self, key_pair},
    signer::Signer,
};

/// Certificates count as valid this long before they were made, so that hosts whose clocks lag accept them.
pub(crate) const CLOCK_SKEW_ALLOWED: Duration = Duration::from_secs(5 * 60);
const AUTHORITY_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// What a certificate may be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// TLS server authentication.
    Server,
    /// TLS client authentication.
    Client,
}

/// A certificate to issue for one of our own components.
#[derive(Clone, Debug)]
pub struct CertificateRequest {
    /// The subject's common name: the user name to the API server.
    pub common_name: String,
    /// The subject's organization: the group to the API server.
    pub organization: Option<String>,
    /// DNS names the certificate is valid for.
    pub dns_names: Vec<String>,
    /// Addresses the certificate is valid for.
    pub addresses: Vec<IpAddr>,
    /// What it may be used for.
    pub usages: Vec<Usage>,
    /// How long it is valid.
    pub validity: Duration,
}

/// A certificate with its private key, both PEM.
pub struct Issued {
    /// The certificate, followed by the CA's, so that a peer that knows only the CA's hash can verify it.
    pub certificate_pem: String,
    /// The private key (PKCS #8).
    pub key_pem: String,
}

impl Issued {
    /// Writes `<stem>.crt` and `<stem>.key` into `dir`, each replaced atomically, the key readable by its owner only.
    ///
    /// # Errors
    /// [`Error::File`] names the file that could not be written.
    pub fn write(&self, dir: &Path, stem: &str) -> Result<(), Error> {
        let key = dir.join(format!("{stem}.key"));
        let certificate = dir.join(format!("{stem}.crt"));

        // Both are written before either is replaced: a full disk must not leave a new key beside the old certificate.
        let staged_key = stage(&key, &self.key_pem, 0o600)?;
        let staged_certificate = stage(&certificate, &self.certificate_pem, 0o644)?;

        staged_key.commit().map_err(|e| Error::file(&key, e))?;
        staged_certificate.commit().map_err(|e| Error::file(&certificate, e))
    }
}

/// How to sign a request that arrived from outside.
#[derive(Clone, Debug)]
pub struct SignOptions {
    /// The usages granted, whatever the request asks for.
    pub usages: Vec<Usage>,
    /// How long the certificate is valid.
    pub validity: Duration,
}

/// A certificate authority (CA) with its private key.
pub struct Authority {
    certificate_pem: String,
    signer: Signer,
    clock_skew: Duration,
}

impl Authority {
    /// Creates a self-signed CA.
    ///
    /// # Errors
    /// [`Error::Issue`] if the random source or the certificate library fails.
    pub fn create(common_name: &str) -> Result<Self, Error> {
        Self::create_for_clocks(common_name, CLOCK_SKEW_ALLOWED)
    }

    /// As [`Self::create`], with the CA and its certificates backdated by `clock_skew`, for tests that set clocks back.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn create_for_clocks(common_name: &str, clock_skew: Duration) -> Result<Self, Error> {
        Self::self_signed(common_name, private_key::generate()?, clock_skew)
    }

    /// Creates a self-signed CA on an existing key.
    pub(crate) fn create_on(common_name: &str, key: KeyPair) -> Result<Self, Error> {
        Self::self_signed(common_name, key, CLOCK_SKEW_ALLOWED)
    }

    fn self_signed(common_name: &str, key: KeyPair, clock_skew: Duration) -> Result<Self, Error> {
        let params = authority_params(common_name, clock_skew);
        let certificate_pem = params.self_signed(&key)?.pem();
        Ok(Self { signer: Signer::new(&certificate_pem, key)?, certificate_pem, clock_skew })
    }

    /// Creates the CA that replaces this one. Also returns its certificate as signed by this CA.
    pub(crate) fn create_successor(&self, common_name: &str) -> Result<(Self, String), Error> {
        let new = Self::create(common_name)?;
        let mut params = authority_params(common_name, self.clock_skew);
        params.use_authority_key_identifier_extension = true;
        let cross_signed = self.signer.sign(params, new.signer.key(), None)?;
        Ok((new, cross_signed))
    }

    /// The first certificate of `certificate_pem` is the CA's.
    pub(crate) fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, Error> {
        let signer = Signer::new(certificate_pem, key_pair(key_pem)?)?;
        Ok(Self { certificate_pem: certificate_pem.to_owned(), signer, clock_skew: CLOCK_SKEW_ALLOWED })
    }

    pub(crate) fn has_certified_key(&self) -> bool {
        self.signer.has_certified_key()
    }

    pub(crate) fn key_pem(&self) -> String {
        self.signer.key().serialize_pem()
    }

    /// Loads a CA from its certificate and key.
    ///
    /// # Errors
    /// A file is missing or malformed.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, Error> {
        let certificate_pem = fs::read_to_string(certificate).map_err(|e| Error::file(certificate, e))?;
        let key_pem = fs::read_to_string(key).map_err(|e| Error::file(key, e))?;
        let pair = key_pair(&key_pem).map_err(|e| Error::malformed(key, e))?;
        let signer = Signer::new(&certificate_pem, pair).map_err(|e| Error::malformed(certificate, e))?;
        Ok(Self { certificate_pem, signer, clock_skew: CLOCK_SKEW_ALLOWED })
    }

    /// Writes `ca.crt` and `ca.key` into `dir`.
    ///
    /// # Errors
    /// [`Error::File`] names the file that could not be written.
    pub fn write(&self, dir: &Path) -> Result<(), Error> {
        self.write_as(dir, "ca")
    }

    /// Writes `<stem>.key`, then `<stem>.crt`: a certificate that exists has its key.
    pub(crate) fn write_as(&self, dir: &Path, stem: &str) -> Result<(), Error> {
        write_private(&dir.join(format!("{stem}.key")), &self.key_pem())?;
        write_file(&dir.join(format!("{stem}.crt")), &self.certificate_pem, 0o644)
    }

    /// The CA certificate.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Issues a certificate on a fresh key.
    ///
    /// # Errors
    /// [`Error::Issue`] if a name is not valid in a certificate.
    pub fn issue(&self, request: &CertificateRequest) -> Result<Issued, Error> {
        let key = private_key::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(&request.common_name, request.organization.as_deref());
        params.subject_alt_names = alternative_names(&request.dns_names, &request.addresses)?;
        grant(&mut params, &request.usages);
        self.set_validity(&mut params, request.validity);

        let certificate = self.signer.sign(params, &key, None)?;
        Ok(Issued { certificate_pem: format!("{certificate}{}", self.certificate_pem), key_pem: key.serialize_pem() })
    }

    /// Issues a client certificate for a user in any number of groups, on a fresh key.
    ///
    /// # Errors
    /// [`Error::Issue`] if the random source or the certificate library fails.
    pub fn issue_user(&self, name: &str, groups: &[String], validity: Duration) -> Result<Issued, Error> {
        let key = private_key::generate()?;
        let mut params = CertificateParams::default();
        grant(&mut params, &[Usage::Client]);
        self.set_validity(&mut params, validity);

        let certificate = self.signer.sign(params, &key, Some(&crate::signer::user_subject(name, groups)))?;
        Ok(Issued { certificate_pem: format!("{certificate}{}", self.certificate_pem), key_pem: key.serialize_pem() })
    }

    /// Signs a PEM certificate request: its subject and alternative names are kept, its usages and validity are ours.
    /// Whether the subject may have such a certificate is the caller's decision. The result is the certificate, followed
    /// by the intermediate CAs if there are any, and never by a root.
    ///
    /// # Errors
    /// [`Error::Parse`] for a request that does not parse or whose own signature is wrong.
    pub fn sign_csr(&self, request_pem: &str, options: &SignOptions) -> Result<String, Error> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::ExplicitNoCa;
        grant(&mut params, &options.usages);
        self.set_validity(&mut params, options.validity);

        let certificate = crate::csr::sign(request_pem, params, &self.signer)?;
        Ok(format!("{certificate}{}", crate::csr::intermediates(&self.certificate_pem)?))
    }

    /// A certificate ends with its CA at the latest, as upstream's signer has it, so that its dates say when it stops working.
    /// A CA that has already ended is no limit: masters need certificates to start with, and to rotate it.
    fn set_validity(&self, params: &mut CertificateParams, validity: Duration) {
        set_validity(params, validity, self.clock_skew);
        if self.signer.not_after > SystemTime::now() {
            params.not_after = params.not_after.min(self.signer.not_after.into());
        }
    }
}

/// A fresh private key and the request to certify it.
pub struct KeyAndRequest {
    /// The private key (PKCS #8, PEM).
    pub key_pem: String,
    /// The certificate request (PKCS #10, PEM).
    pub request_pem: String,
}

impl KeyAndRequest {
    /// Generates a key and a request for `common_name` in `organization`, valid for the names and addresses given.
    ///
    /// # Errors
    /// [`Error::Issue`] if a name is not valid in a certificate.
    pub fn generate(
        common_name: &str,
        organization: Option<&str>,
        dns_names: &[String],
        addresses: &[IpAddr],
    ) -> Result<Self, Error> {
        let key = private_key::generate()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = subject(common_name, organization);
        params.subject_alt_names = alternative_names(dns_names, addresses)?;
        let request_pem = params.serialize_request(&key)?.pem()?;
        Ok(Self { key_pem: key.serialize_pem(), request_pem })
    }
}

fn authority_params(common_name: &str, clock_skew: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(common_name, None);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, AUTHORITY_VALIDITY, clock_skew);
    params
}

fn subject(common_name: &str, organization: Option<&str>) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    if let Some(organization) = organization {
        name.push(DnType::OrganizationName, organization);
    }
    name.push(DnType::CommonName, common_name);
    name
}

fn alternative_names(dns_names: &[String], addresses: &[IpAddr]) -> Result<Vec<SanType>, Error> {
    let mut names = Vec::with_capacity(dns_names.len() + addresses.len());
    for name in dns_names {
        names.push(SanType::DnsName(name.as_str().try_into()?));
    }
    names.extend(addresses.iter().copied().map(SanType::IpAddress));
    Ok(names)
}

fn grant(params: &mut CertificateParams, usages: &[Usage]) {
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages = usages
        .iter()
        .map(|usage| match usage {
            Usage::Server => ExtendedKeyUsagePurpose::ServerAuth,
            Usage::Client => ExtendedKeyUsagePurpose::ClientAuth,
        })
        .collect();
}

fn set_validity(params: &mut CertificateParams, validity: Duration, clock_skew: Duration) {
    let now = SystemTime::now();
    params.not_before = (now - clock_skew).into();
    params.not_after = (now + validity).into();
}

/// Writes a private file: mode 0600 from the first byte on, replaced atomically.
///
/// # Errors
/// [`Error::File`] names the file.
pub fn write_private(path: &Path, contents: &str) -> Result<(), Error> {
    write_file(path, contents, 0o600)
}

pub(crate) fn write_file(path: &Path, contents: &str, mode: u32) -> Result<(), Error> {
    stage(path, contents, mode)?.commit().map_err(|e| Error::file(path, e))
}

fn stage(path: &Path, contents: &str, mode: u32) -> Result<StagedFile, Error> {
    StagedFile::write(path, contents, mode).map_err(|e| Error::file(path, e))
}
