//! Upstream's secure port of the scheduler and the controller managers.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use http::{HeaderMap, StatusCode};
use rustls::pki_types::CertificateDer;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use xebec_pki::{CertificateRequest, ClientCa, Identity, ServerTls, TlsPolicy, Usage};

use super::server::{self, Health, HealthError};
use crate::{ConnectError, ConnectOptions, Connection, delegation::Reviewer};

/// Of the certificate that is made at each start when none is given.
const SELF_SIGNED_VALIDITY: Duration = Duration::from_hours(365 * 24);

const HEALTH_PATHS: [&str; 3] = ["/healthz", "/readyz", "/livez"];

/// Flags that replace the plain `--health-address` with a secure port.
#[derive(Clone, Debug, Default, clap::Args)]
#[non_exhaustive]
pub struct SecureServingFlags {
    /// Serve health and metrics over HTTPS on this address, in place of --health-address.
    #[arg(long, value_name = "IP")]
    pub bind_address: Option<IpAddr>,
    /// Port of HTTPS [default: that of --health-address]; 0 serves nothing.
    #[arg(long, value_name = "PORT")]
    pub secure_port: Option<u16>,
    /// Serving certificate (PEM) of the secure port [default: a self-signed one].
    #[arg(long, value_name = "FILE", requires = "tls_private_key_file")]
    pub tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file.
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub tls_private_key_file: Option<PathBuf>,
    /// CA whose client certificates the secure port accepts.
    #[arg(long, value_name = "FILE")]
    pub client_ca_file: Option<PathBuf>,
    /// CA of front proxies, which name the user in X-Remote-User and X-Remote-Group.
    #[arg(long, value_name = "FILE")]
    pub requestheader_client_ca_file: Option<PathBuf>,
    /// Kubeconfig with which bearer tokens are checked by TokenReview [default: --kubeconfig].
    #[arg(long, value_name = "FILE")]
    pub authentication_kubeconfig: Option<PathBuf>,
    /// Kubeconfig with which requests are authorized by SubjectAccessReview [default: --kubeconfig].
    #[arg(long, value_name = "FILE")]
    pub authorization_kubeconfig: Option<PathBuf>,
    /// Paths of the secure port that need no credentials; a final * matches any text [default: /healthz,/readyz,/livez].
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    pub authorization_always_allow_paths: Option<Vec<String>>,
}

/// Why health and metrics cannot be served.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecureServingError {
    /// A flag of the secure port was given without the port.
    #[error("the TLS, CA and kubeconfig flags of the secure port need --bind-address or --secure-port")]
    Unused,
    /// A certificate or key cannot be used.
    #[error("failed to set up the secure port: {0}")]
    Tls(#[from] xebec_pki::Error),
    /// A kubeconfig cannot be used.
    #[error("failed to set up the secure port: {0}")]
    Connect(#[from] ConnectError),
    /// The address cannot be listened on.
    #[error(transparent)]
    Listen(#[from] HealthError),
}

/// What a secure port checks.
pub(super) struct Security {
    pub(super) acceptor: TlsAcceptor,
    client_ca: Option<ClientCa>,
    front_proxy_ca: Option<ClientCa>,
    authentication: Reviewer,
    authorization: Reviewer,
    open_paths: Vec<String>,
}

impl SecureServingFlags {
    /// Serves `health` until `stop`: on the secure port if these flags ask for one, and at `plain` otherwise. `connection` is
    /// the component's own.
    pub async fn start(
        &self,
        plain: SocketAddr,
        connection: &Connection,
        health: Arc<dyn Health>,
        stop: CancellationToken,
    ) -> Result<(), SecureServingError> {
        let files = [
            &self.tls_cert_file,
            &self.client_ca_file,
            &self.requestheader_client_ca_file,
            &self.authentication_kubeconfig,
            &self.authorization_kubeconfig,
        ];
        let (address, security) = match (self.bind_address, self.secure_port) {
            (_, Some(0)) => return Ok(()),
            (None, None) if files.iter().any(|file| file.is_some()) => return Err(SecureServingError::Unused),
            (None, None) => (plain, None),
            (address, port) => {
                let address = (address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port.unwrap_or(plain.port()));
                (address.into(), Some(self.security(connection).await?))
            }
        };

        server::listen(address, security, health, stop).await?;
        Ok(())
    }

    async fn security(&self, connection: &Connection) -> Result<Security, SecureServingError> {
        let load = |file: &Option<PathBuf>| file.as_deref().map(ClientCa::load).transpose();
        let client_ca = load(&self.client_ca_file)?;
        let front_proxy_ca = load(&self.requestheader_client_ca_file)?;

        let alpn = vec![b"http/1.1".to_vec()];
        let mut tls = match self.tls_cert_file.clone().zip(self.tls_private_key_file.clone()) {
            Some((cert, key)) => {
                xebec_pki::server_config(&ServerTls { cert, key, client_ca: None, require_client_cert: false, alpn })?
            }
            None => xebec_pki::self_signed_server_config(&localhost(), alpn, &TlsPolicy::default())?,
        };

        let mut cas = client_ca.iter().chain(&front_proxy_ca).cloned();
        if let Some(primary) = cas.next() {
            tls = xebec_pki::with_client_cas(&tls, primary, cas.collect())?;
        }

        let reviewer = async |kubeconfig: &Option<PathBuf>| {
            let options = ConnectOptions {
                kubeconfig: kubeconfig.clone(),
                component: "secure-port".into(),
                ..Default::default()
            };
            let connection = if kubeconfig.is_some() { Connection::open(options).await? } else { connection.clone() };
            Ok::<_, ConnectError>(Reviewer::new(connection.client()?))
        };
        Ok(Security {
            acceptor: tls.into(),
            open_paths: self
                .authorization_always_allow_paths
                .clone()
                .unwrap_or_else(|| HEALTH_PATHS.map(String::from).into()),
            client_ca,
            front_proxy_ca,
            authentication: reviewer(&self.authentication_kubeconfig).await?,
            authorization: reviewer(&self.authorization_kubeconfig).await?,
        })
    }
}

fn localhost() -> CertificateRequest {
    CertificateRequest {
        common_name: "localhost".into(),
        organization: None,
        dns_names: vec!["localhost".into()],
        addresses: vec![Ipv4Addr::LOCALHOST.into()],
        usages: vec![Usage::Server],
        validity: SELF_SIGNED_VALIDITY,
    }
}

impl Security {
    /// Whether the client may get `path`; if not, the response.
    pub(super) async fn check(
        &self,
        chain: &[CertificateDer<'_>],
        headers: &HeaderMap,
        path: &str,
    ) -> Result<(), (StatusCode, String)> {
        let is_open = |open: &String| open.strip_suffix('*').map_or(open == path, |prefix| path.starts_with(prefix));
        if self.open_paths.iter().any(is_open) {
            return Ok(());
        }

        let failed = |error: kube::Error| {
            (
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("failed to review the request: {}", crate::error_text::server_message(&error)),
            )
        };
        let user = match self.certificate_user(chain, headers) {
            None => self.authentication.authenticate(headers).await.map_err(failed)?,
            user => user,
        };
        let user = user.ok_or((StatusCode::UNAUTHORIZED, "Unauthorized".to_owned()))?;
        if !self.authorization.may_get(&user, path).await.map_err(failed)? {
            let message = format!("forbidden: User {:?} cannot get path {path:?}", user.common_name);
            return Err((StatusCode::FORBIDDEN, message));
        }
        Ok(())
    }

    fn certificate_user(&self, chain: &[CertificateDer<'_>], headers: &HeaderMap) -> Option<Identity> {
        let has_issued = |ca: &Option<ClientCa>| ca.as_ref().is_some_and(|ca| ca.has_issued(chain));
        let identity = Identity::from_der(chain.first()?).ok()?;
        match (has_issued(&self.client_ca), has_issued(&self.front_proxy_ca)) {
            // A certificate that both CAs accept is a user's: no user may name another.
            (true, _) => Some(identity),
            (false, true) => {
                let values =
                    |name| headers.get_all(name).into_iter().filter_map(|value| Some(value.to_str().ok()?.to_owned()));
                Some(Identity {
                    common_name: values("x-remote-user").next()?,
                    organizations: values("x-remote-group").collect(),
                    ..identity
                })
            }
            (false, false) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject as _;
    use xebec_pki::Authority;

    use super::*;

    #[tokio::test]
    async fn only_a_front_proxy_may_name_a_user() {
        let dir = tempfile::tempdir().unwrap();
        let [users, proxies, foreign] = ["users", "proxies", "foreign"].map(|name| Authority::create(name).unwrap());
        let trust = |ca: &Authority, file: &str| {
            std::fs::write(dir.path().join(file), ca.certificate_pem()).unwrap();
            ClientCa::load(&dir.path().join(file)).ok()
        };
        let unreachable = tower::service_fn(|_: http::Request<kube::client::Body>| async {
            Err::<http::Response<kube::client::Body>, _>(std::io::Error::other("no API server"))
        });
        let reviewer = || Reviewer::new(kube::Client::new(unreachable, "default"));
        let security = Security {
            open_paths: vec!["/live*".into()],
            acceptor: xebec_pki::self_signed_server_config(&localhost(), Vec::new(), &TlsPolicy::default())
                .unwrap()
                .into(),
            client_ca: trust(&users, "users"),
            front_proxy_ca: trust(&proxies, "proxies"),
            authentication: reviewer(),
            authorization: reviewer(),
        };
        for (path, is_open) in [("/livez", true), ("/healthz", false)] {
            assert_eq!(security.check(&[], &HeaderMap::new(), path).await.is_ok(), is_open, "{path}");
        }

        let named = [("x-remote-user", "admin"), ("x-remote-group", "system:masters")];
        let headers: HeaderMap =
            named.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        // A user needs a review, whose failure must not admit the request.
        for (ca, expected) in [(proxies, None), (users, Some(500)), (foreign, Some(401))] {
            let issued = ca.issue(&CertificateRequest { usages: vec![Usage::Client], ..localhost() }).unwrap();
            let chain = [CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap()];
            let result = security.check(&chain, &headers, "/metrics").await;
            assert_eq!(result.err().map(|(code, _)| code.as_u16()), expected);
        }
    }
}
