//! What new pods need of the host: masquerading, a way through the firewall, and the CNI configuration.

use std::{fs, io, sync::Arc};

use futures::TryStreamExt as _;
use ipnet::IpNet;
use netlink_packet_route::link::LinkAttribute;
use tokio::sync::Notify;
use xebec_client::ObjectKey;
use xebec_machine::files::write_atomically;
use xebec_node_core::{
    cni, egress, pod_addresses,
    pod_network::{self, Peer},
};

use super::{Network, firewall, mode};
use crate::{
    network_checkpoint::Checkpoint,
    nftables::{self, Table},
    routes,
    runtime::{Runtime, RuntimeError},
};

/// The largest MTU of a veth pair. The loopback interface's is larger, and says nothing about the network.
const MTU_MAX: u32 = 65_535;

impl Network {
    pub(super) async fn keep_pod_network(self, runtime: Arc<dyn Runtime>) {
        let changed = Arc::new(Notify::new());
        let wake = changed.clone();
        self.nodes.cache.on_change(move |change| {
            if change.old.as_deref().map(Peer::of) != change.new.as_deref().map(Peer::of) {
                wake.notify_one();
            }
        });
        let wake = changed.clone();
        self.choice.cache.on_change(move |_| wake.notify_one());
        self.enable_forwarding();
        self.wait_for_mode().await;

        let key = ObjectKey::cluster(&self.node_name);
        let mut table = Table::new(["inet", egress::TABLE, egress::CHAIN]);
        // The CNI configuration is rewritten before the pods of its former ranges are stopped, and the agent may restart between.
        let checkpoint = Checkpoint::new(&self.config.data_dir, "former-ranges");
        let mut former_ranges: Vec<IpNet> = checkpoint.load().unwrap_or_default();
        former_ranges.extend(pod_addresses::configured_ranges(&self.cni_config()));

        loop {
            self.enable_forwarding();
            let ranges = self.nodes.cache.get(&key).map(|node| Peer::of(&node).ranges).unwrap_or_default();
            if !ranges.is_empty() {
                former_ranges.retain(|range| !ranges.contains(range));
                if !former_ranges.is_empty() {
                    checkpoint.save(&former_ranges).await;
                }

                self.set_rules(&mut table, &ranges).await;
                // Last, since it makes the node ready.
                self.write_cni_config(&ranges, self.pod_mtu().await.unwrap_or(0));

                if !former_ranges.is_empty() {
                    match stop_sandboxes_in(&*runtime, &former_ranges, &ranges).await {
                        Ok(()) => former_ranges.clear(),
                        Err(error) => tracing::warn!(%error, "failed to stop the pods of a former podCIDR; retrying"),
                    }
                    checkpoint.save(&former_ranges).await;
                }
                former_ranges.extend(ranges);
            }
            tokio::time::timeout(nftables::CHECK_INTERVAL, changed.notified()).await.ok();
        }
    }

    async fn set_rules(&self, table: &mut Table, ranges: &[IpNet]) {
        table.check().await;
        let rules = egress::masquerading(ranges, &self.cluster_cidrs())
            + &egress::mss_clamping()
            + &egress::probe_source(ranges, &self.cluster_cidrs())
            + &pod_addresses::host_port_exemption(egress::TABLE, &self.dns_addresses());
        if let Err(error) = table.set(rules).await {
            tracing::error!(%error, "failed to set up masquerading; pods cannot reach addresses outside the pod network");
        }

        for range in self.cluster_cidrs() {
            firewall::accept_pods(range).await;
        }
    }

    /// `None` if the node's address is on none of its network interfaces, as behind NAT.
    pub(super) async fn pod_mtu(&self) -> Option<u32> {
        if self.config.network_plugin_mtu > 0 {
            return Some(self.config.network_plugin_mtu);
        }

        let own = self.config.node_ip?;
        let interfaces = routes::interfaces().ok()?;
        let (uplink, _) = interfaces.iter().find(|(_, subnet)| subnet.addr() == own)?;
        let uplink_mtu = link_mtu(uplink).await.filter(|mtu| *mtu <= MTU_MAX)?;

        let mode = mode::effective(self.config.pod_network, &self.choice.cache);
        let links: Vec<IpNet> = interfaces.iter().map(|(_, subnet)| *subnet).collect();
        let hops = pod_network::hops(mode, &links, self.nodes.cache.list().iter().map(|node| Peer::of(node)));
        Some(pod_network::pod_mtu(mode, own, uplink_mtu, &hops))
    }

    /// Removes what an earlier run has left, so that no pod starts on a network that nobody maintains.
    pub(super) async fn remove_pod_network(&self) -> io::Result<()> {
        // Another plugin may have renamed the file already, as Cilium does.
        let path = self.config.cni_conf_dir.join(cni::FILE_NAME);
        if path.exists() {
            fs::remove_file(path)?;
        }
        routes::remove_all().await?;

        for range in self.cluster_cidrs() {
            firewall::remove(range).await?;
        }
        Ok(())
    }

    /// Empty if there is none.
    fn cni_config(&self) -> String {
        fs::read_to_string(self.config.cni_conf_dir.join(cni::FILE_NAME)).unwrap_or_default()
    }

    fn write_cni_config(&self, ranges: &[IpNet], mtu: u32) {
        let dir = &self.config.cni_conf_dir;
        let path = dir.join(cni::FILE_NAME);
        let own = cni::conflist(ranges, mtu, &self.config.data_dir.join("cni-leases").to_string_lossy());
        let Some(text) = cni::updated(&self.cni_config(), &own) else { return };

        match fs::create_dir_all(dir).and_then(|()| write_atomically(&path, text.as_bytes(), 0o644)) {
            Ok(()) => tracing::info!(path = %path.display(), mtu, "pod network configured"),
            Err(error) => tracing::error!(path = %path.display(), %error, "failed to write the CNI configuration"),
        }
    }
}

/// A Node that registers again may get another range, and nothing routes to the addresses of its old one. A pod's worker
/// replaces a stopped sandbox.
async fn stop_sandboxes_in(runtime: &dyn Runtime, former: &[IpNet], current: &[IpNet]) -> Result<(), RuntimeError> {
    for fingerprint in runtime.relist().await? {
        let actual = runtime.observe(&fingerprint.pod.uid).await?;
        let Some(sandbox) = actual.sandbox().filter(|sandbox| pod_addresses::is_stranded(sandbox, former, current))
        else {
            continue;
        };
        let pod = &fingerprint.pod;
        tracing::warn!(pod = pod.name, namespace = pod.namespace, "the node's podCIDR has changed; restarting the pod");
        runtime.stop_sandbox(&sandbox.id).await?;
    }
    Ok(())
}

/// By netlink, because `/sys/class/net` may belong to another network namespace.
async fn link_mtu(name: &str) -> Option<u32> {
    let (handle, _connection) = routes::connect().ok()?;
    let link = handle.link().get().match_name(name.to_owned()).execute().try_next().await.ok()??;
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}
