//! What nodes need for NetworkPolicies and DNS.

use std::sync::Arc;

use k8s_openapi::api::{core::v1::ConfigMap, networking::v1::NetworkPolicy};
use xebec_api::typed::network_policy::NAMESPACE;
use xebec_cached_pod::CachedPod;
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    dns_service, meta,
    network_policy::{self, Cluster, addresses},
    pod_changes::{has_address, may_be_peer},
};

use super::synced;
use crate::{
    engine::{Controller, Decide},
    indexes::POLICY,
    informers::Informers,
    peer_index::{self, PEER},
};

fn dns_key() -> ObjectKey {
    ObjectKey::new(dns_service::KEY.0, dns_service::KEY.1)
}

fn source(map: &ConfigMap) -> Vec<ObjectKey> {
    let source = meta::annotation(map, network_policy::SOURCE).and_then(|source| source.split_once('/'));
    source.map(|(namespace, name)| ObjectKey::new(namespace, name)).into_iter().collect()
}

/// The keys of the policies that meet a condition.
fn policies_that(informers: &Informers, condition: impl Fn(&NetworkPolicy) -> bool) -> Vec<ObjectKey> {
    let policies = informers.network_policies.list();
    policies.iter().filter(|policy| condition(policy)).map(|policy| ObjectKey::of(&**policy)).collect()
}

/// The keys of the policies whose resolved rules may have a pod's addresses.
fn policies_of(informers: &Informers, pod: &CachedPod) -> Vec<ObjectKey> {
    let policies = &informers.network_policies;
    if policies.is_empty() || !has_address(pod) {
        return Vec::new();
    }

    let namespace = informers.namespaces.get(&ObjectKey::cluster(meta::namespace(pod)));
    let candidates = peer_index::values_for(pod).into_iter().flat_map(|value| policies.indexed(PEER, &value));
    let selecting = candidates.filter(|policy| may_be_peer(policy, pod, namespace.as_deref()));
    selecting.map(|policy| ObjectKey::of(&*policy)).collect()
}

/// The ConfigMaps that name a key, and the policy's own even if it has lost that annotation: it could never be created again.
fn resolved_for(informers: &Informers, key: &ObjectKey, policy: Option<&NetworkPolicy>) -> Vec<Arc<ConfigMap>> {
    let mut maps = informers.resolved_policies.indexed(POLICY, &key.to_string());
    if let Some(uid) = policy.map(meta::uid)
        && !maps.iter().any(|map| meta::name(&**map) == uid)
    {
        maps.extend(informers.resolved_policies.get(&ObjectKey::new(NAMESPACE, uid)));
    }
    maps
}

fn reads_namespaces(policy: &NetworkPolicy) -> bool {
    network_policy::selects_namespaces(policy) || peer_index::has_named_egress_port(policy)
}

pub(crate) static NETWORK_POLICY: Controller = Controller {
    name: "network-policy-controller",
    synced: synced!(network_policies, resolved_policies, pods, namespaces, services),
    wake: |context, queue| {
        let informers = &context.informers;
        informers.network_policies.feed(queue);
        informers.resolved_policies.feed_with(queue, source);

        let weak = Arc::downgrade(informers);
        informers.namespaces.feed_with(queue, move |namespace| {
            let Some(informers) = weak.upgrade() else { return Vec::new() };
            // Every policy waits for the namespace of the results.
            policies_that(&informers, |policy| meta::name(namespace) == NAMESPACE || reads_namespaces(policy))
        });

        let weak = Arc::downgrade(informers);
        informers.services.feed_with(queue, move |service| {
            if ObjectKey::of(service) != dns_key() {
                return Vec::new();
            }
            weak.upgrade().map(|informers| informers.network_policies.keys()).unwrap_or_default()
        });

        let weak = Arc::downgrade(informers);
        let affects_peers = |old: &CachedPod, new: &CachedPod| {
            old.metadata.uid != new.metadata.uid
                || old.metadata.labels != new.metadata.labels
                || addresses(old) != addresses(new)
        };
        informers.pods.feed_if(queue, affects_peers, move |pod| {
            weak.upgrade().map(|informers| policies_of(&informers, pod)).unwrap_or_default()
        });
    },
    keys: |context| {
        let informers = &context.informers;
        informers
            .resolved_policies
            .list()
            .iter()
            .flat_map(|map| source(map))
            .chain(informers.network_policies.keys())
            .collect()
    },
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        // Another API server than Xebec's has no namespace for the result.
        if informers.namespaces.get(&ObjectKey::cluster(NAMESPACE)).is_none() {
            return Vec::new();
        }

        let policy = informers.network_policies.get(key);
        let needs_namespaces = policy.as_deref().is_some_and(reads_namespaces);
        let pods_with = |namespace: &str, labels: Option<&_>| informers.pods_with(namespace, labels);
        let cluster = Cluster {
            namespaces: if needs_namespaces { informers.namespaces.list() } else { Vec::new() },
            pods_with: &pods_with,
            dns: informers.services.get(&dns_key()),
        };
        let existing = resolved_for(informers, key, policy.as_deref());
        let mut actions = network_policy::reconcile(policy.as_deref(), &existing, &cluster);

        // First, since an Event after a write depends on that write's success.
        if let (Some(policy), Some(failure)) = (&policy, &failure)
            && let Some(event) = network_policy::report_failure(policy, failure, &actions)
        {
            actions.insert(0, event);
        }
        actions
    }),
    concurrent: true,
};

pub(crate) static DNS_SERVICE: Controller = Controller {
    name: "dns-service-controller",
    synced: synced!(services),
    wake: |context, queue| {
        context.informers.services.feed_with(queue, |service| {
            Some(dns_key()).filter(|key| *key == ObjectKey::of(service)).into_iter().collect()
        })
    },
    keys: |_| vec![dns_key()],
    decide: Decide::Cached(|context, key, _| {
        if context.informers.services.get(key).is_some() {
            return Vec::new();
        }
        context.settings.cluster_dns.map(dns_service::create).into_iter().collect()
    }),
    concurrent: false,
};
