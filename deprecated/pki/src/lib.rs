//! What releases up to 0.4.0 exported as `xebec-pki`. The code is in `pki/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::unvouched_server_config;
pub use live::{
    Authority, CertificateRequest, CertificateSummary, CipherError, ClientCa, ClientTls, ClusterAuthorities,
    ENCRYPTION_FILE, Error, Identity, Issued, KeyAndRequest, KeyKind, Keyring, MasterCertificates, MasterNames, Origin,
    Phase, ServerTls, SignOptions, TlsConnector, TlsIo, TlsPolicy, TlsVersion, Usage, certificate_pem, client_config,
    client_config_from_pem, client_config_with, discover_ca, random_key, read_certificates, seal,
    self_signed_server_config, served_certificate, server_config, server_config_for_client_cas,
    server_config_for_client_cas_with, server_config_with, spki_sha256, system_client_config, unseal,
    unverified_client_config, unverified_client_config_with, with_client_cas, write_private,
};
