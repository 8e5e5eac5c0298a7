//! `healthCheckNodePort`: what a load balancer is told about a Service's endpoints on this node.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use serde_json::json;

use super::endpoints::{by_service, is_unproxied, key_of};

/// The response on one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    namespace: String,
    name: String,
    local_endpoints: usize,
}

impl HealthCheck {
    /// The node's weight at a load balancer that can weigh its targets.
    pub fn weight(&self) -> usize {
        self.local_endpoints
    }

    /// Whether the node should get traffic, and kube-proxy's body.
    pub fn response(&self, is_proxy_healthy: bool) -> (bool, String) {
        let body = json!({
            "service": {"namespace": self.namespace, "name": self.name},
            "localEndpoints": self.local_endpoints,
            "serviceProxyHealthy": is_proxy_healthy,
        });
        (is_proxy_healthy && self.local_endpoints > 0, format!("{body:#}"))
    }
}

/// By port.
pub fn health_checks<'a>(
    node: &str,
    services: impl IntoIterator<Item = &'a Service>,
    slices: impl IntoIterator<Item = &'a EndpointSlice>,
) -> BTreeMap<u16, HealthCheck> {
    let slices = by_service(slices);
    let check = |service: &Service| {
        let port = u16::try_from(service.spec.as_ref()?.health_check_node_port?).ok()?;
        let (namespace, name) = key_of(service);
        let local_endpoints = ready_on(node, slices.get(&(namespace, name)).into_iter().flatten().copied());
        let check = HealthCheck { namespace: namespace.to_owned(), name: name.to_owned(), local_endpoints };
        (port > 0 && !is_unproxied(service)).then_some((port, check))
    };
    services.into_iter().filter_map(check).collect()
}

/// The number of ready endpoints on a node; a pod with an address of each family counts once.
pub fn ready_on<'a>(node: &str, slices: impl IntoIterator<Item = &'a EndpointSlice>) -> usize {
    let endpoints = slices.into_iter().flat_map(|slice| &slice.endpoints);
    let local = endpoints.filter(|endpoint| {
        endpoint.node_name.as_deref() == Some(node)
            && endpoint.conditions.as_ref().and_then(|all| all.ready) != Some(false)
    });
    let pods = local
        .map(|endpoint| endpoint.target_ref.as_ref().and_then(|pod| pod.name.as_ref()).or(endpoint.addresses.first()));
    pods.collect::<BTreeSet<_>>().len()
}
