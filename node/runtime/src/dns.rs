//! Cluster DNS, answered by every node itself on the DNS service's address, which a dummy interface holds.
//!
//! The server assigns the address, binds TCP and UDP, waits up to `SYNC_WAIT_MAX` for the caches of Services and
//! EndpointSlices, and then serves. Each change in those caches rebuilds the records of one Service. `serve` has the
//! sockets, `message` decides on each query, and `forward` asks the upstream servers.
//!
//! - The first queries wait in the socket during that time, because resolvers give up at once on SERVFAIL.
//! - After it, cluster names get SERVFAIL until the caches are synced: clients would believe an NXDOMAIN.

mod cache;
pub(crate) mod failover;
mod forward;
mod health;
pub(crate) mod interface;
mod message;
mod serve;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::RwLock;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::sync::CancellationToken;
use xebec_client::ObjectKey;
use xebec_client::cache::Cache;
use xebec_node_core::dns::Records;

pub use self::forward::StubDomain;
pub(crate) use self::forward::Upstreams;
use crate::routes;
use crate::service_slices::{ServiceSlices, service_of};

/// The port of cluster DNS and of its upstreams.
pub(crate) const PORT: u16 = 53;
/// Time that the first queries wait in the socket for the caches; resolvers give up at once on SERVFAIL.
const SYNC_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(3);

/// The server's settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address to answer on, `10.96.0.10` by custom.
    pub address: IpAddr,
    /// The port of the sockets; 0 takes a free one (tests).
    pub port: u16,
    /// The dummy interface to make and give the address to; `None` if the address is there already.
    pub interface: Option<String>,
    /// The cluster's domain.
    pub domain: String,
    /// Upstream servers for names outside the cluster; without any, those get REFUSED.
    pub upstreams: Vec<SocketAddr>,
    /// Domains that have upstream servers of their own.
    pub stub_domains: Vec<StubDomain>,
}

/// Why DNS cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The interface cannot be made.
    #[error("failed to set up interface {interface}: {source}")]
    Interface {
        /// Its name.
        interface: String,
        /// Why.
        #[source]
        source: routes::Error,
    },
    /// The address cannot be listened on.
    #[error("failed to listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// Why.
        #[source]
        source: std::io::Error,
    },
}

/// A DNS server that listens.
pub struct Server {
    udp: UdpSocket,
    tcp: TcpListener,
    settings: Settings,
    upstreams: Upstreams,
    records: Arc<RwLock<Records>>,
}

impl Server {
    /// Prepares the interface and listens.
    pub async fn listen(settings: Settings) -> Result<Self, Error> {
        if let Some(interface) = &settings.interface {
            interface::assign(interface, settings.address)
                .await
                .map_err(|source| Error::Interface { interface: interface.clone(), source })?;
        }

        let address = SocketAddr::from((settings.address, settings.port));
        let tcp = TcpListener::bind(address).await.map_err(|source| Error::Listen { address, source })?;
        // With port 0 both get the same one.
        let address = tcp.local_addr().map_err(|source| Error::Listen { address, source })?;
        let udp = UdpSocket::bind(address).await.map_err(|source| Error::Listen { address, source })?;

        let records = Arc::new(RwLock::new(Records::new(&settings.domain)));
        let upstreams = Arc::new(arc_swap::ArcSwap::from_pointee(settings.upstreams.clone()));
        Ok(Self { udp, tcp, settings, upstreams, records })
    }

    /// For replacing the upstream servers while it serves.
    pub(crate) fn upstreams(&self) -> Upstreams {
        self.upstreams.clone()
    }

    /// The address it listens on.
    pub fn address(&self) -> Option<SocketAddr> {
        self.tcp.local_addr().ok()
    }

    /// Answers until `stop`. Until the caches are complete, questions about the cluster fail (SERVFAIL), so that clients ask
    /// again instead of believing that a name does not exist.
    pub async fn serve(self, services: Cache<Service>, slices: Cache<EndpointSlice>, stop: CancellationToken) {
        follow(&self.records, &services, &slices);
        let synced = futures::future::join(services.synced(), slices.synced());
        stop.run_until_cancelled(tokio::time::timeout(SYNC_WAIT_MAX, synced)).await;

        let mut forwarder = forward::Forwarder::following(self.upstreams);
        forwarder.stub_domains = self.settings.stub_domains;
        let responder = serve::Responder {
            records: self.records,
            forwarder,
            ready: Box::new(move || services.is_synced() && slices.is_synced()),
        };
        let responder = Arc::new(responder);

        tokio::select! {
            () = stop.cancelled() => {}
            () = serve::udp(Arc::new(self.udp), responder.clone()) => {}
            () = serve::tcp(self.tcp, responder) => {}
        }
    }
}

/// Keeps the records current: each change of a Service or of one of its slices rebuilds that Service's records.
fn follow(records: &Arc<RwLock<Records>>, services: &Cache<Service>, slices: &Cache<EndpointSlice>) {
    let rebuild = {
        let records = records.clone();
        let services = services.clone();
        let slices = ServiceSlices::new(slices);
        move |key: &ObjectKey| {
            let mut records = records.write();
            let Some(service) = services.get(key) else { return records.remove(&key.namespace, &key.name) };
            records.set(&service, slices.of(key).iter().map(AsRef::as_ref));
        }
    };

    let of_service = rebuild.clone();
    services.on_change(move |change| of_service(&change.key));
    slices.on_change(move |change| {
        for service in [&change.old, &change.new].into_iter().flatten().filter_map(|slice| service_of(slice)) {
            rebuild(&service);
        }
    });
}
