//! What a real node does for its volumes outside the pods' workers: it registers plugins, unmounts the volumes of pods that
//! went while the agent was away, and maintains local volumes.

use std::{path::PathBuf, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, Pod};
use xebec_client::{Cache, ObjectKey};
use xebec_node_core::{labels, pod};

use crate::{kubelet::Kubelet, plugin_watcher::PluginWatcher, volumes::NodeVolumes};

/// Time between two looks for orphaned volumes.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure of that.
const MAINTENANCE_RETRY: Duration = Duration::from_secs(30);

/// Runs until it is dropped. `pods` and `nodes` hold this node's.
pub(crate) async fn run(
    volumes: Arc<NodeVolumes>,
    kubelet: Arc<Kubelet>,
    kubelet_dir: PathBuf,
    pods: Cache<Pod>,
    nodes: Cache<Node>,
) {
    let plugins = PluginWatcher {
        kubelet_dir: &kubelet_dir,
        csi: &volumes.csi,
        devices: kubelet.device_registry.as_ref(),
        dynamic_resources: kubelet.settings.dynamic_resources.as_deref(),
    };
    tokio::join!(
        plugins.run(),
        volumes.csi.update_attach_limits(),
        clean_up(&volumes, &kubelet, &pods, &nodes),
        volumes.local.maintain(&nodes, kubelet.settings.recorder.as_ref()),
    );
}

async fn clean_up(volumes: &NodeVolumes, kubelet: &Arc<Kubelet>, pods: &Cache<Pod>, nodes: &Cache<Node>) {
    // Before that, every pod would look like an orphan.
    tokio::join!(pods.synced(), nodes.synced());

    let mut pause = MAINTENANCE_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;

        let node = nodes.get(&ObjectKey::cluster(&kubelet.settings.node_name));
        adopt_orphans(volumes, kubelet, pods);
        pause = match volumes.sync_with_node(node.as_deref()).await {
            Ok(()) => MAINTENANCE_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "failed to clean up volumes; retrying");
                MAINTENANCE_RETRY
            }
        };
    }
}

/// An orphan's worker unmounts its volumes, as that of any deleted pod.
fn adopt_orphans(volumes: &NodeVolumes, kubelet: &Arc<Kubelet>, pods: &Cache<Pod>) {
    for uid in volumes.pods().into_iter().filter(|uid| !kubelet.has_worker(uid) && !labels::is_static_uid(uid)) {
        if !pods.list().iter().any(|pod| pod::uid(pod) == uid) {
            kubelet.adopt_uid(uid);
        }
    }
}
