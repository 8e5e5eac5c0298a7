//! TLS configuration of the client and peer ports. Certificates, keys, CAs and CRLs are reloaded when their files
//! change (`xebec_pki`).

use std::{net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use rustls::ServerConfig;
use xebec_pki::{CertificateRequest, ServerTls, TlsPolicy, Usage};

use crate::{Flags, run::Error};

/// For the client port; `None` without a certificate.
pub(crate) fn for_clients(flags: &Flags) -> Result<Option<Arc<ServerConfig>>, Error> {
    let files = Files {
        prefix: "",
        cert: &flags.cert_file,
        key: &flags.key_file,
        client_ca: &flags.trusted_ca_file,
        client_cert_auth: flags.client_cert_auth,
    };
    let policy = flags.tls.client_policy();
    match files.server(&policy)? {
        None if flags.tls.auto_tls => {
            let urls = flags.listen_client_urls.iter().chain(&flags.http.listen_client_http_urls);
            Ok(Some(files.self_signed(flags, urls, &policy)?))
        }
        config => Ok(config),
    }
}

/// For the peer port.
pub(crate) fn for_peers(flags: &Flags) -> Result<Option<Arc<ServerConfig>>, Error> {
    let files = Files {
        prefix: "peer-",
        cert: &flags.peer_cert_file,
        key: &flags.peer_key_file,
        client_ca: &flags.peer_trusted_ca_file,
        client_cert_auth: flags.peer_client_cert_auth,
    };
    let policy = flags.tls.peer_policy();
    match files.server(&policy)? {
        None if flags.tls.peer_auto_tls => {
            Ok(Some(files.self_signed(flags, flags.listen_peer_urls.iter(), &policy)?))
        }
        config => Ok(config),
    }
}

/// The TLS flags of one port.
struct Files<'a> {
    prefix: &'static str,
    cert: &'a Option<PathBuf>,
    key: &'a Option<PathBuf>,
    client_ca: &'a Option<PathBuf>,
    client_cert_auth: bool,
}

fn application_protocols() -> Vec<Vec<u8>> {
    vec![b"h2".to_vec(), b"http/1.1".to_vec()]
}

impl Files<'_> {
    fn server(&self, policy: &TlsPolicy) -> Result<Option<Arc<ServerConfig>>, Error> {
        let prefix = self.prefix;
        let client_ca = self.client_ca;
        let names_asked = !policy.allowed_common_names.is_empty() || !policy.allowed_host_names.is_empty();
        if client_ca.is_none() && (self.client_cert_auth || names_asked || policy.crl.is_some()) {
            return Err(Error::Flag(format!("verifying certificates needs --{prefix}trusted-ca-file")));
        }
        let (cert, key) = match (self.cert, self.key) {
            (None, None) => return Ok(None),
            (Some(cert), Some(key)) => (cert.clone(), key.clone()),
            _ => {
                return Err(Error::Flag(format!("--{prefix}cert-file and --{prefix}key-file must be given together")));
            }
        };
        // As in etcd, setting a CA file makes client certificates mandatory (etcd `TLSInfo.ServerConfig`).
        let require_client_cert = client_ca.is_some();
        let alpn = application_protocols();
        let tls = ServerTls { cert, key, client_ca: client_ca.clone(), require_client_cert, alpn };
        Ok(Some(xebec_pki::server_config_with(&tls, policy)?))
    }

    /// `--auto-tls` and `--peer-auto-tls`. etcd ignores a CA file given with them; here that is an error.
    fn self_signed<'u>(
        &self,
        flags: &Flags,
        urls: impl Iterator<Item = &'u String>,
        policy: &TlsPolicy,
    ) -> Result<Arc<ServerConfig>, Error> {
        const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

        let prefix = self.prefix;
        if self.client_ca.is_some() {
            return Err(Error::Flag(format!(
                "--{prefix}auto-tls does not verify certificates; to use --{prefix}trusted-ca-file, also set \
                 --{prefix}cert-file"
            )));
        }
        tracing::warn!("--{prefix}auto-tls encrypts connections, but does not authenticate this member");

        let hosts = urls.filter_map(|url| url.parse::<http::Uri>().ok()?.host().map(str::to_owned));
        let hosts = hosts.map(|host| host.trim_matches(['[', ']']).to_owned());
        let (addresses, dns_names): (Vec<String>, Vec<String>) = hosts.partition(|host| host.parse::<IpAddr>().is_ok());
        let request = CertificateRequest {
            common_name: "etcd".to_owned(),
            organization: None,
            dns_names,
            addresses: addresses.iter().filter_map(|address| address.parse().ok()).collect(),
            usages: vec![Usage::Server, Usage::Client],
            validity: YEAR * flags.tls.self_signed_cert_validity,
        };

        Ok(xebec_pki::self_signed_server_config(&request, application_protocols(), policy)?)
    }
}
