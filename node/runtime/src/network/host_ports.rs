//! Keeps the [rules of host ports](xebec_node_core::host_ports) in step with the running pods.

use std::sync::Arc;

use xebec_node_core::host_ports::{self, CHAIN, TABLE};

use crate::{
    kubelet::Kubelet,
    nftables::{self, Table},
};

pub(super) async fn keep(kubelet: Arc<Kubelet>) {
    let mut table = Table::new(["inet", TABLE, CHAIN]);
    let mut has_applied = false;
    loop {
        tokio::time::sleep(nftables::CHECK_INTERVAL).await;

        // An agent that has restarted knows no pods until it reaches a master, and must leave their rules alone.
        let pods = kubelet.running_pods();
        if pods.is_empty() && !has_applied {
            continue;
        }

        table.check().await;
        match table.set(host_ports::ruleset(pods.iter().map(AsRef::as_ref))).await {
            Ok(()) => has_applied = true,
            Err(error) => tracing::warn!(%error, "failed to set up the rules of host ports; retrying"),
        }
    }
}
