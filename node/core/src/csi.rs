//! What a kubelet decides about CSI volumes (kubernetes `pkg/volume/csi`).

use std::collections::BTreeMap;

use k8s_openapi::api::{
    core::v1::{PersistentVolumeClaim, Pod},
    storage::v1::CSIDriverSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};
use xebec_api::typed::enums::ClaimConditionType;

use crate::{pod, resources};

/// Values of `NodeServiceCapability.RPC.Type`.
pub mod capability {
    /// Volumes are staged once for a node before they are published for pods.
    pub const STAGE_UNSTAGE: i32 = 1;
    /// The driver measures its volumes.
    pub const GET_VOLUME_STATS: i32 = 2;
    /// File systems can be expanded.
    pub const EXPAND_VOLUME: i32 = 3;
    /// The driver tells `ReadWriteOnce` from `ReadWriteOncePod`.
    pub const SINGLE_NODE_MULTI_WRITER: i32 = 5;
    /// The driver applies `fsGroup` itself.
    pub const VOLUME_MOUNT_GROUP: i32 = 6;
}

/// The value of `VolumeCapability.AccessMode.Mode` for a volume's first access mode.
pub fn access_mode(modes: &[String], tells_writers_apart: bool) -> i32 {
    match (modes.first().map(String::as_str), tells_writers_apart) {
        (Some("ReadOnlyMany"), _) => 3,
        (Some("ReadWriteMany"), _) => 5,
        (Some("ReadWriteOncePod"), true) => 6,
        (_, true) => 7,
        (_, false) => 1,
    }
}

/// Whether the kubelet gives a writable file system to the pod's `fsGroup`. An inline volume has no `modes`.
pub fn takes_fs_group(driver: Option<&CSIDriverSpec>, fs_type: &str, modes: &[String]) -> bool {
    match driver.and_then(|driver| driver.fs_group_policy.as_deref()) {
        Some("None") => false,
        Some("File") => true,
        _ => !fs_type.is_empty() && (modes.is_empty() || modes.iter().any(|mode| mode.starts_with("ReadWriteOnce"))),
    }
}

/// Why a driver cannot provide a volume of this lifecycle. Without a CSIDriver object it has only persistent ones.
pub fn lifecycle_error(name: &str, driver: Option<&CSIDriverSpec>, is_inline: bool) -> Option<String> {
    let mode = if is_inline { "Ephemeral" } else { "Persistent" };
    let modes = driver.and_then(|driver| driver.volume_lifecycle_modes.as_ref());
    let is_supported = modes.map_or(!is_inline, |modes| modes.iter().any(|listed| listed == mode));
    (!is_supported).then(|| format!("volume mode {mode:?} not supported by driver {name}"))
}

/// What `podInfoOnMount` adds to the volume context.
pub fn pod_info(pod: &Pod, is_inline: bool) -> BTreeMap<String, String> {
    let account = pod::spec(pod).service_account_name.as_deref().unwrap_or_default();
    let ephemeral = if is_inline { "true" } else { "false" };
    let all = [
        ("pod.name", pod::name(pod)),
        ("pod.namespace", pod::namespace(pod)),
        ("pod.uid", pod::uid(pod)),
        ("serviceAccount.name", account),
        ("ephemeral", ephemeral),
    ];
    all.into_iter().map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned())).collect()
}

/// If the claim's volume has grown and its file system has not: the new size in bytes, and the patch that says that it has.
pub fn pending_expansion(claim: &PersistentVolumeClaim) -> Option<(i64, Value)> {
    let status = claim.status.as_ref()?;
    let conditions = status.conditions.as_deref().unwrap_or_default();
    let step = status.allocated_resource_statuses.as_ref().and_then(|all| all.get("storage"));
    let is_pending =
        conditions.iter().any(|condition| ClaimConditionType::FileSystemResizePending.is(&condition.type_))
            || step.is_some_and(|step| matches!(step.as_str(), "NodeResizePending" | "NodeResizeInProgress"));
    if !is_pending || step.is_some_and(|step| step == "NodeResizeInfeasible") {
        return None;
    }

    let requests = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref();
    let size = status.allocated_resources.as_ref().or(requests)?.get("storage")?;

    let kept: Vec<_> = conditions.iter().filter(|condition| !condition.type_.contains("Resiz")).collect();
    let status = json!({"capacity": {"storage": size}, "conditions": kept, "allocatedResourceStatuses": null});
    Some((
        resources::whole_value(size),
        json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status}),
    ))
}

/// The size that a claim has reached, in bytes.
pub fn capacity_bytes(claim: &PersistentVolumeClaim) -> i64 {
    claim.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("storage")).map_or(0, resources::whole_value)
}

/// The patch that moves a claim's expansion to `step`, such as `NodeResizeInProgress`.
pub fn expansion_step(claim: &PersistentVolumeClaim, step: &str) -> Value {
    json!({
        "metadata": {"resourceVersion": claim.metadata.resource_version},
        "status": {"allocatedResourceStatuses": {"storage": step}},
    })
}

/// As [`expansion_step`], with the driver's error as a condition.
pub fn failed_expansion(claim: &PersistentVolumeClaim, step: &str, error: &str, now: jiff::Timestamp) -> Value {
    let old = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let kept = old
        .filter(|condition| !ClaimConditionType::NodeResizeError.is(&condition.type_))
        .map(|condition| json!(condition));
    let failure = json!({
        "type": ClaimConditionType::NodeResizeError.as_str(),
        "status": "True",
        "message": error,
        "lastTransitionTime": Time(now),
    });

    let mut patch = expansion_step(claim, step);
    patch["status"]["conditions"] = kept.chain([failure]).collect();
    patch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_is_expanded_only_after_its_volume() {
        let claim = |conditions: Value| {
            let status = json!({"capacity": {"storage": "1Ki"}, "conditions": conditions});
            serde_json::from_value(json!({"spec": {"resources": {"requests": {"storage": "2Ki"}}}, "status": status}))
                .unwrap()
        };
        assert_eq!(pending_expansion(&claim(json!([{"type": "Resizing", "status": "True"}]))), None);
        let (bytes, patch) =
            pending_expansion(&claim(json!([{"type": "FileSystemResizePending", "status": "True"}]))).unwrap();
        assert_eq!(
            (bytes, &patch["status"]["capacity"]["storage"], &patch["status"]["conditions"]),
            (2048, &json!("2Ki"), &json!([]))
        );
    }

    #[test]
    fn shared_file_systems_keep_their_group_by_default() {
        let takes = |fs_type, mode: &str| takes_fs_group(None, fs_type, &[mode.to_owned()]);
        assert!(takes("ext4", "ReadWriteOnce") && !takes("", "ReadWriteOnce") && !takes("nfs", "ReadWriteMany"));
        assert!(lifecycle_error("d", None, true).is_some() && lifecycle_error("d", None, false).is_none());
    }
}
