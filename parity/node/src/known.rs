//! The differences that `docs/kubernetes-compatibility.md` explains.

use serde_json::Value;

use crate::{api::items, events::Event, node::SANDBOX, snapshot::Difference};

const NO_DATA: &str = "NoError [] [soa] []";
const NO_NAME: &str = "NXDomain [] [soa] []";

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
];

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
    fn the_compatibility_page_has_each_known_difference() {
        let page = include_str!("../../../docs/kubernetes-compatibility.md");
        for row in KNOWN.iter().map(|known| known.row).chain([NEW_SANDBOX]) {
            assert!(page.contains(&format!("| {row}")), "{row}");
        }
    }
}
