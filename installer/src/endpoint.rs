//! The name or address at which joining machines and users reach the API.

use std::{
    collections::BTreeSet,
    fmt,
    net::{IpAddr, SocketAddr},
    str::FromStr,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::{TlsConnector, client::TlsStream, rustls};
use x509_parser::extensions::GeneralName;
use xebec_pki::CertificateSummary;

use crate::{
    machine::{API_PORT, Machine, config::is_dns_name, url},
    wait::within,
};

/// Time to resolve a name, and again for a handshake, when looking for a cluster. A load balancer without backends may be silent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Connections to each address: a load balancer may send some to masters that are down.
const PROBES_PER_ADDRESS: usize = 5;
/// Every API server's certificate has this name.
const API_SERVER_NAME: &str = "kubernetes.default.svc";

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

    /// The addresses at which an API server answers. Its CA does not matter, since it may have been rotated. Nothing is sent
    /// but a handshake.
    pub async fn api_servers(&self) -> Vec<SocketAddr> {
        // The name of a cluster that does not exist yet need not resolve.
        let addresses = within(PROBE_TIMEOUT, self.resolve()).await.unwrap_or_default();
        let addresses = addresses.into_iter().map(|address| SocketAddr::new(address, self.port));
        let probes = addresses.flat_map(|address| [address; PROBES_PER_ADDRESS]).map(async |address| {
            let names = within(PROBE_TIMEOUT, self.served_names(address)).await.ok()?;
            names.contains(API_SERVER_NAME).then_some(address)
        });

        let found: BTreeSet<_> = join_all(probes).await.into_iter().flatten().collect();
        found.into_iter().collect()
    }

    async fn served_names(&self, address: SocketAddr) -> Result<BTreeSet<String>> {
        let connector = TlsConnector::from(xebec_pki::unverified_client_config());
        let stream = connector.connect(self.host.clone().try_into()?, TcpStream::connect(address).await?).await?;

        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).context("it has no certificate")?;
        Ok(CertificateSummary::from_der(leaf)?.alternative_names)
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
        let connector = TlsConnector::from(xebec_pki::client_config_for_own_cluster(ca_pem, Vec::new())?);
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

    #[tokio::test]
    async fn an_api_server_is_found_although_most_connections_fail_and_another_server_is_none() {
        let (_dir, machine) = testing::machine("");
        Keys::load_or_create(&machine).unwrap().write_files(&machine).unwrap();

        for (stem, is_found) in [("apiserver", true), ("etcd/server", false)] {
            let file = |extension| machine.cert_dir().join(stem).with_extension(extension);
            let tls = xebec_pki::ServerTls {
                cert: file("crt"),
                key: file("key"),
                client_ca: None,
                require_client_cert: false,
                alpn: Vec::new(),
            };
            let acceptor = tokio_rustls::TlsAcceptor::from(xebec_pki::server_config(&tls).unwrap());
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let serve_last = async {
                for _ in 1..PROBES_PER_ADDRESS {
                    drop(listener.accept().await.unwrap());
                }
                acceptor.accept(listener.accept().await.unwrap().0).await
            };

            let endpoint = Endpoint { port: address.port(), ..address.ip().into() };
            let (found, _connection) = tokio::join!(endpoint.api_servers(), serve_last);
            assert_eq!(found, Vec::from_iter(is_found.then_some(address)), "{stem}");
        }
    }
}
