//! A claim's `status.reservedFor`. Its devices are freed when the last of those pods is done.

use std::collections::BTreeSet;

use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference};
use serde_json::{Value, json};
use xebec_cached_pod::CachedPod;

use crate::{Action, Target, meta, pods};

/// Set by the scheduler on the claims that it allocates. Other claims keep their allocation.
const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// Whether the pod will never run again.
pub fn is_done(pod: &CachedPod) -> bool {
    pod.is_terminated() || meta::is_deleting(pod) && !pod.is_bound()
}

/// The names of a pod's claims, as far as they exist yet.
pub fn claims_of(pod: &CachedPod) -> BTreeSet<&str> {
    let statuses = pod.allocation.resource_claims.iter();
    let generated = statuses.filter_map(|status| status.resource_claim_name.as_deref());
    named_claims(pod).chain(generated).chain(extended_claim_of(pod)).collect()
}

/// The claim that the scheduler has made for a pod's extended resources.
pub(super) fn extended_claim_of(pod: &CachedPod) -> Option<&str> {
    Some(pod.allocation.extended_resource_claim.as_ref()?.resource_claim_name.as_str())
}

fn named_claims(pod: &CachedPod) -> impl Iterator<Item = &str> {
    let entries = pod.spec.resource_claims.iter().flatten();
    entries.filter_map(|entry| entry.resource_claim_name.as_deref())
}

fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

/// The consumers that are pods.
pub fn reserving_pods(claim: &ResourceClaim) -> impl Iterator<Item = &ResourceClaimConsumerReference> {
    consumers(claim)
        .iter()
        .filter(|consumer| consumer.resource == "pods" && consumer.api_group.as_deref().is_none_or(str::is_empty))
}

fn is_allocated(claim: &ResourceClaim) -> bool {
    claim.status.as_ref().is_some_and(|status| status.allocation.is_some())
}

fn status_patch(claim: &ResourceClaim, status: &Value) -> Value {
    json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status})
}

/// Reserves one of its allocated claims for a pod that came to its node without the scheduler.
pub fn reserve(pod: &CachedPod, claim: &ResourceClaim) -> Option<Action> {
    let is_on_a_node = pods::is_active(pod) && pod.is_bound();
    let is_reserved = consumers(claim).iter().any(|consumer| consumer.uid == meta::uid(pod));
    if !is_on_a_node || is_reserved || !is_allocated(claim) || meta::is_deleting(claim) {
        return None;
    }
    if !meta::is_controlled_by(claim, pod) && !named_claims(pod).any(|name| name == meta::name(claim)) {
        return None;
    }

    let mut all: Vec<Value> = consumers(claim).iter().map(|consumer| json!(consumer)).collect();
    all.push(json!({"resource": "pods", "name": meta::name(pod), "uid": meta::uid(pod)}));
    let body = status_patch(claim, &json!({"reservedFor": all}));
    Some(Action::Patch { target: Target::of(claim), subresource: Some("status"), body })
}

/// The merge patch of `/status` that drops the pods with the UIDs in `done`, and with the last of them the allocation.
pub fn release(claim: &ResourceClaim, done: &BTreeSet<&str>) -> Option<Value> {
    let remaining: Vec<_> = consumers(claim).iter().filter(|consumer| !done.contains(consumer.uid.as_str())).collect();
    let has_fewer = remaining.len() < consumers(claim).len();

    let is_unused = remaining.is_empty() && is_allocated(claim) && meta::has_finalizer(claim, FINALIZER);
    if is_unused && (has_fewer || meta::is_deleting(claim)) {
        return Some(status_patch(claim, &json!({"reservedFor": null, "allocation": null, "devices": null})));
    }
    has_fewer.then(|| status_patch(claim, &json!({"reservedFor": remaining})))
}

/// Removes the finalizer of a claim without devices. Only for one that was just released or is being deleted: the scheduler
/// sets the finalizer before it allocates.
pub fn unprotect(claim: &ResourceClaim) -> Option<Action> {
    if is_allocated(claim) || !meta::has_finalizer(claim, FINALIZER) {
        return None;
    }

    let others: Vec<_> = claim.metadata.finalizers.iter().flatten().filter(|name| *name != FINALIZER).collect();
    Some(Action::patch(
        claim,
        json!({"metadata": {"resourceVersion": claim.metadata.resource_version, "finalizers": others}}),
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::{parse, written};

    fn reserved_for(pods: &[&str]) -> Value {
        pods.iter().map(|pod| json!({"resource": "pods", "name": pod, "uid": pod})).collect()
    }

    fn claim(metadata: &Value, pods: &[&str]) -> Arc<ResourceClaim> {
        parse(
            json!({"metadata": metadata, "spec": {}, "status": {"allocation": {}, "reservedFor": reserved_for(pods)}}),
        )
    }

    #[test]
    fn devices_are_freed_with_the_last_pod_if_the_scheduler_allocated_them() {
        let ours = json!({"finalizers": [FINALIZER]});
        let deleting = json!({"finalizers": [FINALIZER], "deletionTimestamp": "2027-01-01T00:00:00Z"});
        let freed = json!({"reservedFor": null, "allocation": null, "devices": null});
        for (metadata, pods, expected) in [
            (&ours, &["done", "runs"][..], json!({"reservedFor": reserved_for(&["runs"])})),
            (&ours, &["done"], freed.clone()),
            (&ours, &[], Value::Null),
            (&deleting, &[], freed),
            (&deleting, &["runs"], Value::Null),
            (&json!({}), &["done"], json!({"reservedFor": []})),
        ] {
            let claim = claim(metadata, pods);
            assert_eq!(
                release(&claim, &["done"].into()).unwrap_or_default()["status"],
                expected,
                "{metadata} {pods:?}"
            );
            assert!(unprotect(&claim).is_none());
        }
    }

    #[test]
    fn a_pod_with_a_node_name_is_reserved_for_once_and_only_in_its_own_claims() {
        let spec =
            json!({"nodeName": "n", "containers": [], "resourceClaims": [{"name": "gpu", "resourceClaimName": "c"}]});
        let pod: Arc<CachedPod> = parse(json!({"metadata": {"name": "p", "uid": "p"}, "spec": spec}));

        let action = reserve(&pod, &claim(&json!({"name": "c"}), &["a"])).unwrap();
        assert_eq!(written(&[action])["status"]["reservedFor"], reserved_for(&["a", "p"]));
        assert!(reserve(&pod, &claim(&json!({"name": "c"}), &["p"])).is_none());
        assert!(reserve(&pod, &claim(&json!({"name": "foreign"}), &[])).is_none());
    }
}
