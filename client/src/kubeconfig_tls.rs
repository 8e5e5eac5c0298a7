//! The TLS settings of a kubeconfig. kube's own verifier and key loader reject certificates that client-go accepts.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kube::client::ConfigExt as _;
use rustls::ClientConfig;
use secrecy::ExposeSecret as _;
use xebec_pki::{ServerVerifier, TlsPolicy};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Of kube's settings it keeps what a credential plugin provides, and the system's CAs if the kubeconfig names none.
pub(crate) fn kubeconfig_tls(config: &kube::Config) -> Result<ClientConfig, Error> {
    let user = &config.auth_info;
    let cert = pem(user.client_certificate_data.as_deref(), user.client_certificate.as_deref())?;
    let key = pem(user.client_key_data.as_ref().map(|key| key.expose_secret()), user.client_key.as_deref())?;

    let mut tls = match (cert, key) {
        (Some(cert), Some(key)) if user.exec.is_none() => {
            let mut anonymous = config.clone();
            anonymous.auth_info = kube::config::AuthInfo::default();
            let mut tls = anonymous.rustls_client_config()?;
            xebec_pki::present_certificate(&mut tls, &cert, &key)?;
            tls
        }
        _ => config.rustls_client_config()?,
    };

    let policy = TlsPolicy::default();
    let verifier = match (&config.root_cert_file, &config.root_cert) {
        // kube's verifier logs a warning at every handshake.
        _ if config.accept_invalid_certs => {
            let mut unverified = ClientConfig::clone(&xebec_pki::unverified_client_config());
            unverified.client_auth_cert_resolver = tls.client_auth_cert_resolver;
            return Ok(unverified);
        }
        (Some(file), _) => ServerVerifier::load(file, &policy)?,
        (None, Some(roots)) => ServerVerifier::trusting(roots.iter().cloned().map(Into::into).collect(), &policy)?,
        (None, None) => return Ok(tls),
    };
    tls.dangerous().set_certificate_verifier(Arc::new(verifier));
    Ok(tls)
}

/// Embedded data counts before a file, as in client-go.
fn pem(data: Option<&str>, file: Option<&str>) -> Result<Option<Vec<u8>>, Error> {
    Ok(match (data, file) {
        (Some(data), _) => {
            let unwrapped: String = data.split_whitespace().collect();
            Some(STANDARD.decode(unwrapped).map_err(|_| "the client certificate or its key is not base64")?)
        }
        (None, Some(file)) => Some(std::fs::read(file).map_err(|error| format!("{file}: {error}"))?),
        (None, None) => None,
    })
}
