//! The caches that the scheduler and the controllers of one process share.

use k8s_openapi::api::{coordination::v1::Lease, core::v1::Pod};
use kube::{Api, Client};
use parking_lot::Mutex;
use std::any::Any;
use std::sync::{Arc, LazyLock};
use tokio_util::sync::CancellationToken;
use xebec_api::codec::FieldMask;

use crate::cache::{Cache, Cached, controller_of};

/// The fields of a pod that no control loop reads. Pods are only ever patched, so that no write loses them.
static UNREAD_OF_PODS: LazyLock<FieldMask> = LazyLock::new(|| {
    let of_containers = [
        "args",
        "command",
        "imagePullPolicy",
        "lifecycle",
        "livenessProbe",
        "readinessProbe",
        "securityContext",
        "startupProbe",
        "terminationMessagePath",
        "terminationMessagePolicy",
        "volumeMounts",
    ];
    FieldMask::new(&[
        ("meta.v1.ObjectMeta", &["managedFields"]),
        ("core.v1.PodSpec", &["securityContext"]),
        ("core.v1.Container", &of_containers),
        ("core.v1.VolumeProjection", &["configMap", "downwardAPI", "serviceAccountToken"]),
        ("core.v1.ContainerStatus", &["user", "volumeMounts"]),
    ])
});

static MANAGED_FIELDS: LazyLock<FieldMask> =
    LazyLock::new(|| FieldMask::new(&[("meta.v1.ObjectMeta", &["managedFields"])]));

/// At most one cache of each kind. It runs with the client of whoever asks first, and until that one's `stop`. Clones share them.
#[derive(Clone, Default)]
pub struct SharedCaches(Arc<Mutex<Vec<Box<dyn Any + Send>>>>);

impl SharedCaches {
    /// All objects of a kind, with their [JSON](Cache::json).
    pub fn all<K: Cached>(&self, client: &Client, stop: &CancellationToken) -> Cache<K> {
        self.get_or_start(|| Cache::builder(Api::all(client.clone())).keep_json().start(stop.clone()))
    }

    /// All pods, packed, and possibly without the fields that no control loop reads.
    pub fn pods(&self, client: &Client, stop: &CancellationToken) -> Cache<Pod> {
        let builder = Cache::builder(Api::all(client.clone()));
        self.get_or_start(|| builder.packed(&UNREAD_OF_PODS, group_of).start(stop.clone()))
    }

    /// All Leases, without their JSON. Their renewals are all that an idle cluster's caches get.
    #[doc(hidden)]
    pub fn leases(&self, client: &Client, stop: &CancellationToken) -> Cache<Lease> {
        self.get_or_start(|| Cache::builder(Api::all(client.clone())).protobuf(&MANAGED_FIELDS).start(stop.clone()))
    }

    fn get_or_start<K: Cached>(&self, start: impl FnOnce() -> Cache<K>) -> Cache<K> {
        let mut caches = self.0.lock();
        if let Some(cache) = caches.iter().find_map(|cache| cache.downcast_ref::<Cache<K>>()) {
            return cache.clone();
        }

        let cache = start();
        caches.push(Box::new(cache.clone()));
        cache
    }
}

/// Pods of one controller have the same spec, and within a phase nearly the same status.
fn group_of(pod: &Pod) -> String {
    let owner = controller_of(pod).map(|owner| owner.uid.as_str()).or(pod.metadata.namespace.as_deref());
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    [owner, phase].map(Option::unwrap_or_default).concat()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use xebec_api::{GroupVersionKind, codec, internal::decode_typed};

    use super::*;

    fn assert_same_as_json<K: Cached + PartialEq>(envelope: &[u8]) {
        let envelope = MANAGED_FIELDS.strip(envelope).unwrap();
        let json = codec::decode_any(&envelope).unwrap().to_string();
        assert_eq!(decode_typed::<K>(&envelope).unwrap(), serde_json::from_str::<K>(&json).unwrap());
    }

    #[test]
    fn protobuf_and_json_agree_on_objects_with_every_field() {
        for release in ["", "-v1.36", "-v1.37-prerelease"] {
            let Some(dir) = xebec_machine::skip::shared(&format!("oracles/kubernetes-api-testdata{release}")) else {
                continue;
            };
            assert_same_as_json::<Pod>(&std::fs::read(dir.join("core.v1.Pod.pb")).unwrap());
            assert_same_as_json::<Lease>(&std::fs::read(dir.join("coordination.k8s.io.v1.Lease.pb")).unwrap());
        }
    }

    #[test]
    fn protobuf_and_json_agree_on_empty_and_absent_values() {
        let pod = json!({
            "metadata": {"name": "p", "labels": {"empty": ""}},
            "spec": {"priority": 0, "runtimeClassName": "", "containers": [{"name": "c", "args": [""]}],
                "volumes": [{"name": "v", "emptyDir": {}}]},
            "status": {"conditions": [{"type": "Ready", "status": ""}], "containerStatuses": [{"started": false}]},
        });
        assert_same_as_json::<Pod>(&codec::encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), &pod).unwrap());
    }
}
