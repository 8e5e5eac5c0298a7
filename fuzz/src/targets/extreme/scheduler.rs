//! The scheduler, on the generated cluster: each pod is taken off its node, and scheduled beside the others.

use k8s_openapi::api::core::v1::{Node, Pod};
use xebec_scheduler_core::{
    Profile, Snapshot,
    internal::{CachedPod, Decision},
};

use super::cluster::Cluster;

pub(super) const KINDS: &[&str] =
    &["Pod", "Node", "PodDisruptionBudget", "PersistentVolumeClaim", "PersistentVolume", "StorageClass", "CSINode"];

pub(super) fn feed(cluster: &Cluster) {
    let profile = Profile::default();
    let full = cluster.check("snapshot", || snapshot(cluster));
    for placed in cluster.all::<Pod>() {
        // Unbound before the conversion, which drops a bound pod's node affinity.
        let mut pod = Pod { status: None, ..(*placed).clone() };
        pod.spec.get_or_insert_default().node_name = None;

        cluster.check("scheduling", || {
            let mut snapshot = full.clone();
            snapshot.remove_pod(pod.metadata.uid.as_deref().unwrap_or_default());

            let pod = profile.pending(&snapshot, &CachedPod::from(&pod));
            match profile.decide(&snapshot, &pod) {
                Decision::Bind { node } => drop(snapshot.volume_plan(&pod, &node)),
                Decision::Unfit(unfit) => drop(profile.run_post_filter(&snapshot, &pod, &unfit)),
            }
        });
    }
}

fn snapshot(cluster: &Cluster) -> Snapshot {
    let mut snapshot = Snapshot::new();
    for node in cluster.all::<Node>() {
        snapshot.set_node(&node);
    }
    for pod in cluster.all::<CachedPod>() {
        snapshot.update_pod(&pod);
    }
    snapshot.set_service(&cluster.first());
    snapshot.set_budget(&cluster.first());
    snapshot.set_claim("default", "data-web-1", Some(cluster.first()));
    snapshot.set_volume("web", Some(cluster.first()));
    snapshot.set_class("web", Some(cluster.first()));
    snapshot.set_csi_node("n0", Some(cluster.first()));
    snapshot
}
