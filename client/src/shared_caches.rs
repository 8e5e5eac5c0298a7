//! The caches that the scheduler and the controllers of one process share.

use k8s_openapi::api::{coordination::v1::Lease, core::v1::Pod};
use kube::{Api, Client};
use parking_lot::Mutex;
use std::any::Any;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use xebec_cached_pod::{CachedPod, PodDecoder};

use crate::cache::{Cache, Cached};
use crate::typed_protobuf::decode;

/// At most one cache of each kind. It runs with the client of whoever asks first, and until that one's `stop`. Clones share them.
#[derive(Clone, Default)]
pub struct SharedCaches(Arc<Mutex<Vec<Box<dyn Any + Send>>>>);

impl SharedCaches {
    /// All objects of a kind, with their [JSON](Cache::json).
    pub fn all<K: Cached>(&self, client: &Client, stop: &CancellationToken) -> Cache<K> {
        self.get_or_start(|| Cache::builder(Api::all(client.clone())).keep_json().start(stop.clone()))
    }

    /// All pods.
    #[deprecated(note = "use `all`; Xebec's control loops cache pods in an internal form")]
    pub fn pods(&self, client: &Client, stop: &CancellationToken) -> Cache<Pod> {
        self.get_or_start(|| Cache::start(client.clone(), stop.clone()))
    }

    /// All pods, with the fields that control loops read.
    pub fn cached_pods(&self, client: &Client, stop: &CancellationToken) -> Cache<CachedPod> {
        let mut decoder = PodDecoder::default();
        let builder = Cache::builder(Api::all(client.clone())).protobuf(move |envelope| decoder.decode(envelope));
        self.get_or_start(|| builder.start(stop.clone()))
    }

    /// All Leases, without their JSON. Their renewals are all that an idle cluster's caches get.
    pub fn leases(&self, client: &Client, stop: &CancellationToken) -> Cache<Lease> {
        self.get_or_start(|| Cache::builder(Api::all(client.clone())).protobuf(decode).start(stop.clone()))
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
