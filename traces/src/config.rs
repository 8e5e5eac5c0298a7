//! Kubernetes' `TracingConfiguration`, which the API server and the kubelet share.

use std::path::Path;

use http::uri::Authority;
use serde::{Deserialize, Serialize};
use tonic::transport::{Channel, Endpoint};
use xebec_pki::TlsConnector;

pub(crate) const MILLION: u32 = 1_000_000;
const DEFAULT_ENDPOINT: &str = "localhost:4317";
/// gRPC's port for a target without one.
const DEFAULT_PORT: u16 = 443;

/// Where spans go, and how many traces are recorded.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// The collector, as a gRPC target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Without it, only the traces that a trusted caller has sampled are recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sampling_rate_per_million: Option<i64>,
}

/// What is wrong with a [`Config`]. Each message begins with the field.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("endpoint: expected HOST:PORT, dns:///HOST:PORT, unix:///PATH or unix-abstract:NAME")]
    Endpoint,
    #[error("samplingRatePerMillion: {0} is not between 0 and {MILLION}")]
    Rate(i64),
}

#[derive(Debug, PartialEq, Eq)]
enum Target {
    Url(String),
    Socket(String),
}

impl Config {
    pub(crate) fn rate_per_million(&self) -> Result<u32, ConfigError> {
        let rate = self.sampling_rate_per_million.unwrap_or(0);
        u32::try_from(rate).ok().filter(|rate| *rate <= MILLION).ok_or(ConfigError::Rate(rate))
    }

    /// Connects when first used, and without TLS, as upstream.
    pub(crate) fn channel(&self) -> Result<Channel, ConfigError> {
        let connector = TlsConnector::plaintext();
        let (url, connector) = match target(self.endpoint.as_deref().unwrap_or_default())? {
            Target::Url(url) => (url, connector),
            Target::Socket(path) => ("http://localhost".to_owned(), connector.through_socket(Path::new(&path))),
        };
        Ok(Endpoint::from_shared(url).map_err(|_| ConfigError::Endpoint)?.connect_with_connector_lazy(connector))
    }
}

fn target(endpoint: &str) -> Result<Target, ConfigError> {
    let after = |scheme: &str| endpoint.strip_prefix(scheme).map(|rest| rest.strip_prefix("//").unwrap_or(rest));
    match (after("unix:"), after("unix-abstract:")) {
        (Some(""), _) | (_, Some("")) => return Err(ConfigError::Endpoint),
        (Some(path), _) => return Ok(Target::Socket(path.to_owned())),
        // The address of an abstract socket begins with a null byte.
        (_, Some(name)) => return Ok(Target::Socket(format!("\0{name}"))),
        (None, None) => {}
    }

    let address = if endpoint.is_empty() { DEFAULT_ENDPOINT } else { endpoint };
    let address = address.strip_prefix("dns:///").unwrap_or(address);
    let authority: Authority = address.parse().map_err(|_| ConfigError::Endpoint)?;
    let port = if address == authority.host() { Some(DEFAULT_PORT) } else { authority.port_u16() };
    match port {
        Some(port) if !address.contains('@') => Ok(Target::Url(format!("http://{}:{port}", authority.host()))),
        _ => Err(ConfigError::Endpoint),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_grpc_target_without_tls_or_credentials() {
        for (endpoint, url) in [
            ("", "http://localhost:4317"),
            ("otel.test:4317", "http://otel.test:4317"),
            ("dns:///otel.test", "http://otel.test:443"),
            ("[::1]:4317", "http://[::1]:4317"),
        ] {
            assert_eq!(target(endpoint), Ok(Target::Url(url.to_owned())));
        }
        assert_eq!(target("unix:///run/otel.sock"), Ok(Target::Socket("/run/otel.sock".into())));
        assert_eq!(target("unix-abstract:otel"), Ok(Target::Socket("\0otel".into())));

        for invalid in ["https://otel.test:4317", "otel.test:port", "a:b@otel.test:1", "otel.test:1/v1", "unix://"] {
            assert_eq!(target(invalid), Err(ConfigError::Endpoint), "{invalid}");
        }
    }

    #[test]
    fn a_rate_is_between_none_and_all() {
        let rate = |rate| Config { sampling_rate_per_million: rate, ..Config::default() }.rate_per_million().ok();

        assert_eq!([None, Some(1_000_000), Some(1_000_001), Some(-1)].map(rate), [Some(0), Some(MILLION), None, None]);
    }
}
