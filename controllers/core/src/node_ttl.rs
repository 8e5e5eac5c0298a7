//! The annotation that tells a kubelet how long it may cache Secrets and ConfigMaps (upstream `pkg/controller/ttl`).
//!
//! The TTL grows with the number of nodes. The size ranges overlap, and a node keeps any value that is valid for the
//! present size, so that a cluster near a boundary does not rewrite every Node each time one joins or leaves.

use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use crate::{Action, meta};

const ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";
/// Cluster sizes and their TTLs in seconds. The ranges overlap, so that a size at a boundary does not cause flapping.
const TTLS: [(RangeInclusive<usize>, &str); 5] =
    [(0..=100, "0"), (90..=500, "15"), (450..=1000, "30"), (900..=2000, "60"), (1800..=usize::MAX, "300")];

/// Whether a cluster that goes from `before` to `after` nodes leaves a range, so that all nodes have to be checked.
#[must_use]
pub fn crosses_boundary(before: usize, after: usize) -> bool {
    TTLS.iter().any(|(sizes, _)| sizes.contains(&before) && !sizes.contains(&after))
}

/// Sets the annotation, unless its value is still valid in a cluster of this many `nodes`.
#[must_use]
pub fn reconcile(node: &Node, nodes: usize) -> Option<Action> {
    let mut valid = TTLS.iter().filter(|(sizes, _)| sizes.contains(&nodes)).map(|(_, seconds)| *seconds);
    if valid.clone().any(|seconds| meta::annotation(node, ANNOTATION) == Some(seconds)) {
        return None;
    }
    Some(Action::patch(node, json!({ "metadata": { "annotations": { ANNOTATION: valid.next()? } } })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{parse, written};

    #[test]
    fn the_ttl_follows_the_cluster_size_with_hysteresis() {
        let next = |present: &str, nodes| {
            let action = reconcile(&parse(json!({ "metadata": { "annotations": { ANNOTATION: present } } })), nodes)?;
            written(&[action])["metadata"]["annotations"][ANNOTATION].as_str().map(str::to_owned)
        };
        assert_eq!(
            [next("", 3), next("0", 101), next("15", 89), next("", 5000)].map(Option::unwrap),
            ["0", "15", "0", "300"]
        );
        assert_eq!([next("0", 100), next("15", 90)], [None, None]);
        assert!(crosses_boundary(100, 101) && crosses_boundary(90, 89) && !crosses_boundary(101, 100));
    }
}
