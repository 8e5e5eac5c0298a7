//! The objects of the metrics API (`metrics.k8s.io`), made from a kubelet's `/stats/summary`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};
use xebec_api::meta;

/// The API group.
pub const GROUP: &str = "metrics.k8s.io";
/// The version that every release serves, and that the objects here name. `v1` has the same fields.
pub const VERSION: &str = "v1beta1";
/// A summary does not say over which time its CPU rates were measured; this is the stock kubelet's sampling interval.
const WINDOW: &str = "10s";

/// The CPU and memory usage that one kubelet reports.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Summary {
    node: Stats,
    pods: Option<Vec<PodStats>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodStats {
    pod_ref: PodReference,
    containers: Option<Vec<Stats>>,
}

#[derive(Debug, Deserialize)]
struct PodReference {
    uid: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Stats {
    name: String,
    cpu: Option<Cpu>,
    memory: Option<Memory>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cpu {
    time: jiff::Timestamp,
    usage_nano_cores: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Memory {
    working_set_bytes: Option<u64>,
}

/// Nanocores and bytes.
#[derive(Clone, Copy, Default)]
struct Usage(u64, u64);

impl Usage {
    fn quantities(self) -> Value {
        let quantity = |amount: u64, unit: &str| if amount == 0 { "0".to_owned() } else { format!("{amount}{unit}") };
        json!({"cpu": quantity(self.0, "n"), "memory": quantity(self.1.div_ceil(1024), "Ki")})
    }
}

impl Stats {
    fn usage(&self) -> Option<(Usage, jiff::Timestamp)> {
        let cpu = self.cpu.as_ref()?;
        Some((Usage(cpu.usage_nano_cores?, self.memory.as_ref()?.working_set_bytes?), cpu.time))
    }
}

/// A NodeMetrics or PodMetrics object, and its row in a Table.
pub struct Metrics {
    /// The NodeMetrics or PodMetrics object to serve.
    pub object: Value,
    /// Name, CPU, memory and window; a pod's usage is the sum over its containers.
    pub cells: Value,
}

impl Metrics {
    fn new(kind: &str, subject: &Value, total: Usage, time: jiff::Timestamp) -> Self {
        let time = xebec_api::time::format_time(time);
        let mut metadata = json!({"name": meta::name(subject), "creationTimestamp": time});
        for field in ["namespace", "labels"] {
            if let Some(value) = subject["metadata"].get(field) {
                metadata[field] = value.clone();
            }
        }

        let total = total.quantities();
        Self {
            object: json!({"apiVersion": format!("{GROUP}/{VERSION}"), "kind": kind, "metadata": metadata,
                "timestamp": time, "window": WINDOW}),
            cells: json!([meta::name(subject), total["cpu"], total["memory"], WINDOW]),
        }
    }
}

impl Summary {
    /// The NodeMetrics of the kubelet's Node; `None` if the summary has no figures for it.
    pub fn node(&self, node: &Value) -> Option<Metrics> {
        let (usage, time) = self.node.usage()?;
        let mut metrics = Metrics::new("NodeMetrics", node, usage, time);
        metrics.object["usage"] = usage.quantities();
        Some(metrics)
    }

    /// The PodMetrics of a pod on the kubelet's node. `None` unless every container has figures: a partial sum would mislead
    /// an autoscaler.
    pub fn pod(&self, pod: &Value) -> Option<Metrics> {
        let stats = self.pods.as_ref()?.iter().find(|stats| stats.pod_ref.uid == meta::uid(pod))?;
        let containers = stats.containers.as_ref()?.iter().map(|one| Some((one.name.as_str(), one.usage()?)));
        let containers: BTreeMap<&str, (Usage, jiff::Timestamp)> = containers.collect::<Option<_>>()?;
        let time = containers.values().map(|(_, time)| *time).min()?;
        let add = |sum: Usage, (one, _): &(Usage, _)| Usage(sum.0.saturating_add(one.0), sum.1.saturating_add(one.1));
        let mut metrics = Metrics::new("PodMetrics", pod, containers.values().fold(Usage::default(), add), time);
        metrics.object["containers"] =
            containers.iter().map(|(name, (usage, _))| json!({"name": name, "usage": usage.quantities()})).collect();
        Some(metrics)
    }
}

/// The columns of a Table of either kind.
pub fn column_definitions() -> Value {
    let columns = [("Name", "name"), ("cpu", "quantity"), ("memory", "quantity"), ("Window", "duration")];
    let define =
        |(name, format)| json!({"name": name, "type": "string", "format": format, "description": "", "priority": 0});
    columns.into_iter().map(define).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_has_metrics_if_its_uid_matches_and_every_container_has_figures() {
        let stats = |name: &str, cpu: Value| json!({"name": name, "cpu": {"time": "2026-01-01T00:00:00.5Z", "usageNanoCores": cpu}, "memory": {"workingSetBytes": 2048}});
        let summary = json!({"node": stats("", json!(0)), "pods": [
            {"podRef": {"uid": "1"}, "containers": [stats("b", json!(5)), stats("a", json!(7))]},
            {"podRef": {"uid": "2"}, "containers": [stats("a", json!(5)), stats("b", json!(null))]},
        ]});
        let summary: Summary = serde_json::from_value(summary).unwrap();
        let object = |uid: &str| json!({"metadata": {"name": "p", "namespace": "n", "uid": uid}});
        let metrics = summary.pod(&object("1")).unwrap();
        assert_eq!(metrics.cells, json!(["p", "12n", "4Ki", "10s"]));
        assert_eq!(metrics.object["containers"][0], json!({"name": "a", "usage": {"cpu": "7n", "memory": "2Ki"}}));
        assert_eq!(metrics.object["timestamp"], "2026-01-01T00:00:00Z");
        assert!(summary.pod(&object("2")).is_none() && summary.pod(&object("3")).is_none());
        assert_eq!(summary.node(&object("")).unwrap().object["usage"], json!({"cpu": "0", "memory": "2Ki"}));
    }
}
