//! The `Available` condition of an APIService (kube-aggregator `pkg/controllers/status`).

use serde_json::{Value, json};
use xebec_api::meta;

use crate::egress::service_endpoints;
use crate::subresource::set_condition;

/// The outcome of an availability check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Availability {
    /// The condition's status.
    pub is_available: bool,
    /// The condition's reason.
    pub reason: &'static str,
    /// The condition's message.
    pub message: String,
}

impl Availability {
    /// An APIService without a Service.
    pub fn local() -> Self {
        Self { is_available: true, reason: "Local", message: "Local APIServices are always available".into() }
    }

    /// The aggregated server answered the discovery request.
    pub fn passed() -> Self {
        Self { is_available: true, reason: "Passed", message: "all checks passed".into() }
    }

    /// The aggregated server did not respond the discovery request for `url`.
    pub fn failed_discovery(url: &str, why: &str) -> Self {
        Self::failed("FailedDiscoveryCheck", format!("failing or missing response from {url}: {why}"))
    }

    fn failed(reason: &'static str, message: String) -> Self {
        Self { is_available: false, reason, message }
    }

    /// Whether the APIService already says this.
    pub fn is_recorded(&self, api_service: &Value) -> bool {
        let condition = condition(api_service);
        is_available(api_service) == self.is_available
            && condition["reason"] == self.reason
            && condition["message"] == *self.message
    }

    /// Sets the condition; other conditions stay.
    pub fn record(&self, api_service: &mut Value, now: &str) {
        let status = if self.is_available { "True" } else { "False" };
        let condition = json!({"type": "Available", "status": status, "reason": self.reason, "message": self.message,
            "lastTransitionTime": now});
        set_condition(api_service, condition);
    }
}

fn condition(api_service: &Value) -> &Value {
    let mut conditions = meta::list_at(api_service, &["status", "conditions"]).iter();
    conditions.find(|condition| condition["type"] == "Available").unwrap_or(&Value::Null)
}

/// Whether the APIService's `Available` condition is true.
pub fn is_available(api_service: &Value) -> bool {
    condition(api_service)["status"] == "True"
}

/// Checks that the Service that `reference` names can take a connection; `slices` are the EndpointSlices of its namespace.
///
/// # Errors
/// Why it cannot.
pub fn check_service(reference: &Value, service: Option<&Value>, slices: &[Value]) -> Result<(), Availability> {
    let namespace = meta::str_at(reference, &["namespace"]);
    let name = meta::str_at(reference, &["name"]);
    let port = meta::i64_at(reference, &["port"]).unwrap_or(443);
    let what = format!("service/{name} in {namespace:?}");

    let Some(service) = service else {
        return Err(Availability::failed("ServiceNotFound", format!("{what} is not present")));
    };
    if meta::str_at(service, &["spec", "type"]) == "ExternalName" {
        return Ok(());
    }

    let Some(found) = meta::list_at(service, &["spec", "ports"]).iter().find(|one| one["port"] == port) else {
        return Err(Availability::failed("ServicePortError", format!("{what} is not listening on port {port}")));
    };
    if !slices.iter().any(|slice| meta::label(slice, "kubernetes.io/service-name") == Some(name)) {
        return Err(Availability::failed("EndpointsNotFound", format!("cannot find endpointslices for {what}")));
    }

    service_endpoints(service, slices, &port.to_string()).map(drop).map_err(|_| {
        let port_name = meta::str_at(found, &["name"]);
        let message = format!("endpointslices for {what} have no addresses with port name {port_name:?}");
        Availability::failed("MissingEndpoints", message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_needs_the_port_and_a_ready_endpoint() {
        let service = |port: u16| json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": port}]}});
        let slice = |ready: bool| {
            json!({"metadata": {"labels": {"kubernetes.io/service-name": "s"}}, "ports": [{"port": 8443}],
                "endpoints": [{"addresses": ["10.244.0.5"], "conditions": {"ready": ready}}]})
        };
        for (service, slices, expected) in [
            (None, vec![], Err("ServiceNotFound")),
            (Some(service(80)), vec![slice(true)], Err("ServicePortError")),
            (Some(service(443)), vec![], Err("EndpointsNotFound")),
            (Some(service(443)), vec![slice(false)], Err("MissingEndpoints")),
            (Some(service(443)), vec![slice(true)], Ok(())),
            (Some(json!({"spec": {"type": "ExternalName"}})), vec![], Ok(())),
        ] {
            let checked = check_service(&json!({"namespace": "n", "name": "s"}), service.as_ref(), &slices);
            assert_eq!(checked.map_err(|availability| availability.reason), expected);
        }
    }
}
