//! TLS flags other than certificate, key and CA.

use std::path::PathBuf;

use clap::{ArgAction, Args};
use xebec_pki::{TlsPolicy, TlsVersion};

/// TLS policy for client and peer connections.
#[derive(Debug, Clone, Args)]
pub struct TlsFlags {
    /// Serve clients with a generated self-signed certificate. Connections are encrypted, but the server is not
    /// authenticated.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub auto_tls: bool,
    /// Use generated self-signed certificates between peers. Connections are encrypted, but peers are not
    /// authenticated.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub peer_auto_tls: bool,
    /// Validity of the certificates of --auto-tls and --peer-auto-tls, in years from each start.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub self_signed_cert_validity: u32,
    /// Certificate revocation list for clients (PEM or DER); reloaded when it changes.
    #[arg(long)]
    pub client_crl_file: Option<PathBuf>,
    /// Allowed common names of client certificates, comma-separated.
    #[arg(long, value_delimiter = ',', conflicts_with = "client_cert_allowed_hostname")]
    pub client_cert_allowed_cn: Vec<String>,
    /// Allowed SAN host names of client certificates, comma-separated.
    #[arg(long, value_delimiter = ',')]
    pub client_cert_allowed_hostname: Vec<String>,
    /// Certificate revocation list for peers (PEM or DER); reloaded when it changes.
    #[arg(long)]
    pub peer_crl_file: Option<PathBuf>,
    /// Allowed common names of peer certificates, comma-separated.
    #[arg(long, value_delimiter = ',', conflicts_with = "peer_cert_allowed_hostname")]
    pub peer_cert_allowed_cn: Vec<String>,
    /// Allowed SAN host names of peer certificates, comma-separated.
    #[arg(long, value_delimiter = ',')]
    pub peer_cert_allowed_hostname: Vec<String>,
    /// Do not check that a peer's address matches its certificate's SANs.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub peer_skip_client_san_verification: bool,
    /// Client certificate for outgoing peer connections (PEM) [default: --peer-cert-file].
    #[arg(long, requires = "peer_client_key_file")]
    pub peer_client_cert_file: Option<PathBuf>,
    /// Private key for --peer-client-cert-file (PEM).
    #[arg(long, requires = "peer_client_cert_file")]
    pub peer_client_key_file: Option<PathBuf>,
    /// TLS 1.2 cipher suites by IANA name, comma-separated. Unsupported ones are skipped with a warning [default: all
    /// secure suites].
    #[arg(long, value_delimiter = ',')]
    pub cipher_suites: Vec<String>,
    /// Minimum TLS version: TLS1.2 or TLS1.3.
    #[arg(long, default_value = "TLS1.2", value_parser = version)]
    pub tls_min_version: TlsVersion,
    /// Maximum TLS version: TLS1.2 or TLS1.3 [default: the highest supported].
    #[arg(long, value_parser = version)]
    pub tls_max_version: Option<TlsVersion>,
}

fn version(name: &str) -> Result<TlsVersion, String> {
    match name {
        "TLS1.2" => Ok(TlsVersion::Tls12),
        "TLS1.3" => Ok(TlsVersion::Tls13),
        _ => Err(format!("{name} is neither TLS1.2 nor TLS1.3")),
    }
}

/// etcd gives an empty list as one empty value.
fn given(list: &[String]) -> Vec<String> {
    list.iter().filter(|value| !value.is_empty()).cloned().collect()
}

impl TlsFlags {
    /// The policy for client connections.
    pub(crate) fn client_policy(&self) -> TlsPolicy {
        TlsPolicy {
            crl: self.client_crl_file.clone(),
            allowed_common_names: given(&self.client_cert_allowed_cn),
            allowed_host_names: given(&self.client_cert_allowed_hostname),
            ..self.policy()
        }
    }

    /// The policy for peer connections.
    pub(crate) fn peer_policy(&self) -> TlsPolicy {
        TlsPolicy {
            crl: self.peer_crl_file.clone(),
            allowed_common_names: given(&self.peer_cert_allowed_cn),
            allowed_host_names: given(&self.peer_cert_allowed_hostname),
            ..self.policy()
        }
    }

    fn policy(&self) -> TlsPolicy {
        TlsPolicy {
            cipher_suites: given(&self.cipher_suites),
            min: Some(self.tls_min_version),
            max: self.tls_max_version,
            ..TlsPolicy::default()
        }
    }
}
