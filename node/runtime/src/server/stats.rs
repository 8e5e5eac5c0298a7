//! `/stats/summary`: the usage of the node, its pods and their containers.
//!
//! Usage is sampled on request, so an idle node costs nothing. A CPU rate needs two samples: the previous request's
//! serves as the first if it is recent.

use std::{collections::HashMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tokio::{sync::Mutex, time::Instant};
use xebec_node_core::pod;

use crate::{
    kubelet::Kubelet,
    machine,
    runtime::{ContainerStats, RuntimeError},
    stats::Snapshot,
};

/// Shortest time over which a CPU rate is measured.
const WINDOW_MIN: Duration = Duration::from_millis(250);
/// Longest such time; an older sample is discarded.
const WINDOW_MAX: Duration = Duration::from_secs(60);
/// Requests within this time share one measurement.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// Likewise for a snapshot, which walks directories.
const SNAPSHOT_TTL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
struct Counters {
    cpu_nanoseconds: u64,
    memory_bytes: u64,
}

struct Sample {
    at: Instant,
    time: Timestamp,
    node: Counters,
    /// By pod UID and container name.
    containers: HashMap<(String, String), Counters>,
}

impl Sample {
    async fn take(kubelet: &Kubelet) -> Result<Self, RuntimeError> {
        let containers = kubelet.settings.runtime.container_stats(None).await?.into_iter().map(
            |ContainerStats { usage, .. }| {
                let counters = Counters { cpu_nanoseconds: usage.cpu_nanoseconds, memory_bytes: usage.memory_bytes };
                ((usage.pod_uid, usage.container), counters)
            },
        );
        let node = Counters { cpu_nanoseconds: machine::cpu_nanoseconds(), memory_bytes: machine::memory_used_bytes() };
        Ok(Self { at: Instant::now(), time: Timestamp::now(), node, containers: containers.collect() })
    }
}

#[derive(Default)]
pub(super) struct Sampler {
    /// The last two samples.
    window: Mutex<Option<(Sample, Sample)>>,
    snapshot: Mutex<Option<(Instant, Arc<Snapshot>)>>,
}

impl Sampler {
    /// The summary; only CPU and memory if it `is_brief`.
    pub(super) async fn summary(&self, kubelet: &Arc<Kubelet>, is_brief: bool) -> Result<Value, RuntimeError> {
        let mut window = self.window.lock().await;
        let next = advance(window.take(), kubelet).await?;
        let (first, last) = window.insert(next);
        let mut summary = summary(&kubelet.settings.node_name, &kubelet.running_pods(), first, last);
        drop(window);
        if !is_brief {
            super::summary_details::add(&mut summary, &*self.snapshot(kubelet).await?);
        }
        Ok(summary)
    }

    pub(super) async fn snapshot(&self, kubelet: &Arc<Kubelet>) -> Result<Arc<Snapshot>, RuntimeError> {
        let mut cached = self.snapshot.lock().await;
        if let Some((_, snapshot)) = cached.as_ref().filter(|(at, _)| at.elapsed() < SNAPSHOT_TTL) {
            return Ok(snapshot.clone());
        }
        let snapshot = Arc::new(kubelet.snapshot().await?);
        *cached = Some((Instant::now(), snapshot.clone()));
        Ok(snapshot)
    }
}

async fn advance(window: Option<(Sample, Sample)>, kubelet: &Kubelet) -> Result<(Sample, Sample), RuntimeError> {
    let first = match window {
        Some((first, last)) if last.at.elapsed() < CACHE_TTL => return Ok((first, last)),
        Some((_, last)) if last.at.elapsed() < WINDOW_MAX => last,
        _ => Sample::take(kubelet).await?,
    };
    tokio::time::sleep_until(first.at + WINDOW_MIN).await;
    Ok((first, Sample::take(kubelet).await?))
}

/// Counters, and the CPU time used between two samples.
#[derive(Clone, Copy, Default)]
struct Measured {
    counters: Counters,
    cpu_used_nanoseconds: u64,
}

impl Measured {
    /// A container that started or restarted between the samples counts from zero.
    fn between(before: Option<&Counters>, counters: Counters) -> Self {
        let used = before.and_then(|before| counters.cpu_nanoseconds.checked_sub(before.cpu_nanoseconds));
        Self { counters, cpu_used_nanoseconds: used.unwrap_or(counters.cpu_nanoseconds) }
    }

    fn add(&mut self, other: Self) {
        self.counters.cpu_nanoseconds += other.counters.cpu_nanoseconds;
        self.counters.memory_bytes += other.counters.memory_bytes;
        self.cpu_used_nanoseconds += other.cpu_used_nanoseconds;
    }
}

fn summary(node: &str, pods: &[Arc<Pod>], first: &Sample, last: &Sample) -> Value {
    let time = last.time.to_string();
    let seconds = (last.at - first.at).as_secs_f64();
    let with_stats = |mut entry: Value, measured: Measured| {
        let Counters { cpu_nanoseconds, memory_bytes } = measured.counters;
        let nano_cores = (measured.cpu_used_nanoseconds as f64 / seconds) as u64;
        entry["cpu"] = json!({"time": time, "usageNanoCores": nano_cores, "usageCoreNanoSeconds": cpu_nanoseconds});
        entry["memory"] = json!({"time": time, "workingSetBytes": memory_bytes});
        entry
    };

    let pods = pods.iter().map(|pod| {
        let mut total = Measured::default();
        let mut containers = Vec::new();
        for (key, counters) in last.containers.iter().filter(|((uid, _), _)| uid == pod::uid(pod)) {
            let measured = Measured::between(first.containers.get(key), *counters);
            total.add(measured);
            containers.push(with_stats(json!({"name": key.1}), measured));
        }
        containers.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));

        let reference = json!({"name": pod::name(pod), "namespace": pod::namespace(pod), "uid": pod::uid(pod)});
        with_stats(json!({"podRef": reference, "containers": containers}), total)
    });
    let pods: Vec<Value> = pods.collect();

    json!({"node": with_stats(json!({"nodeName": node}), Measured::between(Some(&first.node), last.node)), "pods": pods})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_taken_between_two_samples() {
        let counters =
            |cpu_milliseconds: u64| Counters { cpu_nanoseconds: cpu_milliseconds * 1_000_000, memory_bytes: 7 };
        let sample = |at: Instant, node: u64, containers: &[(&str, u64)]| Sample {
            at,
            time: Timestamp::UNIX_EPOCH,
            node: counters(node),
            containers: containers.iter().map(|(name, cpu)| (("u".into(), (*name).into()), counters(*cpu))).collect(),
        };
        let start = Instant::now();
        let first = sample(start, 10_000, &[("a", 1_000), ("restarted", 9_000)]);
        let last = sample(start + Duration::from_secs(2), 13_000, &[("a", 2_000), ("new", 200), ("restarted", 400)]);
        let pod = serde_json::from_value(json!({"metadata": {"name": "p", "uid": "u"}})).unwrap();
        let summary = summary("n", &[Arc::new(pod)], &first, &last);
        let milli_cores = |entry: &Value| entry["cpu"]["usageNanoCores"].as_u64().unwrap() / 1_000_000;
        let pod = &summary["pods"][0];
        assert_eq!(milli_cores(&summary["node"]), 1_500);
        assert_eq!([0, 1, 2].map(|index| milli_cores(&pod["containers"][index])), [500, 100, 200]);
        assert_eq!((milli_cores(pod), &pod["memory"]["workingSetBytes"]), (800, &json!(21)));
    }
}
