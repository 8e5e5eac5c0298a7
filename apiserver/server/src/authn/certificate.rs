//! Client certificates: a user's, if the client CA issued it, or a front proxy's, if the front-proxy CA did. Never both.

use crate::Error;
use crate::http::{ClientCertificate, Issuer};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xebec_pki::ClientCa;

/// The CAs of client certificates.
pub struct ClientCas {
    /// The bundle of `--client-ca-file`.
    pub client_file: PathBuf,
    client: ClientCa,
    front_proxy: Option<ClientCa>,
}

impl ClientCas {
    pub(super) fn load(client_file: &Path, front_proxy_file: Option<&Path>) -> Result<Self, Error> {
        let tls = |error: xebec_pki::Error| Error::Tls(error.to_string());
        if let Some(front_proxy_file) = front_proxy_file {
            let users = xebec_pki::read_certificates(client_file).map_err(tls)?;
            if xebec_pki::read_certificates(front_proxy_file).map_err(tls)?.iter().any(|ca| users.contains(ca)) {
                let reason = "shares a CA with --client-ca-file; front proxies need a CA of their own".into();
                return Err(Error::Flag { flag: "requestheader-client-ca-file", reason });
            }
        }

        Ok(Self {
            client_file: client_file.to_owned(),
            client: ClientCa::load(client_file).map_err(tls)?,
            front_proxy: front_proxy_file.map(ClientCa::load).transpose().map_err(tls)?,
        })
    }

    /// The listener's TLS configuration.
    pub fn server_config(
        &self,
        cert: &Path,
        key: &Path,
        policy: &xebec_pki::TlsPolicy,
    ) -> Result<Arc<rustls::ServerConfig>, Error> {
        let alpn = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let others = self.front_proxy.iter().cloned().collect();
        xebec_pki::server_config_for_client_cas_with(cert, key, self.client.clone(), others, alpn, policy)
            .map_err(|error| Error::Tls(error.to_string()))
    }

    pub(super) fn issuer(&self, certificate: &ClientCertificate) -> Issuer {
        let Some(front_proxy) = &self.front_proxy else { return Issuer::ClientCa };
        *certificate.issuer.get_or_init(|| {
            match (self.client.has_issued(&certificate.chain), front_proxy.has_issued(&certificate.chain)) {
                (true, false) => Issuer::ClientCa,
                (false, true) => Issuer::FrontProxyCa,
                _ => {
                    let common_name = &certificate.identity.common_name;
                    tracing::warn!(common_name, "client certificate does not belong to exactly one client CA");
                    Issuer::Ambiguous
                }
            }
        })
    }
}
