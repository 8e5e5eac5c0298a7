//! A NetworkPolicy reaches the nodes, or its author is told.

use http::Method;
use serde_json::{Value, json};
use xebec_api::typed::network_policy::{KEY, NAMESPACE};

use crate::{engine_tests::start, fake::Fake};

fn with_policy() -> Fake {
    let fake = Fake::new();
    fake.put("namespaces", "", json!({ "metadata": { "name": NAMESPACE } }));
    let spec = json!({ "podSelector": {}, "policyTypes": ["Ingress"] });
    fake.put("networkpolicies", "a", json!({ "metadata": { "name": "deny", "uid": "u" }, "spec": spec }));
    fake
}

fn is_resolved(fake: &Fake) -> bool {
    fake.of("configmaps").iter().any(|map| map["data"][KEY].is_string())
}

#[tokio::test(start_paused = true)]
async fn a_policy_that_cannot_be_resolved_gets_an_event() {
    let fake = with_policy();
    fake.fail(Some((Method::POST, "configmaps")));
    let _cluster = start(&fake, &["network-policy-controller"]);

    let is_report =
        |event: &Value| event["reason"] == "NetworkPolicyNotInForce" && event["involvedObject"]["uid"] == "u";
    fake.wait_for("an Event", |fake| fake.of("events").iter().any(is_report)).await;

    fake.fail(None);
    fake.wait_for("the ConfigMap", is_resolved).await;
}

#[tokio::test(start_paused = true)]
async fn a_resolved_policy_that_has_lost_its_annotation_is_written_again() {
    let fake = with_policy();
    fake.put("configmaps", NAMESPACE, json!({ "metadata": { "name": "u" } }));
    let _cluster = start(&fake, &["network-policy-controller"]);

    fake.wait_for("the rules", is_resolved).await;
}
