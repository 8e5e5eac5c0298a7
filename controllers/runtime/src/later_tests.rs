//! The wiring of what later Kubernetes versions add: their kinds come and go, and their templates have fields that our types lack.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{
    engine_tests::{run_dry, start},
    fake::Fake,
};

const PUBLISHER: &str = "kube-apiserver-serving-clustertrustbundle-publisher-controller";

/// The pod `a/gpu-user` holds the device `gpu/n/d0`, and tolerates the taint `slow` for an hour.
pub(crate) fn put_pod_with_device(fake: &Fake) {
    let spec = json!({ "nodeName": "n", "resourceClaims": [{ "name": "gpu", "resourceClaimName": "gpu" }] });
    fake.put("pods", "a", json!({ "metadata": { "name": "gpu-user", "uid": "gpu-user" }, "spec": spec }));

    let toleration = json!({ "key": "slow", "effect": "NoExecute", "tolerationSeconds": 3600 });
    let result = json!({ "driver": "gpu", "pool": "n", "device": "d0", "tolerations": [toleration] });
    let consumer = json!({ "resource": "pods", "name": "gpu-user", "uid": "gpu-user" });
    let status = json!({ "allocation": { "devices": { "results": [result] } }, "reservedFor": [consumer] });
    fake.put("resourceclaims", "a", json!({ "metadata": { "name": "gpu" }, "status": status }));
}

pub(crate) fn put_evicting_rule(fake: &Fake) {
    let spec = json!({ "deviceSelector": { "driver": "gpu" }, "taint": { "key": "broken", "effect": "NoExecute" } });
    fake.put("devicetaintrules", "", json!({ "metadata": { "name": "broken", "generation": 1 }, "spec": spec }));
}

fn put_slice(fake: &Fake, taints: &Value) {
    let spec = json!({ "driver": "gpu", "pool": { "name": "n" }, "devices": [{ "name": "d0", "taints": taints }] });
    fake.put("resourceslices", "", json!({ "metadata": { "name": "s" }, "spec": spec }));
}

async fn pass(seconds: u64) {
    run_dry().await;
    tokio::time::advance(Duration::from_secs(seconds)).await;
    run_dry().await;
}

#[tokio::test(start_paused = true)]
async fn a_rule_evicts_only_while_its_stable_version_is_served() {
    let fake = Fake::new();
    put_pod_with_device(&fake);
    put_evicting_rule(&fake);
    let cluster = start(&fake, &["device-taint-eviction-controller"]);
    pass(30).await;
    assert_eq!(fake.of("pods").len(), 1);
    assert!(fake.read(|state| state.audit.iter().all(|request| !request.contains("devicetaintrules"))));

    fake.serve_later_kinds(true);
    fake.wait_for("the pod is evicted", |fake| fake.of("pods").is_empty()).await;
    fake.wait_for("the rule has a status", |fake| fake.of("devicetaintrules")[0]["status"].is_object()).await;

    fake.serve_later_kinds(false);
    pass(30).await;
    assert!(cluster.context.informers.taint_rules.objects.is_empty());
    put_pod_with_device(&fake);
    pass(30).await;
    assert_eq!(fake.of("pods").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_tolerated_device_taint_evicts_by_the_monotonic_clock_unless_it_is_removed() {
    let slow = json!([{ "key": "slow", "effect": "NoExecute", "timeAdded": jiff::Timestamp::now().to_string() }]);
    let fake = Fake::new();
    put_pod_with_device(&fake);
    put_slice(&fake, &slow);
    let _cluster = start(&fake, &["device-taint-eviction-controller"]);
    pass(60).await;

    put_slice(&fake, &json!([]));
    let is_cancelled = |fake: &Fake| fake.of("events").iter().any(|event| event["message"] == "Cancelling deletion");
    fake.wait_for("the eviction is cancelled", is_cancelled).await;
    pass(4000).await;
    assert_eq!(fake.of("pods").len(), 1);

    put_slice(&fake, &slow);
    pass(3601).await;
    fake.wait_for("the pod is evicted", |fake| fake.of("pods").is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_taint_that_only_the_cache_still_has_evicts_no_pod() {
    // The toleration ends in 30 s.
    let added = jiff::Timestamp::now() - Duration::from_secs(3570);
    let slow = json!([{ "key": "slow", "effect": "NoExecute", "timeAdded": added.to_string() }]);
    let fake = Fake::new();
    put_pod_with_device(&fake);
    put_slice(&fake, &slow);
    let _cluster = start(&fake, &["device-taint-eviction-controller"]);
    pass(5).await;

    fake.hold(true);
    put_slice(&fake, &json!([]));
    pass(40).await;
    assert!(fake.read(|state| state.audit.iter().any(|line| line.ends_with("get resource.k8s.io resourceslices"))));
    assert_eq!(fake.of("pods").len(), 1);

    put_slice(&fake, &slow);
    pass(11).await;
    assert!(fake.of("pods").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_device_taint_evicts_only_while_its_gate_is_known_to_be_on() {
    for gates in [None, Some(json!({ "DRADeviceTaints": false }))] {
        let fake = Fake::new();
        put_pod_with_device(&fake);
        let _cluster = start(&fake, &["device-taint-eviction-controller"]);
        pass(1).await;

        // The controller meets the taint before its next poll of the gates.
        fake.publish_gates(gates);
        put_slice(&fake, &json!([{ "key": "broken", "effect": "NoExecute", "timeAdded": "2020-01-01T00:00:00Z" }]));
        pass(30).await;
        pass(30).await;
        assert_eq!(fake.of("pods").len(), 1);

        fake.publish_gates(Some(json!({ "DRADeviceTaints": true })));
        fake.wait_for("the pod is evicted", |fake| fake.of("pods").is_empty()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_trust_bundle_is_published_once_its_stable_version_is_served() {
    let fake = Fake::new();
    let _cluster = start(&fake, &[PUBLISHER]);
    pass(30).await;
    assert!(fake.read(|state| state.log.is_empty()));

    fake.serve_later_kinds(true);
    fake.wait_for("a bundle", |fake| !fake.of("clustertrustbundles").is_empty()).await;
    pass(30).await;
    assert_eq!(fake.of("clustertrustbundles")[0]["spec"]["trustBundle"], "PEM");
    assert_eq!(fake.read(|state| state.log.len()), 1);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_field_of_a_template_reaches_the_pods_and_starts_a_rollout() {
    let labels = json!({ "app": "web" });
    let template = json!({ "metadata": { "labels": labels }, "spec": { "containers": [], "future": 1 } });
    let spec = json!({ "replicas": 1, "selector": { "matchLabels": labels }, "template": template });
    let fake = Fake::new();
    fake.put("deployments", "a", json!({ "metadata": { "name": "web", "generation": 1 }, "spec": spec }));
    let _cluster = start(&fake, &["deployment-controller", "replicaset-controller"]);
    fake.wait_for("a pod with the field", |fake| fake.of("pods").iter().any(|pod| pod["spec"]["future"] == 1)).await;
    run_dry().await;
    assert_eq!(fake.of("replicasets").len(), 1);
    assert!(fake.of("pods")[0]["metadata"]["annotations"].is_null());

    let mut deployment = fake.of("deployments").remove(0);
    deployment["spec"]["template"]["spec"]["future"] = json!(2);
    fake.put("deployments", "a", deployment);
    let has_second = |set: &Value| set["spec"]["template"]["spec"]["future"] == 2;
    fake.wait_for("a second ReplicaSet", |fake| fake.of("replicasets").iter().any(has_second)).await;
    assert_eq!(fake.of("replicasets").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_claim_is_called_unused_only_once_its_gate_is_on() {
    let fake = Fake::new();
    let metadata = json!({ "name": "c", "finalizers": ["kubernetes.io/pvc-protection"] });
    fake.put("persistentvolumeclaims", "a", json!({ "metadata": metadata, "status": { "phase": "Bound" } }));
    let _cluster = start(&fake, &["persistentvolumeclaim-protection-controller"]);
    pass(30).await;
    assert!(fake.read(|state| state.log.is_empty()));

    fake.publish_gates(Some(json!({ "PersistentVolumeClaimUnusedSinceTime": true })));
    let is_unused = |fake: &Fake| fake.of("persistentvolumeclaims")[0]["status"]["conditions"][0]["status"] == "True";
    fake.wait_for("the condition", is_unused).await;
}
