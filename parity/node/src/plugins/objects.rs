//! Two pods that share a CSI volume. The first also has an inline volume, a ResourceClaim and a device.

use serde_json::{Value, json};

use super::recorder::{CSI_DRIVER, DRA_DRIVER, RESOURCE};
use crate::{api::object, fixture, node::Node};

pub(super) const PODS: [&str; 2] = ["first", "second"];
/// The stem of all other names.
pub(super) const NAME: &str = "plugin";
pub(super) const DRA: &str = "resource.k8s.io/v1";

pub(super) fn shared() -> [Value; 3] {
    let driver =
        json!({"attachRequired": false, "podInfoOnMount": true, "volumeLifecycleModes": ["Persistent", "Ephemeral"]});
    [
        object("storage.k8s.io/v1", "CSIDriver", CSI_DRIVER, json!({"spec": driver})),
        object("v1", "Secret", NAME, json!({"stringData": {"key": "value"}})),
        object(DRA, "DeviceClass", NAME, json!({"spec": {}})),
    ]
}

pub(super) fn of_node(node: &Node) -> Vec<Value> {
    let name = node.name_for(NAME);
    let secret = json!({"namespace": "default", "name": NAME});
    let volume = json!({
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Mi"}, "mountOptions": ["noatime"],
        "csi": {"driver": CSI_DRIVER, "volumeHandle": "handle", "fsType": "xfs", "volumeAttributes": {"tier": "fast"},
            "nodeStageSecretRef": secret, "nodePublishSecretRef": secret},
    });
    let claim = json!({
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}},
        "storageClassName": "", "volumeName": name,
    });
    let pool = json!({"name": name, "generation": 1, "resourceSliceCount": 1});
    let slice = json!({"driver": DRA_DRIVER, "nodeName": node.host.name, "pool": pool, "devices": [{"name": "a"}]});
    let request = json!({"name": "one", "exactly": {"deviceClassName": NAME}});

    let [mut first, second] = PODS.map(|stem| pod(node, stem));
    add_plugins(&mut first["spec"], &name);
    vec![
        object("v1", "PersistentVolume", &name, json!({"spec": volume})),
        object("v1", "PersistentVolumeClaim", &name, json!({"spec": claim})),
        object(DRA, "ResourceSlice", &name, json!({"spec": slice})),
        object(DRA, "ResourceClaim", &name, json!({"spec": {"devices": {"requests": [request]}}})),
        first,
        second,
    ]
}

fn pod(node: &Node, stem: &str) -> Value {
    let mut pod = fixture::pod(node, stem, "");
    let spec = &mut pod["spec"];
    spec["securityContext"] = json!({"fsGroup": 2000});
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": node.name_for(NAME)}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    pod
}

fn add_plugins(spec: &mut Value, claim: &str) {
    let inline = json!({"driver": CSI_DRIVER, "readOnly": true, "nodePublishSecretRef": {"name": NAME}});
    spec["volumes"] = json!([spec["volumes"][0], {"name": "inline", "csi": inline}]);
    spec["resourceClaims"] = json!([{"name": "claim", "resourceClaimName": claim}]);

    let container = &mut spec["containers"][0];
    container["volumeMounts"] = json!([container["volumeMounts"][0], {"name": "inline", "mountPath": "/inline"}]);
    container["resources"] = json!({"limits": {RESOURCE: "1"}, "claims": [{"name": "claim"}]});
}
