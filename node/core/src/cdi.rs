//! The Container Device Interface, for a runtime that lacks it: the edits of CDI specs that CRI can express.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

/// The mount options that CRI has.
const MOUNT_OPTIONS: [&str; 6] = ["bind", "rbind", "ro", "rw", "private", "rprivate"];

/// Why a device cannot be injected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CdiError {
    /// No spec file has the device.
    #[error("unresolvable CDI device {0}")]
    Unknown(String),
    /// Only the runtime could make one of the device's edits.
    #[error(
        "the CDI device {device} has {edit}, which needs a runtime with CDI: containerd 2.0, or 1.7 with enable_cdi"
    )]
    NeedsRuntime { device: String, edit: String },
}

/// One spec file.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    kind: String,
    devices: Vec<Device>,
    /// Made once for any number of its devices.
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: Edits,
}

/// Changes of a container.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Edits {
    /// Variables as `NAME=value`, which replace the container's own.
    pub env: Vec<String>,
    /// Copies of the host's device nodes.
    pub device_nodes: Vec<DeviceNode>,
    /// Bind mounts.
    pub mounts: Vec<Mount>,
    /// Supplemental groups.
    pub additional_gids: Vec<u32>,
    /// Hooks, and whatever later versions add.
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// A device node. Its type, numbers and mode are those of the host's.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeviceNode {
    /// The path in the container.
    pub path: String,
    /// The path on the host, if it is another.
    pub host_path: Option<String>,
    /// Some of `rwm`; all if unset.
    pub permissions: Option<String>,
    uid: Option<u32>,
    gid: Option<u32>,
}

/// A bind mount.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mount {
    /// The source.
    pub host_path: String,
    /// The mount point.
    pub container_path: String,
    /// As for mount(8).
    #[serde(default)]
    pub options: Vec<String>,
    r#type: Option<String>,
}

impl Edits {
    fn unsupported(&self) -> Option<String> {
        for mount in &self.mounts {
            let mut words = mount.options.iter().chain(&mount.r#type);
            if let Some(word) = words.find(|word| !MOUNT_OPTIONS.contains(&word.as_str())) {
                return Some(format!("a mount with {word}"));
            }
        }
        if self.device_nodes.iter().any(|node| node.uid.is_some() || node.gid.is_some()) {
            return Some("a device node with an owner".to_owned());
        }

        let is_set = |value: &Value| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty);
        self.others.iter().find(|(_, value)| is_set(value)).map(|(name, _)| name.clone())
    }
}

/// The edits for devices that are named `vendor/class=name`, in order. Of two specs with a device, the later counts.
pub fn edits<'a>(specs: &'a [Spec], ids: &[String]) -> Result<Vec<&'a Edits>, CdiError> {
    let mut all = Vec::new();
    for id in ids {
        let (kind, name) = id.split_once('=').unwrap_or((id, ""));
        let found = specs.iter().rev().filter(|spec| spec.kind == kind).find_map(|spec| {
            let device = spec.devices.iter().find(|device| device.name == name)?;
            Some([&spec.container_edits, &device.container_edits])
        });

        for edits in found.ok_or_else(|| CdiError::Unknown(id.clone()))? {
            if let Some(edit) = edits.unsupported() {
                return Err(CdiError::NeedsRuntime { device: id.clone(), edit });
            }
            if !all.contains(&edits) {
                all.push(edits);
            }
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn spec(edits: &Value) -> Spec {
        let devices =
            json!([{"name": "0", "containerEdits": edits}, {"name": "1", "containerEdits": {"env": ["B=1"]}}]);
        from_value(json!({"kind": "a.test/gpu", "devices": devices, "containerEdits": {"env": ["ALL=1"]}})).unwrap()
    }

    #[test]
    fn the_latest_spec_counts_and_its_common_edits_are_made_once() {
        let specs = [spec(&json!({"env": ["A=old"]})), spec(&json!({"env": ["A=new"], "hooks": []}))];
        let found = edits(&specs, &["a.test/gpu=0".into(), "a.test/gpu=1".into()]).unwrap();
        assert!(found.iter().flat_map(|edits| &edits.env).eq(["ALL=1", "A=new", "B=1"]), "{found:?}");
        assert_eq!(edits(&specs, &["a.test/nic=0".into()]), Err(CdiError::Unknown("a.test/nic=0".into())));
    }

    #[test]
    fn an_edit_that_cri_cannot_express_is_an_error() {
        for edit in [
            json!({"hooks": [{"hookName": "createContainer", "path": "/hook"}]}),
            json!({"mounts": [{"hostPath": "tmpfs", "containerPath": "/a", "type": "tmpfs"}]}),
            json!({"deviceNodes": [{"path": "/dev/a", "uid": 1}]}),
        ] {
            assert!(
                matches!(edits(&[spec(&edit)], &["a.test/gpu=0".into()]), Err(CdiError::NeedsRuntime { .. })),
                "{edit}"
            );
        }
    }
}
