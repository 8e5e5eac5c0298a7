//! Which of the nodes' pod ranges may be used. A node may choose its own when it registers, so a `podCIDR` proves nothing.

use std::collections::BTreeSet;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

/// Bits by which the sizes of nodes' ranges may differ, as they do after a change of `--node-cidr-mask-size`.
const SIZE_TOLERANCE_BITS: u8 = 2;

/// The ranges that a node names, the primary one first.
pub fn claimed(node: &Node) -> Vec<IpNet> {
    let spec = node.spec.as_ref();
    let listed = spec.and_then(|spec| spec.pod_cidrs.as_deref()).filter(|all| !all.is_empty());
    let ranges = listed.or(spec.map(|spec| spec.pod_cidr.as_slice())).unwrap_or_default();
    ranges.iter().filter_map(|range| Some(range.parse::<IpNet>().ok()?.trunc())).collect()
}

/// Whether a range is too large to be a node's, where those have this prefix length.
pub fn is_oversized(range: IpNet, prefix_len: u8) -> bool {
    range.prefix_len() + SIZE_TOLERANCE_BITS < prefix_len
}

/// The ranges that lie within `cluster`, have a node's size, and overlap neither `own` nor an older node's. `own` are the
/// caller's ranges, which give the size; without one of the family, the oldest node's does.
pub fn routable<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
    cluster: &[IpNet],
    own: &[IpNet],
) -> Vec<(&'a Node, IpNet)> {
    let mut claims: Vec<_> =
        nodes.into_iter().flat_map(|node| claimed(node).into_iter().map(move |range| (node, range))).collect();
    claims.retain(|(_, range)| range.prefix_len() > 0 && cluster.iter().any(|all| all.contains(range)));
    claims.sort_by_key(|(node, _)| (&node.metadata.creation_timestamp, &node.metadata.name));

    let usual = [false, true].map(|is_ipv6| {
        let mut ranges = own.iter().chain(claims.iter().map(|(_, range)| range));
        ranges.find(|range| range.addr().is_ipv6() == is_ipv6).map_or(0, IpNet::prefix_len)
    });
    let deviation = |range: &IpNet| range.prefix_len().abs_diff(usual[usize::from(range.addr().is_ipv6())]);
    // Ages have whole seconds. Within one, the usual size goes first.
    claims.sort_by_key(|(node, range)| (&node.metadata.creation_timestamp, deviation(range)));

    let mut taken: BTreeSet<IpNet> = own.iter().copied().collect();
    claims.retain(|(_, range)| {
        deviation(range) <= SIZE_TOLERANCE_BITS && !overlaps(&taken, *range) && taken.insert(*range)
    });
    claims
}

/// Whether `range` overlaps one of these disjoint ranges.
fn overlaps(taken: &BTreeSet<IpNet>, range: IpNet) -> bool {
    taken.range(..range).next_back().is_some_and(|before| before.contains(&range))
        || taken.range(range..).next().is_some_and(|after| range.contains(after))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(year: u32, range: &str) -> Node {
        let metadata = serde_json::json!({"creationTimestamp": format!("{year}-01-01T00:00:00Z")});
        serde_json::from_value(serde_json::json!({"metadata": metadata, "spec": {"podCIDR": range}})).unwrap()
    }

    #[test]
    fn a_new_node_takes_nothing_that_is_not_a_free_node_range() {
        let older = node(2020, "10.244.2.0/24");
        for (range, is_routed) in [
            ("10.244.3.0/24", true),
            ("10.244.4.0/23", true),
            ("0.0.0.0/0", false),
            ("192.0.2.0/24", false),
            ("fd00::/64", false),
            ("10.244.128.0/17", false),
            ("10.244.9.9/32", false),
            ("10.244.1.0/24", false),
            ("10.244.2.0/24", false),
            ("10.244.2.128/25", false),
            ("10.244.2.0/23", false),
        ] {
            let newer = node(2021, range);
            let routed =
                routable([&newer, &older], &["10.244.0.0/16".parse().unwrap()], &["10.244.1.0/24".parse().unwrap()]);
            assert_eq!((routed[0].0, routed.len() == 2), (&older, is_routed), "{range}");
        }
    }
}
