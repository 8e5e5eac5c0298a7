use std::{collections::BTreeMap, sync::Arc, time::Duration};

use http::Request;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::Instant;
use xebec_controllers_core::autoscaler::Usage;

/// Age at which a node's metrics are fetched again: below an autoscaler's period, and long enough for several to share them.
const FRESH: Duration = Duration::from_secs(10);
/// Timeout of a request to a kubelet; after it, the node's pods have no metrics.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Age at which an unused node's entry is dropped.
const REMEMBERED_MAX: Duration = Duration::from_secs(300);

/// Container usage, from the kubelets.
#[derive(Default)]
pub(crate) struct PodMetricsClient {
    nodes: parking_lot::Mutex<BTreeMap<String, Known>>,
}

/// When a node's metrics were last needed, and its kubelet's response.
type Known = (Instant, Arc<Mutex<NodeSample>>);

/// By the pods' UIDs and the containers' names.
type Of<T> = BTreeMap<String, BTreeMap<String, T>>;

#[derive(Default)]
struct NodeSample {
    asked: Option<Instant>,
    /// Processor time used in all, and when that was.
    totals: Of<(Timestamp, u64)>,
    usage: Of<Usage>,
}

/// The part of a kubelet's `/stats/summary` that counts here.
#[derive(Deserialize)]
struct Summary {
    #[serde(default)]
    pods: Vec<PodStats>,
}

#[derive(Deserialize)]
struct PodStats {
    #[serde(rename = "podRef")]
    pod: PodReference,
    #[serde(default)]
    containers: Vec<ContainerStats>,
}

#[derive(Deserialize)]
struct PodReference {
    uid: String,
}

#[derive(Deserialize)]
struct ContainerStats {
    name: String,
    cpu: Option<CpuStats>,
    memory: Option<Memory>,
}

#[derive(Deserialize)]
struct CpuStats {
    time: Timestamp,
    #[serde(rename = "usageCoreNanoSeconds")]
    total: Option<u64>,
    #[serde(rename = "usageNanoCores")]
    nanocores: Option<u64>,
}

#[derive(Deserialize)]
struct Memory {
    #[serde(rename = "workingSetBytes")]
    working_set: Option<u64>,
}

impl PodMetricsClient {
    /// The usage of a node's containers; none while its kubelet is unreachable.
    pub(crate) async fn read(&self, client: &kube::Client, node: &str) -> Of<Usage> {
        let reading = {
            let mut nodes = self.nodes.lock();
            nodes.retain(|_, (wanted, _)| wanted.elapsed() < REMEMBERED_MAX);
            let (wanted, reading) = nodes.entry(node.to_owned()).or_insert_with(|| (Instant::now(), Arc::default()));
            *wanted = Instant::now();
            Arc::clone(reading)
        };

        let mut reading = reading.lock().await;
        if reading.asked.is_none_or(|asked| asked.elapsed() >= FRESH) {
            match tokio::time::timeout(ANSWER_MAX, ask(client, node)).await {
                Ok(Ok(summary)) => reading.take(summary),
                Ok(Err(error)) => {
                    tracing::debug!(node, %error, "failed to read the kubelet's stats summary");
                    reading.usage.clear();
                }
                Err(_) => reading.usage.clear(),
            }
            reading.asked = Some(Instant::now());
        }
        reading.usage.clone()
    }
}

async fn ask(client: &kube::Client, node: &str) -> Result<Summary, kube::Error> {
    let path = format!("/api/v1/nodes/{node}/proxy/stats/summary?only_cpu_and_memory=true");
    client.request(Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?).await
}

impl NodeSample {
    /// A rate takes two readings, so after the first only the kubelet's own is known.
    fn take(&mut self, summary: Summary) {
        let before = std::mem::take(&mut self.totals);
        let mut totals = Of::new();
        let mut usage = Of::new();
        for pod in summary.pods {
            for container in pod.containers {
                let reported = container.cpu.as_ref().and_then(|cpu| cpu.nanocores).map(|rate| rate as f64 / 1e6);
                let total = container.cpu.and_then(|cpu| Some((cpu.time, cpu.total?)));
                let earlier = before.get(&pod.pod.uid).and_then(|containers| containers.get(&container.name));
                let cpu_milli = total.zip(earlier.copied()).and_then(|((now, total), (then, earlier))| {
                    let nanoseconds = now.duration_since(then).as_nanos();
                    // A container that started again counts from zero.
                    (nanoseconds > 0).then(|| total.saturating_sub(earlier) as f64 * 1000.0 / nanoseconds as f64)
                });

                let memory = container.memory.and_then(|memory| memory.working_set).unwrap_or(0);
                let found = Usage { cpu_milli: cpu_milli.or(reported), memory_bytes: memory as f64 };
                usage.entry(pod.pod.uid.clone()).or_default().insert(container.name.clone(), found);
                if let Some(total) = total {
                    totals.entry(pod.pod.uid.clone()).or_default().insert(container.name, total);
                }
            }
        }

        self.totals = totals;
        self.usage = usage;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn summary(time: &str, cpu: u64) -> Summary {
        serde_json::from_value(json!({"node": {}, "pods": [{
            "podRef": {"name": "p", "namespace": "n", "uid": "u"},
            "containers": [{
                "name": "c",
                "cpu": {"time": time, "usageCoreNanoSeconds": cpu},
                "memory": {"time": time, "workingSetBytes": 4096},
            }],
        }]}))
        .unwrap()
    }

    #[test]
    fn the_first_reading_has_the_kubelets_rate() {
        let mut first = summary("2027-01-01T00:00:00Z", 0);
        first.pods[0].containers[0].cpu.as_mut().unwrap().nanocores = Some(40_000_000);

        let mut reading = NodeSample::default();
        reading.take(first);
        assert_eq!(reading.usage["u"]["c"].cpu_milli, Some(40.0));
    }

    #[test]
    fn processor_use_is_the_difference_of_two_readings() {
        let mut reading = NodeSample::default();
        reading.take(summary("2027-01-01T00:00:00Z", 5_000_000_000));
        assert_eq!(reading.usage["u"]["c"], Usage { cpu_milli: None, memory_bytes: 4096.0 });
        reading.take(summary("2027-01-01T00:00:10Z", 7_500_000_000));
        assert_eq!(reading.usage["u"]["c"].cpu_milli, Some(250.0));
    }
}
