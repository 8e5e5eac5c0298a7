//! Undoing changes. No controller runs here, so the tests do their part.

use crate::definitions::definition;
use crate::webhooks::configure;
use crate::world::{Api, World, eventually};
use crate::{MAPS, map};
use http::{Method, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_journal_core::documents::{CHANGES_PATH, LossReason, REASON_PLAN_CHANGED, UNDO_PATH, UndoResponse};

const SHOP: &str = "/api/v1/namespaces/shop";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

struct Cluster {
    world: World,
    url: String,
    admin: Api,
    /// The control loops' client.
    controllers: Api,
}

impl Cluster {
    /// Secrets are encrypted.
    async fn start() -> Self {
        let world = World::new();
        let providers = json!([{"aesgcm": {"keys": [{"name": "one", "secret": "MDEyMzQ1Njc4OWFiY2RlZg=="}]}}]);
        let encryption = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
            "resources": [{"resources": ["secrets"], "providers": providers}]});
        std::fs::write(world.pki("encryption.json"), encryption.to_string()).expect("written");
        let tokens = "controllers,system:kube-controller-manager,1,system:masters\n";
        std::fs::write(world.pki("tokens.csv"), tokens).expect("written");

        let [journal, encryption, tokens] = [
            ("journal-dir", "journal"),
            ("encryption-provider-config", "encryption.json"),
            ("token-auth-file", "tokens.csv"),
        ]
        .map(|(flag, file)| format!("--{flag}={}", world.pki(file).display()));
        let url = world.server_with(&[&journal, &encryption, &tokens]).await;

        let admin = world.client(&url, Some("admin"));
        eventually("the journal records", async || admin.get(CHANGES_PATH).await.1["gaps"] == json!([])).await;
        let controllers = world.client(&url, None).with("authorization", "Bearer controllers");
        Self { world, url, admin, controllers }
    }

    async fn get(&self, path: &str) -> Value {
        let (code, object) = self.admin.get(path).await;
        assert_eq!(code, StatusCode::OK, "{path}: {object}");
        object
    }

    /// Sends a request until the journal has caught up.
    async fn send(&self, request: &Value) -> UndoResponse {
        let deadline = tokio::time::Instant::now() + crate::world::PATIENCE;
        loop {
            let (code, response) = self.admin.post(UNDO_PATH, request).await;
            if code != StatusCode::SERVICE_UNAVAILABLE || tokio::time::Instant::now() > deadline {
                assert_eq!(code, StatusCode::OK, "{response}");
                return serde_json::from_value(response).expect("a response");
            }
        }
    }

    /// Plans, and carries all of that out. Returns the first response, and checks that nothing is left but what failed.
    async fn undo(&self, selection: &Value, options: Value) -> UndoResponse {
        let mut request = json!({"selection": selection, "options": options});
        let planned = self.send(&request).await;
        assert!(planned.result.is_none());

        request["digest"] = json!(planned.plan.digest);
        let first = self.send(&request).await;
        eventually("no step remains", async || self.send(&request).await.result.is_some_and(|it| it.remaining == 0))
            .await;

        let again = self.send(&json!({"selection": selection, "options": options})).await;
        assert_eq!(again.plan.steps.len(), first.result.as_ref().expect("a result").failures.len(), "{again:?}");
        first
    }

    /// The namespace shop, with a Secret and a Service that has a node port. Returns the three with their paths.
    async fn open_shop(&self) -> [(String, Value); 3] {
        let namespace = self.admin.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
        let secret = json!({"metadata": {"name": "db"}, "stringData": {"password": "classified"}});
        let secret = self.admin.create(&format!("{SHOP}/secrets"), &secret).await;
        let service = json!({"metadata": {"name": "db"}, "spec": {"type": "NodePort", "ports": [{"port": 5432}]}});
        let service = self.admin.create(&format!("{SHOP}/services"), &service).await;
        [(SHOP.to_owned(), namespace), (format!("{SHOP}/secrets/db"), secret), (format!("{SHOP}/services/db"), service)]
    }

    /// As the namespace controller.
    async fn empty_shop(&self, resource: &str) -> StatusCode {
        self.controllers.delete(&format!("{SHOP}/{resource}?causedBy=namespace")).await.0
    }

    async fn assert_are_back(&self, objects: [(String, Value); 3]) {
        for (path, mut before) in objects {
            let after = self.get(&path).await;
            before["metadata"]["resourceVersion"] = after["metadata"]["resourceVersion"].clone();
            assert_eq!(after, before, "{path}");
        }
    }
}

/// Selects all that follows. The journal has microseconds, so this waits for the next.
fn from_now() -> Value {
    let since = Timestamp::from_microsecond(Timestamp::now().as_microsecond() + 1).expect("a time");
    while Timestamp::now() < since {}
    json!({"since": since.to_string()})
}

fn change_of(written: &Value) -> Value {
    let revision: i64 = written["metadata"]["resourceVersion"].as_str().expect("a version").parse().expect("a number");
    json!({"change": revision})
}

#[tokio::test]
async fn a_deleted_namespace_returns_with_its_uids_addresses_and_secrets() {
    let cluster = Cluster::start().await;
    let objects = cluster.open_shop().await;
    let ports = cluster.world.claimed_node_ports().await;
    let address = format!("/registry/ipaddresses/{}", objects[2].1["spec"]["clusterIP"].as_str().unwrap());

    let mut selection = from_now();
    selection["namespace"] = json!("shop");
    let (_, mut terminating) = cluster.admin.delete(SHOP).await;
    for resource in ["secrets", "services"] {
        assert_eq!(cluster.empty_shop(resource).await, StatusCode::OK);
    }
    terminating["spec"]["finalizers"] = json!([]);
    assert_eq!(cluster.controllers.put(&format!("{SHOP}/finalize"), &terminating).await.0, StatusCode::OK);
    assert_eq!(cluster.admin.get(SHOP).await.0, StatusCode::NOT_FOUND);

    let response = cluster.undo(&selection, json!({})).await;

    assert_eq!(response.plan.steps.len(), 3);
    cluster.assert_are_back(objects).await;
    assert_eq!(cluster.world.claimed_node_ports().await, ports);
    assert!(cluster.world.stored(&address).await.is_some());
    assert!(cluster.world.stored("/registry/secrets/shop/db").await.unwrap().starts_with(b"k8s:enc:aesgcm:"));
}

#[tokio::test]
async fn nothing_is_deleted_for_a_namespace_whose_deletion_is_cancelled() {
    let cluster = Cluster::start().await;
    let objects = cluster.open_shop().await;
    let (_, terminating) = cluster.admin.delete(SHOP).await;
    assert_eq!(cluster.empty_shop("secrets").await, StatusCode::OK);

    cluster.undo(&change_of(&terminating), json!({})).await;

    for resource in ["secrets", "services", "services/db"] {
        assert_eq!(cluster.empty_shop(resource).await, StatusCode::CONFLICT, "{resource}");
    }
    cluster.assert_are_back(objects).await;
    cluster.admin.create(&format!("{SHOP}/configmaps"), &map("admitted")).await;
}

#[tokio::test]
async fn a_dependent_is_not_collected_once_its_owner_is_back() {
    let cluster = Cluster::start().await;
    let owner = cluster.admin.create(MAPS, &map("owner")).await;
    for name in ["early", "late"] {
        let mut dependent = map(name);
        dependent["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["metadata"]["uid"]}]);
        cluster.admin.create(MAPS, &dependent).await;
    }
    let collect = async |name: &str| cluster.controllers.delete(&format!("{MAPS}/{name}?causedBy=owners")).await.0;

    let selection = from_now();
    cluster.admin.delete(&format!("{MAPS}/owner")).await;
    assert_eq!(collect("early").await, StatusCode::OK);
    cluster.undo(&selection, json!({})).await;

    assert_eq!([collect("early").await, collect("late").await], [StatusCode::CONFLICT; 2]);
    assert_eq!(cluster.admin.delete(&format!("{MAPS}/late?causedBy=luck")).await.0, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn a_service_whose_address_and_port_are_taken_gets_others_and_the_plan_says_so() {
    let cluster = Cluster::start().await;
    let [.., (path, service)] = cluster.open_shop().await;
    let mut selection = from_now();
    selection["name"] = json!("db");
    cluster.admin.delete(&path).await;
    let other = json!({"metadata": {"name": "other"}, "spec": service["spec"]});
    cluster.admin.create(&format!("{SHOP}/services"), &other).await;

    let response = cluster.undo(&selection, json!({})).await;

    let reasons: Vec<&LossReason> = response.plan.losses.iter().map(|loss| &loss.reason).collect();
    assert!(matches!(reasons[..], [LossReason::AddressTaken { .. }, LossReason::NodePortTaken { .. }]), "{reasons:?}");
    let restored = cluster.get(&path).await;
    assert_eq!(restored["metadata"]["uid"], service["metadata"]["uid"]);
    assert!(restored["spec"]["clusterIP"].is_string() && restored["spec"]["clusterIP"] != service["spec"]["clusterIP"]);
    assert_eq!(cluster.world.claimed_node_ports().await.len(), 2);
}

#[tokio::test]
async fn an_edit_is_reverted_beside_a_later_one_and_that_undo_is_undone() {
    let cluster = Cluster::start().await;
    let path = format!("{MAPS}/a");
    cluster.admin.create(MAPS, &map("a")).await;
    let (_, wrong) = cluster.admin.merge(&path, &json!({"data": {"a": "wrong", "b": "wrong"}})).await;
    let (_, later) = cluster.admin.merge(&path, &json!({"data": {"b": "right"}})).await;

    let response = cluster.undo(&change_of(&wrong), json!({})).await;
    assert_eq!(cluster.get(&path).await["data"], json!({"a": "1", "b": "right"}));
    assert_eq!(json!(response.plan.conflicts[0].change), change_of(&later)["change"]);

    cluster.undo(&json!({"change": response.result.unwrap().change}), json!({})).await;
    assert_eq!(cluster.get(&path).await["data"], later["data"]);
}

#[tokio::test]
async fn a_revert_that_would_be_invalid_fails_and_holds_up_no_other() {
    let cluster = Cluster::start().await;
    for name in ["frozen", "plain"] {
        cluster.admin.create(MAPS, &map(name)).await;
    }
    let selection = from_now();
    cluster.admin.merge(&format!("{MAPS}/frozen"), &json!({"data": {"a": "2"}, "immutable": true})).await;
    cluster.admin.merge(&format!("{MAPS}/plain"), &json!({"data": {"a": "2"}})).await;

    let result = cluster.undo(&selection, json!({})).await.result.unwrap();

    assert!(result.failures[0].message.contains("immutable"), "{result:?}");
    assert_eq!(cluster.get(&format!("{MAPS}/frozen")).await["data"]["a"], "2");
    assert_eq!(cluster.get(&format!("{MAPS}/plain")).await["data"]["a"], "1");
}

#[tokio::test]
async fn a_crd_returns_with_more_objects_than_fit_in_a_transaction() {
    let cluster = Cluster::start().await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let created = cluster.admin.create(DEFINITIONS, &definition(&json!({"type": "integer"}))).await;
    eventually("widgets are served", async || cluster.admin.get(WIDGETS).await.0 == StatusCode::OK).await;
    for number in 0..150 {
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": format!("w{number}")}, "spec": number});
        cluster.admin.create(WIDGETS, &widget).await;
    }
    let widgets = async || {
        let list = cluster.admin.get(WIDGETS).await.1;
        let items = list["items"].as_array().into_iter().flatten();
        items.map(|it| json!([it["metadata"]["uid"], it["spec"]])).collect::<Vec<_>>()
    };
    let before = widgets().await;

    // First while the server still deletes the objects, and then after it has.
    for is_finished in [false, true] {
        let (_, terminating) = cluster.admin.delete(&path).await;
        if is_finished {
            eventually("the CRD is gone", async || cluster.admin.get(&path).await.0 == StatusCode::NOT_FOUND).await;
        }
        cluster.undo(&change_of(&terminating), json!({})).await;

        eventually("the widgets are back", async || widgets().await == before).await;
        assert_eq!(cluster.get(&path).await["metadata"]["uid"], created["metadata"]["uid"]);
    }
}

#[tokio::test]
async fn an_undo_needs_no_webhook_and_deletes_creations_when_asked() {
    let cluster = Cluster::start().await;
    let created = cluster.admin.create(MAPS, &map("a")).await;
    let mut selection = from_now();
    selection["kind"] = json!("configmaps");
    cluster.admin.delete(&format!("{MAPS}/a")).await;
    cluster.admin.create(MAPS, &map("stray")).await;

    let port = xebec_machine::free_ports(1)[0];
    let dead = json!({"name": "dead.example.com", "clientConfig": {"url": format!("https://127.0.0.1:{port}/")},
        "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["configmaps"]}]});
    configure(&cluster.admin, "validating", &[dead]).await;
    assert!(cluster.admin.post(MAPS, &map("refused")).await.0.is_server_error());

    cluster.undo(&selection, json!({"deleteCreated": true})).await;

    assert_eq!(cluster.get(&format!("{MAPS}/a")).await["metadata"]["uid"], created["metadata"]["uid"]);
    assert_eq!(cluster.admin.get(&format!("{MAPS}/stray")).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn only_an_administrator_undoes_and_only_what_the_confirmed_plan_selected() {
    let cluster = Cluster::start().await;
    for name in ["planned", "later"] {
        cluster.admin.create(MAPS, &map(name)).await;
    }
    let mut request = json!({"selection": from_now()});
    cluster.admin.delete(&format!("{MAPS}/planned")).await;
    request["digest"] = json!(cluster.send(&request).await.plan.digest);
    cluster.admin.delete(&format!("{MAPS}/later")).await;

    let alice = cluster.world.client(&cluster.url, Some("alice"));
    assert_eq!(alice.post(UNDO_PATH, &request).await.0, StatusCode::FORBIDDEN);
    assert_eq!(cluster.admin.call(Method::POST, UNDO_PATH, "application/json", "{}").await.0, StatusCode::BAD_REQUEST);
    let mut other = request.clone();
    other["options"] = json!({"deleteCreated": true});
    assert_eq!(cluster.admin.post(UNDO_PATH, &other).await.1["reason"], REASON_PLAN_CHANGED);

    assert_eq!(cluster.send(&request).await.result.unwrap().done, 1);
    cluster.get(&format!("{MAPS}/planned")).await;
    assert_eq!(cluster.admin.get(&format!("{MAPS}/later")).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_created_owner_does_not_take_the_older_objects_that_it_has_adopted() {
    let cluster = Cluster::start().await;
    let older = cluster.admin.create(MAPS, &map("older")).await;
    let created: Timestamp = older["metadata"]["creationTimestamp"].as_str().unwrap().parse().unwrap();
    eventually("a second has passed", async || Timestamp::now().as_second() > created.as_second()).await;

    let selection = from_now();
    let adopter = cluster.admin.create(MAPS, &map("adopter")).await;
    cluster.admin.create(MAPS, &map("plain")).await;
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "adopter", "uid": adopter["metadata"]["uid"]});
    cluster.controllers.merge(&format!("{MAPS}/older"), &json!({"metadata": {"ownerReferences": [owner]}})).await;

    cluster.undo(&selection, json!({"deleteCreated": true})).await;

    assert_eq!(cluster.get(&format!("{MAPS}/adopter")).await["metadata"]["finalizers"], json!(["orphan"]));
    assert_eq!(cluster.admin.get(&format!("{MAPS}/plain")).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn a_plan_names_a_claims_lost_volume_and_the_cluster_scoped_changes_that_it_leaves_out() {
    const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
    let cluster = Cluster::start().await;
    let size = json!({"storage": "1Gi"});
    let volume = json!({"metadata": {"name": "taken"}, "spec": {"accessModes": ["ReadWriteOnce"], "capacity": size,
        "hostPath": {"path": "/data"}, "claimRef": {"namespace": "other", "name": "data", "uid": "other"}}});
    cluster.admin.create("/api/v1/persistentvolumes", &volume).await;
    for name in ["gone", "taken"] {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": size}, "volumeName": name});
        cluster.admin.create(CLAIMS, &json!({"metadata": {"name": name}, "spec": spec})).await;
        cluster.admin.merge(&format!("{CLAIMS}/{name}"), &json!({"metadata": {"finalizers": null}})).await;
    }

    let mut selection = from_now();
    selection["namespace"] = json!("default");
    cluster.admin.delete(CLAIMS).await;
    cluster.admin.merge("/api/v1/persistentvolumes/taken", &json!({"metadata": {"labels": {"a": "b"}}})).await;

    let plan = cluster.send(&json!({"selection": selection})).await.plan;

    let reasons: Vec<LossReason> = plan.losses.into_iter().map(|loss| loss.reason).collect();
    assert_eq!(
        reasons,
        [LossReason::VolumeGone { volume: "gone".into() }, LossReason::VolumeTaken { volume: "taken".into() }]
    );
    assert_eq!(plan.ignored.cluster_scoped, 1);
}
