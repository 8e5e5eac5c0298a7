//! What a PersistentVolume asks of the node and the pod that mount it.

use k8s_openapi::api::core::v1::{
    Affinity, Node, NodeAffinity, PersistentVolume, PersistentVolumeSpec, Pod, PodSpec, Volume,
};
use xebec_api::typed::selector;

use crate::pod;

/// Why a pod cannot have a volume on this node.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unusable {
    /// A pod with `nodeName` has bypassed the scheduler.
    #[error("the PersistentVolume's nodeAffinity does not match this node")]
    NodeAffinity,
    /// A device is mounted.
    #[error("it has volumeMode Block, but is specified in volumeMounts")]
    Block,
    /// A file system is used as a device.
    #[error("it has volumeMode Filesystem, but is specified in volumeDevices")]
    Filesystem,
}

/// Checks the PersistentVolume behind the pod's volume `name`.
///
/// # Errors
/// See [`Unusable`].
pub fn check(pod: &Pod, name: &str, spec: &PersistentVolumeSpec, node: Option<&Node>) -> Result<(), Unusable> {
    let is_block = spec.volume_mode.as_deref() == Some("Block");
    for container in pod::containers(pod) {
        if is_block && container.volume_mounts.iter().flatten().any(|mount| mount.name == name) {
            return Err(Unusable::Block);
        }
        if !is_block && container.volume_devices.iter().flatten().any(|device| device.name == name) {
            return Err(Unusable::Filesystem);
        }
    }

    let Some(Node { metadata, .. }) = node else { return Ok(()) };
    let required = spec.node_affinity.as_ref().and_then(|affinity| affinity.required.clone());
    let node_affinity =
        Some(NodeAffinity { required_during_scheduling_ignored_during_execution: required, ..Default::default() });
    let wanted = PodSpec { affinity: Some(Affinity { node_affinity, ..Default::default() }), ..Default::default() };
    let matches =
        selector::node_matches(&wanted, metadata.name.as_deref().unwrap_or_default(), metadata.labels.as_ref());
    if matches { Ok(()) } else { Err(Unusable::NodeAffinity) }
}

/// The supplemental group that the volume's pods get.
pub fn group(volume: &PersistentVolume) -> Option<i64> {
    let text = volume.metadata.annotations.as_ref()?.get("pv.beta.kubernetes.io/gid")?;
    text.parse::<u32>().ok().map(i64::from)
}

/// Whether the runtime relabels a volume for its pod. `has_labels` tells whether its file system supports that.
pub fn takes_selinux_label(
    volume: &Volume,
    spec: Option<&PersistentVolumeSpec>,
    read_only: bool,
    has_labels: impl FnOnce() -> bool,
) -> bool {
    if volume.csi.is_some() || spec.is_some_and(|spec| spec.csi.is_some()) {
        return !read_only && has_labels();
    }
    match spec {
        Some(spec) => spec.local.is_some() && !read_only,
        None => volume.host_path.is_none() && volume.nfs.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_mode_and_the_node_must_match() {
        let pod = from_value(json!({"spec": {"containers": [{"volumeMounts": [{"name": "v"}]}]}})).unwrap();
        let node = from_value(json!({"metadata": {"labels": {"zone": "a"}}})).unwrap();
        for (mode, zone, expected) in [
            ("Filesystem", "a", Ok(())),
            ("Block", "a", Err(Unusable::Block)),
            ("Filesystem", "b", Err(Unusable::NodeAffinity)),
        ] {
            let terms = json!([{"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]}]);
            let spec =
                from_value(json!({"volumeMode": mode, "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}))
                    .unwrap();
            assert_eq!(check(&pod, "v", &spec, Some(&node)), expected);
        }
    }

    #[test]
    fn shared_file_systems_and_host_paths_keep_their_labels() {
        for (kind, expected) in [("local", true), ("csi", true), ("nfs", false), ("hostPath", false)] {
            let spec = from_value(json!({kind: {}})).unwrap();
            assert_eq!(takes_selinux_label(&Volume::default(), Some(&spec), false, || true), expected, "{kind}");
        }
        for (kind, expected) in [("emptyDir", true), ("csi", false), ("nfs", false)] {
            assert_eq!(
                takes_selinux_label(&from_value(json!({kind: {}})).unwrap(), None, false, || false),
                expected,
                "{kind}"
            );
        }
    }
}
