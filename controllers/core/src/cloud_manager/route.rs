//! The cloud's routes to the nodes' pods.

use std::{collections::BTreeSet, sync::Arc};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use xebec_api::typed::pod_cidr;

use super::node::provider_id;

/// A route in one of the cloud's route tables.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The ID of the table.
    pub table: String,
    /// A node's podCIDR.
    pub destination: IpNet,
    /// The last part of the node's provider ID; empty if the route leads nowhere.
    pub instance: String,
}

/// The cloud's route tables for the cluster.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    /// The IDs of the route tables.
    pub ids: Vec<String>,
    /// Their routes to instances, or to nowhere.
    pub routes: BTreeSet<Route>,
}

/// The routes that each table needs for a node.
pub fn needed_by(node: &Node, tables: &Tables, cluster: &[IpNet]) -> Vec<Route> {
    let instance = provider_id(node).rsplit('/').next().unwrap_or_default();
    let ranges = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten()).filter_map(|cidr| cidr.parse().ok());
    let ranges = ranges.filter(|range: &IpNet| !instance.is_empty() && cluster.iter().any(|all| all.contains(range)));
    let route =
        |table: &String, destination| Route { table: table.clone(), destination, instance: instance.to_owned() };
    ranges.flat_map(|destination| tables.ids.iter().map(move |table| route(table, destination))).collect()
}

/// The routes of all nodes, but for ranges that would take another node's traffic.
pub fn needed(nodes: &[Arc<Node>], tables: &Tables, cluster: &[IpNet]) -> BTreeSet<Route> {
    let routable = pod_cidr::routable(nodes.iter().map(AsRef::as_ref), cluster, &[]);
    routable.into_iter().flat_map(|(node, range)| needed_by(node, tables, &[range])).collect()
}

/// The routes into the pods' range that no node needs. Any other route is not ours to delete.
pub fn stale(nodes: &[Arc<Node>], tables: &Tables, cluster: &[IpNet]) -> Vec<Route> {
    let needed = needed(nodes, tables, cluster);
    let unneeded = tables.routes.difference(&needed);
    unneeded.filter(|route| cluster.iter().any(|all| all.contains(&route.destination))).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unneeded_routes_to_pods_are_stale() {
        let spec = serde_json::json!({"spec": {"providerID": "aws:///z/i-1", "podCIDRs": ["10.244.1.0/24"]}});
        let route = |to: &str, instance: &str| Route {
            table: "t".into(),
            destination: to.parse().unwrap(),
            instance: instance.into(),
        };
        let routes = [route("10.244.1.0/24", "i-1"), route("10.244.2.0/24", ""), route("0.0.0.0/0", "i-nat")];
        let tables = Tables { ids: vec!["t".into()], routes: routes.clone().into() };
        let nodes = [Arc::new(serde_json::from_value(spec).unwrap())];
        assert_eq!(stale(&nodes, &tables, &["10.244.0.0/16".parse().unwrap()]), routes[1..2]);
    }
}
