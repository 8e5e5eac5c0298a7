//! The seeded part of a scenario: a Service, its endpoints' states, the ways to it, and its changes.

use serde_json::{Value, json};
use xebec_store_rng::SeededRng;

use super::side::{ENDPOINTS, Side};
use crate::{
    api,
    sockets::{OUTSIDE, PORT},
};

pub(super) const SERVICE_PORT: u16 = 80;
const ROUTES: usize = 3;
const STATES: [State; 6] =
    [State::Absent, State::Starting, State::Ready, State::Ready, State::Draining, State::Stopping];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum State {
    Absent,
    Starting,
    Ready,
    /// Terminating, and still serving.
    Draining,
    Stopping,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Client {
    Pod,
    /// One of the Service's own endpoints.
    Endpoint,
    Node,
    Outside,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Frontend {
    ClusterIp,
    NodePort,
    Loopback,
    ExternalIp,
    LoadBalancer,
}

pub(super) type Route = (Client, Frontend);

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) is_udp: bool,
    pub(super) has_affinity: bool,
    pub(super) routes: Vec<Route>,
    is_internal_local: bool,
    is_external_local: bool,
    has_external_ip: bool,
    prefers_same_node: bool,
    source_range: Option<String>,
    states: [State; ENDPOINTS.len()],
}

impl Plan {
    pub(super) fn new(seed: u64, rng: &mut SeededRng) -> Self {
        let is_udp = rng.percent(60);
        let mut routes = Vec::new();
        for client in [Client::Pod, Client::Endpoint, Client::Node, Client::Outside, Client::Outside] {
            routes.extend([Frontend::NodePort, Frontend::ExternalIp, Frontend::LoadBalancer].map(|to| (client, to)));
            routes.extend((client != Client::Outside).then_some((client, Frontend::ClusterIp)));
        }
        routes.extend((!is_udp).then_some((Client::Node, Frontend::Loopback)));
        rng.shuffle(&mut routes);
        routes.truncate(ROUTES);

        Self {
            seed,
            is_udp,
            routes,
            has_affinity: rng.percent(15),
            is_internal_local: rng.percent(35),
            is_external_local: rng.percent(50),
            has_external_ip: rng.percent(85),
            prefers_same_node: rng.percent(15),
            source_range: rng
                .pick(&[None, None, None, Some(format!("{OUTSIDE}/32")), Some("10.244.0.0/16".into())])
                .clone(),
            states: ENDPOINTS.map(|_| *rng.pick(&STATES)),
        }
    }

    /// Changes either the Service or its endpoints: a proxy may see two objects change in either order.
    pub(super) fn change(&mut self, rng: &mut SeededRng) {
        match rng.below(10) {
            0 => self.is_internal_local ^= true,
            1 => self.is_external_local ^= true,
            2 | 3 if !self.has_external_ip => self.has_external_ip = true,
            _ => {
                for state in &mut self.states {
                    if rng.percent(60) {
                        *state = *rng.pick(&STATES);
                    }
                }
            }
        }
    }

    pub(super) fn uses(&self, frontend: Frontend) -> bool {
        self.routes.iter().any(|(_, used)| *used == frontend)
    }

    pub(super) fn is_served(&self) -> bool {
        self.states.iter().any(|state| matches!(state, State::Ready | State::Draining))
    }

    pub(super) fn protocol(&self) -> &'static str {
        if self.is_udp { "UDP" } else { "TCP" }
    }

    pub(super) fn name(&self, side: &Side) -> String {
        format!("flow-{}-{}", self.seed, side.node_names[0])
    }

    /// The simplest type that has the routes' frontends.
    pub(super) fn service(&self, side: &Side) -> Value {
        let policy = |is_local| if is_local { "Local" } else { "Cluster" };
        let mut spec = json!({
            "ports": [{"port": SERVICE_PORT, "protocol": self.protocol()}],
            "internalTrafficPolicy": policy(self.is_internal_local),
            "sessionAffinity": if self.has_affinity { "ClientIP" } else { "None" },
        });

        if self.uses(Frontend::LoadBalancer) {
            spec["type"] = "LoadBalancer".into();
            // So that no controller writes the status.
            spec["loadBalancerClass"] = "example.com/parity".into();
            spec["loadBalancerSourceRanges"] = json!(self.source_range.as_slice());
        } else if self.uses(Frontend::NodePort) || self.uses(Frontend::Loopback) {
            spec["type"] = "NodePort".into();
        }
        if self.has_external_ip {
            spec["externalIPs"] = json!([side.external_ip(self.seed)]);
        }
        if self.has_external_ip || spec["type"].is_string() {
            spec["externalTrafficPolicy"] = policy(self.is_external_local).into();
        }
        api::object("v1", "Service", &self.name(side), json!({"spec": spec}))
    }

    pub(super) fn slice(&self, side: &Side) -> Value {
        let mut endpoints = Vec::new();
        for (index, state) in self.states.iter().enumerate().filter(|(_, state)| **state != State::Absent) {
            let node = side.node_of(index);
            let conditions = json!({
                "ready": *state == State::Ready,
                "serving": matches!(state, State::Ready | State::Draining),
                "terminating": matches!(state, State::Draining | State::Stopping),
            });
            let mut endpoint =
                json!({"addresses": [side.endpoints[index].address], "nodeName": node, "conditions": conditions});
            if self.prefers_same_node {
                endpoint["hints"] = json!({"forNodes": [{"name": node}]});
            }
            endpoints.push(endpoint);
        }
        slice(&self.name(side), self.protocol(), &endpoints)
    }
}

pub(super) fn slice(service: &str, protocol: &str, endpoints: &[Value]) -> Value {
    let fields = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "ports": [{"port": PORT, "protocol": protocol}],
        "endpoints": endpoints,
    });
    api::object("discovery.k8s.io/v1", "EndpointSlice", service, fields)
}
