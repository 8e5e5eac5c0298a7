//! What a write does after earlier ones: the cases that `cargo xtask parity api` found with its sequences.

use crate::guards::{HERE, admin, pod};
use crate::world::{Api, World};
use crate::{MAPS, map};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/d";

pub async fn apply_as(api: &Api, manager: &str, path: &str, config: &Value) -> (StatusCode, Value) {
    let path = format!("{path}?fieldManager={manager}");
    api.call(Method::PATCH, &path, "application/apply-patch+yaml", config.to_string()).await
}

/// A manager's entry in the managed fields; null if it has none.
pub fn entry<'a>(object: &'a Value, manager: &str) -> &'a Value {
    let entries = object["metadata"]["managedFields"].as_array();
    entries.and_then(|all| all.iter().find(|one| one["manager"] == manager)).unwrap_or(&Value::Null)
}

fn workload(kind: &str, spec: Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "d"}, "spec": spec})
}

fn spec() -> Value {
    let mut template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("", "")["spec"]});
    template["spec"]["nodeSelector"] = json!({"beta.kubernetes.io/os": "linux"});
    json!({"selector": {"matchLabels": {"a": "b"}}, "template": template})
}

#[tokio::test]
async fn of_concurrent_applies_one_creates_the_object_and_the_others_update_it() {
    let world = World::new();
    let api = admin(&world).await;
    let path = format!("{MAPS}/m");
    let config = map("m");
    let managers = ["a", "b", "c", "d", "e", "f"];

    let responses = futures::future::join_all(managers.map(|manager| apply_as(&api, manager, &path, &config))).await;

    let mut codes: Vec<u16> = responses.iter().map(|(code, _)| code.as_u16()).collect();
    codes.sort_unstable();
    assert_eq!(codes, [200, 200, 200, 200, 200, 201]);
    let (_, stored) = api.get(&path).await;
    assert!(managers.iter().all(|manager| entry(&stored, manager).is_object()), "{stored}");
}

#[tokio::test]
async fn a_collection_that_is_deleted_in_rounds_is_returned_whole_and_in_order() {
    let world = World::new();
    let api = admin(&world).await;
    let names: Vec<_> = (10..23).map(|number| format!("m{number}")).collect();
    for name in &names {
        api.create(MAPS, &map(name)).await;
    }

    let (_, deleted) = api.delete(MAPS).await;

    assert_eq!(Vec::from_iter(deleted["items"].as_array().unwrap().iter().map(xebec_api::meta::name)), names);
    assert_eq!(api.get(MAPS).await.1["items"], json!([]));
}

#[tokio::test]
async fn a_manager_that_only_agrees_has_no_time() {
    let world = World::new();
    let api = admin(&world).await;
    let path = format!("{MAPS}/m");
    apply_as(&api, "first", &path, &map("m")).await;

    let (_, shared) = apply_as(&api, "second", &path, &map("m")).await;
    assert!(entry(&shared, "first")["time"].is_string());
    assert_eq!((&entry(&shared, "second")["operation"], entry(&shared, "second").get("time")), (&json!("Apply"), None));
}

#[tokio::test]
async fn leaving_out_a_templates_empty_metadata_keeps_the_labels_of_others() {
    let world = World::new();
    let api = admin(&world).await;
    apply_as(&api, "owner", DEPLOYMENT, &workload("Deployment", spec())).await;
    apply_as(&api, "other", DEPLOYMENT, &workload("Deployment", json!({"template": {"metadata": {}}}))).await;

    let (code, object) = apply_as(&api, "other", DEPLOYMENT, &workload("Deployment", json!({"paused": true}))).await;
    assert_eq!((code, &object["spec"]["template"]["metadata"]["labels"]), (StatusCode::OK, &json!({"a": "b"})));
}

#[tokio::test]
async fn a_scale_takes_the_replicas_only_from_an_owner_and_zero_has_none() {
    let world = World::new();
    let api = admin(&world).await;
    let scale = async |replicas: i32| {
        let patch = json!({"spec": {"replicas": replicas}});
        assert_eq!(api.merge(&format!("{DEPLOYMENT}/scale?fieldManager=hpa"), &patch).await.0, StatusCode::OK);
        entry(&api.get(DEPLOYMENT).await.1, "hpa").clone()
    };
    apply_as(&api, "owner", DEPLOYMENT, &workload("Deployment", spec())).await;
    assert_eq!(scale(2).await, Value::Null);

    apply_as(&api, "sizer", DEPLOYMENT, &workload("Deployment", json!({"replicas": 2}))).await;
    let taken = scale(3).await;
    assert_eq!((&taken["fieldsV1"], taken.get("time")), (&json!({"f:spec": {"f:replicas": {}}}), None));
    let invalid =
        json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "d"}, "spec": {"replicas": -1}});
    assert_eq!(apply_as(&api, "other", &format!("{DEPLOYMENT}/scale"), &invalid).await.0, StatusCode::CONFLICT);
    assert_eq!(scale(0).await, Value::Null);
}

#[tokio::test]
async fn each_new_generation_repeats_the_warnings() {
    let world = World::new();
    let api = admin(&world).await;
    apply_as(&api, "owner", DEPLOYMENT, &workload("Deployment", spec())).await;

    for (path, patch, is_warned) in [
        (DEPLOYMENT.to_owned(), json!({"metadata": {"annotations": {"a": "b"}}}), true),
        (format!("{DEPLOYMENT}/scale"), json!({"spec": {"replicas": 2}}), true),
        (DEPLOYMENT.to_owned(), json!({"metadata": {"labels": {"a": "b"}}}), false),
    ] {
        let response = api.send(Method::PATCH, &path, "application/merge-patch+json", patch.to_string().into()).await;
        assert_eq!(response.headers().contains_key("warning"), is_warned, "{patch}");
    }
}

#[tokio::test]
async fn the_writer_of_a_subresource_owns_its_defaults_and_keeps_a_template_generation() {
    let world = World::new();
    let api = admin(&world).await;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n", "labels": {"a": "b"}}, "status": {"phase": "Running"}});
    assert_eq!(apply_as(&api, "owner", "/api/v1/nodes/n", &node).await.1["status"]["phase"], "Running");
    api.create(&format!("{HERE}/pods"), &pod("p", "n")).await;

    for (path, status, default) in [
        (format!("{HERE}/pods/p"), json!({"podIP": "10.244.0.2"}), "f:podIPs"),
        ("/api/v1/nodes/n".to_owned(), json!({"capacity": {"cpu": "2"}}), "f:allocatable"),
    ] {
        let (_, object) = api.merge(&format!("{path}/status?fieldManager=agent"), &json!({"status": status})).await;
        assert!(entry(&object, "agent")["fieldsV1"]["f:status"][default].is_object(), "{object}");
    }

    let debugged = json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": "i"}]}});
    let (_, pod) = api.merge(&format!("{HERE}/pods/p/ephemeralcontainers?fieldManager=debug"), &debugged).await;
    assert!(entry(&pod, "debug").to_string().contains("f:imagePullPolicy"), "{pod}");

    let path = "/apis/apps/v1/namespaces/default/daemonsets/d";
    apply_as(&api, "owner", path, &workload("DaemonSet", spec())).await;
    let (_, set) = api.put(&format!("{path}/status"), &workload("DaemonSet", spec())).await;
    assert_eq!(set["metadata"]["annotations"]["deprecated.daemonset.template.generation"], "1");
}

#[tokio::test]
async fn deletions_respond_with_the_last_version_that_was_stored() {
    let world = World::new();
    let api = admin(&world).await;
    let mut held = map("m");
    held["metadata"]["finalizers"] = json!(["example.com/a"]);
    let created = api.create(MAPS, &held).await;
    assert_eq!(api.delete(MAPS).await.1["items"][0]["metadata"], created["metadata"]);

    let path = format!("{MAPS}/m");
    let (_, marked) = api.get(&path).await;
    let (_, released) = api.merge(&path, &json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(released["metadata"]["resourceVersion"], marked["metadata"]["resourceVersion"]);
    assert_eq!(api.get(&path).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn evicting_a_terminating_pod_marks_it_as_disrupted() {
    let world = World::new();
    let api = admin(&world).await;
    let path = format!("{HERE}/pods/p");
    api.create(&format!("{HERE}/pods"), &pod("p", "n")).await;
    api.delete(&path).await;

    api.create(&format!("{path}/eviction"), &json!({"metadata": {"name": "p"}})).await;
    assert_eq!(api.get(&path).await.1["status"]["conditions"][0]["type"], "DisruptionTarget");
}

#[tokio::test]
async fn a_patch_cannot_remove_the_name_nor_replace_a_map_that_is_absent() {
    let world = World::new();
    let api = admin(&world).await;
    api.create(&format!("{HERE}/pods"), &pod("p", "n")).await;
    let path = format!("{HERE}/pods/p/status");

    let removal = r#"[{"op": "remove", "path": "/metadata"}]"#;
    assert_eq!(api.call(Method::PATCH, &path, "application/json-patch+json", removal).await.0, StatusCode::BAD_REQUEST);

    let replacement = r#"{"metadata": {"labels": {"$patch": "replace", "a": "b"}}}"#;
    let (code, object) = api.call(Method::PATCH, &path, "application/strategic-merge-patch+json", replacement).await;
    assert_eq!((code, object["metadata"].get("labels")), (StatusCode::OK, None));
}

#[tokio::test]
async fn a_job_may_stop_calling_its_selector_manual_and_deleting_all_jobs_warns() {
    let world = World::new();
    let api = admin(&world).await;
    let mut job = json!({"metadata": {"name": "j"}, "spec": spec()});
    job["spec"]["manualSelector"] = true.into();
    job["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    api.create(jobs, &job).await;

    assert_eq!(api.merge(&format!("{jobs}/j"), &json!({"spec": {"manualSelector": false}})).await.0, StatusCode::OK);
    let response = api.send(Method::DELETE, jobs, "", Default::default()).await;
    assert!(response.headers().contains_key("warning"), "its pods are left behind");
}

#[tokio::test]
async fn a_write_to_an_autoscaler_in_v1_changes_only_its_own_half() {
    let world = World::new();
    let api = admin(&world).await;
    let path = |version| format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers/a");
    let autoscaler = json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "a"},
        "spec": {"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
            "behavior": {"scaleDown": {"stabilizationWindowSeconds": 5}}}});
    apply_as(&api, "owner", &path("v2"), &autoscaler).await;
    let status = json!({"status": {"conditions": [{"type": "AbleToScale", "status": "True"}]}});
    let (_, before) = api.merge(&format!("{}/status", path("v2")), &status).await;

    let without_annotations = json!({"metadata": {"annotations": null}});
    api.merge(
        &format!("{}/status", path("v1")),
        &json!({"metadata": {"annotations": {
        "autoscaling.alpha.kubernetes.io/behavior": null}}}),
    )
    .await;
    let (_, after) = api.get(&path("v2")).await;
    assert_eq!((&after["spec"], entry(&after, "owner")), (&before["spec"], entry(&before, "owner")));

    assert_eq!(api.merge(&path("v1"), &without_annotations).await.0, StatusCode::OK);
    assert_eq!(api.get(&path("v2")).await.1["status"], before["status"]);
}

#[tokio::test]
async fn a_patch_that_repeats_an_owner_is_warned_in_upstreams_words() {
    let world = World::new();
    let api = admin(&world).await;
    api.create(MAPS, &map("m")).await;

    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"});
    let patch = json!({"metadata": {"ownerReferences": [owner, owner]}}).to_string();
    let response = api.send(Method::PATCH, &format!("{MAPS}/m"), "application/merge-patch+json", patch.into()).await;
    let warning = response.headers()["warning"].to_str().expect("text");
    assert!(warning.contains("duplicate entries after mutating admission happens;"), "{warning}");
}
