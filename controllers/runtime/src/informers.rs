//! The caches that all controllers share, and what is derived from their events.

use std::{
    collections::{BTreeMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::{CronJob, Job},
    certificates::v1::CertificateSigningRequest,
    coordination::v1::Lease,
    core::v1::{
        ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, ReplicationController,
        ResourceQuota, Secret, Service, ServiceAccount, Taint,
    },
    discovery::v1::EndpointSlice,
    networking::v1::{NetworkPolicy, ServiceCIDR},
    policy::v1::PodDisruptionBudget,
    rbac::v1::ClusterRole,
    resource::v1::{ResourceClaim, ResourceClaimTemplate, ResourceSlice},
    storage::v1::{CSIDriver, StorageClass, VolumeAttachment, VolumeAttributesClass},
};
use kube::Api;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use xebec_api::known_masters;
use xebec_api::typed::network_policy::NAMESPACE as POLICY_NAMESPACE;
use xebec_cached_pod::CachedPod;
use xebec_client::{
    Cache, ObjectKey, SharedCaches,
    cache::Cached,
    features::{FeatureFlags, FeatureWatch},
};
use xebec_controllers_core::{
    Action, Resource, bootstrap_signer, disruption,
    endpoint::MANAGED_BY,
    later_kinds::{ClusterTrustBundle, DeviceTaintRule},
    legacy_token, local_volume,
    meta::{self, Object},
    node, protection, service_account, templates, token, unknown_fields,
};

use crate::{
    execute::PendingWrite,
    first_seen::FirstSeen,
    indexes::{
        self, ATTRIBUTES_CLASS, CLAIM, CONTROLLER, LABEL, NODE, POLICY, POOL, SERVICE, TERMINATED, USER, VOLUME,
    },
    informer::{AnyInformer, Informer},
    later_informer::LaterInformer,
    peer_index,
};

/// Namespace of the nodes' Leases.
pub(crate) const NODE_LEASES: &str = "kube-node-lease";
/// Addresses of API servers that are remembered; at the limit, only the current ones are kept.
const API_SERVERS_MAX: usize = 256;

/// Everything the controllers see: one cache per kind, shared by all of them, kept warm on masters that do not lead.
pub(crate) struct Informers {
    pub(crate) pods: Arc<Informer<CachedPod>>,
    pub(crate) nodes: Arc<Informer<Node>>,
    pub(crate) leases: Arc<Informer<Lease>>,
    pub(crate) namespaces: Arc<Informer<Namespace>>,
    pub(crate) accounts: Arc<Informer<ServiceAccount>>,
    pub(crate) root_cas: Arc<Informer<ConfigMap>>,
    pub(crate) secrets: Arc<Informer<Secret>>,
    pub(crate) services: Arc<Informer<Service>>,
    pub(crate) endpoints: Arc<Informer<Endpoints>>,
    pub(crate) slices: Arc<Informer<EndpointSlice>>,
    pub(crate) replica_sets: Arc<Informer<ReplicaSet>>,
    pub(crate) replication_controllers: Arc<Informer<ReplicationController>>,
    pub(crate) deployments: Arc<Informer<Deployment>>,
    pub(crate) daemon_sets: Arc<Informer<DaemonSet>>,
    pub(crate) stateful_sets: Arc<Informer<StatefulSet>>,
    pub(crate) revisions: Arc<Informer<ControllerRevision>>,
    pub(crate) claims: Arc<Informer<PersistentVolumeClaim>>,
    pub(crate) volumes: Arc<Informer<PersistentVolume>>,
    pub(crate) classes: Arc<Informer<StorageClass>>,
    pub(crate) jobs: Arc<Informer<Job>>,
    pub(crate) cron_jobs: Arc<Informer<CronJob>>,
    pub(crate) autoscalers: Arc<Informer<HorizontalPodAutoscaler>>,
    pub(crate) quotas: Arc<Informer<ResourceQuota>>,
    pub(crate) budgets: Arc<Informer<PodDisruptionBudget>>,
    pub(crate) requests: Arc<Informer<CertificateSigningRequest>>,
    pub(crate) cluster_roles: Arc<Informer<ClusterRole>>,
    pub(crate) cluster_info: Arc<Informer<ConfigMap>>,
    pub(crate) token_tracking: Arc<Informer<ConfigMap>>,
    pub(crate) service_cidrs: Arc<Informer<ServiceCIDR>>,
    pub(crate) attributes_classes: Arc<Informer<VolumeAttributesClass>>,
    pub(crate) resource_claims: Arc<Informer<ResourceClaim>>,
    pub(crate) claim_templates: Arc<Informer<ResourceClaimTemplate>>,
    pub(crate) resource_slices: Arc<Informer<ResourceSlice>>,
    pub(crate) taint_rules: Arc<LaterInformer<DeviceTaintRule>>,
    pub(crate) trust_bundles: Arc<LaterInformer<ClusterTrustBundle>>,
    pub(crate) attachments: Arc<Informer<VolumeAttachment>>,
    pub(crate) csi_drivers: Arc<Informer<CSIDriver>>,
    pub(crate) network_policies: Arc<Informer<NetworkPolicy>>,
    pub(crate) resolved_policies: Arc<Informer<ConfigMap>>,
    pub(crate) features: FeatureWatch,
    kinds: Vec<Watched>,
    /// The `renewTime` of each node's Lease; a change is a heartbeat.
    renewed: Arc<FirstSeen<Option<Timestamp>>>,
    /// The latest heartbeat in each node's conditions: so is this.
    posted: Arc<FirstSeen<Option<Timestamp>>>,
    taints: Arc<FirstSeen<Taint>>,
    /// The evicted pods that each disruption budget names.
    evicted: Arc<FirstSeen<String>>,
    /// Pods that are marked as the targets of a disruption.
    targets: Arc<FirstSeen<()>>,
    /// Endpoints whose Service was seen being deleted.
    without_service: Arc<Mutex<HashSet<ObjectKey>>>,
    /// Every address seen in the Endpoints of the `kubernetes` Service, which omit a master while it is down.
    api_servers: Arc<Mutex<HashSet<IpAddr>>>,
}

/// A cache and the objects that it holds.
struct Watched {
    resource: Resource,
    scope: Scope,
    cache: Arc<dyn AnyInformer>,
    known_fields: KnownFields,
}

/// Reduces an object's JSON to the fields that our types have. The cached object would not do: it may be older.
type KnownFields = fn(&str) -> Option<Value>;

fn known_fields<K: Cached + Serialize>(json: &str) -> Option<Value> {
    serde_json::to_value(serde_json::from_str::<K>(json).ok()?).ok()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    /// All, but none while the resource is not served in the cache's version.
    WhileServed,
    Name(&'static str),
    Namespace(&'static str),
}

type Index<K> = (&'static str, fn(&K) -> Vec<String>);

struct InformerFactory<'a> {
    caches: &'a SharedCaches,
    client: &'a kube::Client,
    stop: &'a CancellationToken,
    kinds: Vec<Watched>,
}

impl InformerFactory<'_> {
    fn all<K: Cached + Object + Serialize>(&mut self, indexes: &[Index<K>]) -> Arc<Informer<K>>
    where
        <K as k8s_openapi::Resource>::Scope: 'static,
    {
        self.of(self.caches.all(self.client, self.stop), Scope::All, indexes, known_fields::<K>)
    }

    fn later<K: Cached + Object + Serialize>(&mut self, indexes: &[Index<K>]) -> Arc<LaterInformer<K>>
    where
        <K as k8s_openapi::Resource>::Scope: 'static,
    {
        let informer = LaterInformer::<K>::start(self.client, self.stop);
        for (name, values) in indexes {
            informer.objects.add_index(name, *values);
        }

        let cache = Arc::clone(&informer.objects);
        self.kinds.push(Watched {
            resource: Resource::of::<K>(),
            scope: Scope::WhileServed,
            cache,
            known_fields: known_fields::<K>,
        });
        informer
    }

    fn config_maps(&mut self, scope: Scope, indexes: &[Index<ConfigMap>]) -> Arc<Informer<ConfigMap>> {
        let client = self.client.clone();
        let builder = match scope {
            Scope::All | Scope::WhileServed => Cache::builder(Api::all(client)),
            Scope::Name(name) => Cache::builder(Api::all(client)).fields(&format!("metadata.name={name}")),
            Scope::Namespace(namespace) => Cache::builder(Api::namespaced(client, namespace)),
        };
        self.of(builder.keep_json().start(self.stop.clone()), scope, indexes, known_fields::<ConfigMap>)
    }

    fn of<K: Cached + Object>(
        &mut self,
        cache: Cache<K>,
        scope: Scope,
        indexes: &[Index<K>],
        known_fields: KnownFields,
    ) -> Arc<Informer<K>>
    where
        <K as k8s_openapi::Resource>::Scope: 'static,
    {
        for (name, values) in indexes {
            cache.add_index(name, *values);
        }

        let informer = Informer::new(cache);
        self.kinds.push(Watched { resource: Resource::of::<K>(), scope, cache: informer.clone(), known_fields });
        informer
    }
}

const POD_INDEXES: [Index<CachedPod>; 7] = [
    (CONTROLLER, indexes::by_controller),
    (NODE, indexes::by_node),
    (LABEL, indexes::by_label),
    (CLAIM, indexes::by_claim),
    (indexes::RESOURCE_CLAIM_USER, indexes::by_resource_claim),
    (TERMINATED, indexes::if_terminated),
    (indexes::NEEDS_OWN_RECONCILE, indexes::if_needs_own_reconcile),
];

const CLAIM_INDEXES: [Index<PersistentVolumeClaim>; 3] = [
    (ATTRIBUTES_CLASS, protection::attributes_classes_of_claim),
    (VOLUME, indexes::by_held_volume),
    (indexes::UNBOUND, indexes::if_unbound),
];

const VOLUME_INDEXES: [Index<PersistentVolume>; 3] = [
    (ATTRIBUTES_CLASS, protection::attributes_classes_of_volume),
    (NODE, |volume| local_volume::node_of(volume).map(str::to_owned).into_iter().collect()),
    (CLAIM, indexes::by_claim_ref),
];

const RESOURCE_CLAIM_INDEXES: [Index<ResourceClaim>; 2] =
    [(CONTROLLER, indexes::by_controller), (POOL, indexes::by_allocated_pool)];

impl Informers {
    /// Starts every cache. They run until `stop`.
    pub(crate) fn open(
        caches: &SharedCaches,
        client: &kube::Client,
        features: FeatureFlags,
        stop: &CancellationToken,
    ) -> Arc<Self> {
        // No controller replaces a pod, a Lease or a Secret whole, so their JSON is not kept.
        let leases = caches.leases(client, stop);
        let secrets = Cache::builder(Api::all(client.clone())).transform(strip_secret).start(stop.clone());

        let mut open = InformerFactory { caches, client, stop, kinds: Vec::new() };
        let informers = Self {
            pods: open.of(caches.cached_pods(client, stop), Scope::All, &POD_INDEXES, |_| None),
            nodes: open.all(&[]),
            leases: open.of(leases, Scope::All, &[], |_| None),
            namespaces: open.all(&[]),
            accounts: open.all(&[]),
            root_cas: open.config_maps(Scope::Name(service_account::ROOT_CA_CONFIG_MAP), &[]),
            secrets: open.of::<Secret>(secrets, Scope::All, &[(indexes::ACCOUNT, indexes::by_account)], |_| None),
            services: open.all(&[(LABEL, indexes::by_selector), (indexes::FEATURE, indexes::by_feature)]),
            endpoints: open.all(&[]),
            slices: open.all(&[(SERVICE, indexes::by_service)]),
            replica_sets: open.all(&[(CONTROLLER, indexes::by_controller)]),
            replication_controllers: open.all(&[]),
            deployments: open.all(&[]),
            daemon_sets: open.all(&[]),
            stateful_sets: open.all(&[]),
            revisions: open.all(&[(CONTROLLER, indexes::by_controller)]),
            claims: open.all(&CLAIM_INDEXES),
            volumes: open.all(&VOLUME_INDEXES),
            classes: open.all(&[]),
            jobs: open.all(&[(CONTROLLER, indexes::by_controller)]),
            cron_jobs: open.all(&[]),
            autoscalers: open.all(&[]),
            quotas: open.all(&[]),
            budgets: open.all(&[]),
            requests: open.all(&[(USER, indexes::by_user)]),
            cluster_roles: open.all(&[(indexes::AGGREGATED, indexes::if_aggregated)]),
            cluster_info: open.config_maps(Scope::Name(bootstrap_signer::CONFIG_MAP), &[]),
            token_tracking: open.config_maps(Scope::Name(legacy_token::TRACKING_CONFIG_MAP), &[]),
            service_cidrs: open.all(&[(indexes::DELETING, indexes::if_deleting)]),
            attributes_classes: open.all(&[]),
            resource_claims: open.all(&RESOURCE_CLAIM_INDEXES),
            claim_templates: open.all(&[]),
            resource_slices: open.all(&[(POOL, indexes::by_pool)]),
            taint_rules: open.later(&[(POOL, indexes::by_selected_pool)]),
            trust_bundles: open.later(&[(indexes::SIGNER, indexes::by_signer)]),
            attachments: open.all::<VolumeAttachment>(&[
                (NODE, |attachment| vec![attachment.spec.node_name.clone()]),
                (VOLUME, |attachment| attachment.spec.source.persistent_volume_name.iter().cloned().collect()),
            ]),
            csi_drivers: open.all(&[]),
            network_policies: open.all(&[(peer_index::PEER, peer_index::by_peer)]),
            // After the ConfigMaps that are cached by name: a write is looked for in the first cache that may hold it.
            resolved_policies: open.config_maps(Scope::Namespace(POLICY_NAMESPACE), &[(POLICY, indexes::by_policy)]),
            features: FeatureWatch::start(client.clone(), features, stop),
            kinds: open.kinds,
            renewed: Arc::default(),
            posted: Arc::default(),
            taints: Arc::default(),
            evicted: Arc::default(),
            targets: Arc::default(),
            without_service: Arc::default(),
            api_servers: Arc::default(),
        };

        informers.listen();
        informers.follow_services();
        informers.follow_api_servers();
        Arc::new(informers)
    }

    /// The informers that have all objects of their resource.
    pub(crate) fn complete(&self) -> impl Iterator<Item = (&Resource, &dyn AnyInformer)> {
        self.kinds.iter().filter(|kind| kind.scope == Scope::All).map(|kind| (&kind.resource, &*kind.cache))
    }

    /// The pods that [`indexes::if_needs_own_reconcile`] picks.
    pub(crate) fn pods_with_own_reconcile(&self) -> Vec<ObjectKey> {
        self.pods.indexed_keys(indexes::NEEDS_OWN_RECONCILE, indexes::NEEDS_OWN_RECONCILE)
    }

    fn kind_of(&self, resource: &Resource, key: &ObjectKey) -> Option<&Watched> {
        let holds_it = |kind: &&Watched| match kind.scope {
            Scope::All | Scope::WhileServed => true,
            Scope::Name(name) => name == key.name,
            Scope::Namespace(namespace) => namespace == key.namespace,
        };
        self.kinds.iter().filter(|kind| kind.resource == *resource).find(holds_it)
    }

    /// Adds to a write the fields that our types do not know: those of its object, and those of the template that it is made from.
    pub(crate) fn keep_unknown_fields(&self, action: &mut Action) {
        templates::expand(action);

        let is_patch = matches!(action, Action::Patch { .. });
        let (Action::Update { target, subresource, body } | Action::Patch { target, subresource, body }) = action
        else {
            return;
        };
        if *subresource == Some("scale") {
            return;
        }

        let key = ObjectKey::new(target.namespace.as_deref().unwrap_or_default(), &target.name);
        let stored_and_known = |kind: &Watched| {
            let json = kind.cache.stored(&key)?;
            serde_json::from_str::<Value>(&json).ok().zip((kind.known_fields)(&json))
        };
        match self.kind_of(&target.resource, &key).and_then(stored_and_known) {
            Some((stored, known)) if is_patch => unknown_fields::restore_in_patch(body, &stored, &known),
            Some((stored, known)) => unknown_fields::restore(body, &stored, &known),
            None => {}
        }
    }

    /// Waits until the caches show the writes of this process. Kinds without a cache are never waited for.
    pub(crate) async fn until_shown(&self, written: &[PendingWrite]) {
        for write in written {
            if let Some(kind) = self.kind_of(&write.resource, &write.key) {
                kind.cache.until_shown(write).await;
            }
        }
    }

    /// Brings the caches of these writes to the store's present revision.
    pub(crate) async fn catch_up_past(&self, written: &[PendingWrite]) {
        let kinds: Vec<_> = written.iter().filter_map(|write| self.kind_of(&write.resource, &write.key)).collect();
        for kind in &kinds {
            kind.cache.request_catch_up();
        }
        for kind in kinds {
            kind.cache.until_caught_up().await;
        }
    }

    /// Starts to bring every cache to the store's present revision.
    pub(crate) fn catch_up(&self) {
        for kind in &self.kinds {
            kind.cache.request_catch_up();
        }
        self.taint_rules.catch_up();
        self.trust_bundles.catch_up();
        self.features.catch_up();
    }

    fn listen(&self) {
        let renewed = Arc::clone(&self.renewed);
        self.leases.on_change(move |change| {
            if change.key.namespace != NODE_LEASES {
                return;
            }

            let spec = change.new.iter().map(|lease| lease.spec.as_ref());
            let times = spec.map(|spec| spec.and_then(|spec| spec.renew_time.as_ref()).map(|time| time.0));
            renewed.note(&ObjectKey::cluster(&change.key.name), times);
        });

        let posted = Arc::clone(&self.posted);
        let taints = Arc::clone(&self.taints);
        self.nodes.on_change(move |change| {
            posted.note(&change.key, change.new.iter().map(|node| node::posted(node)));
            let spec = change.new.iter().filter_map(|node| node.spec.as_ref());
            taints.note(&change.key, spec.flat_map(|spec| spec.taints.iter().flatten().cloned()));
        });

        let evicted = Arc::clone(&self.evicted);
        self.budgets.on_change(move |change| {
            let status = change.new.iter().filter_map(|budget| budget.status.as_ref());
            evicted.note(
                &change.key,
                status.flat_map(|status| status.disrupted_pods.iter().flat_map(BTreeMap::keys).cloned()),
            );
        });

        let targets = Arc::clone(&self.targets);
        self.pods.on_change(move |change| {
            let marked = change.new.as_ref().is_some_and(|pod| disruption::is_target(pod));
            targets.note(&change.key, marked.then_some(()));
        });
    }

    fn follow_services(&self) {
        let without_service = Arc::clone(&self.without_service);
        let endpoints = Arc::clone(&self.endpoints);
        self.services.on_change(move |change| {
            if change.new.is_none() && endpoints.get(&change.key).is_some() {
                without_service.lock().insert(change.key.clone());
            } else {
                without_service.lock().remove(&change.key);
            }
        });

        let without_service = Arc::clone(&self.without_service);
        self.endpoints.on_change(move |change| {
            let [old, new] = [&change.old, &change.new].map(|endpoints| endpoints.as_deref().map(meta::uid));
            if old.is_some() && old != new {
                without_service.lock().remove(&change.key);
            }
        });
    }

    fn follow_api_servers(&self) {
        let api_servers = Arc::clone(&self.api_servers);
        self.endpoints.on_change(move |change| {
            if change.key.name != "kubernetes" || change.key.namespace != "default" {
                return;
            }

            let subsets = change.new.iter().flat_map(|endpoints| endpoints.subsets.iter().flatten());
            let addresses = subsets.flat_map(|subset| subset.addresses.iter().flatten());
            let mut known = api_servers.lock();
            if known.len() >= API_SERVERS_MAX {
                known.clear();
            }
            known.extend(addresses.filter_map(|address| address.ip.parse::<IpAddr>().ok()));
        });
    }

    /// The addresses at which API servers have been seen, by this process or by each other.
    pub(crate) fn api_server_addresses(&self) -> Vec<IpAddr> {
        let endpoints = self.endpoints.get(&ObjectKey::new("default", "kubernetes"));
        let recorded =
            endpoints.as_deref().and_then(|endpoints| meta::annotation(endpoints, known_masters::ANNOTATION));
        self.api_servers.lock().iter().copied().chain(known_masters::parse(recorded.unwrap_or_default())).collect()
    }

    /// Records that these Endpoints existed when their Service was deleted, although the cache lacked them.
    pub(crate) fn note_lost_service(&self, endpoints: &ObjectKey) {
        self.without_service.lock().insert(endpoints.clone());
    }

    /// Whether these Endpoints existed when their Service was deleted.
    pub(crate) fn lost_its_service(&self, endpoints: &ObjectKey) -> bool {
        self.without_service.lock().contains(endpoints)
    }

    /// The evicted pods that a budget names, and since when each has been seen there, as the wall clock has it `now`.
    pub(crate) fn evicted(&self, budget: &ObjectKey, now: Timestamp) -> BTreeMap<String, Timestamp> {
        self.evicted.of(budget, now).into_iter().collect()
    }

    /// Since when a pod has been marked as the target of a disruption, as the wall clock has it `now`.
    pub(crate) fn target_since(&self, pod: &ObjectKey, now: Timestamp) -> Timestamp {
        self.targets.of(pod, now).first().map_or(now, |((), since)| *since)
    }

    /// The taints of a node, and since when each has been seen, as the wall clock has it `now`.
    pub(crate) fn taints(&self, node: &str, now: Timestamp) -> Vec<(Taint, Timestamp)> {
        self.taints.of(&ObjectKey::cluster(node), now)
    }

    /// The pods of a namespace that have all of these labels.
    pub(crate) fn pods_with(&self, namespace: &str, labels: Option<&BTreeMap<String, String>>) -> Vec<Arc<CachedPod>> {
        let terms: Vec<_> = indexes::label_keys(namespace, labels).map(|label| (LABEL, label)).collect();
        if terms.is_empty() { self.pods.namespace(namespace) } else { self.pods.intersection(&terms) }
    }

    /// The slices of a Service that this writer made.
    pub(crate) fn slices_by(&self, service: &ObjectKey, writer: &str) -> Vec<Arc<EndpointSlice>> {
        let mut slices = self.slices.indexed(SERVICE, &service.to_string());
        slices.retain(|slice| meta::label(&**slice, MANAGED_BY) == Some(writer));
        slices
    }

    /// The node's last heartbeat, relative to the wall clock's `now`.
    pub(crate) fn last_heartbeat(&self, name: &str, now: Timestamp) -> Timestamp {
        let node = ObjectKey::cluster(name);
        let signs = [&self.renewed, &self.posted].into_iter().flat_map(|signs| signs.of(&node, now));
        signs.map(|(_, since)| since).max().unwrap_or(now)
    }

    /// Every node with its last heartbeat.
    pub(crate) fn heartbeats(&self, now: Timestamp) -> Vec<(Arc<Node>, Timestamp)> {
        let with_heartbeat = |node: Arc<Node>| {
            let heartbeat = self.last_heartbeat(meta::name(&*node), now);
            (node, heartbeat)
        };
        self.nodes.list().into_iter().map(with_heartbeat).collect()
    }
}

/// Drops all Secret data that no controller reads. The bootstrap signer needs the bootstrap tokens themselves.
fn strip_secret(secret: &mut Secret) {
    match secret.type_.as_deref() {
        _ if token::is_bootstrap(secret) => {}
        Some(token::SERVICE_ACCOUNT) => {
            for (key, value) in secret.data.iter_mut().flatten() {
                if key == "token" && !value.0.is_empty() {
                    value.0 = b"set".to_vec();
                }
            }
        }
        _ => secret.data = None,
    }
}

/// The key of an object in a namespace that an owner reference of `object` names.
pub(crate) fn owner_key<K: Object>(object: &K, kind: &str) -> Option<ObjectKey> {
    let owner = meta::controller_of(object.metadata()).filter(|owner| owner.kind == kind)?;
    Some(ObjectKey::new(meta::namespace(object), &owner.name))
}

#[cfg(test)]
impl Informers {
    /// How many objects have been read from all caches.
    pub(crate) fn objects_read(&self) -> u64 {
        self.kinds.iter().map(|kind| kind.cache.objects_read()).sum()
    }
}
