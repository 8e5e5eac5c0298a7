//! The names of CSI volumes, on which the attach-detach controller, the kubelet and the drivers' sidecars must agree.

use sha2::{Digest as _, Sha256};

/// The driver of node-local volumes, which is part of the node agent.
pub const LOCAL_DRIVER: &str = "local.xebec.io";
/// Followed by a local volume's handle: the annotation with which controllers up to release 0.4 order a Node to delete the
/// volume's data.
pub const DELETE_LOCAL_PREFIX: &str = "delete.local.xebec.io/";

/// SHA-256 of the parts together, in hex.
pub fn digest(parts: &[&str]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(parts.concat()))
}

/// The name of a volume's VolumeAttachment to a node.
pub fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{}", digest(&[handle, driver, node]))
}

/// Whether a name has the form that [`attachment_name`] gives.
pub fn is_attachment_name(name: &str) -> bool {
    name.strip_prefix("csi-")
        .is_some_and(|hex| hex.len() == 2 * Sha256::output_size() && hex.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The volume's name in a Node's `volumesInUse` and `volumesAttached`.
pub fn unique_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}
