//! Eviction by device taints: the pod holds the first devices of the slice, and a rule selects them all.

use std::sync::Arc;

use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use serde_json::{from_value, json};
use xebec_cached_pod::CachedPod;
use xebec_controllers_core::{device_taint, later_kinds::DeviceTaintRule};

use super::cluster::{Cluster, NOW};

/// The API server rejects a larger allocation.
const DEVICES_PER_CLAIM_MAX: usize = 32;

pub(super) fn feed(cluster: &Cluster) {
    let slice = cluster.first::<ResourceSlice>();
    let pod = json!({"metadata": {"uid": "p"}, "spec": {"nodeName": "n"}});
    let pod: Arc<CachedPod> = from_value(pod).expect("a pod");
    let claim = claim_of(cluster, &slice);
    let rule = json!({"spec": {"deviceSelector": {}, "taint": {"key": "k", "effect": "None"}}});
    let rule: Arc<DeviceTaintRule> = from_value(rule).expect("a rule");

    let observed = device_taint::Observed {
        pod: pod.clone(),
        claims: vec![claim.clone()],
        slices: vec![slice.clone()],
        rules: vec![rule.clone()],
    };
    cluster.check("device taint eviction", || device_taint::eviction(&observed));

    let observed = device_taint::RuleObserved { rule, claims: vec![(claim, vec![pod])], slices: vec![slice], now: NOW };
    cluster.check("device taint rule", || device_taint::report(&observed, &mut device_taint::Tally::default()));
}

/// An allocated claim, with the tolerations of the generated one's first request.
fn claim_of(cluster: &Cluster, slice: &ResourceSlice) -> Arc<ResourceClaim> {
    let generated = cluster.untyped("ResourceClaim").next().expect("the cluster has a claim");
    let tolerations = &generated["spec"]["devices"]["requests"][0]["exactly"]["tolerations"];

    let spec = &slice.spec;
    let devices = spec.devices.iter().flatten().take(DEVICES_PER_CLAIM_MAX);
    let result =
        |name: &str| json!({"driver": spec.driver, "pool": spec.pool.name, "device": name, "tolerations": tolerations});
    let results: Vec<_> = devices.map(|device| result(&device.name)).collect();

    let status =
        json!({"allocation": {"devices": {"results": results}}, "reservedFor": [{"resource": "pods", "uid": "p"}]});
    from_value(json!({"status": status})).expect("a claim")
}
