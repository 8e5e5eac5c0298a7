//! The object that a controller's key stands for, which gets the Event when its reconcile panics.

use k8s_openapi::api::core::v1::ObjectReference;
use xebec_client::{Cache, ObjectKey, cache::Cached};

use crate::informers::Informers;

type Lookup = fn(&Informers, &ObjectKey) -> Option<ObjectReference>;

/// `None` for an unknown controller.
pub(crate) fn lookup_of(controller: &str) -> Option<Lookup> {
    let lookup: Lookup = match controller {
        "volumeattributesclass-protection-controller" => |all, key| reference(&all.attributes_classes, key),
        "horizontal-pod-autoscaler-controller" => |all, key| reference(&all.autoscalers, key),
        "disruption-controller" => |all, key| reference(&all.budgets, key),
        "persistentvolumeclaim-protection-controller" => |all, key| reference(&all.claims, key),
        "local-volume-controller" | "persistentvolume-binder-controller" => {
            |all, key| reference(&all.claims, key).or_else(|| reference(&all.volumes, key))
        }
        "bootstrap-signer-controller" => |all, key| reference(&all.cluster_info, key),
        "clusterrole-aggregation-controller" => |all, key| reference(&all.cluster_roles, key),
        "cronjob-controller" => |all, key| reference(&all.cron_jobs, key),
        "daemonset-controller" => |all, key| reference(&all.daemon_sets, key),
        "deployment-controller" => |all, key| reference(&all.deployments, key),
        "device-taint-eviction-controller" => {
            |all, key| reference(&all.pods, key).or_else(|| reference(&all.taint_rules.objects, key))
        }
        "job-controller" => |all, key| reference(&all.jobs, key),
        "serviceaccount-controller" | "namespace-controller" => |all, key| reference(&all.namespaces, key),
        "network-policy-controller" => |all, key| reference(&all.network_policies, key),
        "cloud-node-controller"
        | "node-lifecycle-controller"
        | "ttl-controller"
        | "persistentvolume-attach-detach-controller" => |all, key| reference(&all.nodes, key),
        "resourceclaim-controller"
        | "stale-disruption-controller"
        | "taint-eviction-controller"
        | "pod-garbage-collector-controller"
        | "job-tracking-controller"
        | "ephemeral-volume-controller" => |all, key| reference(&all.pods, key),
        "resourceclaim-release-controller" => |all, key| reference(&all.resource_claims, key),
        "resourcequota-controller" => |all, key| reference(&all.quotas, key),
        "replicaset-controller" => |all, key| reference(&all.replica_sets, key),
        "replicationcontroller-controller" => |all, key| reference(&all.replication_controllers, key),
        "certificatesigningrequest-controller" => |all, key| reference(&all.requests, key),
        "serviceaccount-token-controller"
        | "legacy-serviceaccount-token-cleaner-controller"
        | "token-cleaner-controller" => |all, key| reference(&all.secrets, key),
        "service-cidr-controller" => |all, key| reference(&all.service_cidrs, key),
        "endpointslice-controller" | "endpointslice-mirroring-controller" | "dns-service-controller" => {
            |all, key| reference(&all.services, key)
        }
        "endpoints-controller" => |all, key| reference(&all.services, key).or_else(|| reference(&all.endpoints, key)),
        "statefulset-controller" => |all, key| reference(&all.stateful_sets, key),
        "persistentvolume-protection-controller" => |all, key| reference(&all.volumes, key),
        // Their keys stand for a whole collection, or are UIDs.
        "service-lb-controller"
        | "node-lb-controller"
        | "garbage-collector-controller"
        | "kube-apiserver-serving-clustertrustbundle-publisher-controller"
        | "node-ipam-controller"
        | "terminated-pod-controller" => |_, _| None,
        _ => return None,
    };
    Some(lookup)
}

pub(crate) fn reference<K: Cached>(cache: &Cache<K>, key: &ObjectKey) -> Option<ObjectReference> {
    cache.get(key).map(|object| object.object_ref(&()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_controller_has_a_lookup() {
        for controller in crate::controllers::ALL_CONTROLLERS {
            assert!(super::lookup_of(controller.name).is_some(), "{}", controller.name);
        }
    }
}
