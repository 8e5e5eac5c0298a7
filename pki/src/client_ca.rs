//! A listener with several client CAs, each of which means something else. The handshake accepts a certificate of any of
//! them, and the server asks afterwards which one issued it.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as TlsError, ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::{
        NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{Error, TlsPolicy, reload::ReloadingKey, verifier::ClientVerifier};

/// A bundle of client CAs, reloaded when its file changes.
#[derive(Clone, Debug)]
pub struct ClientCa(Arc<ClientVerifier>);

impl ClientCa {
    /// Reads a PEM bundle.
    ///
    /// # Errors
    /// The file is missing or malformed.
    pub fn load(path: &Path) -> Result<Self, Error> {
        Ok(Self(Arc::new(ClientVerifier::load(path, false, &TlsPolicy::default())?)))
    }

    /// Whether `chain`, leaf first, is a currently valid client certificate of this CA.
    pub fn has_issued(&self, chain: &[CertificateDer<'_>]) -> bool {
        chain.split_first().is_some_and(|(leaf, rest)| self.0.verify_client_cert(leaf, rest, UnixTime::now()).is_ok())
    }
}

/// A server configuration that accepts clients without a certificate, or with one of `primary` or of `others`.
///
/// # Errors
/// The serving certificate or its key is missing or malformed.
pub fn server_config_for_client_cas(
    cert: &Path,
    key: &Path,
    primary: ClientCa,
    others: Vec<ClientCa>,
    alpn: Vec<Vec<u8>>,
) -> Result<Arc<ServerConfig>, Error> {
    server_config_for_client_cas_with(cert, key, primary, others, alpn, &TlsPolicy::default())
}

/// As [`server_config_for_client_cas`], with the versions and cipher suites of `policy`.
///
/// # Errors
/// A file cannot be used, or the policy cannot be satisfied.
pub fn server_config_for_client_cas_with(
    cert: &Path,
    key: &Path,
    primary: ClientCa,
    others: Vec<ClientCa>,
    alpn: Vec<Vec<u8>>,
    policy: &TlsPolicy,
) -> Result<Arc<ServerConfig>, Error> {
    verifying(Arc::new(ReloadingKey::load(cert, key)?), AnyClientCa { primary, others }, alpn, policy)
}

/// As [`server_config_for_client_cas`], with the serving certificate and protocols of `config`.
///
/// # Errors
/// The default TLS policy cannot be satisfied.
pub fn with_client_cas(
    config: &ServerConfig,
    primary: ClientCa,
    others: Vec<ClientCa>,
) -> Result<Arc<ServerConfig>, Error> {
    verifying(
        config.cert_resolver.clone(),
        AnyClientCa { primary, others },
        config.alpn_protocols.clone(),
        &TlsPolicy::default(),
    )
}

fn verifying(
    certificate: Arc<dyn rustls::server::ResolvesServerCert>,
    cas: AnyClientCa,
    alpn: Vec<Vec<u8>>,
    policy: &TlsPolicy,
) -> Result<Arc<ServerConfig>, Error> {
    let mut config = ServerConfig::builder_with_provider(policy.provider()?)
        .with_protocol_versions(&policy.versions()?)?
        .with_client_cert_verifier(Arc::new(cas))
        .with_cert_resolver(certificate);

    // A resumed session would not be verified against CAs that changed since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = alpn;
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct AnyClientCa {
    primary: ClientCa,
    others: Vec<ClientCa>,
}

impl ClientCertVerifier for AnyClientCa {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, TlsError> {
        let mut failure = CertificateError::UnknownIssuer.into();
        for ca in self.others.iter().chain([&self.primary]) {
            match ca.0.verify_client_cert(end_entity, intermediates, now) {
                Ok(verified) => return Ok(verified),
                // The issuing CA's reason, such as expiry, tells the client more.
                Err(TlsError::InvalidCertificate(CertificateError::UnknownIssuer)) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.primary.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.primary.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.primary.0.supported_verify_schemes()
    }
}
