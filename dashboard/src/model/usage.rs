//! CPU and memory: amounts, and the recent usage of each node.

use std::ops::AddAssign;

use imbl::{OrdMap, Vector};
use serde_json::Value;
use xebec_api::{meta, pod_resources};

/// Samples kept of each node.
pub const SAMPLES_MAX: usize = 60;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    pub milli_cpu: i64,
    pub memory_bytes: i64,
}

impl Amounts {
    pub fn of(list: &pod_resources::Amounts) -> Self {
        let get = |name: &str| list.get(name).copied().unwrap_or_default();
        Self { milli_cpu: get("cpu").milli_value(), memory_bytes: get("memory").value() }
    }

    /// From a ResourceList.
    pub fn parse(list: &Value) -> Self {
        Self::of(&pod_resources::amounts(Some(list)))
    }
}

impl AddAssign for Amounts {
    fn add_assign(&mut self, other: Self) {
        self.milli_cpu = self.milli_cpu.saturating_add(other.milli_cpu);
        self.memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
    }
}

#[derive(Clone, Debug, Default)]
pub struct UsageHistory {
    nodes: OrdMap<String, Vector<Amounts>>,
    /// Why there are no samples.
    pub error: Option<String>,
}

impl UsageHistory {
    pub fn unavailable(error: String) -> Self {
        Self { nodes: OrdMap::new(), error: Some(error) }
    }

    /// Appends a NodeMetricsList. A node that it lacks loses its samples, so that old usage is not shown as current.
    pub fn record(&mut self, list: &Value) {
        let appended = meta::list_at(list, &["items"]).iter().map(|metrics| {
            let mut samples = self.of(meta::name(metrics));
            samples.push_back(Amounts::parse(&metrics["usage"]));
            (meta::name(metrics).to_owned(), samples.skip(samples.len().saturating_sub(SAMPLES_MAX)))
        });
        *self = Self { nodes: appended.collect(), error: None };
    }

    /// Oldest first.
    pub fn of(&self, node: &str) -> Vector<Amounts> {
        self.nodes.get(node).cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_history_is_bounded_and_forgets_nodes_without_metrics() {
        let mut history = UsageHistory::default();
        for milli in 0..100 {
            let usage = json!({"cpu": format!("{milli}m"), "memory": "1Ki"});
            history.record(&json!({"items": [{"metadata": {"name": "n1"}, "usage": usage}]}));
        }
        assert_eq!(history.of("n1").len(), SAMPLES_MAX);
        assert_eq!(history.of("n1").last(), Some(&Amounts { milli_cpu: 99, memory_bytes: 1024 }));
        history.record(&json!({"items": []}));
        assert!(history.of("n1").is_empty());
    }
}
