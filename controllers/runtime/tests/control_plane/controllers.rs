//! The controllers.

use serde_json::{Value, json};

use crate::plane::{PODS, Plane};

const APPS: &str = "/apis/apps/v1/namespaces/default";

fn workload(name: &str) -> Value {
    let spec = json!({ "containers": [{ "name": "c", "image": "i" }] });
    let template = json!({ "metadata": { "labels": { "app": name } }, "spec": spec });
    json!({ "metadata": { "name": name }, "spec": { "selector": { "matchLabels": { "app": name } }, "template": template } })
}

async fn only_item(plane: &Plane, list: &str) -> Value {
    plane.wait_for(list, |list| list["items"].as_array().is_some_and(|items| items.len() == 1)).await["items"][0].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stateful_set_created_again_adopts_its_orphaned_pod_and_revision() {
    let plane = Plane::start().await;
    let controllers = plane.controllers();
    let (sets, revisions, pod) =
        (format!("{APPS}/statefulsets"), format!("{APPS}/controllerrevisions"), format!("{PODS}/db-0"));
    let mut template = plane.create(&sets, workload("db")).await["spec"]["template"].take();
    let first = plane.wait_for(&pod, Value::is_object).await;
    // Upstream's controllers and e2e specs compare a revision with the template as the API server returns it.
    template["$patch"] = json!("replace");
    assert_eq!(only_item(&plane, &revisions).await["data"], json!({ "spec": { "template": template } }));

    plane.delete(&format!("{sets}/db?propagationPolicy=Orphan")).await;
    plane.wait_for(&format!("{sets}/db"), Value::is_null).await;
    let uid = plane.create(&sets, workload("db")).await["metadata"]["uid"].take();
    let is_adopted = |object: &Value| object["metadata"]["ownerReferences"][0]["uid"] == uid;
    assert_eq!(plane.wait_for(&pod, is_adopted).await["metadata"]["uid"], first["metadata"]["uid"]);
    plane.wait_for(&revisions, |list| is_adopted(&list["items"][0]) && list["items"][1].is_null()).await;

    assert!(controllers.scrape("/healthz?verbose").await.contains("[+]statefulset-controller ok"));
    assert!(controllers.scrape("/metrics").await.contains("workqueue_adds_total{name=\"statefulset-controller\"}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_released_by_its_job_can_be_deleted_and_its_replacement_completes_the_job() {
    let plane = Plane::start().await;
    let _controllers = plane.controllers();
    let mut job = workload("job");
    job["spec"]["selector"].take();
    job["spec"]["template"]["spec"]["restartPolicy"] = json!("Never");
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    plane.create(jobs, job).await;
    let path = |pod: Value| format!("{PODS}/{}", pod["metadata"]["name"].as_str().expect("a name"));
    let selected = format!("{PODS}?labelSelector=app%3Djob");
    let released = path(only_item(&plane, &selected).await);
    plane.patch(&released, json!({ "metadata": { "labels": null } })).await;
    plane.wait_for(&released, |pod| pod["metadata"]["ownerReferences"].is_null()).await;
    plane.delete(&released).await;
    plane.wait_for(&released, Value::is_null).await;

    let replacement = path(only_item(&plane, &selected).await);
    plane.patch(&format!("{replacement}/status"), json!({ "status": { "phase": "Succeeded" } })).await;
    let done = plane.wait_for(&format!("{jobs}/job"), |job| job["status"]["completionTime"].is_string()).await;
    assert_eq!((&done["status"]["succeeded"], &done["status"]["failed"]), (&json!(1), &Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bootstrap_roles_suffice_for_tokens_ttls_finalizers_and_resource_claims() {
    let plane = Plane::start().await;
    let _controllers = plane.controllers();
    let token = |id: &str, expiration: &str| {
        let data = json!({ "token-id": id, "token-secret": "0123456789abcdef", "usage-bootstrap-signing": "true", "expiration": expiration });
        json!({ "metadata": { "name": format!("bootstrap-token-{id}") }, "type": "bootstrap.kubernetes.io/token", "stringData": data })
    };
    let (secrets, public) = ("/api/v1/namespaces/kube-system/secrets", "/api/v1/namespaces/kube-public/configmaps");
    plane.create(secrets, token("abcdef", "2999-01-01T00:00:00Z")).await;
    plane.create(secrets, token("passed", "2020-01-01T00:00:00Z")).await;
    plane.create(public, json!({ "metadata": { "name": "cluster-info" }, "data": { "kubeconfig": "config" } })).await;
    plane.add_node("n1").await;
    let classes = "/apis/storage.k8s.io/v1/volumeattributesclasses";
    plane
        .create(classes, json!({ "metadata": { "name": "gold" }, "driverName": "disk", "parameters": { "iops": "1" } }))
        .await;
    let devices = json!({ "requests": [{ "name": "gpu", "exactly": { "deviceClassName": "gpu" } }] });
    let templates = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaimtemplates";
    plane.create(templates, json!({ "metadata": { "name": "gpu" }, "spec": { "spec": { "devices": devices } } })).await;
    let mut spec = workload("p")["spec"]["template"]["spec"].take();
    spec["resourceClaims"] = json!([{ "name": "gpu", "resourceClaimTemplateName": "gpu" }]);
    plane.create(PODS, json!({ "metadata": { "name": "p" }, "spec": spec })).await;

    let has = async |path: &str, pointer: &str| plane.wait_for(path, |object| object.pointer(pointer).is_some()).await;
    has(&format!("{public}/cluster-info"), "/data/jws-kubeconfig-abcdef").await;
    plane.wait_for(&format!("{secrets}/bootstrap-token-passed"), Value::is_null).await;
    has("/api/v1/nodes/n1", "/metadata/annotations/node.alpha.kubernetes.io~1ttl").await;
    has("/apis/networking.k8s.io/v1/servicecidrs/kubernetes", "/metadata/finalizers/0").await;
    has(&format!("{classes}/gold"), "/metadata/finalizers/0").await;
    plane.delete(&format!("{classes}/gold")).await;
    plane.wait_for(&format!("{classes}/gold"), Value::is_null).await;
    let pod = has(&format!("{PODS}/p"), "/status/resourceClaimStatuses/0").await;
    let claim = only_item(&plane, "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims").await;
    assert_eq!(pod["status"]["resourceClaimStatuses"][0]["resourceClaimName"], claim["metadata"]["name"]);
}
