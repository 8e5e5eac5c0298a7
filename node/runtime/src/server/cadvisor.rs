//! `/metrics/cadvisor`: the metrics of cgroups, under cAdvisor's names and labels.
//!
//! Queries tell the levels apart by their empty labels. A sandbox has no `container`, a pod also no `image` and `name`, and the
//! machine and the parent of all pods have only an `id`.

use k8s_openapi::api::core::v1::NodeSystemInfo;
use nix::sys::stat::{major, minor};
use xebec_metrics::text;
use xebec_node_core::pod;

use super::{exposition::Exposition, metrics::start_seconds};
use crate::stats::{
    PodStats, Snapshot,
    cgroup::{CgroupStats, Cpu, Memory},
    host::{self, Interface},
    stalls::Stalls,
};

/// The order of an interface's counters.
const NETWORK_COUNTERS: [&str; 4] = ["bytes", "packets", "errors", "packets_dropped"];
/// The order of a block device's counters.
const DISK_COUNTERS: [&str; 4] = ["reads_bytes", "writes_bytes", "reads", "writes"];

/// The series of one cgroup.
struct Series<'a> {
    metrics: &'a mut Exposition,
    labels: Labels<'a>,
    /// Most series have no further label, and share this.
    rendered_labels: String,
    now_seconds: i64,
}

#[derive(Clone, Copy, Default)]
struct Labels<'a> {
    container: &'a str,
    id: &'a str,
    image: &'a str,
    name: &'a str,
    namespace: &'a str,
    pod: &'a str,
}

pub(super) fn render(snapshot: &Snapshot, cores: usize, info: &NodeSystemInfo) -> Exposition {
    let mut metrics = Exposition::at(snapshot.time);
    let ids = [("boot_id", &*info.boot_id), ("machine_id", &info.machine_id), ("system_uuid", &info.system_uuid)];
    metrics.add("machine_cpu_cores", &ids, cores as f64);
    metrics.add("machine_memory_bytes", &ids, snapshot.machine.memory.limit as f64);
    metrics.add("machine_swap_bytes", &ids, snapshot.machine.memory.swap_limit as f64);
    // A failed measurement fails the whole request.
    metrics.add("machine_scrape_error", &[], 0.0);
    metrics.add("container_scrape_error", &[], 0.0);

    let labels = Labels { id: "/", ..Labels::default() };
    let rendered_labels = labels.render(&[]);
    let mut series = Series { metrics: &mut metrics, labels, rendered_labels, now_seconds: snapshot.time.as_second() };
    series.add_cgroup(&snapshot.machine);
    series.add_network(&snapshot.interfaces);
    series.add_file_systems(snapshot);

    if let Some((path, cgroup)) = &snapshot.all_pods {
        series.set_labels(Labels { id: path, ..labels });
        series.add_cgroup(cgroup);
    }
    for stats in &snapshot.pods {
        series.add_pod(stats, &snapshot.sandbox_image);
    }
    metrics
}

impl Labels<'_> {
    fn render(self, further: &[(&str, &str)]) -> String {
        let Self { container, id, image, name, namespace, pod } = self;
        let own = [
            ("container", container),
            ("id", id),
            ("image", image),
            ("name", name),
            ("namespace", namespace),
            ("pod", pod),
        ];
        let mut labels = [&own, further].concat();
        labels.sort_unstable();
        text::label_set(&labels)
    }
}

impl<'a> Series<'a> {
    fn set_labels(&mut self, labels: Labels<'a>) {
        self.labels = labels;
        self.rendered_labels = labels.render(&[]);
    }

    fn add(&mut self, metric: &str, further: &[(&str, &str)], value: f64) {
        let labels = if further.is_empty() { &self.rendered_labels } else { &self.labels.render(further) };
        self.metrics.add_rendered(&["container_", metric].concat(), labels, value);
    }

    fn add_pod(&mut self, stats: &'a PodStats, sandbox_image: &'a str) {
        let pod = &*stats.pod;
        let of_pod =
            Labels { id: &stats.path, namespace: pod::namespace(pod), pod: pod::name(pod), ..Labels::default() };
        self.set_labels(of_pod);
        self.add_cgroup(&stats.cgroup);

        self.set_labels(Labels { id: &stats.sandbox.path, image: sandbox_image, name: &stats.sandbox.id, ..of_pod });
        self.add_network(&stats.interfaces);
        if let Some(cgroup) = &stats.sandbox.cgroup {
            self.add_cgroup(cgroup);
        }

        for each in &stats.containers {
            let container = each.stats.usage.container.as_str();
            let image = pod::container_status(pod, container).map(|status| status.image.as_str());
            let image = image.or_else(|| pod::container(pod, container)?.image.as_deref()).unwrap_or_default();
            self.set_labels(Labels { container, id: &each.path, image, name: &each.stats.id, ..of_pod });

            let created_seconds = start_seconds(pod, container).unwrap_or(each.cgroup.created_seconds);
            self.add_cgroup(&CgroupStats { created_seconds, ..each.cgroup.clone() });
            self.add("fs_usage_bytes", &[], each.stats.layer_bytes as f64);
        }
    }

    fn add_cgroup(&mut self, cgroup: &CgroupStats) {
        self.add("last_seen", &[], self.now_seconds as f64);
        self.add("start_time_seconds", &[], cgroup.created_seconds as f64);
        self.add("creation_time_seconds", &[], cgroup.created_seconds as f64);
        self.add("processes", &[], cgroup.processes as f64);
        self.add("threads", &[], cgroup.threads as f64);
        self.add("threads_max", &[], cgroup.threads_max as f64);

        self.add_cpu(&cgroup.cpu);
        self.add_memory(&cgroup.memory);
        self.add_stalls(&cgroup.stalls);
        for (number, values) in &cgroup.disk_io {
            let device = host::device_path(number);
            for (counter, value) in DISK_COUNTERS.into_iter().zip(values) {
                self.add(&format!("fs_{counter}_total"), &[("device", &device)], *value as f64);
            }
        }
    }

    fn add_cpu(&mut self, cpu: &Cpu) {
        self.add("cpu_usage_seconds_total", &[("cpu", "total")], cpu.nanoseconds as f64 / 1e9);
        self.add("cpu_user_seconds_total", &[], cpu.user_micros as f64 / 1e6);
        self.add("cpu_system_seconds_total", &[], cpu.system_micros as f64 / 1e6);
        self.add("spec_cpu_shares", &[], cpu.shares as f64);
        self.add("spec_cpu_period", &[], cpu.period_micros as f64);

        if cpu.quota_micros > 0 {
            self.add("spec_cpu_quota", &[], cpu.quota_micros as f64);
            self.add("cpu_cfs_periods_total", &[], cpu.periods as f64);
            self.add("cpu_cfs_burst_periods_total", &[], cpu.burst_periods as f64);
            self.add("cpu_cfs_burst_seconds_total", &[], cpu.burst_micros as f64 / 1e6);
            self.add("cpu_cfs_throttled_periods_total", &[], cpu.throttled_periods as f64);
            self.add("cpu_cfs_throttled_seconds_total", &[], cpu.throttled_micros as f64 / 1e6);
        }
    }

    fn add_memory(&mut self, memory: &Memory) {
        for (name, value) in [
            ("memory_usage_bytes", memory.usage),
            ("memory_working_set_bytes", memory.working_set),
            ("memory_max_usage_bytes", memory.peak),
            ("memory_rss", memory.rss),
            ("memory_cache", memory.cache),
            ("memory_mapped_file", memory.mapped_file),
            ("memory_total_active_file_bytes", memory.active_file),
            ("memory_total_inactive_file_bytes", memory.inactive_file),
            ("memory_kernel_usage", memory.kernel),
            ("memory_swap", memory.swap),
            ("memory_failcnt", memory.limit_hits),
            ("memory_events_max_total", memory.limit_hits),
            ("memory_events_high_total", memory.high_hits),
            ("memory_file_dirty_bytes", memory.dirty),
            ("memory_file_writeback_bytes", memory.writeback),
            ("memory_pgscan_total", memory.pages_scanned),
            ("memory_pgsteal_total", memory.pages_reclaimed),
            ("memory_workingset_refault_anon_total", memory.anon_refaults),
            ("memory_workingset_refault_file_total", memory.file_refaults),
            ("oom_events_total", memory.oom_kills),
            ("spec_memory_limit_bytes", memory.limit),
            ("spec_memory_reservation_limit_bytes", memory.reservation),
            ("spec_memory_swap_limit_bytes", memory.swap_limit),
        ] {
            self.add(name, &[], value as f64);
        }

        for (kind, count) in [("pgfault", memory.page_faults), ("pgmajfault", memory.major_page_faults)] {
            for scope in ["container", "hierarchy"] {
                self.add("memory_failures_total", &[("failure_type", kind), ("scope", scope)], count as f64);
            }
        }
    }

    fn add_network(&mut self, interfaces: &[Interface]) {
        for Interface { name, received, transmitted } in interfaces {
            for (direction, values) in [("receive", received), ("transmit", transmitted)] {
                for (counter, value) in NETWORK_COUNTERS.into_iter().zip(values) {
                    self.add(&format!("network_{direction}_{counter}_total"), &[("interface", name)], *value as f64);
                }
            }
        }
    }

    fn add_file_systems(&mut self, snapshot: &Snapshot) {
        let mut all = vec![snapshot.node_fs, snapshot.image_fs];
        all.retain(|each| each.capacity.bytes > 0);
        all.dedup_by_key(|each| each.id);

        for each in all {
            let device = host::device_path(&format!("{}:{}", major(each.id), minor(each.id)));
            for (name, value) in [
                ("fs_limit_bytes", each.capacity.bytes),
                ("fs_usage_bytes", each.used.bytes),
                ("fs_inodes_total", each.capacity.inodes),
                ("fs_inodes_free", each.available.inodes),
            ] {
                self.add(name, &[("device", &device)], value as f64);
            }
        }
    }

    fn add_stalls(&mut self, stalls: &Stalls) {
        for (resource, psi) in &stalls.0 {
            for (kind, stall) in [("stalled", psi.full), ("waiting", psi.some)] {
                let name = format!("pressure_{resource}_{kind}_seconds_total");
                self.add(&name, &[], stall.total_micros as f64 / 1e6);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::stats::{Container, Sandbox, stalls::tests::of_io};

    #[test]
    fn a_limited_container_has_throttling_and_its_pod_network_counters() {
        let spec = json!({"containers": [{"name": "c", "image": "i", "resources": {"limits": {"cpu": "500m"}}}]});
        let pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "d"}, "spec": spec})).unwrap();
        let mut container = Container { path: "/g/1f".into(), ..Container::default() };
        container.cgroup.cpu = Cpu { quota_micros: 50_000, throttled_micros: 1_500_000, ..Cpu::default() };
        (container.stats.id, container.stats.usage.container) = ("1f".into(), "c".into());
        let interfaces = vec![Interface { name: "eth0".into(), received: [9, 0, 0, 0], transmitted: [0, 0, 0, 4] }];
        let sandbox = Sandbox { id: "2e".into(), path: "/g/2e".into(), cgroup: None };
        let stats = PodStats {
            pod,
            path: "/g".into(),
            sandbox,
            containers: vec![container],
            interfaces,
            ..PodStats::default()
        };

        let text = render(
            &Snapshot { pods: vec![stats], sandbox_image: "pause".into(), ..Snapshot::default() },
            2,
            &Default::default(),
        )
        .text();

        for line in [
            r#"container_cpu_cfs_throttled_seconds_total{container="c",id="/g/1f",image="i",name="1f",namespace="d",pod="p"} 1.5 0"#,
            r#"container_network_transmit_packets_dropped_total{container="",id="/g/2e",image="pause",interface="eth0",name="2e",namespace="d",pod="p"} 4 0"#,
            r#"container_cpu_usage_seconds_total{container="",cpu="total",id="/g",image="",name="",namespace="d",pod="p"} 0 0"#,
            r#"machine_cpu_cores{boot_id="",machine_id="",system_uuid=""} 2 0"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }

    #[test]
    fn pressure_metrics_exist_only_for_what_the_kernel_reports() {
        let machine = CgroupStats { stalls: of_io(), ..CgroupStats::default() };
        let text = render(&Snapshot { machine, ..Snapshot::default() }, 2, &Default::default()).text();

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
