//! Certificate verifiers with reloading CAs and revocation lists, and allowed names.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as TlsError, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{
    Error, Identity, TlsPolicy, Usage, own_authority::Trusted, read_certificates, reload::Reloading,
    revocation::Revoked,
};

/// Names of which a certificate must have one, if any are configured. As in etcd they apply to outgoing connections too
/// (`--peer-cert-allowed-cn`, `--peer-cert-allowed-hostname`; `client/pkg/transport/listener.go`, `baseConfig`).
#[derive(Debug)]
struct AllowedNames {
    common_names: Vec<String>,
    host_names: Vec<ServerName<'static>>,
}

impl AllowedNames {
    fn of(policy: &TlsPolicy) -> Result<Self, Error> {
        let host_names = policy.allowed_host_names.iter().map(|name| {
            ServerName::try_from(name.clone()).map_err(|error| Error::Parse(format!("host name {name}: {error}")))
        });
        Ok(Self {
            common_names: policy.allowed_common_names.clone(),
            host_names: host_names.collect::<Result<_, _>>()?,
        })
    }

    fn check(&self, end_entity: &CertificateDer<'_>) -> Result<(), TlsError> {
        if self.common_names.is_empty() && self.host_names.is_empty() {
            return Ok(());
        }

        let identity = Identity::from_der(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let named = self.common_names.contains(&identity.common_name)
            || self.host_names.iter().any(|name| verify_server_name(&parsed, name).is_ok());
        if !named {
            tracing::warn!(
                common_name = identity.common_name,
                "rejected a certificate without an allowed common name or host name"
            );
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(())
    }
}

/// Reads a CA bundle, as certificates and as a rustls root store.
fn read_authorities(path: &Path) -> Result<(Vec<CertificateDer<'static>>, Arc<RootCertStore>), Error> {
    let authorities = read_certificates(path)?;
    let mut roots = RootCertStore::empty();
    for certificate in &authorities {
        roots.add(certificate.clone()).map_err(|error| Error::malformed(path, error))?;
    }
    Ok((authorities, Arc::new(roots)))
}

/// Verifies clients.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    inner: Reloading<Trusted<dyn ClientCertVerifier>>,
    revoked: Option<Reloading<Revoked>>,
    is_required: bool,
    allowed: AllowedNames,
}

impl ClientVerifier {
    pub fn load(
        ca: &Path,
        is_required: bool,
        policy: &TlsPolicy,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, Error> {
        let path = ca.to_owned();
        let read = move || {
            let (authorities, roots) = read_authorities(&path)?;
            let builder = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
            let chains = builder.build().map_err(|error| Error::malformed(&path, error))?;
            Ok(Arc::new(Trusted::new(authorities, chains)))
        };
        let revoked = policy.crl.clone().map(|crl| {
            let files = vec![crl.clone()];
            Reloading::new(files, move || Revoked::read(&crl).map(Arc::new))
        });

        Ok(Self {
            inner: Reloading::new(vec![ca.to_owned()], read)?,
            revoked: revoked.transpose()?,
            is_required,
            allowed: AllowedNames::of(policy)?,
        })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Hints are borrowed, so they cannot be reloaded; without them clients present the certificate they have.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, TlsError> {
        let trusted = self.inner.get();
        let verified = if trusted.includes(end_entity, Usage::Client, now)? {
            ClientCertVerified::assertion()
        } else {
            trusted.chains.verify_client_cert(end_entity, intermediates, now)?
        };

        if let Some(revoked) = &self.revoked {
            let revoked = revoked.get();
            for certificate in std::iter::once(end_entity).chain(intermediates) {
                revoked.check(certificate)?;
            }
        }
        self.allowed.check(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.inner.get().chains.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.inner.get().chains.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.get().chains.supported_verify_schemes()
    }
}

/// Verifies servers.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    inner: Reloading<Trusted<WebPkiServerVerifier>>,
    allowed: AllowedNames,
}

impl ServerVerifier {
    pub fn load(ca: &Path, policy: &TlsPolicy, provider: Arc<CryptoProvider>) -> Result<Self, Error> {
        let path = ca.to_owned();
        let read = move || {
            let (authorities, roots) = read_authorities(&path)?;
            let builder = WebPkiServerVerifier::builder_with_provider(roots, provider.clone());
            let chains = builder.build().map_err(|error| Error::malformed(&path, error))?;
            Ok(Arc::new(Trusted::new(authorities, chains)))
        };
        Ok(Self { inner: Reloading::new(vec![ca.to_owned()], read)?, allowed: AllowedNames::of(policy)? })
    }

    /// Trusts the system's CAs, read once, as Go does (`crypto/x509`, `SystemCertPool`).
    pub fn of_system(policy: &TlsPolicy, provider: Arc<CryptoProvider>) -> Result<Self, Error> {
        let read = move || {
            let found = rustls_native_certs::load_native_certs();
            for error in &found.errors {
                tracing::warn!(%error, "failed to read some of the system's CA certificates");
            }

            let mut roots = RootCertStore::empty();
            // A system bundle may hold certificates that rustls cannot parse.
            roots.add_parsable_certificates(found.certs.iter().cloned());
            if roots.is_empty() {
                return Err(Error::Policy(
                    "no system CA certificates found; set SSL_CERT_FILE or SSL_CERT_DIR".to_owned(),
                ));
            }

            let builder = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
            let chains = builder.build().map_err(|error| Error::Policy(error.to_string()))?;
            Ok(Arc::new(Trusted::new(found.certs, chains)))
        };
        Ok(Self { inner: Reloading::new(Vec::new(), read)?, allowed: AllowedNames::of(policy)? })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        let trusted = self.inner.get();
        let verified = if trusted.includes(end_entity, Usage::Server, now)? {
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
            ServerCertVerified::assertion()
        } else {
            trusted.chains.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)?
        };

        self.allowed.check(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.inner.get().chains.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        self.inner.get().chains.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.get().chains.supported_verify_schemes()
    }
}
