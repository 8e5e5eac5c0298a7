//! `/pods`, and the paths below `/metrics`.

use std::sync::Arc;

use http::{Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use xebec_node_core::pod;

use super::{Body, Context, cadvisor, exposition::Exposition, plain};
use crate::{
    kernel, machine,
    runtime::RuntimeError,
    stats::{PodStats, Snapshot, cgroup::CgroupStats},
    watchdog,
};

pub(super) fn pods(pods: &[Arc<Pod>]) -> Response<Body> {
    let items: Vec<Value> = pods.iter().filter_map(|pod| serde_json::to_value(&**pod).ok()).collect();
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
            metrics.add_counters(&kubelet.counters, "kubelet_");

            let mounted: usize = kubelet.volume_meters.count();
            let mut desired = 0;
            for pod in kubelet.pods().iter().filter(|pod| !pod::has_ended(pod)) {
                let volumes = pod::used_volumes(pod);
                desired += volumes.iter().filter(|each| each.host_path.is_none() && each.image.is_none()).count();
            }
            for (state, count) in [("actual_state_of_world", mounted), ("desired_state_of_world", desired)] {
                metrics.add("volume_manager_total_volumes", &[("state", state)], count as f64);
            }

            let version = [("git_version", machine::KUBELET_VERSION)];
            metrics.add("kubernetes_build_info", &version, 1.0);
            metrics.append(xebec_metrics::encode(&crate::metrics::KUBELET_PREFIXES));
        }
        ["probes"] => metrics.add_counters(&kubelet.counters, "prober_"),
        ["slis"] => {
            for (name, is_ok) in [("ping", true), ("syncloop", watchdog::stalled_loop().is_none())] {
                metrics.add("kubernetes_healthcheck", &[("name", name), ("type", "healthz")], is_ok.into());
            }
        }
        ["cadvisor"] => {
            let info = machine::system_info(&kubelet.settings.node_name, String::new(), String::new());
            let snapshot = context.stats.snapshot(kubelet).await?;
            metrics = cadvisor::render(&snapshot, kernel::cpu_count(), &info);
        }
        ["resource"] => {
            let pods = kubelet.pod_stats_without_volumes(kubelet.running_pods()).await?;
            metrics = resource(&kubelet.machine_stats(), &pods, Timestamp::now());
        }
        _ => return Ok(plain(StatusCode::NOT_FOUND, "404 page not found")),
    }

    Ok(metrics.response())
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

        for each in &stats.containers {
            let name = each.stats.usage.container.as_str();
            let labels = [
                ("container", name),
                ("namespace", namespace),
                ("pod", pod::name(&stats.pod)),
                ("uid", pod::uid(&stats.pod)),
            ];
            metrics.add("kubelet_container_log_filesystem_used_bytes", &labels, each.logs.bytes as f64);
        }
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
fn resource(node: &CgroupStats, pods: &[PodStats], now: Timestamp) -> Exposition {
    let mut metrics = Exposition::at(now);
    metrics.add("resource_scrape_error", &[], 0.0);
    add_usage(&mut metrics, "node", &[], node);

    for PodStats { pod, cgroup, containers, .. } in pods {
        let of_pod = [("namespace", pod::namespace(pod)), ("pod", pod::name(pod))];
        add_usage(&mut metrics, "pod", &of_pod, cgroup);

        for each in containers {
            let name = each.stats.usage.container.as_str();
            let labels = [("container", name), of_pod[0], of_pod[1]];
            add_usage(&mut metrics, "container", &labels, &each.cgroup);
            metrics.add("container_swap_limit_bytes", &labels, each.cgroup.memory.swap_limit as f64);

            // metrics-server tells a restart by it.
            if let Some(seconds) = start_seconds(pod, name) {
                metrics.add("container_start_time_seconds", &labels, seconds as f64);
            }
        }
    }
    metrics
}

/// When a running container started, since the epoch.
pub(super) fn start_seconds(pod: &Pod, container: &str) -> Option<i64> {
    let status = pod::container_statuses(pod).find(|status| status.name == container)?;
    Some(status.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0.as_second())
}

fn add_usage(metrics: &mut Exposition, level: &str, labels: &[(&str, &str)], cgroup: &CgroupStats) {
    metrics.add(&format!("{level}_cpu_usage_seconds_total"), labels, cgroup.cpu.nanoseconds as f64 / 1e9);
    metrics.add(&format!("{level}_memory_working_set_bytes"), labels, cgroup.memory.working_set as f64);
    metrics.add(&format!("{level}_swap_usage_bytes"), labels, cgroup.memory.swap as f64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::Container;

    #[test]
    fn resource_metrics_have_timestamps_and_a_pod_has_the_usage_of_its_cgroup() {
        let usage = |cpu_millis: u64| {
            let mut cgroup = CgroupStats::default();
            cgroup.cpu.nanoseconds = cpu_millis * 1_000_000;
            cgroup.memory.working_set = 7;
            cgroup
        };
        let mut container = Container { cgroup: usage(100), ..Container::default() };
        container.stats.usage.container = "a".into();
        let status =
            json!({"containerStatuses": [{"name": "a", "state": {"running": {"startedAt": "1970-01-01T00:01:00Z"}}}]});
        let pod = json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"}, "status": status});
        let pod = serde_json::from_value(pod).unwrap();
        let now = Timestamp::from_millisecond(99).unwrap();
        let stats = PodStats { pod, cgroup: usage(3_000), containers: vec![container], ..PodStats::default() };

        let text = resource(&usage(1_500), &[stats], now).text();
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
