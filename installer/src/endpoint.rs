//! The name or address at which joining machines and users reach the API.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use anyhow::{Context as _, Result, ensure};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::{TlsConnector, client::TlsStream, rustls};
use x509_parser::extensions::GeneralName;

use crate::machine::{API_PORT, Machine, config::is_dns_name, url};

/// `HOST` or `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a DNS name or an IP address, with an optional port")]
pub struct InvalidEndpoint;

impl From<IpAddr> for Endpoint {
    fn from(address: IpAddr) -> Self {
        Self { host: address.to_string(), port: API_PORT }
    }
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        // A URL without a port means HTTPS's own.
        let (text, default_port) = match text.strip_prefix("https://") {
            Some(rest) => (rest.trim_end_matches('/'), 443),
            None => (text, API_PORT),
        };
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(Self { port: address.port(), ..address.ip().into() });
        }
        if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(Self { port: default_port, ..address.into() });
        }

        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| InvalidEndpoint)?),
            None => (text, default_port),
        };
        let host = host.to_ascii_lowercase();
        if is_dns_name(&host) && port != 0 { Ok(Self { host, port }) } else { Err(InvalidEndpoint) }
    }
}

/// Without the default port, as the tokens of release 0.2 have it.
impl fmt::Display for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.port == API_PORT {
            out.write_str(&self.host)
        } else {
            out.write_str(self.url().trim_start_matches("https://"))
        }
    }
}

impl Endpoint {
    pub fn url(&self) -> String {
        match self.host.parse() {
            Ok(address) => url(address, self.port),
            Err(_) => format!("https://{}:{}", self.host, self.port),
        }
    }

    pub async fn resolve(&self) -> Result<Vec<IpAddr>> {
        let found = lookup_host((self.host.as_str(), self.port)).await;
        Ok(found.with_context(|| format!("failed to resolve {}", self.host))?.map(|address| address.ip()).collect())
    }

    /// Fails if clients would reject this master's certificate under this name.
    pub fn require_certified(&self, machine: &Machine) -> Result<()> {
        let chain = xebec_pki::read_certificates(&machine.cert_dir().join("apiserver.crt"))?;
        let leaf = chain.first().context("apiserver.crt is empty")?.try_into()?;
        ensure!(
            rustls::client::verify_server_name(&leaf, &self.host.as_str().try_into()?).is_ok(),
            "the API server's certificate does not name {}; add it to cluster.tlsSANs, and run `xebec config apply`",
            self.host
        );
        Ok(())
    }

    /// Completes a TLS handshake with a server that the CA has certified.
    pub async fn connect(&self, ca_pem: &str) -> Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(xebec_pki::client_config_from_pem(ca_pem, Vec::new())?);
        let socket = TcpStream::connect((self.host.as_str(), self.port)).await?;
        Ok(connector.connect(self.host.clone().try_into()?, socket).await?)
    }

    /// The own address of the master that responds here: a load balancer or a virtual IP leads to its API port only.
    pub async fn master_behind(&self, ca_pem: &str) -> Result<IpAddr> {
        let (socket, session) = self.connect(ca_pem).await?.into_inner();
        let certified = session.peer_certificates().and_then(|chain| own_address(chain.first()?));
        Ok(certified.unwrap_or(socket.peer_addr()?.ip()))
    }
}

/// The addresses in a certificate that a master has issued for itself begin with its own and the loopback address.
fn own_address(der: &[u8]) -> Option<IpAddr> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    let mut addresses = names.value.general_names.iter().filter_map(|name| match *name {
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d])),
        GeneralName::IPAddress(bytes) => Some(<[u8; 16]>::try_from(bytes).ok()?.into()),
        _ => None,
    });

    let own = addresses.next()?;
    addresses.next()?.is_loopback().then_some(own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{machine::keys::Keys, testing};

    #[test]
    fn names_addresses_and_urls_are_read() {
        for (text, url) in [
            ("API.example.com", "https://api.example.com:6443"),
            ("https://api.example.com/", "https://api.example.com:443"),
            ("fd00::1", "https://[fd00::1]:6443"),
            ("[fd00::1]:8443", "https://[fd00::1]:8443"),
        ] {
            let endpoint: Endpoint = text.parse().unwrap();
            assert_eq!(endpoint.url(), url);
            assert_eq!(endpoint.to_string().parse::<Endpoint>().unwrap(), endpoint);
        }
        for text in ["", "http://a", "a:0", "a/b", "a b", "*.example.com"] {
            text.parse::<Endpoint>().unwrap_err();
        }
    }

    #[test]
    fn a_masters_certificate_tells_its_names_and_its_own_address() {
        let (_dir, machine) = testing::machine("cluster: {tlsSANs: ['*.example.com', 10.0.0.1], virtualIP: 10.0.0.2}");
        Keys::load_or_create(&machine).unwrap().write_files(&machine).unwrap();

        let is_certified = |name: &str| name.parse::<Endpoint>().unwrap().require_certified(&machine).is_ok();
        assert_eq!(["api.example.com", "10.0.0.2", "example.org"].map(is_certified), [true, true, false]);

        let chain = xebec_pki::read_certificates(&machine.cert_dir().join("apiserver.crt")).unwrap();
        assert_eq!(own_address(&chain[0]), Some(machine.installation.address));
    }
}
