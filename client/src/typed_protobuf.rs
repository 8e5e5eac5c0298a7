//! Objects of the generated types, from protobuf.

use serde::de::DeserializeOwned;
use std::sync::LazyLock;
use xebec_api::codec::{self, FieldMask, protobuf_typed::decode_typed};

static MANAGED_FIELDS: LazyLock<FieldMask> =
    LazyLock::new(|| FieldMask::new(&[("meta.v1.ObjectMeta", &["managedFields"])]));

/// Decodes an envelope without its `managedFields`. The kind must have no other embedded JSON.
pub(crate) fn decode<K: DeserializeOwned>(envelope: &[u8]) -> Result<K, codec::Error> {
    decode_typed(&MANAGED_FIELDS.strip(envelope)?)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{coordination::v1::Lease, core::v1::Pod};
    use serde_json::json;

    use super::*;

    fn assert_as_from_json<K: DeserializeOwned + PartialEq + std::fmt::Debug>(envelope: &[u8]) {
        let json = codec::decode_any(&MANAGED_FIELDS.strip(envelope).unwrap()).unwrap().to_string();
        assert_eq!(decode::<K>(envelope).unwrap(), serde_json::from_str(&json).unwrap());
    }

    #[test]
    fn protobuf_and_json_agree_on_objects_with_every_field() {
        for release in ["", "-v1.36", "-v1.37-prerelease"] {
            let Some(dir) = xebec_machine::skip::shared(&format!("oracles/kubernetes-api-testdata{release}")) else {
                continue;
            };

            assert_as_from_json::<Lease>(&std::fs::read(dir.join("coordination.k8s.io.v1.Lease.pb")).unwrap());
            assert_as_from_json::<Pod>(&std::fs::read(dir.join("core.v1.Pod.pb")).unwrap());
        }
    }

    #[test]
    fn protobuf_and_json_agree_on_empty_and_zero_values() {
        let container = json!({
            "name": "c",
            "args": ["", "a"],
            "env": [{"name": "EMPTY"}, {"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}}],
            "livenessProbe": {"grpc": {"port": 1}},
            "readinessProbe": {"httpGet": {"port": 80, "httpHeaders": [{"name": "h", "value": ""}]}},
            "securityContext": {"runAsUser": 0, "privileged": false},
        });
        let pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "p", "labels": {"empty": ""}},
            "spec": {
                "containers": [container],
                "securityContext": {"supplementalGroups": [0, 1]},
                "terminationGracePeriodSeconds": 0,
                "volumes": [
                    {"name": "a", "emptyDir": {}},
                    {"name": "b", "projected": {}},
                    {"name": "c", "configMap": {}},
                    {"name": "d", "hostPath": {"path": "/", "type": ""}},
                ],
            },
            "status": {
                "conditions": [{"type": "Ready", "status": "False"}],
                "containerStatuses": [{"name": "c", "state": {"terminated": {"exitCode": 0}}}],
            },
        });

        let gvk = xebec_api::GroupVersionKind::new("", "v1", "Pod");
        assert_as_from_json::<Pod>(&codec::encode_envelope(&gvk, &pod).unwrap());
    }
}
