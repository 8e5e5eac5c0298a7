//! The defaults of a pod's own `spec.resources` (KEP-2837).
//!
//! Up to 1.36 a pod with limits gets requests as it is decoded, before admission has completed its containers. With
//! `PodLevelResourcesFixDefaulting` it gets requests and limits after admission, and only when it is created or resized.
//! So the version never changes a stored pod's resources, or its QoS class.

use serde_json::{Value, json};
use xebec_api::meta;
use xebec_api::pod_resources::{self, Amounts, amounts};

use super::{absent, child};

/// The gate that moves these defaults behind admission.
pub(crate) const POD_LEVEL_DEFAULTING: &str = "PodLevelResourcesFixDefaulting";

/// The defaults without that gate.
pub(super) fn requests_of_limited_pod(spec: &mut Value) {
    if !own(spec, "limits").is_empty() {
        requests(spec);
    }
}

/// The defaults with that gate.
pub(crate) fn pod_level_resources(spec: &mut Value) {
    let requested = own(spec, "requests");
    if requested.is_empty() && own(spec, "limits").is_empty() {
        return;
    }

    // Huge pages are not overcommitted, so a request without a limit stays the error that it is.
    let limits = of_containers(spec, "limits");
    for (name, sum) in limits.iter().filter(|(name, _)| is_huge_pages(name) && !requested.contains_key(*name)) {
        set_if_absent(spec, "limits", name, sum.to_string());
    }

    requests(spec);

    // One container without a limit leaves the pod without one.
    for (name, request) in own(spec, "requests") {
        if let Some(sum) = limits.get(&name)
            && is_supported(&name)
            && is_limited_in_each_container(spec, &name)
        {
            set_if_absent(spec, "limits", &name, request.max(*sum).to_string());
        }
    }
}

/// A pod requests what its containers do together, or else its limits.
fn requests(spec: &mut Value) {
    let sums = of_containers(spec, "requests").into_iter().filter(|(name, _)| is_compute(name));
    let limits = own(spec, "limits").into_iter().filter(|(name, _)| is_supported(name));
    for (name, amount) in sums.chain(limits) {
        set_if_absent(spec, "requests", &name, amount.to_string());
    }
}

fn own(spec: &Value, list: &str) -> Amounts {
    amounts(spec["resources"].get(list))
}

fn of_containers(spec: &Value, list: &str) -> Amounts {
    let containers = json!({"spec": {"containers": spec["containers"], "initContainers": spec["initContainers"]}});
    pod_resources::of_pod(&containers, list)
}

fn is_limited_in_each_container(spec: &Value, name: &str) -> bool {
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    let mut containers = lists.into_iter().flat_map(|list| meta::list_at(spec, &[list]));
    containers.all(|container| !container["resources"]["limits"][name].is_null())
}

fn set_if_absent(spec: &mut Value, list: &str, name: &str, amount: String) {
    absent(child(child(spec, "resources"), list), name, amount);
}

fn is_compute(name: &str) -> bool {
    matches!(name, "cpu" | "memory")
}

fn is_huge_pages(name: &str) -> bool {
    name.starts_with("hugepages-")
}

fn is_supported(name: &str) -> bool {
    is_compute(name) || is_huge_pages(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaulted(own: Value, containers: &[Value]) -> Value {
        let containers: Vec<_> = containers.iter().map(|resources| json!({"resources": resources})).collect();
        let mut spec = json!({"resources": own, "containers": containers});
        pod_level_resources(&mut spec);

        let once = spec.clone();
        pod_level_resources(&mut spec);
        assert_eq!(spec, once, "the defaults are idempotent");
        spec["resources"].take()
    }

    #[test]
    fn a_pod_is_limited_where_all_its_containers_are() {
        let both = json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2", "memory": "1Gi"}});
        let only_cpu = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2"}});
        let containers = [both, only_cpu];
        let requesting = |cpu: &str| defaulted(json!({"requests": {"cpu": cpu}}), &containers);

        assert_eq!(requesting("3"), json!({"requests": {"cpu": "3", "memory": "1Gi"}, "limits": {"cpu": "4"}}));
        assert_eq!(requesting("5")["limits"], json!({"cpu": "5"}));
    }

    #[test]
    fn huge_pages_follow_the_containers_and_empty_resources_stay_empty() {
        let pages = json!({"hugepages-2Mi": "4Mi"});
        let containers = [json!({"requests": pages, "limits": pages})];
        let expected = json!({"cpu": "1", "hugepages-2Mi": "4Mi"});

        assert_eq!(
            defaulted(json!({"limits": {"cpu": "1"}}), &containers),
            json!({"requests": expected, "limits": expected})
        );
        assert_eq!(defaulted(json!({}), &containers), json!({}));
    }
}
