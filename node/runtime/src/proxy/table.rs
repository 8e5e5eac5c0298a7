//! One family's table, and what was last applied to it.

use std::{collections::BTreeSet, io, sync::Arc};

use ipnet::IpNet;
use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use tokio::{process::Command, time::Instant};
use xebec_node_core::proxy::{Family, Options, Ruleset, ServicePort, UdpTarget, misdirected_flows, stale_flows};

use crate::{nftables, process, routes};

/// UDP flows deleted per change; the others time out by themselves.
const FLOWS_DELETED_MAX: usize = 256;

pub(super) struct Table<A: Family> {
    options: Options<A>,
    applied: Option<Ruleset>,
    ports: Vec<ServicePort<A>>,
    checked: Instant,
}

impl<A: Family> Table<A> {
    pub(super) fn new(options: Options<A>) -> Self {
        Self { options, applied: None, ports: Vec::new(), checked: Instant::now() }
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
        if self.applied.as_ref() == Some(&ruleset) {
            return Ok(());
        }

        // Taken, so that the attempt after a failure assumes nothing: another program may have changed the table.
        let stale = match self.applied.take() {
            Some(applied) => {
                nftables::apply(&ruleset.transaction(Some(&applied))).await?;
                stale_flows(&self.ports, &ports)
            }
            None => {
                take_over(&ruleset).await?;
                find_misdirected_flows(&ports).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, "failed to list conntrack entries");
                    BTreeSet::new()
                })
            }
        };
        tracing::debug!(family = A::NAME, ports = ports.len(), "service rules applied");

        delete_flows(stale).await;
        self.applied = Some(ruleset);
        self.ports = ports;
        Ok(())
    }

    /// Whether the table still has its rules; if not, the next sync replaces it.
    pub(super) async fn check(&mut self) -> bool {
        if let Some(applied) = &self.applied
            && !nftables::has_rules(applied.probe()).await
        {
            tracing::warn!(family = A::NAME, "service rules were removed by another program; restoring them");
            self.applied = None;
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

async fn find_misdirected_flows<A: Family>(ports: &[ServicePort<A>]) -> io::Result<BTreeSet<UdpTarget<A>>> {
    let mut conntrack = Command::new("conntrack");
    conntrack.args(["-L", "-f", &A::NAME.to_lowercase(), "-p", "udp"]);
    let listing = process::output(&mut conntrack, &[], process::TIMEOUT).await?;

    let own: Vec<_> = routes::interfaces()?.iter().map(|(_, subnet)| subnet.addr()).collect();
    Ok(misdirected_flows(&String::from_utf8_lossy(&listing), ports, &own))
}

/// Deletes the conntrack entries of UDP flows to endpoints that are gone. Without `conntrack` they time out by themselves.
async fn delete_flows<A: Family>(targets: BTreeSet<UdpTarget<A>>) {
    for target in targets.iter().take(FLOWS_DELETED_MAX) {
        let mut conntrack = Command::new("conntrack");
        conntrack.args(["-D", "-f", &A::NAME.to_lowercase(), "-p", "udp", "--orig-port-dst", &target.port.to_string()]);
        for (flag, address) in [("--orig-dst", target.address), ("--reply-src", target.endpoint)] {
            conntrack.args(address.iter().flat_map(|address| [flag.to_owned(), address.to_string()]));
        }

        // It also exits with an error when there was nothing to delete.
        let result = process::output(&mut conntrack, &[], process::TIMEOUT).await;
        if let Some(error) = result.err().filter(|error| error.kind() != io::ErrorKind::Other) {
            return tracing::debug!(%error, "failed to delete stale conntrack entries");
        }
    }
}
