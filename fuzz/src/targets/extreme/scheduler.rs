//! The scheduler, on the generated cluster: each pod is taken off its node, and scheduled beside the others.

use k8s_openapi::api::core::v1::{Node, Pod};
use xebec_scheduler_core::{Decision, Profile, Snapshot};

use super::cluster::Cluster;

pub(super) const KINDS: &[&str] =
    &["Pod", "Node", "PodDisruptionBudget", "PersistentVolumeClaim", "PersistentVolume", "StorageClass", "CSINode"];

pub(super) fn feed(cluster: &Cluster) {
    let profile = Profile::default();
    let full = cluster.check("snapshot", || snapshot(cluster));
    for placed in cluster.all::<Pod>() {
        let mut pod = Pod { status: None, ..(*placed).clone() };
        pod.spec.get_or_insert_default().node_name = None;

        cluster.check("scheduling", || {
            let mut snapshot = full.clone();
            snapshot.remove_pod(pod.metadata.uid.as_deref().unwrap_or_default());
            match profile.schedule(&snapshot, &pod) {
                Decision::Bind { node } => drop(snapshot.volume_steps(&pod, &node)),
                Decision::Unfit(unfit) => drop(profile.post_filter(&snapshot, &pod, &unfit)),
            }
        });
    }
}

fn snapshot(cluster: &Cluster) -> Snapshot {
    let mut snapshot = Snapshot::new();
    for node in cluster.all::<Node>() {
        snapshot.set_node(&node);
    }
    for pod in cluster.all::<Pod>() {
        snapshot.set_pod(&pod);
    }
    snapshot.set_service(&cluster.first());
    snapshot.set_budget(&cluster.first());
    snapshot.set_claim("default", "data-web-1", Some(cluster.first()));
    snapshot.set_volume("web", Some(cluster.first()));
    snapshot.set_class("web", Some(cluster.first()));
    snapshot.set_csi_node("n0", Some(cluster.first()));
    snapshot
}
