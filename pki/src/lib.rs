//! Certificates: CAs, rustls configurations that reload renewed files, and the identities in client certificates.
//!
//! Keys are ECDSA P-256, certificates are PEM files, private keys have mode 0600, and no key is ever logged.

#![forbid(unsafe_code)]

mod authority;
mod certificate;
mod client_ca;
mod connect;
mod csr;
mod der;
mod discovery;
mod ecdsa;
mod identity;
mod issuer;
mod keyring;
mod leaf;
mod master;
mod origin;
mod policy;
mod private_key;
mod reload;
mod renewal;
mod revocation;
mod revoked_clients;
mod roots;
mod rotating_pool;
mod seal;
mod signer;
mod tls;
mod unverified;
mod verifier;

pub use authority::{Authority, CertificateRequest, Issued, KeyAndRequest, SignOptions, Usage, write_private};
pub use certificate::{CertificateSummary, certificate_pem};
pub use client_ca::{ClientCa, server_config_for_client_cas, server_config_for_client_cas_with, with_client_cas};
pub use connect::{TlsConnector, TlsIo, served_certificate};
pub use discovery::discover_ca;
pub use ecdsa::{PROVIDER, is_self_signed, ring_provider};
pub use identity::{Identity, spki_sha256};
pub use keyring::{ENCRYPTION_FILE, KeyKind, Keyring, Phase};
pub use master::{ClusterAuthorities, MasterNames};
pub use origin::Origin;
pub use policy::{TlsPolicy, TlsVersion};
pub use renewal::MasterCertificates;
pub use revoked_clients::{REVOKED_CLIENTS_KEY, REVOKED_CLIENTS_PATH, RevokedClients, RevokedKey, RevokedUser};
pub use rotating_pool::RotatingPool;
pub use seal::{CipherError, random_key, seal, unseal};
pub use tls::{
    ClientTls, ServerTls, client_config, client_config_for_own_cluster, client_config_from_pem, client_config_with,
    read_certificates, server_config, server_config_with, system_client_config, system_client_config_plus,
};
pub use tls::{present_certificate, present_certificate_files};
pub use unverified::{self_signed_server_config, unverified_client_config, unverified_client_config_with};
pub use verifier::ServerVerifier;

use std::path::PathBuf;

/// Errors of key and certificate handling.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file in question.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: std::io::Error,
    },
    /// A file's content is invalid.
    #[error("{path}: {reason}")]
    Malformed {
        /// The file in question.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Bytes that came over the wire are not a certificate or a request.
    #[error("not a certificate or certificate request: {0}")]
    Parse(String),
    /// The certificate library refused to generate or sign.
    #[error("cannot issue a certificate: {0}")]
    Issue(#[from] rcgen::Error),
    /// The TLS policy cannot be satisfied.
    #[error("TLS: {0}")]
    Policy(String),
    /// rustls rejected the combination of certificate, key and CAs.
    #[error("TLS configuration: {0}")]
    Tls(#[from] rustls::Error),
}

impl Error {
    pub(crate) fn file(path: &std::path::Path, source: std::io::Error) -> Self {
        Self::File { path: path.to_owned(), source }
    }

    pub(crate) fn malformed(path: &std::path::Path, reason: impl ToString) -> Self {
        Self::Malformed { path: path.to_owned(), reason: reason.to_string() }
    }
}
