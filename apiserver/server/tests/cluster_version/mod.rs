//! The cluster's Kubernetes version: raising and lowering it, the rehearsal, and what follows it.

mod devices;
mod first;

use super::world::{Api, World, eventually};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use xebec_api::{GroupVersionKind, codec};

mod later_rules;

const PATH: &str = "/xebec.io/v1/kubernetes";
const POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
const STABLE_RULES: &str = "/apis/resource.k8s.io/v1/devicetaintrules";
const ALPHA_RULES: &str = "/apis/resource.k8s.io/v1alpha3/devicetaintrules";
const SECOND_MASTER: &str = "/registry/masterleases/10.77.0.12";

async fn put_version(api: &Api, query: &str) -> (StatusCode, Value) {
    api.put(&format!("{PATH}?{query}"), &json!({})).await
}

async fn set_version(api: &Api, version: &str) {
    let (code, response) = put_version(api, &format!("version={version}")).await;
    assert_eq!(code, StatusCode::OK, "{response}");
}

async fn minor(api: &Api) -> Value {
    api.get("/version").await.1["minor"].take()
}

fn policy(name: &str, cidr: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": cidr}}]}]}})
}

fn taint_rule(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"taint": {"key": "a", "effect": "None"}}})
}

#[tokio::test]
async fn every_server_follows_the_version_up_and_down_and_no_object_is_lost() {
    let world = World::new();
    let first = world.client(&world.server().await, Some("admin"));
    let second = world.client(&world.server().await, Some("admin"));
    assert_eq!(minor(&second).await, "35");
    assert_eq!(second.get(STABLE_RULES).await.0, StatusCode::NOT_FOUND);

    set_version(&first, "1.37").await;
    eventually("the second server follows", async || minor(&second).await == "37").await;
    let created = second.create(STABLE_RULES, &taint_rule("a")).await;
    assert_eq!(created["apiVersion"], "resource.k8s.io/v1");
    assert_eq!(first.get(STABLE_RULES).await.1["items"][0]["spec"], created["spec"]);

    let stored = world.stored("/registry/devicetaintrules/a").await.unwrap();
    assert_eq!(codec::decode_envelope(&stored).unwrap().api_version, "resource.k8s.io/v1alpha3");
    let api_service = "/apis/apiregistration.k8s.io/v1/apiservices/v1.storagemigration.k8s.io";
    eventually("a new group version is registered", async || first.get(api_service).await.0 == StatusCode::OK).await;
    let document = first.get("/openapi/v3/apis/resource.k8s.io/v1").await.1;
    assert!(document["paths"][STABLE_RULES].is_object());

    let later = world.client(&world.server().await, Some("admin"));
    assert_eq!(minor(&later).await, "37");

    set_version(&second, "1.35").await;
    for api in [&first, &later] {
        eventually("the stable version is gone", async || api.get(STABLE_RULES).await.0 == StatusCode::NOT_FOUND).await;
    }
    assert_eq!(first.get(&format!("{ALPHA_RULES}/a")).await.1["spec"], created["spec"]);
    eventually("its APIService is gone", async || first.get(api_service).await.0 == StatusCode::NOT_FOUND).await;
}

#[tokio::test]
async fn every_server_publishes_its_features_at_once_to_every_user() {
    let world = World::new();
    let admin = world.client(&world.server().await, Some("admin"));
    let url = world.server_with(&["--feature-gates=DRADeviceTaints=false"]).await;
    let published = async || world.client(&url, Some("alice")).get(xebec_client::features::PATH).await.1;

    for (version, has_shares) in [("1.37", true), ("1.35", false)] {
        set_version(&admin, version).await;
        let features = published().await;
        assert_eq!(features["version"], version, "{features}");
        assert_eq!(features["gates"]["DRAConsumableCapacity"], has_shares);
        assert_eq!(features["gates"]["DRADeviceTaints"], false);
    }
    assert!(world.client(&url, None).get(xebec_client::features::PATH).await.0.is_client_error());
}

#[tokio::test]
async fn a_rehearsal_names_objects_and_clients_and_changes_nothing() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    api.create(POLICIES, &policy("exact", "10.0.0.0/8")).await;
    api.create(POLICIES, &policy("sloppy", "10.0.0.1/8")).await;
    api.with("user-agent", "operator/1").create(ALPHA_RULES, &taint_rule("a")).await;

    let report = put_version(&api, "version=1.37&dryRun=All").await.1;
    let [rule, policy] = &report["objects"].as_array().unwrap()[..] else { panic!("expected two findings: {report}") };
    assert_eq!(rule, r#"DeviceTaintRule a was written by "operator" in the deprecated resource.k8s.io/v1alpha3"#);
    assert!(
        policy.as_str().unwrap().starts_with("NetworkPolicy default/sloppy could not be created again"),
        "{policy}"
    );
    assert_eq!((&report["blockers"], &report["continue"]), (&json!([]), &Value::Null));

    let rest = put_version(&api, "version=1.37&dryRun=All&continue=/registry/networkpolicies/default/exact%00").await.1;
    assert_eq!(rest["objects"], json!([policy]));

    let state = api.get(PATH).await.1;
    assert_eq!(
        (&state["version"], &state["deprecatedRequests"][0]["userAgent"]),
        (&json!("1.35"), &json!("operator/1"))
    );
}

#[tokio::test]
async fn a_server_that_has_just_started_knows_the_clients_of_deprecated_apis() {
    let world = World::new();
    let first = world.client(&world.server().await, Some("admin"));
    first.with("user-agent", "nightly-job/1").get("/api/v1/endpoints").await;

    let later = world.client(&world.server().await, Some("admin"));
    eventually("the client is in the stored list", async || {
        later.get(PATH).await.1["deprecatedRequests"][0]["userAgent"] == "nightly-job/1"
    })
    .await;
}

#[tokio::test]
async fn a_rehearsal_names_an_unreadable_object_and_a_client_of_endpoints() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    world.store("/registry/devicetaintrules/broken", "no object".into()).await;
    api.get("/api/v1/endpoints").await;
    api.with("user-agent", "xebec-cluster/1").get("/api/v1/componentstatuses").await;

    let report = put_version(&api, "version=1.37&dryRun=All").await.1;
    assert!(report["objects"][0].as_str().unwrap().starts_with("/registry/devicetaintrules/broken: "), "{report}");
    assert_eq!(api.get(PATH).await.1["deprecatedRequests"][0]["api"], "v1 endpoints");

    set_version(&api, "1.37").await;
    set_version(&api, "1.35").await;
}

#[tokio::test]
async fn an_old_node_or_master_and_a_bad_request_leave_the_version_as_it_is() {
    let world = World::new();
    let url = world.server().await;
    let api = world.client(&url, Some("admin"));
    for query in ["version=1.38", "version=1.37&dryrun=All", "version=1.37&dryRun=true", ""] {
        assert_eq!(put_version(&api, query).await.0, StatusCode::BAD_REQUEST, "{query}");
    }
    assert_eq!(put_version(&world.client(&url, Some("alice")), "version=1.37").await.0, StatusCode::FORBIDDEN);

    let node = json!({"metadata": {"name": "old"}, "status": {"nodeInfo": {"kubeletVersion": "v1.35.0"}}});
    api.create("/api/v1/nodes", &node).await;
    let (code, refusal) = put_version(&api, "version=1.37").await;
    assert_eq!(code, StatusCode::CONFLICT);
    assert!(refusal["message"].as_str().unwrap().starts_with("node old supports at most"), "{refusal}");

    let lease = codec::encode_envelope(&GroupVersionKind::new("", "v1", "Endpoints"), &json!({})).unwrap();
    world.store(SECOND_MASTER, lease.into()).await;
    let refusal = put_version(&api, "version=1.37&force=true").await.1;
    assert_eq!(refusal["message"], "the master at 10.77.0.12 serves at most Kubernetes 1.35; upgrade its package");
    assert_eq!(minor(&api).await, "35");
}

#[tokio::test]
async fn a_server_serves_no_object_of_a_cluster_whose_version_it_does_not_know() {
    let world = World::new();
    world.store("/registry/clusterversion", "1.99".into()).await;
    let api = world.client(&world.starting_server().await, Some("admin"));

    let (code, status) = api.get(POLICIES).await;
    assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
    assert!(status["message"].as_str().unwrap().contains("1.99"), "{status}");
    assert_ne!(api.get("/readyz").await.0, StatusCode::OK);
}

#[tokio::test]
async fn flags_fix_the_version_and_turn_a_stricter_rule_off() {
    let world = World::new();
    let strict = world.client(&world.server_with(&["--emulated-version=1.36"]).await, Some("admin"));
    let flags = ["--emulated-version=kube=1.37", "--feature-gates=StrictIPCIDRValidation=false,SidecarContainers=true"];
    let lenient = world.client(&world.server_with(&flags).await, Some("admin"));

    assert_eq!((minor(&strict).await, minor(&lenient).await), (json!("36"), json!("37")));
    assert_eq!(strict.post(POLICIES, &policy("a", "10.0.0.1/8")).await.0, StatusCode::UNPROCESSABLE_ENTITY);
    lenient.create(POLICIES, &policy("a", "10.0.0.1/8")).await;

    let error = world.startup_error(&["--emulated-version=1.35", "--min-compatibility-version=1.36"]).await;
    assert!(error.contains("later than the emulated version"), "{error}");
}

#[tokio::test]
async fn a_field_of_a_later_release_is_unknown_to_every_kind_of_write() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let drivers = "/apis/storage.k8s.io/v1/csidrivers";
    let mut driver =
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": "a"}, "spec": {}});
    api.create(drivers, &driver).await;
    driver["spec"]["preventPodSchedulingIfMissing"] = true.into();

    let strict = format!("{drivers}/a?fieldValidation=Strict&fieldManager=me");
    for (method, content_type, expected) in [
        (Method::PUT, "application/json", "unknown field"),
        (Method::PATCH, "application/merge-patch+json", "unknown field"),
        (Method::PATCH, "application/apply-patch+yaml", "field not declared in schema"),
    ] {
        let status = api.call(method, &strict, content_type, driver.to_string()).await.1;
        assert!(status["message"].as_str().is_some_and(|message| message.contains(expected)), "{status}");
    }

    set_version(&api, "1.37").await;
    let stored = api.merge(&format!("{drivers}/a"), &driver).await.1;
    assert_eq!(stored["spec"]["preventPodSchedulingIfMissing"], true, "{stored}");
}

#[tokio::test]
async fn a_migration_waits_for_its_release_and_then_rewrites_objects_of_an_earlier_version() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let key = "/registry/deviceclasses/gpu";
    let beta = GroupVersionKind::new("resource.k8s.io", "v1beta2", "DeviceClass");
    let class = json!({"metadata": {"name": "gpu", "uid": "1"}, "spec": {}});
    world.store(key, codec::encode_envelope(&beta, &class).unwrap().into()).await;
    let stored_version =
        async || codec::decode_envelope(&world.stored(key).await.unwrap()).unwrap().api_version.to_owned();

    let migrations = "/apis/storagemigration.k8s.io/v1beta1/storageversionmigrations";
    let spec = json!({"resource": {"group": "resource.k8s.io", "resource": "deviceclasses"}});
    api.create(migrations, &json!({"metadata": {"name": "m"}, "spec": spec})).await;
    assert_eq!(stored_version().await, "resource.k8s.io/v1beta2");

    set_version(&api, "1.37").await;
    eventually("the migration has succeeded", async || {
        let status = api.get(&format!("{migrations}/m")).await.1["status"].take();
        status["conditions"].as_array().is_some_and(|all| all.iter().any(|one| one["type"] == "Succeeded"))
    })
    .await;
    assert_eq!(stored_version().await, "resource.k8s.io/v1");
}
