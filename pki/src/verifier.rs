//! Certificate verifiers with reloading CAs and revocation lists, and allowed names.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as TlsError, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{
    Error, Identity, PROVIDER, TlsPolicy, Usage, leaf::Leaf, reload::Reloading, revocation::Revoked, roots::Roots,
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

    fn check(&self, leaf: &Leaf<'_>) -> Result<(), TlsError> {
        if self.common_names.is_empty() && self.host_names.is_empty() {
            return Ok(());
        }

        let identity = Identity::from_der(leaf.original).map_err(|_| CertificateError::BadEncoding)?;
        let parsed = ParsedCertificate::try_from(leaf.for_webpki())?;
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

pub(crate) fn verify_tls12_signature(
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, TlsError> {
    crypto::verify_tls12_signature(
        message,
        Leaf::of(cert).for_webpki(),
        dss,
        &PROVIDER.signature_verification_algorithms,
    )
}

pub(crate) fn verify_tls13_signature(
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, TlsError> {
    crypto::verify_tls13_signature(
        message,
        Leaf::of(cert).for_webpki(),
        dss,
        &PROVIDER.signature_verification_algorithms,
    )
}

pub(crate) fn supported_schemes() -> Vec<SignatureScheme> {
    PROVIDER.signature_verification_algorithms.supported_schemes()
}

fn reloading_roots(ca: &Path, are_own: bool) -> Result<Reloading<Roots>, Error> {
    let path = ca.to_owned();
    Reloading::new(vec![ca.to_owned()], move || {
        let roots = Roots::read(&path)?;
        Ok(Arc::new(if are_own { roots.of_own_cluster() } else { roots }))
    })
}

/// Verifies clients.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    roots: Reloading<Roots>,
    revoked: Option<Reloading<Revoked>>,
    is_required: bool,
    allowed: AllowedNames,
}

impl ClientVerifier {
    pub fn load(ca: &Path, is_required: bool, policy: &TlsPolicy) -> Result<Self, Error> {
        let revoked = policy.crl.clone().map(|crl| {
            let files = vec![crl.clone()];
            Reloading::new(files, move || Revoked::read(&crl).map(Arc::new))
        });

        // Only a master has a CA's key beside its certificate.
        let are_own = ca.with_extension("key").exists();
        Ok(Self {
            roots: reloading_roots(ca, are_own)?,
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
        let leaf = Leaf::of(end_entity);
        self.roots.get().verify(&leaf, intermediates, Usage::Client, now)?;

        if let Some(revoked) = &self.revoked {
            let revoked = revoked.get();
            for certificate in std::iter::once(end_entity).chain(intermediates) {
                revoked.check(certificate)?;
            }
        }
        self.allowed.check(&leaf)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        supported_schemes()
    }
}

/// Verifies servers.
#[derive(Debug)]
pub struct ServerVerifier {
    roots: Reloading<Roots>,
    allowed: AllowedNames,
}

impl ServerVerifier {
    /// Trusts the CAs of a file, which reloads. They are those of the caller's own cluster, and count after their end too.
    ///
    /// # Errors
    /// The file is missing or malformed.
    pub fn load(ca: &Path, policy: &TlsPolicy) -> Result<Self, Error> {
        Ok(Self { roots: reloading_roots(ca, true)?, allowed: AllowedNames::of(policy)? })
    }

    /// Trusts these CAs, as [`Self::load`] does.
    ///
    /// # Errors
    /// The policy allows a host name that is none.
    pub fn trusting(authorities: Vec<CertificateDer<'static>>, policy: &TlsPolicy) -> Result<Self, Error> {
        Self::of(Roots::of_usable(authorities).of_own_cluster(), policy)
    }

    pub(crate) fn of(roots: Roots, policy: &TlsPolicy) -> Result<Self, Error> {
        let roots = Arc::new(roots);
        Ok(Self { roots: Reloading::new(Vec::new(), move || Ok(roots.clone()))?, allowed: AllowedNames::of(policy)? })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        let leaf = Leaf::of(end_entity);
        self.roots.get().verify(&leaf, intermediates, Usage::Server, now)?;
        verify_server_name(&ParsedCertificate::try_from(leaf.for_webpki())?, server_name)?;

        self.allowed.check(&leaf)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        supported_schemes()
    }
}
