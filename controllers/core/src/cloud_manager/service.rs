//! The steps in the life of a Service's load balancer.
//!
//! A Service goes through `Mark`, then `Ensure` for as long as it wants a load balancer, then `Delete`. The mark is an
//! annotation that names the provider, plus a finalizer. It is written before anything is created and removed only after the
//! deletion, so that a crash in between leaks nothing.
//!
//! Services with a `loadBalancerClass`, and those of the AWS Load Balancer Controller, get no load balancer here.

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service};
use serde_json::json;

use super::node::{UNINITIALIZED, has_taint};
use crate::{Action, meta};

/// Names the provider that has made the Service's load balancer. Nodes announce the addresses of `metal`.
pub const ANNOTATION: &str = "xebec.io/load-balancer";
const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
const AWS_TYPE: &str = "service.beta.kubernetes.io/aws-load-balancer-type";
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// What a Service needs next.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// The Service needs nothing from this provider.
    None,
    /// This mark, before anything is created that could be left behind.
    Mark(Box<Action>),
    /// A load balancer, or an update of it.
    Ensure,
    /// The deletion of its load balancer.
    Delete,
}

/// Whether the default provider is to give the Service a load balancer.
pub fn wants_load_balancer(service: &Service) -> bool {
    let is_wanted = service
        .spec
        .as_ref()
        .is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none());
    is_wanted && !meta::is_deleting(service)
}

/// `needs_finalizer`: the provider creates something that outlives the Service.
pub fn next_step(service: &Service, provider: &str, needs_finalizer: bool) -> Step {
    let is_named = meta::annotation(service, ANNOTATION) == Some(provider);
    let has_finalizer = meta::has_finalizer(service, FINALIZER);

    // The AWS Load Balancer Controller takes these Services.
    let is_external = provider == "aws" && matches!(meta::annotation(service, AWS_TYPE), Some("external" | "nlb-ip"));
    if is_external && wants_load_balancer(service) {
        return Step::None;
    }

    if !wants_load_balancer(service) {
        let has_class = service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some());
        // `kubectl replace` drops the annotation.
        return if is_named || (needs_finalizer && has_finalizer && !has_class) { Step::Delete } else { Step::None };
    }
    if is_named && (has_finalizer || !needs_finalizer) {
        return Step::Ensure;
    }
    Step::Mark(Box::new(mark(service, Some(provider), needs_finalizer)))
}

fn mark(service: &Service, provider: Option<&str>, with_finalizer: bool) -> Action {
    let others = service.metadata.finalizers.iter().flatten().map(String::as_str).filter(|name| *name != FINALIZER);
    let finalizers: Vec<_> = others.chain(with_finalizer.then_some(FINALIZER)).collect();
    let version = &service.metadata.resource_version;
    let metadata =
        json!({ "resourceVersion": version, "annotations": { ANNOTATION: provider }, "finalizers": finalizers });
    Action::patch(service, json!({ "metadata": metadata }))
}

/// The load balancer's addresses in the status.
pub fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    status.and_then(|status| status.ingress.as_deref()).unwrap_or_default()
}

/// Records that the load balancer has these addresses.
pub fn ensured(service: &Service, addresses: &[LoadBalancerIngress]) -> Vec<Action> {
    if ingress(service) == addresses {
        return Vec::new();
    }
    vec![
        Action::patch_status(service, json!({ "loadBalancer": { "ingress": addresses } })),
        Action::normal(service, "EnsuredLoadBalancer", "Ensured load balancer".into()),
    ]
}

/// Records that the load balancer is gone. The API server has cleared the status if the type changed.
pub fn deleted(service: &Service) -> Vec<Action> {
    vec![mark(service, None, false), Action::normal(service, "DeletedLoadBalancer", "Deleted load balancer".into())]
}

/// Whether load balancers may send to the node. Their own health checks decide about readiness.
pub fn is_target(node: &Node) -> bool {
    meta::label(node, EXCLUDED).is_none()
        && !meta::is_deleting(node)
        && ![UNINITIALIZED, "ToBeDeletedByClusterAutoscaler"].iter().any(|key| has_taint(node, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_of_another_aws_controller_is_left_alone() {
        let service = json!({"metadata": {"annotations": {AWS_TYPE: "external"}}, "spec": {"type": "LoadBalancer"}});
        let service = serde_json::from_value(service).unwrap();
        assert_eq!(next_step(&service, "aws", true), Step::None);
        assert_ne!(next_step(&service, "metal", false), Step::None);
    }

    #[test]
    fn a_load_balancer_exists_only_between_the_mark_and_its_removal() {
        let step = |metadata: &serde_json::Value, spec: serde_json::Value| {
            next_step(&serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap(), "aws", true)
        };
        let new = json!({});
        let mut marked = json!({"annotations": {ANNOTATION: "aws"}, "finalizers": [FINALIZER]});
        assert!(matches!(step(&new, json!({"type": "LoadBalancer"})), Step::Mark(_)));
        assert_eq!(step(&new, json!({"type": "LoadBalancer", "loadBalancerClass": "other"})), Step::None);
        assert_eq!(step(&marked, json!({"type": "LoadBalancer"})), Step::Ensure);
        assert_eq!(step(&marked, json!({"type": "ClusterIP"})), Step::Delete);
        assert_eq!(step(&json!({"finalizers": [FINALIZER]}), json!({"type": "ClusterIP"})), Step::Delete);
        marked["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        assert_eq!(step(&marked, json!({"type": "LoadBalancer"})), Step::Delete);
    }
}
