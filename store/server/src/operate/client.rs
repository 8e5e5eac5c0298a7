use std::{path::PathBuf, time::Duration};

use clap::{ArgAction, Args};
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};
use xebec_pki::{ClientTls, TlsConnector, TlsPolicy};
use xebec_proto::etcdserverpb::{AuthenticateRequest, auth_client::AuthClient};

use super::OperateError;
use crate::{
    endpoint::{is_encrypted, way_to},
    flags::parse_duration_or_seconds,
};

/// etcdctl's connection flags.
#[derive(Debug, Clone, Default, Args)]
pub struct ClientFlags {
    /// Client URLs of the members, comma-separated; the first reachable one is used.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// CA certificates for verifying the members (PEM) [default: the system's].
    #[arg(long)]
    pub cacert: Option<PathBuf>,
    /// Client certificate (PEM).
    #[arg(long)]
    pub cert: Option<PathBuf>,
    /// Private key for --cert (PEM).
    #[arg(long)]
    pub key: Option<PathBuf>,
    /// Do not verify the members' certificates, as needed with --auto-tls.
    #[arg(long)]
    pub insecure_skip_tls_verify: bool,
    /// Set to `false` to use TLS for endpoints without a scheme even if no certificate flag is given.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub insecure_transport: Option<bool>,
    /// User, or user:password, if authentication is enabled.
    #[arg(long)]
    pub user: Option<String>,
    /// Password for --user.
    #[arg(long)]
    pub password: Option<String>,
    /// JWT to authenticate with, in place of --user.
    #[arg(long)]
    pub auth_jwt_token: Option<String>,
    /// Connection timeout, as a duration.
    #[arg(long, default_value = "5s", value_parser = parse_duration_or_seconds)]
    pub dial_timeout: Duration,
    /// Timeout for the whole command, as a duration [default: none].
    #[arg(long, value_parser = parse_duration_or_seconds)]
    pub command_timeout: Option<Duration>,
}

/// A connection to one member, authenticated if credentials were given.
pub(crate) type Connection = InterceptedService<Channel, AddToken>;

/// Puts the token into every request.
#[derive(Clone)]
pub(crate) struct AddToken(Option<MetadataValue<Ascii>>);

impl Interceptor for AddToken {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

impl ClientFlags {
    /// Connects to the first reachable endpoint, and returns its URL too.
    pub(crate) async fn connect(&self) -> Result<(String, Connection), OperateError> {
        let mut last = OperateError::Plain("no --endpoints".to_owned());
        for endpoint in &self.endpoints {
            let url = self.url(endpoint);
            let connector = self.connector(&url)?;
            match self.dial(&url, connector).await {
                Ok(channel) => {
                    let token = self.token(&url, &channel).await?;
                    return Ok((url, InterceptedService::new(channel, AddToken(token))));
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Adds a scheme to an endpoint that has none: `https` if any TLS flag is set (etcd
    /// `client/v3/internal/endpoint/endpoint.go`, `CredsOptional`).
    fn url(&self, endpoint: &str) -> String {
        let is_named = self.cacert.is_some() || self.cert.is_some() || self.key.is_some();
        match endpoint.contains("://") {
            true => endpoint.to_owned(),
            false if is_named || self.insecure_skip_tls_verify || self.insecure_transport == Some(false) => {
                format!("https://{endpoint}")
            }
            false => format!("http://{endpoint}"),
        }
    }

    fn connector(&self, url: &str) -> Result<TlsConnector, OperateError> {
        if !is_encrypted(url) {
            return Ok(TlsConnector::plaintext());
        }
        let alpn = vec![b"h2".to_vec()];
        let own = self.cert.as_deref().zip(self.key.as_deref());
        let config = match &self.cacert {
            _ if self.insecure_skip_tls_verify => xebec_pki::unverified_client_config_with(own, &alpn)?,
            Some(ca) => {
                let ca = ca.clone();
                let cert = self.cert.clone();
                let key = self.key.clone();
                xebec_pki::client_config(&ClientTls { ca, cert, key, alpn })?
            }
            None => xebec_pki::system_client_config(own, &alpn, &TlsPolicy::default())?,
        };
        Ok(TlsConnector::new(config))
    }

    async fn dial(&self, url: &str, connector: TlsConnector) -> Result<Channel, OperateError> {
        let plain = |error: tonic::transport::Error| {
            let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}")).unwrap_or_default();
            OperateError::Plain(format!("{url}: {error}{cause}"))
        };
        let (address, connector) = way_to(url, connector);
        let endpoint = Endpoint::from_shared(address.to_owned()).map_err(plain)?.connect_timeout(self.dial_timeout);
        endpoint.connect_with_connector(connector).await.map_err(plain)
    }

    async fn token(&self, url: &str, channel: &Channel) -> Result<Option<MetadataValue<Ascii>>, OperateError> {
        let no_text = |_| OperateError::Plain(format!("{url}: the auth token is not valid ASCII"));
        if let Some(token) = &self.auth_jwt_token {
            return token.parse().map(Some).map_err(no_text);
        }
        let Some(user) = &self.user else { return Ok(None) };
        let (name, password) = match (user.split_once(':'), &self.password) {
            (_, Some(password)) => (user.as_str(), password.as_str()),
            (Some((name, password)), None) => (name, password),
            (None, None) => {
                let text = "--user needs a password: --user=NAME:PASSWORD, or --password";
                return Err(OperateError::Plain(text.to_owned()));
            }
        };
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let answer = AuthClient::new(channel.clone()).authenticate(request).await;
        let response = answer.map_err(|status| refused(url, status))?.into_inner();
        response.token.parse().map(Some).map_err(no_text)
    }
}

pub(super) fn refused(endpoint: &str, status: Status) -> OperateError {
    OperateError::Refused { endpoint: endpoint.to_owned(), status: Box::new(status) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_without_a_scheme_uses_tls_if_any_tls_flag_is_set() {
        let plain = ClientFlags::default();
        assert_eq!(plain.url("m1:2379"), "http://m1:2379");
        assert_eq!(ClientFlags { cacert: Some("ca".into()), ..plain.clone() }.url("m1:2379"), "https://m1:2379");
        assert_eq!(ClientFlags { insecure_transport: Some(false), ..plain.clone() }.url("m1:2379"), "https://m1:2379");
        let skipping = ClientFlags { insecure_skip_tls_verify: true, ..plain };
        assert_eq!(skipping.url("m1:2379"), "https://m1:2379");
        assert_eq!(skipping.url("http://m1:2379"), "http://m1:2379");
    }
}
