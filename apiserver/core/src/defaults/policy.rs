//! Policy, storage classes, certificates, RBAC, webhooks, autoscaling.

use serde_json::{Value, json};
use xebec_api::meta;

use super::{absent, child, empty, existing, items};

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// Role bindings: groups of references. Roles have none and stay as they are.
pub fn rbac_binding(object: &mut Value) {
    if let Some(role) = existing(object, "roleRef") {
        empty(role, "apiGroup", RBAC_GROUP);
    }
    for subject in items(object, "subjects") {
        if matches!(meta::kind(subject), "User" | "Group") {
            empty(subject, "apiGroup", RBAC_GROUP);
        }
    }
}

/// A CertificateSigningRequest.
pub fn certificate_signing_request(object: &mut Value) {
    let spec = child(object, "spec");
    if meta::list_at(spec, &["usages"]).is_empty() {
        spec["usages"] = json!(["digital signature", "key encipherment"]);
    }
}

/// A PodDisruptionBudget keeps what upstream leaves absent.
pub fn pod_disruption_budget(object: &mut Value) {
    child(object, "spec");
}

/// A PriorityClass.
pub fn priority_class(object: &mut Value) {
    absent(object, "preemptionPolicy", "PreemptLowerPriority");
}

/// A StorageClass.
pub fn storage_class(object: &mut Value) {
    absent(object, "reclaimPolicy", "Delete");
    absent(object, "volumeBindingMode", "Immediate");
}

/// A CSIDriver.
pub fn csi_driver(object: &mut Value) {
    let spec = child(object, "spec");
    for (key, value) in [
        ("attachRequired", json!(true)),
        ("podInfoOnMount", json!(false)),
        ("storageCapacity", json!(false)),
        ("requiresRepublish", json!(false)),
        ("seLinuxMount", json!(false)),
        ("fsGroupPolicy", json!("ReadWriteOnceWithFSType")),
        ("volumeLifecycleModes", json!(["Persistent"])),
    ] {
        absent(spec, key, value);
    }
}

/// A CSIDriver with `VolumeLimitScaling`.
pub(crate) fn csi_driver_with_scheduling(object: &mut Value) {
    csi_driver(object);
    absent(child(object, "spec"), "preventPodSchedulingIfMissing", false);
}

/// A FlowSchema stands behind those that say where they stand.
pub fn flow_schema(object: &mut Value) {
    let spec = child(object, "spec");
    if meta::i64_at(spec, &["matchingPrecedence"]).unwrap_or(0) == 0 {
        spec["matchingPrecedence"] = json!(1000);
    }
}

/// What an admission policy or its binding is for.
fn match_resources(resources: &mut Value) {
    absent(resources, "matchPolicy", "Equivalent");
    absent(resources, "namespaceSelector", json!({}));
    absent(resources, "objectSelector", json!({}));
    for rules in ["resourceRules", "excludeResourceRules"] {
        for rule in items(resources, rules) {
            absent(rule, "scope", "*");
        }
    }
}

/// Webhook configurations and admission policies.
pub fn webhooks(object: &mut Value) {
    let policy = matches!(meta::kind(object), "ValidatingAdmissionPolicy" | "MutatingAdmissionPolicy");
    if let Some(spec) = existing(object, "spec") {
        if policy {
            absent(spec, "failurePolicy", "Fail");
        }
        for key in ["matchConstraints", "matchResources"] {
            if let Some(resources) = existing(spec, key) {
                match_resources(resources);
            }
        }
    }

    let mutating = meta::kind(object) == "MutatingWebhookConfiguration";
    for hook in items(object, "webhooks") {
        absent(hook, "failurePolicy", "Fail");
        absent(hook, "matchPolicy", "Equivalent");
        absent(hook, "namespaceSelector", json!({}));
        absent(hook, "objectSelector", json!({}));
        absent(hook, "timeoutSeconds", 10);
        if mutating {
            absent(hook, "reinvocationPolicy", "Never");
        }

        if let Some(service) = hook.get_mut("clientConfig").and_then(|c| existing(c, "service")) {
            absent(service, "port", 443);
        }
        for rule in items(hook, "rules") {
            absent(rule, "scope", "*");
        }
    }
}

/// A HorizontalPodAutoscaler of `autoscaling/v2` (the metrics default holds for v1's CPU target, too).
pub fn horizontal_pod_autoscaler(object: &mut Value) {
    let v2 = meta::api_version(object) == "autoscaling/v2";
    let spec = child(object, "spec");
    absent(spec, "minReplicas", 1);
    if v2 && meta::list_at(spec, &["metrics"]).is_empty() {
        spec["metrics"] = json!([{"type": "Resource",
            "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}}}]);
    }

    if let Some(behavior) = existing(spec, "behavior") {
        let doubling = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
        let up = json!([{"type": "Pods", "value": 4, "periodSeconds": 15}, doubling]);
        absent(child(behavior, "scaleUp"), "stabilizationWindowSeconds", 0);
        for (direction, policies) in [("scaleUp", up), ("scaleDown", json!([doubling]))] {
            absent(child(behavior, direction), "selectPolicy", "Max");
            absent(child(behavior, direction), "policies", policies);
        }
    }

    if !v2 && meta::annotation(object, "autoscaling.alpha.kubernetes.io/metrics").is_none() {
        absent(child(object, "spec"), "targetCPUUtilizationPercentage", 80);
    }
}

/// A PriorityLevelConfiguration.
pub fn priority_level(object: &mut Value) {
    for (kind, shares) in [("limited", 30), ("exempt", 0)] {
        let Some(settings) = existing(child(object, "spec"), kind) else { continue };
        absent(settings, "nominalConcurrencyShares", shares);
        absent(settings, "lendablePercent", 0);

        let Some(queuing) = existing(settings, "limitResponse").and_then(|response| existing(response, "queuing"))
        else {
            continue;
        };
        for (key, value) in [("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)] {
            if meta::i64_at(queuing, &[key]).unwrap_or(0) == 0 {
                queuing[key] = value.into();
            }
        }
    }
}

/// An APIService.
pub fn api_service(object: &mut Value) {
    if let Some(service) = existing(child(object, "spec"), "service") {
        absent(service, "port", 443);
    }
}

/// A ResourceClaim, or a template of one: a request is for one device.
pub fn resource_claim(object: &mut Value) {
    fn one_device(request: &mut Value) {
        empty(request, "allocationMode", "ExactCount");
        if request["allocationMode"] == "ExactCount" {
            absent(request, "count", 1);
        }
        tolerations(request);
    }

    fn tolerations(holder: &mut Value) {
        for toleration in items(holder, "tolerations") {
            empty(toleration, "operator", "Equal");
        }
    }

    let allocated = meta::get_mut(object, &["status", "allocation", "devices"]);
    if let Some(devices) = allocated {
        for result in items(devices, "results") {
            tolerations(result);
        }
    }

    let claim = if meta::kind(object) == "ResourceClaimTemplate" { child(object, "spec") } else { object };
    for request in items(child(child(claim, "spec"), "devices"), "requests") {
        if let Some(exact) = existing(request, "exactly") {
            one_device(exact);
        }
        for alternative in items(request, "firstAvailable") {
            one_device(alternative);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_match_equivalent_resources_of_any_scope() {
        let rules = json!([{"resources": ["pods"]}]);
        let mut policy =
            json!({"kind": "ValidatingAdmissionPolicy", "spec": {"matchConstraints": {"resourceRules": rules}}});
        webhooks(&mut policy);
        assert_eq!(
            policy["spec"],
            json!({"failurePolicy": "Fail", "matchConstraints": {"matchPolicy": "Equivalent", "namespaceSelector": {},
                "objectSelector": {}, "resourceRules": [{"resources": ["pods"], "scope": "*"}]}})
        );
        let mut schema = json!({});
        flow_schema(&mut schema);
        assert_eq!(schema["spec"]["matchingPrecedence"], json!(1000));
    }
}
