//! `/pods`, and the paths below `/metrics`.

use std::sync::Arc;

use http::{Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use xebec_node_core::pod;

use super::{Body, Context, cadvisor, exposition::Exposition, plain};
use crate::{
    internal::runtime::{RuntimeError, Usage},
    kubelet::Kubelet,
    machine,
    stats::Snapshot,
};

pub(super) fn pods(kubelet: &Kubelet) -> Response<Body> {
    let items: Vec<Value> = kubelet.pods().iter().filter_map(|pod| serde_json::to_value(&**pod).ok()).collect();
    super::json(&json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}))
}

pub(super) async fn serve(context: &Context, path: &[&str]) -> Result<Response<Body>, RuntimeError> {
    let kubelet = &context.kubelet;
    let mut metrics = Exposition::default();
    match path {
        [] => {
            // The kubelet's own metrics matter most when the runtime is down.
            let snapshot = context.stats.snapshot(kubelet).await.unwrap_or_default();
            metrics = own(&kubelet.settings.node_name, &snapshot);
            kubelet.counters.expose("kubelet_", &mut metrics);

            let mounted: usize = kubelet.volume_meters.count();
            let mut desired = 0;
            for pod in kubelet.pods().iter().filter(|pod| !pod::has_ended(pod)) {
                let volumes = pod::used_volumes(pod);
                desired += volumes.iter().filter(|each| each.host_path.is_none() && each.image.is_none()).count();
            }
            for (state, count) in [("actual_state_of_world", mounted), ("desired_state_of_world", desired)] {
                metrics.add("volume_manager_total_volumes", &[("state", state)], count as f64);
            }

            let version = [("git_version", crate::machine::KUBELET_VERSION)];
            metrics.add("kubernetes_build_info", &version, 1.0);
            metrics.append(xebec_metrics::encode(&crate::metrics::KUBELET_PREFIXES));
        }
        ["probes"] => kubelet.counters.expose("prober_", &mut metrics),
        ["cadvisor"] => {
            let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
            let snapshot = context.stats.snapshot(kubelet).await?;
            metrics = cadvisor::render(&snapshot, cores, machine::memory_bytes(), kubelet.settings.cgroup_policy);
            add_usage(&mut metrics, "container", &cadvisor::ROOT_LABELS, &[&node_usage()]);
        }
        ["resource"] => {
            let stats = kubelet.settings.runtime.container_stats(None).await?;
            let usage: Vec<_> = stats.into_iter().map(|stats| stats.usage).collect();
            metrics = resource(&node_usage(), &kubelet.pods(), &usage, Timestamp::now());
        }
        _ => return Ok(plain(StatusCode::NOT_FOUND, "404 page not found")),
    }

    Ok(metrics.response())
}

fn node_usage() -> Usage {
    Usage {
        cpu_nanoseconds: machine::cpu_nanoseconds(),
        memory_bytes: machine::memory_used_bytes(),
        ..Usage::default()
    }
}

fn own(node: &str, snapshot: &Snapshot) -> Exposition {
    let mut metrics = Exposition::default();
    metrics.add("kubelet_node_name", &[("node", node)], 1.0);
    metrics.add("kubelet_running_pods", &[], snapshot.pods.len() as f64);
    let running: usize = snapshot.pods.iter().map(|stats| stats.containers.len()).sum();
    metrics.add("kubelet_running_containers", &[("container_state", "running")], running as f64);

    let mut claims = std::collections::BTreeMap::new();
    for stats in &snapshot.pods {
        let namespace = pod::namespace(&stats.pod);
        claims.extend(
            stats.volumes.iter().filter_map(|volume| Some(((namespace, volume.claim.as_deref()?), volume.file_system))),
        );
    }

    for ((namespace, claim), file_system) in claims {
        for (name, value) in [
            ("capacity_bytes", file_system.capacity.bytes),
            ("available_bytes", file_system.available.bytes),
            ("used_bytes", file_system.used.bytes),
            ("inodes", file_system.capacity.inodes),
            ("inodes_free", file_system.available.inodes),
            ("inodes_used", file_system.used.inodes),
        ] {
            let labels = [("namespace", namespace), ("persistentvolumeclaim", claim)];
            metrics.add(&format!("kubelet_volume_stats_{name}"), &labels, value as f64);
        }
    }
    metrics
}

/// What metrics-server scrapes. It needs a timestamp on each sample, and the labels in this order.
fn resource(node: &Usage, pods: &[Arc<Pod>], usage: &[Usage], now: Timestamp) -> Exposition {
    let mut metrics = Exposition::at(now);
    add_usage(&mut metrics, "node", &[], &[node]);
    for pod in pods {
        let own: Vec<&Usage> = usage.iter().filter(|each| each.pod_uid == pod::uid(pod)).collect();
        for each in &own {
            add_container(&mut metrics, pod, each);
        }
        add_usage(&mut metrics, "pod", &[("namespace", pod::namespace(pod)), ("pod", pod::name(pod))], &own);
    }
    metrics
}

fn add_container(metrics: &mut Exposition, pod: &Pod, usage: &Usage) {
    let labels = [("container", usage.container.as_str()), ("namespace", pod::namespace(pod)), ("pod", pod::name(pod))];
    add_usage(metrics, "container", &labels, &[usage]);

    // metrics-server tells a restart by it.
    if let Some(seconds) = start_seconds(pod, &usage.container) {
        metrics.add("container_start_time_seconds", &labels, seconds);
    }
}

/// When a running container started, since the epoch.
pub(super) fn start_seconds(pod: &Pod, container: &str) -> Option<f64> {
    let status = pod::container_statuses(pod).find(|status| status.name == container)?;
    Some(status.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0.as_second() as f64)
}

fn add_usage(metrics: &mut Exposition, level: &str, labels: &[(&str, &str)], usage: &[&Usage]) {
    let sum = |of: fn(&Usage) -> u64| usage.iter().copied().map(of).sum::<u64>() as f64;
    metrics.add(&format!("{level}_cpu_usage_seconds_total"), labels, sum(|each| each.cpu_nanoseconds) / 1e9);
    metrics.add(&format!("{level}_memory_working_set_bytes"), labels, sum(|each| each.memory_bytes));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_metrics_have_timestamps_and_sum_up_pods() {
        let usage = |container: &str| Usage {
            pod_uid: "u".into(),
            container: container.into(),
            cpu_nanoseconds: 1_500_000_000,
            memory_bytes: 7,
        };
        let status =
            json!({"containerStatuses": [{"name": "a", "state": {"running": {"startedAt": "1970-01-01T00:01:00Z"}}}]});
        let pod = json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"}, "status": status});
        let pod = serde_json::from_value(pod).unwrap();
        let now = Timestamp::from_millisecond(99).unwrap();
        let text = resource(&usage(""), &[Arc::new(pod)], &[usage("a"), usage("b")], now).text();
        for line in [
            "node_cpu_usage_seconds_total 1.5 99",
            r#"container_memory_working_set_bytes{container="a",namespace="d",pod="p"} 7 99"#,
            r#"container_start_time_seconds{container="a",namespace="d",pod="p"} 60 99"#,
            r#"pod_cpu_usage_seconds_total{namespace="d",pod="p"} 3 99"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }
}
