//! The differences that `docs/kubernetes-compatibility.md` and `docs/minor-differences.md` explain.

use serde_json::Value;

use crate::{api::items, events::Event, node::SANDBOX, snapshot::Difference, stock};

const NO_DATA: &str = "NoError [] [soa] []";
const NO_NAME: &str = "NXDomain [] [soa] []";
/// Where a snapshot has the `status.resources` of a pod that has ended.
pub(crate) const ENDED_RESOURCES: &str = "status.resources.ended";
/// Where it has a running pod's limits of the resources that one of its containers does not limit.
pub(crate) const PARTIAL_LIMITS: &str = "status.resources.partialLimits";

struct Known {
    /// How its row on one of those pages begins.
    row: &'static str,
    /// Of the path, our value and the stock one. An absent value is empty.
    matches: fn(&str, &str, &str) -> bool,
}

const KNOWN: &[Known] = &[
    Known {
        row: "A pod's DNS name resolves in any namespace",
        matches: |path, _, stock| path.contains(".absent.pod.") && stock == NO_NAME,
    },
    Known {
        row: "NXDOMAIN does not depend on the query's type",
        matches: |path, ours, stock| match (ours, stock) {
            (NO_NAME, NO_DATA) => path.ends_with(".TXT"),
            (NO_DATA, NO_NAME) => path.starts_with("dns[_tcp.") || path.starts_with("dns[dns-version."),
            _ => false,
        },
    },
    Known {
        row: "An ExternalName Service is one CNAME",
        matches: |path, ours, stock| {
            (path.contains(".alias-") && ours == NO_NAME) || (path.starts_with("dns[alias-") && stock == NO_DATA)
        },
    },
    Known {
        row: "An init container's `restartCount` counts its runs",
        matches: |path, ours, stock| {
            path.starts_with("status.initContainerStatuses") && path.ends_with(".restartCount") && stock < ours
        },
    },
    Known {
        row: "A restarted container keeps its `lastState`",
        matches: |path, _, stock| path.contains(".lastState.terminated.") && stock.is_empty(),
    },
    Known {
        row: "A pod that has ended keeps its `podIP`",
        matches: |path, _, stock| path.starts_with("status.podIP") && stock.is_empty(),
    },
    Known {
        row: "A running pod's `status.resources` has no limit that its cgroup lacks",
        matches: |path, ours, _| path.starts_with(PARTIAL_LIMITS) && ours.is_empty(),
    },
    Known {
        row: "A running pod's `status.resources` has its exact CPU request",
        matches: |path, ours, stock| {
            path == "status.resources.requests.cpu" && through_cpu_weight(ours).is_some_and(|read| read == stock)
        },
    },
    Known {
        row: "A pod that has ended has its totals in `status.resources`",
        matches: |path, _, _| path.starts_with(ENDED_RESOURCES),
    },
    Known {
        row: "The kubelet's port authorizes a request before it looks at its path",
        matches: |path, ours, stock| {
            path.starts_with("access./absent") && ["401", "403"].contains(&ours) && stock == "404"
        },
    },
    Known {
        row: "`/exec`, `/attach` and `/portForward` need the verb `create`",
        matches: |path, ours, _| path.starts_with("access./exec/") && ours == "403",
    },
    Known {
        row: "The kubelet's port lacks",
        matches: |path, ours, _| has_any(path, "access./debug/ access./flagz access./statusz") && ours == "404",
    },
    Known {
        row: "Of the agent's own metrics",
        matches: |path, ours, stock| match path.strip_prefix("metrics.") {
            Some(name) if stock.is_empty() => {
                has_any(name, "kubeproxy_ xebec_ certificate_manager_ _renew_errors _operations_errors_")
            }
            Some(name) if ours.is_empty() => !has_any(name, DASHBOARD_METRICS),
            Some(name) => has_any(name, "build_info storage_operation_ volume_manager_"),
            None => ours.is_empty() && has_any(path, "probes.prober_probe_duration_ probes.process_"),
        },
    },
    Known {
        row: "`/metrics/cadvisor` lacks",
        matches: |path, ours, _| {
            let is_of_other_file_system = path.contains("_fs_") && path.ends_with(",id]");
            path.starts_with("metrics/cadvisor.")
                && ours.is_empty()
                && (is_of_other_file_system || has_any(path, CADVISOR_ABSENT))
        },
    },
    Known {
        row: "On cgroup v1 the summary has no `psi`",
        matches: |path, ours, _| ours.is_empty() && has_any(path, ".psi. .io.time") && !stock::has_cgroup_v2(),
    },
    Known {
        row: "A Node has no `runningInUserNamespace`",
        matches: |path, ours, _| ours.is_empty() && path.ends_with(".runningInUserNamespace"),
    },
    Known {
        row: "A container has `container_fs_usage_bytes`",
        matches: |path, _, stock| path.contains("container_fs_usage_bytes[container=") && stock.is_empty(),
    },
    Known {
        row: "The summary's only system container is `pods`",
        matches: |path, ours, _| {
            ours.is_empty()
                && has_any(path, "Containers[kubelet] Containers[runtime] Containers[pods].cpu.usageNanoCores")
        },
    },
    Known {
        row: "A node's own flows to an external address without endpoints are rejected",
        matches: |path, ours, stock| {
            path.ends_with(".unserved]")
                && has_any(path, ".Node.ExternalIp[ .Node.LoadBalancer[")
                && (ours, stock) == ("refused", "dropped")
        },
    },
    Known {
        row: "A UDP flow to a node port ends with the last endpoint",
        matches: |path, ours, stock| {
            path.contains(".NodePort[") && path.ends_with("[UDP.unserved]") && (ours, stock) == ("refused", "stays")
        },
    },
    Known {
        row: "Node ports at 127.0.0.1 need the agent",
        matches: |path, ours, _| has_any(path, "Loopback[Stopped] open.Node.Loopback[Restarted]") && ours == "refused",
    },
];

/// What kube-prometheus reads of a kubelet's `/metrics`.
const DASHBOARD_METRICS: &str = "kubelet_node_name kubelet_running_ kubelet_runtime_operations_total \
    kubelet_runtime_operations_duration kubelet_pleg_relist_ kubelet_pod_start_duration kubelet_pod_worker_duration \
    kubelet_cgroup_manager_ kubelet_volume_stats_ kubelet_container_log_ kubernetes_build_info process_cpu_ process_resident_ \
    rest_client_requests_total rest_client_request_duration storage_operation_duration volume_manager_total_";
const CADVISOR_ABSENT: &str = "cadvisor_version_info _blkio_ _cpu_load_ _file_descriptors _sockets _tasks_state _ulimits_ \
    _health_state machine_cpu_books machine_cpu_drawers machine_cpu_physical_ machine_nvm_";

fn has_any(text: &str, parts: &str) -> bool {
    parts.split_whitespace().any(|part| text.contains(part))
}

/// A request such as `100m`, as a kubelet reads it back from the `cpu.weight` of cgroup v2. It shows none for the least weight.
fn through_cpu_weight(request: &str) -> Option<String> {
    let milli: u64 = request.strip_suffix('m')?.parse().ok()?;
    let steps = (milli * 1024 / 1000).saturating_sub(2) * 9999 / 262_142;
    let shares = steps * 262_142 / 9999 + 2;
    Some(if steps == 0 { String::new() } else { format!("{}m", (shares * 1000).div_ceil(1024)) })
}

const NEW_SANDBOX: &str = "A new sandbox follows each container's restart policy";

/// The row that explains why the two pods' lives may part at `event`. If they do, they are not compared further.
pub(crate) fn explain_event(event: &Event, pod: &Value) -> Option<&'static str> {
    let spec = &pod["spec"];
    let kills_sandbox = matches!(event, Event::Signal { container, .. } if container == SANDBOX);
    let has_own_policy = items(&spec["containers"]).iter().any(|container| container["restartPolicy"].is_string());
    let may_succeed = spec["restartPolicy"] == "OnFailure" && spec["initContainers"].is_array();
    (kills_sandbox && (has_own_policy || may_succeed)).then_some(NEW_SANDBOX)
}

pub(crate) fn explain(difference: &Difference) -> Option<&'static str> {
    let [ours, stock] = [&difference.ours, &difference.stock].map(|value| value.as_deref().unwrap_or_default());
    KNOWN.iter().find(|known| (known.matches)(&difference.path, ours, stock)).map(|known| known.row)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cpu_weight_holds_a_request_only_roughly() {
        assert_eq!(through_cpu_weight("100m").unwrap(), "79m");
        assert_eq!(through_cpu_weight("5m").unwrap(), "");
        assert_eq!(through_cpu_weight(""), None);
    }

    #[test]
    fn the_compatibility_page_has_each_known_difference() {
        let important = include_str!("../../../docs/kubernetes-compatibility.md");
        let minor = include_str!("../../../docs/minor-differences.md");
        for row in KNOWN.iter().map(|known| known.row).chain([NEW_SANDBOX]) {
            assert!([important, minor].iter().any(|page| page.contains(&format!("| {row}"))), "{row}");
        }
    }
}
