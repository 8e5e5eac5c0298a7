//! The released ways to run the service proxy and the routes by themselves.

use ipnet::IpNet;
use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use tokio_util::sync::CancellationToken;
use xebec_client::Cache;
use xebec_node_core::{pod_network::Mode, proxy::Options};

use live::{
    proxy::{HealthServers, Proxy},
    routes::{Error, follow},
};

/// Runs the proxy for IPv4 until `stop`. Failures are logged and retried; the rules stay when it ends.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub async fn run_proxy(
    options: Options,
    services: Cache<Service>,
    slices: Cache<EndpointSlice>,
    stop: CancellationToken,
) {
    let nodes = Cache::fixed([]);
    let health = HealthServers::default();
    let proxy =
        Proxy { ipv4: options, ipv6: None, node_port_ranges: Vec::new(), nodes, health, conntrack_max_per_core: None };
    stop.run_until_cancelled(proxy.run(services, slices)).await;
}

/// Keeps the routes until `stop`; they stay when it ends.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub async fn run_routes(node_name: String, nodes: Cache<Node>, stop: CancellationToken) -> Result<(), Error> {
    let anywhere = vec![IpNet::V4(Default::default()), IpNet::V6(Default::default())];
    stop.run_until_cancelled(follow(node_name, || Mode::Auto, std::sync::Arc::default(), anywhere, nodes)).await;
    Ok(())
}
