//! Keeps the rules that lead queries to the agent's port, and to other nodes while the agent is down.
//!
//! NAT decides at a flow's first packet. A client that keeps its socket, or uses a port again, would stay with an agent that has
//! stopped, and afterwards with the peer, which stops next. So the flows are deleted at both changes.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{Name, RecordType},
};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;
use xebec_api::typed::pod_cidr;
use xebec_client::{Cache, ObjectKey};
use xebec_node_core::{
    dns_failover::{self, CHAIN, TABLE},
    dns_rules::{DnsRules, LISTEN_PORT},
    pod_addresses,
};

use super::{PORT, forward};
use crate::{
    conntrack::{self, ServerFlows},
    nftables::{self, Table},
};

/// Time for another node to respond to a health check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Time in which a stopping agent answers the queries that it has received.
const DRAIN_TIME: Duration = Duration::from_millis(500);
/// Limit of the whole drain, in case `nft` waits for another program's transaction.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Failover {
    /// Where this node serves DNS.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) domain: String,
    pub(crate) node_name: String,
    pub(crate) nodes: Cache<Node>,
    /// Empty with another CNI plugin, which may give any address to a pod.
    pub(crate) cluster_cidrs: Vec<IpNet>,
    pub(crate) has_other_proxy: bool,
    /// Decided once, so that the sockets and the rules agree.
    pub(crate) listen_port: Arc<OnceCell<u16>>,
}

impl Failover {
    /// Port 53 itself if the kernel does not take the rules.
    pub(crate) async fn listen_port(&self) -> u16 {
        let choose = || async {
            let rules = DnsRules { addresses: &self.addresses, listen_port: LISTEN_PORT };
            let Err(error) = nftables::check(&self.without_peers(&rules)).await else { return LISTEN_PORT };
            tracing::warn!(%error, "failed to redirect cluster DNS; it takes the host's port 53");
            PORT
        };
        *self.listen_port.get_or_init(choose).await
    }

    fn without_peers(&self, rules: &DnsRules<'_>) -> String {
        if self.has_other_proxy {
            return rules.untracked();
        }
        // Other CNI plugins use portmap too.
        rules.with_failover(&[], &[]) + &pod_addresses::host_port_exemption(TABLE, &self.addresses)
    }

    /// Keeps the rules until `stop`, and then drains. The servers must go on until this returns.
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.keep_rules()).await;

        let drained = tokio::time::timeout(DRAIN_TIMEOUT, self.drain()).await;
        if let Err(error) = drained.map_err(io::Error::from).flatten() {
            tracing::warn!(%error, "failed to drain cluster DNS; some queries may need a retry");
        }
    }

    async fn keep_rules(&self) {
        // A static pod may need outside names on a node that has never reached a master.
        tokio::time::timeout(super::SYNC_WAIT_MAX, self.nodes.synced()).await.ok();

        let mut table = Table::new(["inet", TABLE, CHAIN]);
        let mut has_warned = false;
        let mut has_reclaimed_flows = !self.can_fail_over();
        loop {
            table.check().await;
            match table.set(self.ruleset().await).await {
                Ok(()) if !has_reclaimed_flows => {
                    has_reclaimed_flows = self.delete_flows(ServerFlows::Redirected).await.is_ok()
                }
                Err(error) if !has_warned => {
                    tracing::warn!(%error, "failed to set up DNS failover; the kernel may lack the module nft_socket");
                    has_warned = true;
                }
                _ => {}
            }
            tokio::time::sleep(nftables::CHECK_INTERVAL).await;
        }
    }

    async fn delete_flows(&self, flows: ServerFlows) -> io::Result<()> {
        for address in &self.addresses {
            conntrack::delete_udp_of_server((*address, PORT).into(), flows).await?;
        }
        Ok(())
    }

    async fn drain(&self) -> io::Result<()> {
        if !self.can_fail_over() {
            return Ok(());
        }

        // Checked again: in a rolling upgrade, the last check may have found the peer down.
        let own = self.own_ranges();
        let peers = self.peers(&own).await;
        if peers.is_empty() {
            return Ok(());
        }

        nftables::apply(&self.rules().await.draining(&own, &peers)).await?;
        let deleted = self.delete_flows(ServerFlows::Local).await;
        tokio::time::sleep(DRAIN_TIME).await;
        deleted.and(self.delete_flows(ServerFlows::Reversed).await)
    }

    fn can_fail_over(&self) -> bool {
        !self.has_other_proxy && !self.cluster_cidrs.is_empty()
    }

    async fn rules(&self) -> DnsRules<'_> {
        DnsRules { addresses: &self.addresses, listen_port: self.listen_port().await }
    }

    async fn ruleset(&self) -> String {
        let rules = self.rules().await;
        if !self.can_fail_over() {
            return self.without_peers(&rules);
        }

        let own = self.own_ranges();
        rules.with_failover(&own, &self.peers(&own).await)
    }

    fn own_ranges(&self) -> Vec<IpNet> {
        let node = self.nodes.get(&ObjectKey::cluster(&self.node_name));
        let mut own = node.as_deref().map(pod_cidr::claimed).unwrap_or_default();
        own.retain(|range| self.cluster_cidrs.iter().any(|cluster| cluster.contains(range)));
        own.retain(|range| self.addresses.iter().any(|address| address.is_ipv4() == range.addr().is_ipv4()));
        own
    }

    /// The candidates that respond.
    async fn peers(&self, own: &[IpNet]) -> Vec<IpAddr> {
        // Side by side: after a reboot, this node's own DNS waits for these rules.
        let checks = self.candidates(own).into_iter().map(|candidate| async move {
            let response = tokio::time::timeout(CHECK_TIMEOUT, self.check(candidate)).await;
            matches!(response, Ok(Ok(ResponseCode::NoError))).then_some(candidate)
        });
        futures::future::join_all(checks).await.into_iter().flatten().collect()
    }

    fn candidates(&self, own: &[IpNet]) -> Vec<IpAddr> {
        let nodes = self.nodes.list();
        let others =
            nodes.iter().map(AsRef::as_ref).filter(|node| node.metadata.name.as_ref() != Some(&self.node_name));
        let ranges: Vec<IpNet> =
            pod_cidr::routable(others, &self.cluster_cidrs, own).into_iter().map(|(_, range)| range).collect();
        own.iter().flat_map(|own| dns_failover::candidates(*own, &ranges)).collect()
    }

    async fn check(&self, peer: IpAddr) -> io::Result<ResponseCode> {
        let zone = Name::from_ascii(format!("{}.", self.domain.trim_matches('.'))).map_err(io::Error::other)?;
        let mut query = Message::query();
        query.add_query(Query::query(zone, RecordType::SOA));

        // One hop: a node without these rules would pass the query on to its default gateway.
        let socket = forward::connect_udp((peer, PORT).into()).await?;
        match peer {
            IpAddr::V4(_) => socket.set_ttl(1)?,
            IpAddr::V6(_) => socket2::SockRef::from(&socket).set_unicast_hops_v6(1)?,
        }

        let response = forward::ask_udp(&socket, &query.to_vec().map_err(io::Error::other)?).await?;
        Ok(Message::from_vec(&response).map_err(io::Error::other)?.metadata.response_code)
    }
}
