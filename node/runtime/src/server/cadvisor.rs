//! `/metrics/cadvisor`: the container metrics that dashboards and alerts read, under cAdvisor's names and labels.

use jiff::Timestamp;
use xebec_node_core::{internal::cgroup::Policy, pod};

use super::{exposition::Exposition, metrics::start_seconds};
use crate::stats::{Container, PodStats, Snapshot, stalls::Stalls};

/// The order of an interface's counters.
const NETWORK_COUNTERS: [&str; 4] = ["bytes", "packets", "errors", "packets_dropped"];
/// The order of a block device's counters.
const DISK_COUNTERS: [&str; 4] = ["reads_bytes", "writes_bytes", "reads", "writes"];

/// Of the root cgroup, which is the whole machine.
pub(super) const ROOT_LABELS: [(&str, &str); 6] =
    [("container", ""), ("id", "/"), ("image", ""), ("name", ""), ("namespace", ""), ("pod", "")];

pub(super) fn render(snapshot: &Snapshot, cores: usize, memory_bytes: i64, policy: Policy) -> Exposition {
    let mut metrics = Exposition::at(snapshot.time);
    metrics.add("machine_cpu_cores", &[], cores as f64);
    metrics.add("machine_memory_bytes", &[], memory_bytes as f64);
    add_stalls(&mut metrics, &ROOT_LABELS, &snapshot.stalls);

    for stats in &snapshot.pods {
        for each in &stats.containers {
            container(&mut metrics, stats, each, memory_bytes, policy, snapshot.time);
        }

        for interface in &stats.interfaces {
            let namespace = pod::namespace(&stats.pod);
            let name = pod::name(&stats.pod);
            let labels =
                [("id", &*stats.cgroup), ("interface", &interface.name), ("namespace", namespace), ("pod", name)];
            for (direction, values) in [("receive", interface.received), ("transmit", interface.transmitted)] {
                for (counter, value) in NETWORK_COUNTERS.into_iter().zip(values) {
                    metrics.add(&format!("container_network_{direction}_{counter}_total"), &labels, value as f64);
                }
            }
        }
    }
    metrics
}

fn container(
    metrics: &mut Exposition,
    of_pod: &PodStats,
    container: &Container,
    machine_memory_bytes: i64,
    policy: Policy,
    now: Timestamp,
) {
    let pod = &*of_pod.pod;
    let stats = &container.stats;
    let Some(spec) = pod::container(pod, &stats.usage.container) else { return };
    let id = format!("{}/{}", of_pod.cgroup, stats.id);
    let labels = [
        ("container", spec.name.as_str()),
        ("id", &id),
        ("image", spec.image.as_deref().unwrap_or_default()),
        ("name", &stats.id),
        ("namespace", pod::namespace(pod)),
        ("pod", pod::name(pod)),
    ];

    let limits = policy.container(pod, spec, machine_memory_bytes);
    let mut values = vec![
        ("cpu_usage_seconds_total", stats.usage.cpu_nanoseconds as f64 / 1e9),
        ("memory_working_set_bytes", stats.usage.memory_bytes as f64),
        ("memory_usage_bytes", stats.memory_usage_bytes as f64),
        ("memory_rss", stats.rss_bytes as f64),
        ("memory_cache", stats.memory_usage_bytes.saturating_sub(stats.rss_bytes) as f64),
        ("memory_swap", container.swap_bytes as f64),
        ("oom_events_total", container.oom_kills as f64),
        ("processes", container.processes as f64),
        ("last_seen", now.as_second() as f64),
        ("fs_usage_bytes", stats.layer_bytes as f64),
        ("spec_cpu_shares", limits.cpu_shares as f64),
        ("spec_cpu_period", policy.cpu_period.micros() as f64),
        ("spec_memory_limit_bytes", limits.memory_limit_bytes as f64),
    ];
    values.extend(start_seconds(pod, &spec.name).map(|seconds| ("start_time_seconds", seconds)));
    if limits.cpu_quota_micros > 0 {
        let stat = |key: &str| container.cpu_stat.get(key).copied().unwrap_or(0) as f64;
        values.extend([
            ("spec_cpu_quota", limits.cpu_quota_micros as f64),
            ("cpu_cfs_periods_total", stat("nr_periods")),
            ("cpu_cfs_throttled_periods_total", stat("nr_throttled")),
            // cgroup v1 has the first key, and v2 the second.
            ("cpu_cfs_throttled_seconds_total", stat("throttled_time") / 1e9 + stat("throttled_usec") / 1e6),
        ]);
    }
    for (name, value) in values {
        metrics.add(&format!("container_{name}"), &labels, value);
    }
    add_stalls(metrics, &labels, &container.stalls);

    for (device, values) in &container.disk_io {
        let labels = [&labels[..], &[("device", device)]].concat();
        for (counter, value) in DISK_COUNTERS.into_iter().zip(values) {
            metrics.add(&format!("container_fs_{counter}_total"), &labels, *value as f64);
        }
    }
}

fn add_stalls(metrics: &mut Exposition, labels: &[(&str, &str)], stalls: &Stalls) {
    for (resource, psi) in &stalls.0 {
        for (kind, stall) in [("stalled", psi.full), ("waiting", psi.some)] {
            let name = format!("container_pressure_{resource}_{kind}_seconds_total");
            metrics.add(&name, labels, stall.total_micros as f64 / 1e6);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::stats::{host::Interface, stalls::tests::of_io};

    #[test]
    fn a_limited_container_has_throttling_and_its_pod_network_counters() {
        let spec = json!({"containers": [{"name": "c", "image": "i", "resources": {"limits": {"cpu": "500m"}}}]});
        let pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "d"}, "spec": spec})).unwrap();
        let mut container =
            Container { cpu_stat: [("throttled_usec".into(), 1_500_000)].into(), ..Container::default() };
        (container.stats.id, container.stats.usage.container) = ("1f".into(), "c".into());
        let interfaces = vec![Interface { name: "eth0".into(), received: [9, 0, 0, 0], transmitted: [0, 0, 0, 4] }];
        let stats =
            PodStats { pod, cgroup: "/g".into(), containers: vec![container], interfaces, ..PodStats::default() };
        let text = render(&Snapshot { pods: vec![stats], ..Snapshot::default() }, 2, 1 << 30, Policy::default()).text();
        for line in [
            r#"container_cpu_cfs_throttled_seconds_total{container="c",id="/g/1f",image="i",name="1f",namespace="d",pod="p"} 1.5 0"#,
            r#"container_network_transmit_packets_dropped_total{id="/g",interface="eth0",namespace="d",pod="p"} 4 0"#,
            "machine_cpu_cores 2 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }

    #[test]
    fn pressure_metrics_exist_only_for_what_the_kernel_reports() {
        let text = render(&Snapshot { stalls: of_io(), ..Snapshot::default() }, 2, 1 << 30, Policy::default()).text();

        let labels = r#"{container="",id="/",image="",name="",namespace="",pod=""}"#;
        assert_eq!(
            text.lines().filter(|line| line.starts_with("container_pressure")).collect::<Vec<_>>(),
            [
                format!("container_pressure_io_stalled_seconds_total{labels} 0.5 0"),
                format!("container_pressure_io_waiting_seconds_total{labels} 2.5 0"),
            ]
        );
    }
}
