//! Container usage from the kubelets, collected apart from the reconciles.
//!
//! An autoscaler starts a round over the nodes of its pods, and is enqueued when that ends. So no worker waits for a kubelet.
//! Kubelets that have timed out share a few places of their own, so that they do not hold up the requests to the others.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use http::Request;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::{
    sync::{Mutex, Semaphore, oneshot},
    time::{Instant, timeout, timeout_at},
};
use xebec_api::url::Url;
use xebec_client::ObjectKey;
use xebec_controllers_core::autoscaler::Usage;

use crate::work_queue::WorkQueue;

/// Age at which a node's metrics are fetched again: below an autoscaler's period, and long enough for several to share them.
const FRESH: Duration = Duration::from_secs(10);
/// Timeout of a request to a kubelet; after it, the node's pods have no metrics.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Longest round, with the waits for a place. The pods of nodes that it has not reached have no metrics.
const ROUND_MAX: Duration = Duration::from_secs(10);
/// Age at which an unused node's entry is dropped.
const REMEMBERED_MAX: Duration = Duration::from_secs(300);
/// Requests in flight to kubelets whose last request did not time out.
const RESPONSIVE_REQUESTS_MAX: usize = 128;
/// Requests in flight to the others.
const SILENT_REQUESTS_MAX: usize = 16;

/// The UIDs of pods, by their nodes.
pub(crate) type PodsByNode = BTreeMap<String, Vec<String>>;
pub(crate) type PodUsage = Of<Usage>;
/// The result of a round, once that has ended.
pub(crate) type Round = oneshot::Receiver<PodUsage>;

/// Asks the kubelets, and remembers their responses.
pub(crate) struct PodMetricsClient {
    nodes: parking_lot::Mutex<BTreeMap<String, Known>>,
    queue: parking_lot::Mutex<Option<WorkQueue>>,
    responsive_requests: Semaphore,
    silent_requests: Semaphore,
}

impl Default for PodMetricsClient {
    fn default() -> Self {
        Self {
            nodes: parking_lot::Mutex::default(),
            queue: parking_lot::Mutex::default(),
            responsive_requests: Semaphore::new(RESPONSIVE_REQUESTS_MAX),
            silent_requests: Semaphore::new(SILENT_REQUESTS_MAX),
        }
    }
}

/// When a node's metrics were last needed, and its kubelet's response.
type Known = (Instant, Arc<Mutex<NodeSample>>);

/// By the pods' UIDs and the containers' names.
type Of<T> = BTreeMap<String, BTreeMap<String, T>>;

#[derive(Default)]
struct NodeSample {
    asked: Option<Instant>,
    /// Whether the last request timed out.
    is_silent: bool,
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
    /// Sends the autoscaler of every round that ends to `queue` from now on.
    pub(crate) fn wake(&self, queue: &WorkQueue) {
        *self.queue.lock() = Some(queue.clone());
    }

    /// Starts to collect the usage of an autoscaler's pods.
    pub(crate) fn start_round(
        self: &Arc<Self>,
        client: &kube::Client,
        autoscaler: &ObjectKey,
        pods: PodsByNode,
    ) -> Round {
        self.nodes.lock().retain(|_, (wanted, _)| wanted.elapsed() < REMEMBERED_MAX);

        let (sender, round) = oneshot::channel();
        tokio::spawn(Arc::clone(self).run_round(client.clone(), autoscaler.clone(), pods, sender));
        round
    }

    async fn run_round(
        self: Arc<Self>,
        client: kube::Client,
        autoscaler: ObjectKey,
        pods: PodsByNode,
        sender: oneshot::Sender<PodUsage>,
    ) {
        let deadline = Instant::now() + ROUND_MAX;
        let mut reads = Vec::new();
        for (node, uids) in &pods {
            reads.push(timeout_at(deadline, self.read(&client, node, uids)));
        }

        let mut usage = PodUsage::new();
        for of_node in join_all(reads).await {
            usage.extend(of_node.unwrap_or_default());
        }

        let queue = self.queue.lock().clone();
        if sender.send(usage).is_ok()
            && let Some(queue) = queue
        {
            queue.add(autoscaler);
        }
    }

    /// The usage of these pods of a node; none while its kubelet is unreachable.
    async fn read(&self, client: &kube::Client, node: &str, uids: &[String]) -> PodUsage {
        let sample = {
            let mut nodes = self.nodes.lock();
            let (wanted, sample) = nodes.entry(node.to_owned()).or_insert_with(|| (Instant::now(), Arc::default()));
            *wanted = Instant::now();
            Arc::clone(sample)
        };

        let mut sample = sample.lock().await;
        if sample.asked.is_none_or(|asked| asked.elapsed() >= FRESH) {
            let requests = if sample.is_silent { &self.silent_requests } else { &self.responsive_requests };
            let _permit = requests.acquire().await;

            let response = timeout(ANSWER_MAX, ask(client, node)).await;
            sample.is_silent = response.is_err();
            sample.asked = Some(Instant::now());
            match response {
                Ok(Ok(summary)) => sample.take(summary),
                Ok(Err(error)) => {
                    tracing::debug!(node, %error, "failed to read the kubelet's stats summary");
                    sample.usage.clear();
                }
                Err(_) => sample.usage.clear(),
            }
        }
        uids.iter().filter_map(|uid| Some((uid.clone(), sample.usage.get(uid)?.clone()))).collect()
    }
}

async fn ask(client: &kube::Client, node: &str) -> Result<Summary, kube::Error> {
    let url = Url::node_proxy(node, "stats/summary").query("only_cpu_and_memory", true);
    client.request(Request::get(&*url).body(Vec::new()).map_err(kube::Error::HttpError)?).await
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
