//! The cgroup settings of containers and sandboxes.

use k8s_openapi::api::core::v1::{Container, Pod};
use xebec_node_core::{
    cgroup::Limits,
    huge_pages, pod,
    resources::{Amounts, Cgroup},
    swap,
};
use xebec_proto::cri;

use crate::kubelet::{Kubelet, Settings};

/// What a container may use.
pub(in crate::kubelet) fn limits(kubelet: &Kubelet, pod: &Pod, spec: &Container) -> cri::LinuxContainerResources {
    let settings = &kubelet.settings;
    let memory_bytes = settings.memory_bytes;
    let mut limits = of_cgroup(settings, settings.cgroup_policy.container(pod, spec, memory_bytes));

    limits.cpuset_cpus = kubelet.cpus(pod, &spec.name).unwrap_or_default().to_string();
    // Its CPUs limit it already, and a quota would throttle it now and then.
    if settings.allocations.read().exclusive_cpus(pod::uid(pod), &spec.name).is_some() {
        limits.cpu_quota = -1;
    }

    if let Some(block) = settings.allocations.read().memory_block(pod::uid(pod), &spec.name) {
        limits.cpuset_mems = block.nodes.to_string();
    }
    let controls = settings.cgroup_policy.memory_qos.of_container(pod, spec, kubelet.allocatable()["memory"]);
    limits.unified.extend(controls.files().into_iter().map(|(file, value)| (file.to_owned(), value)));

    for size in &settings.huge_page_sizes {
        let limit = huge_pages::container_limit(pod, spec, *size).unsigned_abs();
        limits.hugepage_limits.push(cri::HugepageLimit { page_size: size.cgroup_name(), limit });
    }

    match settings.swap_bytes {
        Some(swap_bytes) if settings.is_cgroup_v2 => {
            limits
                .unified
                .insert("memory.swap.max".into(), swap::limit_bytes(pod, spec, swap_bytes, memory_bytes).to_string());
        }
        // Cgroup v1 limits memory and swap together.
        Some(_) => limits.memory_swap_limit_in_bytes = limits.memory_limit_in_bytes,
        None => {}
    }
    limits
}

pub(super) fn of_amounts(settings: &Settings, requests: &Amounts, limits: &Amounts) -> cri::LinuxContainerResources {
    let quota = |milli: i64| settings.cgroup_policy.cpu_period.quota_micros(milli);
    let cgroup = Cgroup {
        cpu_shares: Limits::weighted(requests.get("cpu").or(limits.get("cpu")).copied().unwrap_or(0)).cpu_shares,
        cpu_quota_micros: limits.get("cpu").copied().filter(|milli| *milli > 0).map_or(0, quota),
        memory_limit_bytes: limits.get("memory").copied().unwrap_or(0),
        oom_score_adj: 0,
    };
    of_cgroup(settings, cgroup)
}

fn of_cgroup(settings: &Settings, cgroup: Cgroup) -> cri::LinuxContainerResources {
    let kills_group = settings.is_cgroup_v2 && !settings.single_process_oom_kill;
    cri::LinuxContainerResources {
        cpu_period: settings.cgroup_policy.cpu_period.micros(),
        cpu_quota: cgroup.cpu_quota_micros,
        cpu_shares: cgroup.cpu_shares,
        memory_limit_in_bytes: cgroup.memory_limit_bytes,
        oom_score_adj: cgroup.oom_score_adj,
        unified: kills_group.then(|| ("memory.oom.group".into(), "1".into())).into_iter().collect(),
        ..Default::default()
    }
}
