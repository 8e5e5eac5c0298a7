//! The service proxy: keeps the node's nftables tables in step with Services and EndpointSlices.
//!
//! Fail-static: when the agent ends, or every master is gone, the tables stay as they are.

mod health;
mod loopback;
mod table;
mod udp_relay;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use tokio::{sync::Notify, time::Instant};
use xebec_client::{ObjectKey, cache::Cache};
use xebec_node_core::{
    pod_network::Peer,
    proxy::{Options, health_checks, truncated_services},
};

pub use self::health::HealthServers;
use self::{
    loopback::{LoopbackPorts, Targets},
    table::Table,
};
use crate::{conntrack, metrics, nftables};

/// Changes that come this close together make one transaction.
const SETTLE: Duration = Duration::from_millis(20);
/// No change waits longer than this, however many follow it.
const SETTLE_MAX: Duration = Duration::from_millis(200);
/// First and longest pause after a failed transaction.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The proxy of a node.
pub struct Proxy {
    pub ipv4: Options,
    /// Absent in a cluster without IPv6.
    pub ipv6: Option<Options<Ipv6Addr>>,
    pub node_port_ranges: Vec<IpNet>,
    /// Has this node, for its zone and its addresses.
    pub nodes: Cache<Node>,
    pub health: HealthServers,
    /// `None` leaves the settings of connection tracking alone.
    pub conntrack_max_per_core: Option<u64>,
}

fn zone(node: &Node) -> Option<&str> {
    node.metadata.labels.as_ref()?.get(ZONE_LABEL).map(String::as_str)
}

/// What the proxy reads of its Node: the zone for topology hints, and the addresses for the node ports at 127.0.0.1.
fn inputs(node: &Node) -> (Option<&str>, Vec<IpAddr>) {
    (zone(node), Peer::of(node).addresses)
}

impl Proxy {
    pub async fn run(mut self, services: Cache<Service>, slices: Cache<EndpointSlice>) {
        let changed = self.changes(&services, &slices);
        // Rules from half a cluster would cut off the other half.
        tokio::join!(services.synced(), slices.synced(), self.nodes.synced());

        let mut ipv4 = Table::new(self.ipv4.clone());
        let mut ipv6 = self.ipv6.clone().map(Table::new);
        let mut loopback = self.has_node_ports(Ipv4Addr::LOCALHOST.into()).then(LoopbackPorts::default);
        let mut pause = RETRY_MIN;
        let mut pending = None;
        let mut warned = std::collections::BTreeSet::new();

        loop {
            let timer = metrics::PROXY_SYNC.start(&[]);
            let node = self.nodes.get(&ObjectKey::cluster(&self.ipv4.node_name));
            let services = services.list();
            let slices = slices.list();

            let truncated = truncated_services(services.iter().map(AsRef::as_ref), slices.iter().map(AsRef::as_ref));
            for service in truncated.difference(&warned) {
                tracing::warn!(service, "Service exceeds the limit of rules; its last ports are not served");
            }
            warned = truncated;

            let zone = node.as_deref().and_then(zone);
            let mut result = ipv4.sync(zone, &services, &slices, &self.node_port_ranges).await;
            if let Some(ipv6) = &mut ipv6 {
                result = result.and(ipv6.sync(zone, &services, &slices, &self.node_port_ranges).await);
            }

            let checks = health_checks(
                &self.ipv4.node_name,
                services.iter().map(AsRef::as_ref),
                slices.iter().map(AsRef::as_ref),
            );
            self.health.sync_failure.record(&result);
            let is_served = self.health.update(result.is_ok(), checks).await;
            drop(timer);

            if let Err(error) = result {
                tracing::error!(%error, ?pause, "failed to apply service rules; retrying");
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(RETRY_MAX);
                continue;
            }
            pause = RETRY_MIN;
            drop(pending.take());
            if let Some(entries_per_core) = self.conntrack_max_per_core.take() {
                conntrack::tune(entries_per_core);
            }
            if let Some(loopback) = &mut loopback {
                loopback.update(&self.loopback_targets(node.as_deref(), ipv4.node_ports())).await;
            }

            // Waits for a change, and checks meanwhile that no other program has removed the rules.
            while tokio::time::timeout(nftables::CHECK_INTERVAL, changed.notified()).await.is_err() {
                let mut is_intact = ipv4.check().await;
                if let Some(ipv6) = &mut ipv6 {
                    is_intact &= ipv6.check().await;
                }
                if !(is_intact && is_served) {
                    break;
                }
            }

            // A burst of changes goes into one transaction.
            pending = Some(metrics::NETWORK_PROGRAMMING.start(&[]));
            let first = Instant::now();
            while first.elapsed() < SETTLE_MAX && tokio::time::timeout(SETTLE, changed.notified()).await.is_ok() {}
        }
    }

    /// The node port at the node's own address if it is served there, since `internalTrafficPolicy` applies to the ClusterIP.
    fn loopback_targets(&self, node: Option<&Node>, by_port: &Targets) -> Targets {
        let mut addresses = node.into_iter().flat_map(|node| Peer::of(node).addresses);
        match addresses.find(|address| address.is_ipv4() && !address.is_loopback() && self.has_node_ports(*address)) {
            Some(address) => by_port.keys().map(|port| (*port, SocketAddr::new(address, port.number))).collect(),
            None => by_port.clone(),
        }
    }

    fn has_node_ports(&self, address: IpAddr) -> bool {
        self.node_port_ranges.is_empty() || self.node_port_ranges.iter().any(|range| range.contains(&address))
    }

    fn changes(&self, services: &Cache<Service>, slices: &Cache<EndpointSlice>) -> Arc<Notify> {
        let changed = Arc::new(Notify::new());
        let of_service = changed.clone();
        let of_slice = changed.clone();
        let of_node = changed.clone();
        services.on_change(move |_| of_service.notify_one());
        slices.on_change(move |_| of_slice.notify_one());

        let name = self.ipv4.node_name.clone();
        self.nodes.on_change(move |change| {
            if change.key.name == name && change.old.as_deref().map(inputs) != change.new.as_deref().map(inputs) {
                of_node.notify_one();
            }
        });
        changed
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_address_of_the_node_concerns_the_proxy_and_a_heartbeat_does_not() {
        let node = |address: &str, version: &str| -> Node {
            let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
            serde_json::from_value(json!({"metadata": {"resourceVersion": version}, "status": status})).unwrap()
        };
        let old = node("192.0.2.1", "1");

        assert_eq!(inputs(&old), inputs(&node("192.0.2.1", "2")));
        assert_ne!(inputs(&old), inputs(&node("192.0.2.2", "2")));
    }
}
