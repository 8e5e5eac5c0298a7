//! The released ways to start the DNS server.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use tokio_util::sync::CancellationToken;
use xebec_client::Cache;

use live::dns::{Error, Settings, StubDomain};

/// The server's settings.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Clone, Debug)]
pub struct Options {
    /// The address to answer on, `10.96.0.10` by custom.
    pub address: Ipv4Addr,
    /// The port, 53; 0 takes a free one (tests).
    pub port: u16,
    /// The dummy interface to make and give the address to; `None` if the address is there already.
    pub interface: Option<String>,
    /// The cluster's domain.
    pub domain: String,
    /// Upstream servers for names outside the cluster; without any, those get REFUSED.
    pub upstreams: Vec<SocketAddr>,
}

/// Listens and answers until `stop`.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub async fn run(
    options: Options,
    services: Cache<Service>,
    slices: Cache<EndpointSlice>,
    stop: CancellationToken,
) -> Result<(), Error> {
    let server = Server::bind(options).await?;
    server.serve(services, slices, stop).await;
    Ok(())
}

/// The DNS server. A type of its own, since its released constructors take [`Options`].
pub struct Server(live::dns::Server);

impl Server {
    /// Prepares the interface and listens.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub async fn bind(options: Options) -> Result<Self, Error> {
        Self::bind_to(options.address.into(), Vec::new(), options).await
    }

    /// As [`Self::bind`], on an address of either family in place of the options' own.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub async fn bind_to(address: IpAddr, stub_domains: Vec<StubDomain>, options: Options) -> Result<Self, Error> {
        let Options { port, interface, domain, upstreams, .. } = options;
        live::dns::Server::listen(Settings { address, port, interface, domain, upstreams, stub_domains })
            .await
            .map(Self)
    }

    /// The address that it listens on.
    pub fn address(&self) -> Option<SocketAddr> {
        self.0.address()
    }

    /// Answers until `stop`.
    pub async fn serve(self, services: Cache<Service>, slices: Cache<EndpointSlice>, stop: CancellationToken) {
        self.0.serve(services, slices, stop).await;
    }
}
