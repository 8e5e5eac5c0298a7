//! `/metrics/resources` (KEP-1748): what each pod requests and is limited to, as a whole. It has a path of its own, since its
//! series grow with the pods.

use std::sync::Arc;

use xebec_cached_pod::CachedPod;
use xebec_metrics::text::{header, sample};
use xebec_scheduler_core::Resources;
use xebec_scheduler_core::internal::{declared_limits, declared_requests, profile_name};

pub(crate) fn encode(pods: &[Arc<CachedPod>]) -> String {
    family("kube_pod_resource_limit", "Limits of pods that have not ended.", pods, declared_limits)
        + &family("kube_pod_resource_request", "Requests of pods that have not ended.", pods, declared_requests)
}

fn family(name: &str, help: &str, pods: &[Arc<CachedPod>], resources: fn(&CachedPod) -> Resources) -> String {
    let mut text = header(name, "gauge", help);
    for pod in pods.iter().filter(|pod| !pod.is_terminated()) {
        let priority = pod.spec.priority.map(|priority| priority.to_string()).unwrap_or_default();

        for (resource, unit, amount) in amounts(&resources(pod)).filter(|(.., amount)| *amount > 0.0) {
            let labels = [
                ("namespace", pod.metadata.namespace.as_deref().unwrap_or_default()),
                ("node", &pod.node_name),
                ("pod", pod.metadata.name.as_deref().unwrap_or_default()),
                ("priority", &priority),
                ("resource", resource),
                ("scheduler", profile_name(&pod.spec)),
                ("unit", unit),
            ];
            text += &sample(name, &labels, amount);
        }
    }
    text
}

/// Each resource's name, unit and amount.
fn amounts(resources: &Resources) -> impl Iterator<Item = (&str, &'static str, f64)> {
    let standard = [
        ("cpu", "cores", resources.milli_cpu as f64 / 1_000.0),
        ("memory", "bytes", resources.memory as f64),
        ("ephemeral-storage", "bytes", resources.ephemeral_storage as f64),
    ];
    let scalar = resources.scalar.iter().map(|(name, amount)| {
        (name.as_str(), if name.starts_with("hugepages-") { "bytes" } else { "" }, *amount as f64)
    });
    standard.into_iter().chain(scalar)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn samples(phase: &str) -> Vec<String> {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": "250m"}, "limits": {"memory": "1Ki"}}});
        let spec = json!({"nodeName": "n1", "containers": [container, container], "overhead": {"cpu": "1"}});
        let pod = json!({"metadata": {"namespace": "a", "name": "b"}, "spec": spec, "status": {"phase": phase}});

        let text = encode(&[Arc::new(from_value(pod).unwrap())]);
        text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    #[test]
    fn a_pod_has_its_sums_until_it_ends_and_overhead_makes_no_limit() {
        let labels = |resource: &str, unit: &str| {
            format!(
                r#"{{namespace="a",node="n1",pod="b",priority="",resource="{resource}",scheduler="default-scheduler",unit="{unit}"}}"#
            )
        };
        let limit = format!("kube_pod_resource_limit{} 2048", labels("memory", "bytes"));
        let request = format!("kube_pod_resource_request{} 1.5", labels("cpu", "cores"));

        assert_eq!(samples("Running"), [limit, request]);
        assert!(samples("Succeeded").is_empty());
    }
}
