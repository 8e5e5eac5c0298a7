//! The differences that `docs/kubernetes-compatibility.md` explains.

use serde_json::Value;

use crate::{api::items, events::Event, node::SANDBOX, snapshot::Difference};

const NO_DATA: &str = "NoError [] [soa] []";
const NO_NAME: &str = "NXDomain [] [soa] []";
/// Where a snapshot has the `status.resources` of a pod that has ended.
pub(crate) const ENDED_RESOURCES: &str = "status.resources.ended";
/// Where it has a running pod's limits of the resources that one of its containers does not limit.
pub(crate) const PARTIAL_LIMITS: &str = "status.resources.partialLimits";

struct Known {
    /// How its row on the page begins.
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
];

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
        let page = include_str!("../../../docs/kubernetes-compatibility.md");
        for row in KNOWN.iter().map(|known| known.row).chain([NEW_SANDBOX]) {
            assert!(page.contains(&format!("| {row}")), "{row}");
        }
    }
}
