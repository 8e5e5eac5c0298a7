//! One family's table, and what was last applied to it.
//!
//! A UDP flow keeps its NAT for as long as packets come, whatever the rules say. So after each change of a UDP port, the kernel's
//! flows are compared with the endpoints, and those that lead elsewhere are deleted.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc};

use ipnet::IpNet;
use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use tokio::time::Instant;
use xebec_node_core::{
    proxy::{Family, Options, Ruleset},
    udp_flows::{FRONTEND_MAPS, Frontends},
};

use super::loopback::{NodePort, Targets};
use crate::{conntrack, nftables, routes};

/// Deletions of UDP flows in one round. The next round follows at the next check.
const FLOWS_DELETED_MAX: usize = 256;

pub(super) struct Table<A: Family> {
    options: Options<A>,
    applied: Option<Ruleset>,
    udp: Frontends<A>,
    /// The frontends since the last complete comparison with the kernel's flows; `None` if nothing has changed.
    former: Option<Frontends<A>>,
    node_ports: Targets,
    checked: Instant,
}

impl<A: Family> Table<A> {
    pub(super) fn new(options: Options<A>) -> Self {
        Self {
            options,
            applied: None,
            udp: Frontends::default(),
            former: None,
            node_ports: BTreeMap::new(),
            checked: Instant::now(),
        }
    }

    /// The ClusterIP and port behind each TCP or UDP node port.
    pub(super) fn node_ports(&self) -> &Targets {
        &self.node_ports
    }

    pub(super) async fn sync(
        &mut self,
        zone: Option<&str>,
        services: &[Arc<Service>],
        slices: &[Arc<EndpointSlice>],
        node_port_ranges: &[IpNet],
    ) -> io::Result<()> {
        // Changes may come so often that the proxy never has a quiet interval to check in.
        if self.checked.elapsed() > nftables::CHECK_INTERVAL {
            self.check().await;
        }

        let ports =
            self.options.service_ports(zone, services.iter().map(AsRef::as_ref), slices.iter().map(AsRef::as_ref));
        let ruleset = self.options.render(&ports, node_port_ranges);
        if self.applied.as_ref() != Some(&ruleset) {
            self.apply(ruleset).await?;
            tracing::debug!(family = A::NAME, ports = ports.len(), "service rules applied");
        }

        // A relay cannot reject a datagram, so a UDP port without endpoints stays closed.
        let relayed = ports.iter().filter(|port| port.protocol == "tcp" || port.protocol == "udp" && port.any);
        self.node_ports = relayed
            .filter_map(|port| {
                let node_port = NodePort { number: port.node_port?, is_udp: port.protocol == "udp" };
                Some((node_port, SocketAddr::new(port.cluster_ip.into(), port.port)))
            })
            .collect();

        // Also without a change of the rules: those have no terminating endpoint while another is ready.
        let udp = Frontends::new(&ports, slices.iter().map(AsRef::as_ref));
        if udp != self.udp {
            let former = std::mem::replace(&mut self.udp, udp);
            self.add_former(&former);
        }
        self.reconcile_flows().await;
        Ok(())
    }

    async fn apply(&mut self, ruleset: Ruleset) -> io::Result<()> {
        // Taken, so that the attempt after a failure assumes nothing: another program may have changed the table.
        match self.applied.take() {
            Some(applied) => nftables::apply(&ruleset.transaction(Some(&applied))).await?,
            None => {
                let [family, table, _] = ruleset.probe();
                for map in FRONTEND_MAPS {
                    let listing = nftables::list_map(family, table, map).await.unwrap_or_default();
                    self.add_former(&Frontends::of_listing(&listing));
                }
                take_over(&ruleset).await?;
            }
        }
        self.applied = Some(ruleset);
        Ok(())
    }

    fn add_former(&mut self, frontends: &Frontends<A>) {
        self.former = Some(self.former.take().unwrap_or_default().with_removed(frontends));
    }

    async fn reconcile_flows(&mut self) {
        let Some(former) = &self.former else { return };
        let frontends = self.udp.clone().with_removed(former);

        let is_complete = delete_misdirected_flows(&frontends).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to delete stale conntrack entries; UDP clients may have to open new sockets");
            error.kind() == io::ErrorKind::NotFound
        });
        if is_complete {
            self.former = None;
        }
    }

    /// Whether the table still has its rules; if not, the next sync replaces it.
    pub(super) async fn check(&mut self) -> bool {
        if let Some(applied) = &self.applied
            && !nftables::has_rules(applied.probe()).await
        {
            tracing::warn!(family = A::NAME, "service rules were removed by another program; restoring them");
            self.applied = None;
        }
        if self.applied.is_some() {
            self.reconcile_flows().await;
        }
        self.checked = Instant::now();
        self.applied.is_some()
    }
}

/// Replaces the rules of whatever table is there, and keeps its session affinity if possible.
async fn take_over(ruleset: &Ruleset) -> io::Result<()> {
    let [family, table, _] = ruleset.probe();
    if let Ok(listing) = nftables::list(family, table).await {
        match nftables::apply(&ruleset.takeover(&listing)).await {
            Ok(()) => return Ok(()),
            Err(error) => tracing::warn!(%error, "failed to keep session affinity; replacing the service rules"),
        }
    }
    nftables::apply(&ruleset.transaction(None)).await
}

/// Returns whether that was all of them.
async fn delete_misdirected_flows<A: Family>(frontends: &Frontends<A>) -> io::Result<bool> {
    if frontends.is_empty() {
        return Ok(true);
    }

    let listing = conntrack::list_udp::<A>().await?;
    let own: Vec<_> = routes::interfaces()?.iter().map(|(_, subnet)| subnet.addr()).collect();
    let misdirected = frontends.stale_flows(&listing, &own);

    for target in misdirected.iter().take(FLOWS_DELETED_MAX) {
        conntrack::delete_udp(target).await?;
    }
    Ok(misdirected.len() <= FLOWS_DELETED_MAX)
}
