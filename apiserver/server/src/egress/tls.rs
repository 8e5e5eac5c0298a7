//! The TLS settings of an outgoing connection.

use super::ca_leaf::CaLeaf;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;
use xebec_pki::PROVIDER;

/// How a server is verified, and which client certificate it gets, if any.
#[derive(Clone)]
pub struct Tls {
    pub(super) config: Arc<ClientConfig>,
    pub(super) server_name: String,
}

impl Tls {
    /// `server_name` is sent as SNI and is the name that the server's certificate must have.
    pub fn new(config: Arc<ClientConfig>, server_name: &str) -> Self {
        Self { config, server_name: server_name.to_owned() }
    }

    /// Encryption without identities, for `pods/proxy` and `services/proxy`: no CA signs what a pod serves, and a pod
    /// must never see a certificate of the API server.
    pub fn anonymous(server_name: &str) -> Self {
        Self::new(xebec_pki::unverified_client_config(), server_name)
    }
}

/// Why there are no CAs to verify a server with.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("unable to load root certificates: unable to parse bytes as PEM block")]
    Bundle,
    #[error(transparent)]
    System(#[from] xebec_pki::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

/// A configuration without a client certificate that trusts the certificates of a PEM bundle, or the machine's CAs if
/// the bundle is empty.
///
/// # Errors
/// The bundle holds no usable certificate.
pub fn verifying(bundle: &[u8]) -> Result<ClientConfig, TrustError> {
    if bundle.is_empty() {
        let config = xebec_pki::system_client_config(None, &[], &xebec_pki::TlsPolicy::default());
        return Ok(Arc::unwrap_or_clone(config?));
    }

    let verifier = BundleVerifier::new(bundle).ok_or(TrustError::Bundle)?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER)).with_safe_default_protocol_versions();
    let builder = builder?.dangerous();
    Ok(builder.with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth())
}

/// Verifies as Go does, where a server may present the self-signed CA certificate of the bundle itself. webpki alone
/// rejects a CA certificate in that place.
#[derive(Debug)]
struct BundleVerifier {
    chains: Arc<WebPkiServerVerifier>,
    certificates: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
}

impl BundleVerifier {
    fn new(bundle: &[u8]) -> Option<Self> {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(bundle).filter_map(Result::ok).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());

        let roots = Arc::new(roots);
        let chains =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&PROVIDER)).build().ok()?;
        Some(Self { chains, certificates, roots })
    }
}

impl ServerCertVerifier for BundleVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let is_current = || {
            let end = xebec_pki::Identity::from_der(leaf).map_or(0, |identity| identity.not_after_unix_seconds);
            u64::try_from(end).is_ok_and(|end| end > now.as_secs())
        };
        let is_in_bundle = self.certificates.iter().any(|trusted| trusted == leaf) && is_current();
        if !is_in_bundle {
            match CaLeaf::of(leaf) {
                Some(leaf) => leaf.verify_chain(&self.roots, intermediates, now)?,
                None => return self.chains.verify_server_cert(leaf, intermediates, name, ocsp, now),
            }
        }

        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use xebec_machine::{shell, skip};

    #[test]
    fn certificates_that_go_accepts_verify_by_their_own_ca_name_and_time() {
        if shell::find_program("openssl").is_none() {
            return skip::report("needs openssl");
        }

        let dir = tempfile::tempdir().unwrap();
        for (curve, hash, is_ca) in
            [(521, 512, false), (521, 256, false), (384, 512, false), (256, 512, false), (256, 256, true)]
        {
            let script = format!(
                "cd $0; issue() {{ openssl req -x509 -nodes -days 1 -newkey ec -pkeyopt ec_paramgen_curve:P-{curve} -sha{hash} -keyout $1.key -out $@; }}
                 issue ca -subj /CN=ca; issue other -subj /CN=ca
                 issue leaf -subj /CN=hook -CA ca -CAkey ca.key -addext subjectAltName=DNS:hook -addext basicConstraints=CA:{is_ca}"
            );
            shell::run("sh", &["-ec", &script, &dir.path().to_string_lossy()]).unwrap();

            let leaf = CertificateDer::from_pem_file(dir.path().join("leaf")).unwrap();
            let verified = [("ca", "hook", 1), ("other", "hook", 1), ("ca", "other", 1), ("ca", "hook", 48)].map(
                |(ca, name, hours)| {
                    let time =
                        UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs() + hours * 3600));
                    let verifier = BundleVerifier::new(&std::fs::read(dir.path().join(ca)).unwrap()).unwrap();
                    verifier.verify_server_cert(&leaf, &[], &name.try_into().unwrap(), &[], time).is_ok()
                },
            );
            assert_eq!(verified, [true, false, false, false], "P-{curve}, SHA-{hash}");
        }
    }
}
