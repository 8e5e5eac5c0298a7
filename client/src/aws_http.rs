//! The HTTP clients for AWS and for S3-compatible services, set up by the variables that AWS's SDK for Go reads.

use std::time::Duration;

use object_store::{
    ClientConfigKey, ClientOptions,
    client::{HttpClient, HttpConnector},
};
use reqwest::{ClientBuilder, Proxy};
use rustls::ClientConfig;

use crate::no_proxy::NoProxy;

/// The PEM file with CAs beside the system's.
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
/// A command that has this only from the services' file would otherwise not trust what they do.
const SYSTEM_BUNDLE: &str = "SSL_CERT_FILE";

/// Why the variables cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AwsHttpError {
    /// The file cannot be read, or has no certificate.
    #[error("{CA_BUNDLE}: {path}: {reason}")]
    Bundle {
        /// The variable's value.
        path: String,
        /// What is wrong with the file.
        reason: String,
    },
    /// The value is not quoted, since it may have a password.
    #[error("{0} is not the URL of a proxy")]
    Proxy(&'static str),
}

/// Makes clients with Xebec's certificate verifier, its User-Agent, and the proxies of the environment.
#[derive(Clone, Debug)]
pub struct AwsHttp {
    tls: ClientConfig,
    proxies: Vec<Proxy>,
}

impl AwsHttp {
    /// `variable` returns the value of an environment variable.
    ///
    /// # Errors
    /// A variable has a value that cannot be used.
    pub fn new(variable: impl Fn(&str) -> Option<String>) -> Result<Self, AwsHttpError> {
        let variable = |name: &str| {
            let is_set = |value: &String| !value.is_empty();
            variable(name).filter(is_set).or_else(|| variable(&name.to_ascii_lowercase()).filter(is_set))
        };

        let path = variable(CA_BUNDLE);
        let unusable = |reason: String| AwsHttpError::Bundle { path: path.clone().unwrap_or_default(), reason };
        let bundle = path.as_ref().map(std::fs::read).transpose().map_err(|error| unusable(error.to_string()))?;
        // As in Go, a file that is missing or has no certificate adds none.
        let of_system = variable(SYSTEM_BUNDLE).and_then(|path| std::fs::read(path).ok());
        let of_system = of_system.filter(|pem| String::from_utf8_lossy(pem).contains("BEGIN CERTIFICATE"));
        let bundles: Vec<_> = bundle.into_iter().chain(of_system).collect();
        let tls = xebec_pki::system_client_config_plus(&bundles).map_err(|error| unusable(error.to_string()))?;

        let direct = NoProxy::new(&variable("NO_PROXY").unwrap_or_default());
        let mut proxies = Vec::new();
        for (name, scheme) in [("HTTPS_PROXY", "https"), ("HTTP_PROXY", "http")] {
            if let Some(url) = variable(name) {
                proxies.push(proxy(url, scheme, direct.clone()).map_err(|_| AwsHttpError::Proxy(name))?);
            }
        }
        Ok(Self { tls: ClientConfig::clone(&tls), proxies })
    }

    /// For requests that `object_store` does not make.
    pub fn builder(&self) -> ClientBuilder {
        self.proxies.iter().cloned().fold(builder(self.tls.clone()), ClientBuilder::proxy)
    }

    /// `object_store` sets these options itself, or from `AWS_*` variables.
    fn client(&self, options: &ClientOptions) -> Result<reqwest::Client, Box<dyn std::error::Error + Send + Sync>> {
        let option = |key| options.get_config_value(&key);
        let is_on =
            |key| option(key).is_some_and(|value| ["1", "true", "on", "yes", "y"].contains(&&*value.to_lowercase()));

        let mut client = match is_on(ClientConfigKey::AllowInvalidCertificates) {
            true => builder(ClientConfig::clone(&xebec_pki::unverified_client_config())),
            false => builder(self.tls.clone()),
        };
        client = match option(ClientConfigKey::ProxyUrl) {
            Some(url) => {
                let direct =
                    option(ClientConfigKey::ProxyExcludes).and_then(|list| reqwest::NoProxy::from_string(&list));
                client.proxy(Proxy::all(url).map_err(|_| AwsHttpError::Proxy("AWS_PROXY_URL"))?.no_proxy(direct))
            }
            None => self.proxies.iter().cloned().fold(client, ClientBuilder::proxy),
        };

        let timeouts: [(_, fn(_, _) -> _); 3] = [
            (ClientConfigKey::Timeout, ClientBuilder::timeout),
            (ClientConfigKey::ConnectTimeout, ClientBuilder::connect_timeout),
            (ClientConfigKey::ReadTimeout, ClientBuilder::read_timeout),
        ];
        for (key, set) in timeouts {
            if let Some(text) = option(key) {
                client = set(client, Duration::try_from(text.parse::<jiff::SignedDuration>()?)?);
            }
        }
        Ok(client.https_only(!is_on(ClientConfigKey::AllowHttp)).build()?)
    }
}

/// For the servers with this scheme. reqwest's own list of exceptions knows no ports.
fn proxy(url: String, scheme: &'static str, direct: NoProxy) -> reqwest::Result<Proxy> {
    Proxy::all(&url)?;
    let url = if url.contains("://") { url } else { format!("http://{url}") };

    Ok(Proxy::custom(move |server| {
        let is_direct = direct.exempts(server.host_str()?, server.port_or_known_default()?);
        (server.scheme() == scheme && !is_direct).then(|| url.clone())
    }))
}

fn builder(tls: ClientConfig) -> ClientBuilder {
    ClientBuilder::new().tls_backend_preconfigured(tls).user_agent(concat!("xebec/", env!("CARGO_PKG_VERSION")))
}

impl HttpConnector for AwsHttp {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.client(options).map_err(|source| object_store::Error::Generic { store: "S3", source })?;
        Ok(HttpClient::new(client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_with(name: &'static str, value: &str) -> String {
        AwsHttp::new(|asked| (asked == name).then(|| value.to_owned())).unwrap_err().to_string()
    }

    #[test]
    fn a_variable_that_cannot_be_used_is_named_and_a_proxys_password_is_not() {
        assert!(error_with(CA_BUNDLE, "/absent.pem").starts_with("AWS_CA_BUNDLE: /absent.pem: "));
        assert!(error_with(CA_BUNDLE, "/dev/null").contains("no usable certificate"));
        assert_eq!(error_with("https_proxy", "http://user:secret@[proxy"), "HTTPS_PROXY is not the URL of a proxy");
    }
}
