//! The caches, and the handlers that copy their changes into the snapshot.

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};
use serde_json::Value;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use xebec_cached_pod::CachedPod;
use xebec_client::SharedCaches;
use xebec_client::cache::{Cache, Cached, Change};
use xebec_scheduler_core::Snapshot;
use xebec_scheduler_core::internal::ClusterEvent;

use super::{State, UNBOUND};

/// The caches that scheduling needs besides pods.
pub(crate) struct Informers {
    pub(crate) nodes: Cache<Node>,
    services: Cache<Service>,
    namespaces: Cache<Namespace>,
    budgets: Cache<PodDisruptionBudget>,
    claims: Cache<PersistentVolumeClaim>,
    pub(crate) volumes: Cache<PersistentVolume>,
    classes: Cache<StorageClass>,
    csi_nodes: Cache<CSINode>,
    csi_drivers: Cache<CSIDriver>,
    capacities: Cache<CSIStorageCapacity>,
    attachments: Cache<VolumeAttachment>,
}

impl Informers {
    /// Starts the watches. They run until `stop`.
    pub(crate) fn start(caches: &SharedCaches, client: &kube::Client, stop: &CancellationToken) -> Self {
        Self {
            nodes: caches.all(client, stop),
            services: caches.all(client, stop),
            namespaces: caches.all(client, stop),
            budgets: caches.all(client, stop),
            claims: caches.all(client, stop),
            volumes: caches.all(client, stop),
            classes: caches.all(client, stop),
            csi_nodes: caches.all(client, stop),
            csi_drivers: caches.all(client, stop),
            capacities: caches.all(client, stop),
            attachments: caches.all(client, stop),
        }
    }

    /// Starts to bring all to the store's present revision.
    pub(crate) fn catch_up(&self) {
        self.nodes.catch_up();
        self.services.catch_up();
        self.namespaces.catch_up();
        self.budgets.catch_up();
        self.claims.catch_up();
        self.volumes.catch_up();
        self.classes.catch_up();
        self.csi_nodes.catch_up();
        self.csi_drivers.catch_up();
        self.capacities.catch_up();
        self.attachments.catch_up();
    }

    /// Waits until all have been listed, and have caught up if they were asked to.
    pub(crate) async fn caught_up(&self) {
        tokio::join!(
            self.nodes.caught_up(),
            self.services.caught_up(),
            self.namespaces.caught_up(),
            self.budgets.caught_up(),
            self.claims.caught_up(),
            self.volumes.caught_up(),
            self.classes.caught_up(),
            self.csi_nodes.caught_up(),
            self.csi_drivers.caught_up(),
            self.capacities.caught_up(),
            self.attachments.caught_up(),
        );
    }
}

impl State {
    /// Keeps the state current with the caches.
    pub(crate) fn follow(self: &Arc<Self>, pods: &Cache<CachedPod>, informers: &Informers) {
        pods.add_index(UNBOUND, |pod| if pod.is_bound() { Vec::new() } else { vec![UNBOUND.to_owned()] });

        let state = self.clone();
        pods.on_change(move |change| state.pod_changed(change));

        let state = self.clone();
        informers.nodes.on_change(move |change| state.node_changed(change));

        let state = self.clone();
        informers.services.on_change(move |change| {
            let mut inner = state.inner.lock();
            match &change.new {
                Some(service) => inner.snapshot.set_service(service),
                None => inner.snapshot.remove_service(&change.key.namespace, &change.key.name),
            }
        });

        let state = self.clone();
        informers.namespaces.on_change(move |change| {
            let mut inner = state.inner.lock();
            match &change.new {
                Some(namespace) => {
                    let labels = namespace.metadata.labels.clone().unwrap_or_default();
                    inner.snapshot.set_namespace(&change.key.name, labels);
                }
                None => inner.snapshot.remove_namespace(&change.key.name),
            }
        });

        let state = self.clone();
        informers.budgets.on_change(move |change| {
            let mut inner = state.inner.lock();
            match &change.new {
                Some(budget) => inner.snapshot.set_budget(budget),
                None => inner.snapshot.remove_budget(&change.key.namespace, &change.key.name),
            }
        });

        self.follow_storage(&informers.claims, |snapshot, change| {
            snapshot.set_claim(&change.key.namespace, &change.key.name, change.new.clone());
        });
        self.follow_storage(&informers.volumes, |snapshot, change| {
            snapshot.set_volume(&change.key.name, change.new.clone());
        });
        self.follow_storage(&informers.classes, |snapshot, change| {
            snapshot.set_class(&change.key.name, change.new.clone());
        });
        let drivers = informers.csi_drivers.clone();
        self.follow_storage(&informers.csi_drivers, move |snapshot, change| {
            snapshot.set_csi_driver(&change.key.name, change.new.clone());

            // k8s-openapi lacks this field.
            let driver = drivers.json(&change.key).and_then(|json| serde_json::from_str::<Value>(&json).ok());
            let is_required = driver.is_some_and(|driver| driver["spec"]["preventPodSchedulingIfMissing"] == true);
            snapshot.require_csi_driver(&change.key.name, is_required);
        });
        self.follow_storage(&informers.capacities, |snapshot, change| {
            snapshot.set_capacity(&change.key.namespace, &change.key.name, change.new.clone());
        });
        self.follow_storage(&informers.csi_nodes, |snapshot, change| {
            snapshot.set_csi_node(&change.key.name, change.new.clone());
        });

        let state = self.clone();
        informers.attachments.on_change(move |change| state.attachment_changed(change));
    }

    /// Only an attachment that goes frees a slot. A relist may show that as a new one of the same name.
    pub(super) fn attachment_changed(&self, change: &Change<VolumeAttachment>) {
        let now = self.now();
        let mut inner = self.inner.lock();
        inner.snapshot.set_attachment(&change.key.name, change.new.clone());

        if let Some(old) = &change.old
            && change.new.as_ref().is_none_or(|new| new.spec != old.spec)
        {
            inner.queue.observe(&ClusterEvent::NoRoom, now);
            drop(inner);
            self.wake.notify_one();
        }
    }

    /// A volume, a claim or a class may be what a pod waits for.
    fn follow_storage<K: Cached>(
        self: &Arc<Self>,
        cache: &Cache<K>,
        set: impl Fn(&mut Snapshot, &Change<K>) + Send + Sync + 'static,
    ) {
        let state = self.clone();
        cache.on_change(move |change| {
            let now = state.now();
            let mut inner = state.inner.lock();
            set(&mut inner.snapshot, change);
            inner.queue.observe(&ClusterEvent::NoRoom, now);
            drop(inner);
            state.wake.notify_one();
        });
    }

    pub(super) fn node_changed(&self, change: &Change<Node>) {
        let now = self.now();
        let mut inner = self.inner.lock();
        match &change.new {
            Some(node) => {
                inner.snapshot.set_node(node);
                if change.old.as_ref().is_none_or(|old| may_fit_more(old, node)) {
                    inner.queue.changed(now);
                }
            }
            None => {
                inner.snapshot.remove_node(&change.key.name);
                // The emptiest topology domain may have gone with it.
                if !inner.awaiting_pods.is_empty() {
                    inner.queue.changed(now);
                }
            }
        }
        drop(inner);
        self.wake.notify_one();
    }
}

/// Whether a change of the node may make room (upstream's `NodeAdd`, `NodeUpdate*` cluster events). Heartbeats do not.
fn may_fit_more(old: &Node, new: &Node) -> bool {
    let allocatable = |node: &Node| node.status.as_ref().and_then(|status| status.allocatable.clone());
    let features = |node: &Node| node.status.as_ref().and_then(|status| status.declared_features.clone());
    let placement = |node: &Node| {
        let spec = node.spec.as_ref();
        (spec.and_then(|spec| spec.taints.clone()), spec.and_then(|spec| spec.unschedulable))
    };
    old.metadata.labels != new.metadata.labels
        || allocatable(old) != allocatable(new)
        || features(old) != features(new)
        || placement(old) != placement(new)
}
