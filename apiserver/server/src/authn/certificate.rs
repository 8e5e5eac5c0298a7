//! Client certificates: a user's, if the client CA issued it, or a front proxy's, if the front-proxy CA did. Never both.

use crate::Error;
use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use xebec_pki::{CertificateSummary, ClientCa, Identity};

/// The subject's attribute that Kubernetes reads as the user's UID.
const UID_OID: &str = "1.3.6.1.4.1.57683.2";

/// The certificate chain of a connection, verified by the handshake against either CA.
#[derive(Clone, Debug)]
pub struct ClientCertificate {
    /// The leaf's subject.
    pub identity: Identity,
    /// Names the leaf in audit events and policies.
    pub(super) credential_id: String,
    /// Empty if the subject has none. `None` if it is malformed.
    pub(super) uid: Option<String>,
    pub(super) summary: CertificateSummary,
    chain: Vec<CertificateDer<'static>>,
    /// Determined once per connection: it costs signature checks.
    issuer: OnceLock<Issuer>,
}

impl ClientCertificate {
    /// Reads a chain, leaf first. `None` if it is empty or its subject is malformed.
    pub fn new(chain: &[CertificateDer<'static>]) -> Option<Self> {
        let identity = Identity::from_der(chain.first()?)
            .inspect_err(|error| tracing::debug!(%error, "failed to read a client certificate"))
            .ok()?;
        let credential_id = format!("X509SHA256={}", data_encoding::HEXLOWER.encode(&Sha256::digest(chain.first()?)));
        let uid = subject_uid(chain.first()?);
        let summary = CertificateSummary::from_der(chain.first()?).ok()?;
        Some(Self { identity, credential_id, uid, summary, chain: chain.to_vec(), issuer: OnceLock::new() })
    }
}

fn subject_uid(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let attributes = certificate.subject().iter_attributes();
    let uids = attributes.filter(|attribute| attribute.attr_type().to_id_string() == UID_OID);
    let texts: Vec<Option<&str>> = uids.map(|attribute| attribute.as_str().ok()).collect();
    only_uid(&texts).map(str::to_owned)
}

/// A subject may have one UID, which is text and not empty.
fn only_uid<'a>(texts: &[Option<&'a str>]) -> Option<&'a str> {
    match *texts {
        [] => Some(""),
        [Some(uid)] if !uid.is_empty() => Some(uid),
        _ => None,
    }
}

/// Which CA issued a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Issuer {
    ClientCa,
    FrontProxyCa,
    /// Both or neither, because a bundle changed or one CA signed the other. The certificate proves nothing.
    Ambiguous,
}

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

#[cfg(test)]
mod tests {
    use super::only_uid;

    #[test]
    fn a_uid_is_absent_or_one_text() {
        assert_eq!([only_uid(&[]), only_uid(&[Some("7")])], [Some(""), Some("7")]);
        for malformed in [&[Some("")][..], &[None], &[Some("7"), Some("7")]] {
            assert_eq!(only_uid(malformed), None);
        }
    }
}
