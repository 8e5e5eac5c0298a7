//! LoadBalancer Services on the nodes' own addresses (ADR 105).
//!
//! The status lists the addresses with the ports that were granted, and the service proxy serves only those. So an edit of the
//! spec takes no port by itself, and a Service keeps its ports against any other.
//!
//! All Services are reconciled together, since they share the nodes' ports. Granted ports are collected first. Then
//! each Service, those with addresses before the others and the oldest first, claims all of its ports or none. It is
//! `Assigned`, or has no address because of `PortReserved`, `PortInUse` or `NoNode`.
//!
//! - Reserved ports are never granted, since a Service's rule takes precedence over the host's own sockets.
//! - The condition's message records the addresses written here. Any others are another controller's, and stay.
//! - If no node is ready, all count as ready: the masters are more likely cut off than all nodes down.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{LoadBalancerIngress, Node, PortStatus, Service},
        discovery::v1::EndpointSlice,
    },
    apimachinery::pkg::apis::meta::v1::Condition,
};

use crate::{
    Action,
    cloud_manager::service::{ingress, is_target, wants_load_balancer},
    meta,
    node::is_ready,
};

/// The condition whose message lists the addresses that this controller wrote, or says why there are none.
const CONDITION: &str = "xebec.io/NodeAddresses";
/// Each address is a rule on every node, for each port. A Gateway's status holds no more than these.
const ADDRESSES_MAX: usize = 16;
const ACTIONS_MAX: usize = 500;
/// A Service's rule comes before a host's own sockets. These are SSH, the cluster's own ports and the default node ports.
const RESERVED_PORTS: [RangeInclusive<i32>; 7] =
    [22..=22, 2379..=2381, 6443..=6444, 8472..=8472, 9345..=9345, 10248..=10259, 30000..=32767];

/// What the controller reads of a Node. Heartbeats do not change it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    name: String,
    is_ready: bool,
    addresses: Vec<IpAddr>,
}

impl Target {
    /// `None` for a node that is excluded from load balancers.
    pub fn of(node: &Node) -> Option<Self> {
        if !is_target(node) {
            return None;
        }

        // Both types: behind NAT, packets for the external address arrive with the internal one.
        let listed = node.status.as_ref()?.addresses.as_ref()?;
        let of_type = |type_| listed.iter().filter(move |address| address.type_ == type_);
        let addresses = of_type("ExternalIP").chain(of_type("InternalIP"));
        let addresses = addresses.filter_map(|address| address.address.parse().ok()).collect();
        Some(Self { name: meta::name(node).to_owned(), is_ready: is_ready(node), addresses })
    }
}

/// Why a Service gets no address.
struct Pending {
    reason: &'static str,
    message: String,
}

/// Whether a change of this Service can call for a reconcile.
pub fn is_relevant(service: &Service) -> bool {
    wants_load_balancer(service) || condition(service).is_some()
}

/// Reconciles all Services together, since they share the nodes' ports.
pub fn reconcile(
    services: &[Arc<Service>],
    nodes: &[Arc<Node>],
    slices_of: impl Fn(&Service) -> Vec<Arc<EndpointSlice>>,
    now: Timestamp,
) -> Vec<Action> {
    let mut targets: Vec<_> = nodes.iter().filter_map(|node| Target::of(node)).collect();
    targets.sort();
    // If no node is ready, the masters are more likely cut off than all nodes dead.
    if targets.iter().any(|target| target.is_ready) {
        targets.retain(|target| target.is_ready);
    }

    // A Service that is being served keeps its ports against one that is not.
    let mut services: Vec<&Service> = services.iter().map(AsRef::as_ref).filter(|each| is_relevant(each)).collect();
    services.sort_by_key(|each| (ingress(each).is_empty(), meta::created(*each), meta::uid(*each)));

    let mut owners = BTreeMap::new();
    for &service in services.iter().rev().filter(|each| wants_load_balancer(each) && foreign_ingress(each).is_empty()) {
        owners.extend(ports(service).filter(|port| is_granted(service, *port)).map(|port| (port, service)));
    }

    let mut actions = Vec::new();
    for service in services {
        if actions.len() >= ACTIONS_MAX {
            actions.push(Action::Wake { after: Duration::ZERO });
            break;
        }

        if wants_load_balancer(service) && foreign_ingress(service).is_empty() {
            let found = claim_ports(service, &mut owners).and_then(|()| addresses(service, &targets, &slices_of));
            actions.extend(publish(service, found, now));
        } else if condition(service).is_some() {
            actions.push(withdraw(service));
        }
    }
    actions
}

/// Removes the condition, and the addresses unless they are another controller's.
fn withdraw(service: &Service) -> Action {
    let mut updated = with_condition(service, None);
    if foreign_ingress(service).is_empty() {
        updated.status.get_or_insert_default().load_balancer.get_or_insert_default().ingress = None;
    }
    Action::update_status(&updated)
}

/// The numbers and protocols that the spec asks for.
fn ports(service: &Service) -> impl Iterator<Item = (i32, &str)> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| (port.port, port.protocol.as_deref().unwrap_or("TCP")))
}

fn is_granted(service: &Service, port: (i32, &str)) -> bool {
    let granted = ingress(service).first().and_then(|entry| entry.ports.as_ref());
    granted.into_iter().flatten().any(|granted| (granted.port, granted.protocol.as_str()) == port)
}

fn condition(service: &Service) -> Option<&Condition> {
    service.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == CONDITION)
}

fn describe(ingress: &[LoadBalancerIngress]) -> String {
    ingress.iter().filter_map(|entry| entry.ip.as_deref()).collect::<Vec<_>>().join(",")
}

/// The Service's addresses, if another controller, such as MetalLB, has written them.
pub fn foreign_ingress(service: &Service) -> &[LoadBalancerIngress] {
    let listed = ingress(service);
    if condition(service).is_some_and(|own| own.message == describe(listed)) { &[] } else { listed }
}

fn claim_ports<'a>(service: &'a Service, owners: &mut BTreeMap<(i32, &'a str), &'a Service>) -> Result<(), Pending> {
    let ports: Vec<_> = ports(service).collect();

    for port @ (number, protocol) in &ports {
        if RESERVED_PORTS.iter().any(|range| range.contains(number)) {
            return Err(Pending { reason: "PortReserved", message: format!("port {number} is reserved on the nodes") });
        }
        if let Some(&owner) = owners.get(port).filter(|owner| !std::ptr::eq(**owner, service)) {
            let owner = format!("{}/{}", meta::namespace(owner), meta::name(owner));
            let message = format!("port {number}/{protocol} of the nodes is in use by Service {owner}");
            return Err(Pending { reason: "PortInUse", message });
        }
    }

    owners.extend(ports.into_iter().map(|port| (port, service)));
    Ok(())
}

fn addresses(
    service: &Service,
    targets: &[Target],
    slices_of: impl Fn(&Service) -> Vec<Arc<EndpointSlice>>,
) -> Result<Vec<IpAddr>, Pending> {
    let spec = service.spec.clone().unwrap_or_default();
    let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
    let hosting = if is_local { nodes_with_serving_endpoints(&slices_of(service)) } else { BTreeSet::new() };

    let fits = |address: &IpAddr| {
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        spec.ip_families.as_ref().is_none_or(|families| families.iter().any(|each| each == family))
            && spec.load_balancer_ip.as_ref().is_none_or(|asked| asked.is_empty() || asked.parse() == Ok(*address))
    };
    let mut seen = BTreeSet::new();
    let eligible = targets.iter().filter(|target| !is_local || hosting.contains(&target.name));
    let addresses = eligible.flat_map(|target| target.addresses.iter().copied());
    let found: Vec<_> =
        addresses.filter(|address| fits(address) && seen.insert(*address)).take(ADDRESSES_MAX).collect();

    if found.is_empty() {
        let message = "no node fits the Service's ipFamilies, loadBalancerIP and externalTrafficPolicy";
        return Err(Pending { reason: "NoNode", message: message.into() });
    }
    Ok(found)
}

/// A terminating pod counts while it serves: its node's address is in clients' DNS caches, and a preStop pause is for them.
fn nodes_with_serving_endpoints(slices: &[Arc<EndpointSlice>]) -> BTreeSet<String> {
    let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
    let serving = endpoints.filter(|endpoint| {
        endpoint.conditions.as_ref().is_none_or(|all| all.ready != Some(false) || all.serving == Some(true))
    });
    serving.filter_map(|endpoint| endpoint.node_name.clone()).collect()
}

fn publish(service: &Service, found: Result<Vec<IpAddr>, Pending>, now: Timestamp) -> Vec<Action> {
    let granted = ports(service).map(|(port, protocol)| PortStatus { port, protocol: protocol.into(), error: None });
    let granted: Vec<_> = granted.collect();
    let entry = |address: &IpAddr| LoadBalancerIngress {
        ip: Some(address.to_string()),
        ip_mode: Some("VIP".into()),
        ports: Some(granted.clone()).filter(|granted| !granted.is_empty()),
        ..LoadBalancerIngress::default()
    };
    let entries: Vec<_> = found.iter().flatten().map(entry).collect();
    let (status, reason, message) = match &found {
        Ok(_) => ("True", "Assigned", describe(&entries)),
        Err(pending) => ("False", pending.reason, pending.message.clone()),
    };

    let old = condition(service);
    if ingress(service) == entries && old.is_some_and(|old| old.message == message) {
        return Vec::new();
    }

    let last_transition_time = match old {
        Some(old) if old.status == status => old.last_transition_time.clone(),
        _ => meta::wire_time(now),
    };
    let new = Condition {
        type_: CONDITION.into(),
        status: status.into(),
        reason: reason.into(),
        message,
        last_transition_time,
        observed_generation: None,
    };
    let mut updated = with_condition(service, Some(new));
    updated.status.get_or_insert_default().load_balancer.get_or_insert_default().ingress = Some(entries);

    let mut actions = vec![Action::update_status(&updated)];
    if let Err(pending) = found {
        actions.push(Action::warning(service, "SyncLoadBalancerFailed", pending.message));
    }
    actions
}

fn with_condition(service: &Service, new: Option<Condition>) -> Service {
    let mut updated = service.clone();
    let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != CONDITION);
    conditions.extend(new);
    updated
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn service(name: &str, port: i32) -> Value {
        json!({
            "metadata": {"namespace": "ns", "name": name, "uid": name},
            "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": [{"port": port}]},
        })
    }

    /// The Services that are written, with nodes n1, n2 and so on, of which n2 has an endpoint.
    fn written(services: &[Value], readiness: &[&str]) -> Vec<Value> {
        let node = |(ready, number): (&&str, u8)| {
            let addresses = [format!("192.0.2.{number}"), format!("fd00::{number}")];
            let addresses = addresses.map(|address| json!({"type": "InternalIP", "address": address}));
            let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]});
            from_value(json!({"metadata": {"name": format!("n{number}")}, "status": status})).unwrap()
        };
        let nodes: Vec<_> = readiness.iter().zip(1..).map(node).collect();
        let services: Vec<_> = from_value(json!(services)).unwrap();
        let slices = |_: &Service| from_value(json!([{"endpoints": [{"nodeName": "n2"}]}])).unwrap();

        let body = |action| if let Action::Update { body, .. } = action { Some(body) } else { None };
        reconcile(&services, &nodes, slices, Timestamp::UNIX_EPOCH).into_iter().filter_map(body).collect()
    }

    fn message(services: &[Value], readiness: &[&str]) -> Value {
        written(services, readiness)[0]["status"]["conditions"][0]["message"].clone()
    }

    #[test]
    fn addresses_follow_the_ready_nodes_and_stay_if_none_is() {
        let served = written(&[service("a", 80)], &["True", "True"]);
        let second = json!({"ip": "192.0.2.2", "ipMode": "VIP", "ports": [{"port": 80, "protocol": "TCP"}]});
        assert_eq!(served[0]["status"]["loadBalancer"]["ingress"][1], second);

        assert!(written(&served, &["Unknown", "Unknown"]).is_empty());
        assert_eq!(message(&served, &["True", "Unknown", "True"]), "192.0.2.1,192.0.2.3");
        assert_eq!(message(&served, &["True"; 99]).to_string().split(',').count(), ADDRESSES_MAX);
    }

    #[test]
    fn the_spec_narrows_the_addresses() {
        for (field, value, expected) in [
            ("externalTrafficPolicy", json!("Local"), "192.0.2.2"),
            ("loadBalancerIP", json!("192.0.2.1"), "192.0.2.1"),
            ("ipFamilies", json!(["IPv6"]), "fd00::1,fd00::2"),
        ] {
            let mut service = service("a", 80);
            service["spec"][field] = value;
            assert_eq!(message(&[service], &["True", "True"]), expected);
        }
    }

    #[test]
    fn a_port_stays_with_its_service_or_with_the_host() {
        let served = written(&[service("b", 80)], &["True"]).remove(0);
        assert_eq!(
            message(&[service("a", 80), served], &["True"]),
            "port 80/TCP of the nodes is in use by Service ns/b"
        );
        assert_eq!(message(&[service("a", 22)], &["True"]), "port 22 is reserved on the nodes");
    }

    #[test]
    fn an_older_service_that_is_edited_takes_no_port_from_its_holder() {
        let mut served = written(&[service("a", 8080), service("b", 443)], &["True"]);
        served[0]["spec"]["ports"][0]["port"] = 443.into();

        assert_eq!(message(&served, &["True"]), "port 443/TCP of the nodes is in use by Service ns/b");
        assert_eq!(written(&served, &["True"]).len(), 1);
    }

    #[test]
    fn a_deleted_service_loses_its_addresses() {
        let mut served = written(&[service("a", 80)], &["True"]);
        served[0]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();

        assert_eq!(written(&served, &["True"])[0]["status"], json!({"conditions": [], "loadBalancer": {}}));
    }

    #[test]
    fn another_controllers_address_is_left_alone() {
        let mut services = written(&[service("a", 80)], &["True", "True"]);
        assert_eq!(foreign_ingress(&from_value(services[0].clone()).unwrap()), []);

        let foreign = json!({"ingress": [{"ip": "192.0.2.1"}]});
        services[0]["status"]["loadBalancer"] = foreign.clone();

        let released = written(&services, &["True", "True"]);
        assert_eq!(released[0]["status"], json!({"conditions": [], "loadBalancer": foreign}));
        assert!(written(&released, &["True", "True"]).is_empty());
    }

    #[test]
    fn a_node_keeps_its_address_while_its_terminating_pod_serves() {
        let endpoint = |node, serving| json!({"nodeName": node, "conditions": {"ready": false, "serving": serving}});
        let slice = from_value(json!({"endpoints": [endpoint("n1", true), endpoint("n2", false)]})).unwrap();
        assert_eq!(nodes_with_serving_endpoints(&[Arc::new(slice)]), ["n1".to_owned()].into());
    }
}
