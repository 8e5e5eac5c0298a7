//! The resource, custom and external metrics APIs, and the kubelets' stats. All show one number for each scenario.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_api::{Status, meta, selector::LabelSelector, time::format_time};
use xebec_apiserver_core::request::RequestInfo;

use super::{Store, kind, store::scope_of};

pub const GROUP_VERSIONS: [&str; 3] =
    ["metrics.k8s.io/v1beta1", "custom.metrics.k8s.io/v1beta2", "external.metrics.k8s.io/v1beta1"];

#[derive(Default)]
pub struct Load {
    /// What each running container uses, in millicores and in MiB, and the value of every other metric. Without it the
    /// metrics APIs have no data.
    pub value: Option<u64>,
    /// By node: the time of the last stats, and a container's CPU time in them.
    cpu_nanoseconds: BTreeMap<String, (Timestamp, u64)>,
}

fn running_pods(store: &Store, namespace: &str) -> Vec<Arc<Value>> {
    let mut pods = store.list(kind("Pod"), namespace);
    pods.retain(|pod| pod["status"]["phase"] == "Running");
    pods
}

/// `usage` with the name of each container that keeps running.
fn containers(pod: &Value, usage: &Value) -> Vec<Value> {
    let sidecars =
        meta::list_at(pod, &["spec", "initContainers"]).iter().filter(|init| init["restartPolicy"] == "Always");
    let named = |container: &Value| {
        let mut entry = usage.clone();
        entry["name"] = container["name"].clone();
        entry
    };
    meta::list_at(pod, &["spec", "containers"]).iter().chain(sidecars).map(named).collect()
}

pub fn list(store: &Store, info: &RequestInfo, labels: &LabelSelector) -> Result<Value, Status> {
    let scope = store.scopes.get(&info.namespace).ok_or_else(Status::path_not_found)?;
    let value = scope.load.value.unwrap_or(0);
    let now = format_time(Timestamp::now());
    let mut pods = running_pods(store, &info.namespace);
    pods.retain(|pod| labels.matches_object(pod));

    let of_pod = |pod: &Arc<Value>| {
        let usage = json!({"usage": {"cpu": format!("{value}m"), "memory": format!("{value}Mi")}});
        json!({"metadata": {"name": meta::name(pod)}, "timestamp": now, "window": "10s", "containers": containers(pod, &usage)})
    };
    let of_object = |name: &str| json!({"describedObject": {"name": name}, "metric": {"name": "load"}, "timestamp": now, "value": value.to_string()});
    let (list_kind, mut items) = match info.api_group.as_str() {
        "metrics.k8s.io" => ("PodMetricsList", pods.iter().map(of_pod).collect()),
        "custom.metrics.k8s.io" if info.resource == "pods" => {
            ("MetricValueList", pods.iter().map(|pod| of_object(meta::name(pod))).collect())
        }
        "custom.metrics.k8s.io" => ("MetricValueList", vec![of_object(&info.name)]),
        _ => (
            "ExternalMetricValueList",
            vec![json!({"metricName": "load", "timestamp": now, "value": value.to_string()})],
        ),
    };
    if scope.load.value.is_none() {
        items.clear();
    }

    let api_version = format!("{}/{}", info.api_group, info.api_version);
    Ok(json!({"apiVersion": api_version, "kind": list_kind, "metadata": {}, "items": items}))
}

/// A kubelet's `/stats/summary`.
pub fn summary(store: &mut Store, node: &Value) -> Result<Value, Status> {
    let pods = running_pods(store, scope_of(node));
    let load = &mut store.scopes.get_mut(scope_of(node)).ok_or_else(Status::path_not_found)?.load;
    let Some(value) = load.value else { return Ok(json!({"pods": []})) };

    // The whole time since the last stats counts at today's rate, so that no reading averages two rates.
    let now = Timestamp::now();
    let (read_at, nanoseconds) = load.cpu_nanoseconds.entry(meta::name(node).to_owned()).or_insert((now, 0));
    *nanoseconds += u64::try_from(now.duration_since(*read_at).as_micros()).unwrap_or(0) * value;
    *read_at = now;

    let usage = json!({"cpu": {"time": now, "usageCoreNanoSeconds": nanoseconds, "usageNanoCores": value * 1_000_000}, "memory": {"workingSetBytes": value << 20}});
    let pods = pods.iter().filter(|pod| pod["spec"]["nodeName"] == meta::name(node));
    let pods: Vec<_> =
        pods.map(|pod| json!({"podRef": {"uid": meta::uid(pod)}, "containers": containers(pod, &usage)})).collect();
    Ok(json!({"pods": pods}))
}
