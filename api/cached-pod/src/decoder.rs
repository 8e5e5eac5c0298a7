//! Pods from protobuf.

use k8s_openapi::api::core::v1::{PodSpec, PodStatus};
use xebec_api::codec::{Error, protobuf_fields::Message};

use crate::{Allocation, CachedPod, Status, allocation, interner::Interner, metadata, spec};

/// Decodes the pods of one cache. A spec or an allocation that another of its pods has is not decoded again, but shared.
#[derive(Default)]
pub struct PodDecoder {
    specs: Interner<PodSpec>,
    allocations: Interner<Allocation>,
    /// Cloning it allocates nothing, unlike making it.
    empty: CachedPod,
}

impl PodDecoder {
    /// Decodes a pod in its envelope.
    pub fn decode(&mut self, envelope: &[u8]) -> Result<CachedPod, Error> {
        let mut pod = self.empty.clone();
        Message::open(envelope)?.for_each(|member| {
            match member.name() {
                "metadata" => pod.metadata = metadata::read(member.message()?)?,
                "spec" => self.read_spec(member.message()?, &mut pod)?,
                "status" => self.read_status(member.message()?, &mut pod)?,
                _ => {}
            }
            Ok(())
        })?;
        Ok(pod)
    }

    fn read_spec(&mut self, message: Message<'_>, pod: &mut CachedPod) -> Result<(), Error> {
        message.for_each(|member| {
            match member.name() {
                "nodeName" => pod.node_name = member.text()?.into_owned(),
                "hostname" => pod.hostname = metadata::nonempty_text(member)?,
                _ => {}
            }
            Ok(())
        })?;

        let shared = message.filter(&|member| spec::filter(member, pod.is_bound()))?;
        pod.spec = self.specs.get_or_decode(&shared, || message.with_bytes(&shared).decode())?;
        Ok(())
    }

    fn read_status(&mut self, message: Message<'_>, pod: &mut CachedPod) -> Result<(), Error> {
        pod.status = Status::read(message)?;

        let shared = message.filter(&allocation::filter)?;
        let decode = || message.with_bytes(&shared).decode().map(|status: PodStatus| Allocation::from(&status));
        pod.allocation = self.allocations.get_or_decode(&shared, decode)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use xebec_api::{GroupVersionKind, codec};

    use super::*;

    fn encode(pod: &Value) -> Vec<u8> {
        codec::encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), pod).unwrap()
    }

    fn assert_same_as_json(envelope: &[u8]) {
        let from_json: CachedPod = serde_json::from_value(codec::decode_any(envelope).unwrap()).unwrap();
        assert_eq!(PodDecoder::default().decode(envelope).unwrap(), from_json);
    }

    /// A running pod of a DaemonSet, in which all that can differ between siblings is `id`.
    fn replica(id: &str, cpu: &str) -> Vec<u8> {
        let resources = json!({"requests": {"cpu": cpu}});
        let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [id]}]}]);
        encode(&json!({
            "metadata": {"name": id},
            "spec": {
                "nodeName": id,
                "hostname": id,
                "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}},
                "containers": [{"name": "c", "resources": resources, "volumeMounts": [{"name": id}]}],
                "volumes": [{"name": id, "projected": {"sources": [{"serviceAccountToken": {}}]}}],
            },
            "status": {
                "phase": "Running",
                "conditions": [{"type": "Ready", "status": "True"}],
                "containerStatuses": [{"name": "c", "containerID": id, "resources": resources, "state": {"running": {}}}],
            },
        }))
    }

    #[test]
    fn protobuf_and_json_agree_on_pods_with_every_field() {
        // Validation allows none in the template of an ephemeral volume, where these pods have them.
        let managed_fields = codec::FieldMask::new(&[("meta.v1.ObjectMeta", &["managedFields"])]);

        for release in ["", "-v1.36", "-v1.37-prerelease"] {
            if let Some(dir) = xebec_machine::skip::shared(&format!("oracles/kubernetes-api-testdata{release}")) {
                let envelope = std::fs::read(dir.join("core.v1.Pod.pb")).unwrap();
                assert_same_as_json(&managed_fields.strip(&envelope).unwrap());
            }
        }
    }

    #[test]
    fn protobuf_and_json_agree_on_empty_and_absent_values() {
        assert_same_as_json(&replica("a", "1"));
        assert_same_as_json(&encode(&json!({})));
        assert_same_as_json(&encode(&json!({
            "metadata": {"name": "p", "labels": {"empty": ""}, "deletionGracePeriodSeconds": 0},
            "spec": {"priority": 0, "runtimeClassName": "", "containers": [{"name": "c", "args": [""]}],
                "affinity": {"nodeAffinity": {}}, "volumes": [{"name": "v", "emptyDir": {}}]},
            "status": {"conditions": [{"type": "Ready", "status": ""}], "containerStatuses": [{"started": false}]},
        })));
    }

    #[test]
    fn the_pods_of_one_template_share_their_spec_and_allocation() {
        let mut decoder = PodDecoder::default();
        let first = decoder.decode(&replica("a", "1")).unwrap();
        let sibling = decoder.decode(&replica("b", "1")).unwrap();
        let resized = decoder.decode(&replica("b", "2")).unwrap();

        assert!(Arc::ptr_eq(&first.spec, &sibling.spec));
        assert!(Arc::ptr_eq(&first.allocation, &sibling.allocation));
        assert_eq!(sibling.node_name, "b");
        assert_ne!(resized.spec, sibling.spec);
        assert_ne!(resized.allocation, sibling.allocation);
    }
}
