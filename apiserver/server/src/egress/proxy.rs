//! `HTTPS_PROXY` and `NO_PROXY`, as Go reads them, for servers that are named by a URL: OIDC issuers and webhooks.

use super::connection::{Tunnel, dial};
use super::{Connection, EgressError, Tls, tls};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use percent_encoding::percent_decode_str;
use std::sync::Arc;
use xebec_apiserver_core::egress::Endpoint;
use xebec_client::no_proxy::NoProxy;

/// The values of the two variables. It has no `Debug`: the URL may hold a password.
pub(super) struct Proxy {
    url: String,
    exceptions: NoProxy,
}

impl Proxy {
    pub(super) fn from_environment() -> Self {
        let read = |names: [&str; 2]| names.into_iter().flat_map(std::env::var).find(|value| !value.is_empty());
        Self {
            url: read(["HTTPS_PROXY", "https_proxy"]).unwrap_or_default(),
            exceptions: NoProxy::new(&read(["NO_PROXY", "no_proxy"]).unwrap_or_default()),
        }
    }

    /// Opens a byte stream to a server, through the proxy unless the server is exempt.
    pub(super) async fn connect(&self, server: &Endpoint) -> Result<Connection, EgressError> {
        if self.url.is_empty() || self.exceptions.exempts(&server.host, server.port) {
            return dial(server).await;
        }

        let invalid = || EgressError::Failed("HTTPS_PROXY is not an http:// or https:// URL".into());
        let url: Uri = self.url.parse().map_err(|_| invalid())?;
        let authority = url.authority().ok_or_else(invalid)?;
        let endpoint = |default_port| Endpoint::direct(authority.host(), authority.port_u16().unwrap_or(default_port));
        let connection = match url.scheme_str() {
            None | Some("http") => dial(&endpoint(80)).await?,
            Some("https") => {
                let proxy = endpoint(443);
                let config = Arc::new(tls::verifying(&[]).map_err(|error| EgressError::Failed(error.to_string()))?);
                dial(&proxy).await?.secure(&Tls::new(config, &proxy.host)).await?
            }
            Some(_) => return Err(invalid()),
        };

        let user = authority.as_str().rsplit_once('@').map(|(user, _)| percent_decode_str(user).collect::<Vec<_>>());
        let credentials = user.map(|user| format!("Basic {}", STANDARD.encode(user)));
        match connection.tunnel(server, credentials.as_deref().map(|value| ("proxy-authorization", value))).await? {
            Tunnel::Open(connection) => Ok(connection),
            Tunnel::Refused(_) | Tunnel::Unavailable => {
                Err(EgressError::Failed(format!("the proxy {} rejected CONNECT {server}", authority.host())))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn the_proxy_gets_connect_with_its_credentials() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy =
            Proxy { url: format!("http://a:b%40@{}", listener.local_addr().unwrap()), exceptions: NoProxy::default() };
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap().into());
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n!").await.unwrap();
            (head, stream)
        };

        let issuer = Endpoint::direct("issuer.test", 443);
        let (connection, (head, _stream)) = tokio::join!(proxy.connect(&issuer), serve);
        assert!(head.starts_with("CONNECT issuer.test:443 ") && head.contains("Basic YTpiQA=="), "{head}");
        assert_eq!(connection.unwrap().read_u8().await.unwrap(), b'!');
    }
}
