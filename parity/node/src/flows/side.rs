//! The clients and endpoints as one node sees them. The two sides mirror each other: one's local endpoints are the other's remote ones.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use anyhow::Result;
use xebec_machine::shell;

use super::plan::Client;
use crate::{
    api::Api,
    fixture,
    node::Node,
    sockets::{Reply, Site},
};

pub(super) const PODS: [&str; 3] = ["client", "endpoint-a", "endpoint-b"];
pub(super) const ENDPOINTS: [&str; 4] = ["local-a", "local-b", "remote-a", "remote-b"];
/// Scenarios that can run at once, each with addresses of its own.
const ADDRESSES: u64 = 100;

pub(super) struct Side {
    /// Its own, and the other side's.
    pub(super) node_names: [String; 2],
    /// In the order of [`ENDPOINTS`].
    pub(super) endpoints: Vec<Arc<Site>>,
    pub(super) node: Site,
    pod: Site,
    outside: Site,
    index: u8,
}

impl Side {
    pub(super) async fn start_both(api: &Api, nodes: &[Node; 2]) -> Result<[Self; 2]> {
        for pod in nodes.iter().flat_map(|node| PODS.map(|stem| fixture::pod(node, stem, ""))) {
            api.apply(&pod).await?;
        }

        let mut endpoints = Vec::new();
        for node in nodes {
            for stem in &PODS[1..] {
                let site = Site::of_pod(api, node, stem).await?;
                site.serve()?;
                endpoints.push(Arc::new(site));
            }
        }

        let ours = Self::new(api, 0, [&nodes[0], &nodes[1]], endpoints.clone()).await?;
        endpoints.rotate_left(ENDPOINTS.len() / 2);
        Ok([ours, Self::new(api, 1, [&nodes[1], &nodes[0]], endpoints).await?])
    }

    async fn new(api: &Api, index: u8, nodes: [&Node; 2], endpoints: Vec<Arc<Site>>) -> Result<Self> {
        let node = Site::of_node(nodes[0])?;
        shell::run("ip", &["route", "replace", &format!("198.18.{index}.0/24"), "via", &node.address.to_string()])?;
        // With a rate limit on ICMP, a rejection would sometimes look like a drop. Redirects share that limit.
        for setting in ["icmp_ratemask", "conf/all/send_redirects", "conf/eth0/send_redirects"] {
            node.enter(|| std::fs::write(format!("/proc/sys/net/ipv4/{setting}"), "0"))??;
        }

        Ok(Self {
            node_names: nodes.map(|node| node.host.name.clone()),
            pod: Site::of_pod(api, nodes[0], PODS[0]).await?,
            outside: Site::outside()?,
            endpoints,
            node,
            index,
        })
    }

    pub(super) fn site(&self, client: Client) -> &Site {
        match client {
            Client::Pod => &self.pod,
            Client::Endpoint => &self.endpoints[0],
            Client::Node => &self.node,
            Client::Outside => &self.outside,
        }
    }

    pub(super) fn node_of(&self, endpoint: usize) -> &str {
        &self.node_names[endpoint * 2 / ENDPOINTS.len()]
    }

    pub(super) fn external_ip(&self, seed: u64) -> IpAddr {
        Ipv4Addr::new(198, 18, self.index, (1 + seed % ADDRESSES) as u8).into()
    }

    pub(super) fn load_balancer_ip(&self, seed: u64) -> IpAddr {
        Ipv4Addr::new(198, 18, self.index, (1 + ADDRESSES + seed % ADDRESSES) as u8).into()
    }

    /// The endpoint that has replied, and whether it saw the client's own address.
    pub(super) fn describe(&self, client: Client, reply: Reply) -> String {
        let index = self.endpoints.iter().position(|site| site.address == reply.server);
        let source = if reply.client == self.site(client).address { "" } else { " masqueraded" };
        format!("{}{source}", index.map_or("unknown", |index| ENDPOINTS[index]))
    }
}
