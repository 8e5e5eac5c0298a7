//! The writes that put NetworkPolicies in force pass no policy, webhook or quota.

use super::{V1, config_map, constraints, create, named, rejected};
use crate::world::{Api, World};
use http::StatusCode;
use serde_json::json;

const NAMESPACE: &str = "/api/v1/namespaces/xebec-network-policy";
const ACCOUNTS: &str = "/api/v1/namespaces/kube-system/serviceaccounts";
const CONTROLLER: &str = "system:serviceaccount:kube-system:network-policy-controller";
const WRITES: [&str; 3] = ["CREATE", "UPDATE", "DELETE"];

/// Checks that the controller writes its ConfigMaps, and that others' creations fail with this code.
async fn only_the_controller_writes(admin: &Api, controller: &Api, code: u16) {
    let maps = format!("{NAMESPACE}/configmaps");
    for other in [admin.clone(), admin.as_user(CONTROLLER, &[])] {
        let message = rejected(&other, &maps, config_map("other", json!({})), code).await;
        assert!(!message.contains("cannot create"), "refused by RBAC: {message}");
    }

    let mut resolved = create(controller, &maps, config_map("uid", json!({}))).await;
    resolved["data"] = json!({"a": "1"});
    assert_eq!(controller.put(&format!("{maps}/uid"), &resolved).await.0, StatusCode::OK);
    assert_eq!(controller.delete(&format!("{maps}/uid")).await.0, StatusCode::OK);
}

#[tokio::test]
async fn no_quota_webhook_or_policy_refuses_the_network_policy_controller() {
    let world = World::new();
    let url = world.server().await;
    let admin = world.client(&url, Some("admin"));
    let manager = world.client(&url, Some("controller-manager"));

    let quotas = format!("{NAMESPACE}/resourcequotas");
    let none = json!({"count/configmaps": "0"});
    create(&admin, &quotas, named("q", json!({"hard": none}))).await;
    admin.merge(&format!("{quotas}/q/status"), &json!({"status": {"hard": none, "used": none}})).await;

    // Its Service does not exist, so a call fails.
    let webhook = |name: &str, resource: &str| {
        json!({"metadata": {"name": name}, "webhooks": [{"name": "a.example.com", "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "clientConfig": {"service": {"namespace": "default", "name": "absent"}},
            "rules": constraints("", resource, &WRITES)["resourceRules"]}]})
    };
    create(&admin, &format!("{V1}/mutatingwebhookconfigurations"), webhook("accounts", "serviceaccounts/*")).await;
    rejected(&manager, ACCOUNTS, json!({"metadata": {"name": "job-controller"}}), 500).await;
    create(&manager, ACCOUNTS, json!({"metadata": {"name": "network-policy-controller"}})).await;

    let tokens = format!("{ACCOUNTS}/network-policy-controller/token");
    rejected(&admin, &tokens, json!({"spec": {}}), 500).await;
    let token = create(&manager, &tokens, json!({"spec": {}})).await["status"]["token"].take();
    let controller = world.client(&url, None).with("authorization", &format!("Bearer {}", token.as_str().unwrap()));
    only_the_controller_writes(&admin, &controller, 403).await;

    let policy =
        json!({"matchConstraints": constraints("", "configmaps", &WRITES), "validations": [{"expression": "false"}]});
    create(&admin, &format!("{V1}/validatingadmissionpolicies"), named("p", policy)).await;
    let binding = json!({"policyName": "p", "validationActions": ["Deny"]});
    create(&admin, &format!("{V1}/validatingadmissionpolicybindings"), named("b", binding)).await;
    only_the_controller_writes(&admin, &controller, 422).await;

    create(&admin, &format!("{V1}/mutatingwebhookconfigurations"), webhook("maps", "configmaps")).await;
    only_the_controller_writes(&admin, &controller, 500).await;
}
