//! The scheduler's writes for devices. The tests act for the drivers too.

use serde_json::{Value, json};

use crate::plane::{PODS, Plane};

const RESOURCES: &str = "/apis/resource.k8s.io/v1";
const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
const POD: &str = "/api/v1/namespaces/default/pods/p";
const DRIVER: &str = "gpu.example.com";
const IMPLICIT: &str = "deviceclass.resource.kubernetes.io/gpu";

/// Adds the node n1 with one device, and the class `gpu`.
async fn publish(plane: &Plane, device: Value) {
    plane.add_node("n1").await;
    plane.create(&format!("{RESOURCES}/deviceclasses"), json!({ "metadata": { "name": "gpu" }, "spec": {} })).await;

    let pool = json!({ "name": "n1", "generation": 1, "resourceSliceCount": 1 });
    let spec = json!({ "driver": DRIVER, "nodeName": "n1", "pool": pool, "devices": [device] });
    plane.create(&format!("{RESOURCES}/resourceslices"), json!({ "metadata": { "name": "n1" }, "spec": spec })).await;
}

async fn create_pod_with_claim(plane: &Plane) {
    let devices = json!({ "requests": [{ "name": "a", "exactly": { "deviceClassName": "gpu" } }] });
    plane.create(CLAIMS, json!({ "metadata": { "name": "c" }, "spec": { "devices": devices } })).await;

    let claims = json!([{ "name": "gpu", "resourceClaimName": "c" }]);
    let spec = json!({ "containers": [{ "name": "c", "image": "i" }], "resourceClaims": claims });
    plane.create(PODS, json!({ "metadata": { "name": "p" }, "spec": spec })).await;
}

async fn create_pod_with_limits(plane: &Plane, name: &str, limits: Value) {
    let container = json!({ "name": "c", "image": "i", "resources": { "limits": limits } });
    plane.create(PODS, json!({ "metadata": { "name": name }, "spec": { "containers": [container] } })).await;
}

fn is_bound(pod: &Value) -> bool {
    pod["spec"]["nodeName"] == "n1"
}

fn reports(pod: &Value, text: &str) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["message"].as_str().is_some_and(|message| message.contains(text)))
}

/// Waits until a claim is allocated and its driver has not reported yet.
async fn wait_for_pending(plane: &Plane, claim: &str) -> Value {
    let is_pending = |claim: &Value| claim["status"]["allocation"].is_object() && claim["status"]["devices"].is_null();
    plane.wait_for(&format!("{CLAIMS}/{claim}"), is_pending).await
}

async fn report_condition(plane: &Plane, claim: &str, kind: &str) {
    let condition = json!({
        "type": kind, "status": "True", "reason": "Test", "message": "", "lastTransitionTime": "2027-01-01T00:00:00Z",
    });
    let devices = json!([{ "driver": DRIVER, "pool": "n1", "device": "d", "conditions": [condition] }]);
    plane.patch(&format!("{CLAIMS}/{claim}/status"), json!({ "status": { "devices": devices } })).await;
}

fn attachable() -> Value {
    json!({ "name": "d", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Failed"] })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_taint_rule_keeps_a_pod_pending_from_the_start_of_a_term_until_it_is_deleted() {
    let plane = Plane::start().await;
    plane.raise_to("1.37").await;
    publish(&plane, json!({ "name": "d" })).await;
    let spec = json!({ "deviceSelector": { "driver": DRIVER }, "taint": { "key": "k", "effect": "NoSchedule" } });
    plane.create(&format!("{RESOURCES}/devicetaintrules"), json!({ "metadata": { "name": "r" }, "spec": spec })).await;
    create_pod_with_claim(&plane).await;

    let _scheduler = plane.scheduler("");
    plane.wait_for(POD, |pod| reports(pod, "cannot allocate all claims")).await;

    plane.delete(&format!("{RESOURCES}/devicetaintrules/r")).await;
    plane.wait_for(POD, is_bound).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_waits_for_its_devices_conditions_beside_other_pods_and_starts_again_after_a_failure() {
    let plane = Plane::start().await;
    plane.raise_to("1.37").await;
    publish(&plane, attachable()).await;
    let _scheduler = plane.scheduler("");

    create_pod_with_claim(&plane).await;
    let claim = wait_for_pending(&plane, "c").await;
    assert!(claim["status"]["allocation"]["allocationTimestamp"].is_string(), "{claim}");
    plane.wait_for(POD, |pod| pod["status"]["nominatedNodeName"] == "n1").await;
    create_pod_with_limits(&plane, "other", json!({})).await;
    plane.wait_for(&format!("{PODS}/other"), is_bound).await;

    report_condition(&plane, "c", "Failed").await;
    plane.wait_for(POD, |pod| reports(pod, "device binding failed")).await;
    wait_for_pending(&plane, "c").await;

    report_condition(&plane, "c", "Attached").await;
    plane.wait_for(POD, is_bound).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extended_resource_gets_a_claim_which_is_replaced_after_a_failed_attempt() {
    let plane = Plane::start().await;
    plane.raise_to("1.37").await;
    publish(&plane, attachable()).await;
    let _scheduler = plane.scheduler("");

    create_pod_with_limits(&plane, "p", json!({ IMPLICIT: "1" })).await;
    let pod = plane.wait_for(POD, |pod| pod["status"]["extendedResourceClaimStatus"].is_object()).await;
    let status = &pod["status"]["extendedResourceClaimStatus"];
    let name = status["resourceClaimName"].as_str().expect("a name");
    let first = wait_for_pending(&plane, name).await;

    report_condition(&plane, name, "Failed").await;
    let second = wait_for_pending(&plane, name).await;
    assert_ne!(first["metadata"]["uid"], second["metadata"]["uid"]);

    report_condition(&plane, name, "Attached").await;
    let bound = plane.wait_for(POD, is_bound).await;
    assert_eq!(&bound["status"]["extendedResourceClaimStatus"], status);
}

#[tokio::test(flavor = "multi_thread")]
async fn at_1_35_a_pod_with_an_implicit_extended_resource_stays_pending_without_a_claim() {
    let plane = Plane::start().await;
    publish(&plane, json!({ "name": "d" })).await;
    let _scheduler = plane.scheduler("");
    // Its binding shows that the scheduler knows the class.
    create_pod_with_claim(&plane).await;
    plane.wait_for(POD, is_bound).await;

    create_pod_with_limits(&plane, "implicit", json!({ IMPLICIT: "1" })).await;
    plane.wait_for(&format!("{PODS}/implicit"), |pod| reports(pod, &format!("Insufficient {IMPLICIT}"))).await;

    let claims = plane.wait_for(CLAIMS, Value::is_object).await;
    assert_eq!(claims["items"].as_array().map(Vec::len), Some(1), "{claims}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lowered_version_gives_no_shared_device_away() {
    let plane = Plane::start().await;
    plane.raise_to("1.37").await;
    publish(&plane, json!({ "name": "d", "allowMultipleAllocations": true })).await;
    let _scheduler = plane.scheduler("");
    create_pod_with_claim(&plane).await;
    plane.wait_for(POD, is_bound).await;

    // The scheduler still believes in shares when it first tries this pod.
    plane.raise_to("1.35").await;
    let devices = json!({ "requests": [{ "name": "a", "exactly": { "deviceClassName": "gpu" } }] });
    plane.create(CLAIMS, json!({ "metadata": { "name": "second" }, "spec": { "devices": devices } })).await;
    let claims = json!([{ "name": "gpu", "resourceClaimName": "second" }]);
    let spec = json!({ "containers": [{ "name": "c", "image": "i" }], "resourceClaims": claims });
    plane.create(PODS, json!({ "metadata": { "name": "second" }, "spec": spec })).await;

    let is_decided = |pod: &Value| is_bound(pod) || reports(pod, "cannot allocate all claims");
    let pod = plane.wait_for(&format!("{PODS}/second"), is_decided).await;
    let claim = plane.wait_for(&format!("{CLAIMS}/second"), Value::is_object).await;
    assert!(!is_bound(&pod) && claim["status"]["allocation"].is_null(), "{claim}");
}
