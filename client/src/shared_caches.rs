//! The caches that the scheduler and the controllers of one process share.

use k8s_openapi::api::core::v1::Pod;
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
