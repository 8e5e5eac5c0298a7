//! Reading the journal: who changed what, what is folded, and what a user must not see.

use crate::world::{Api, World, eventually};
use http::StatusCode;
use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_journal_core::documents::{
    CHANGES_PATH, ChangeList, FieldValue, OBJECT_PATH, PURGE_PATH, REASON_NO_JOURNAL, UNDO_PATH, Unreadable,
};
use xebec_journal_core::text::{change_lines, consequences_text, sentence};

const NAMESPACE_CONTROLLER: &str = "system:serviceaccount:kube-system:namespace-controller";
/// `s3cret-one` and `s3cret-two` in base64.
const PASSWORDS: [&str; 2] = ["czNjcmV0LW9uZQ==", "czNjcmV0LXR3bw=="];
const SHOP: &str = "/api/v1/namespaces/shop";

/// An API server with a journal. The namespaces shop and other each have the ConfigMap a and the Secret db.
struct Cluster {
    _world: World,
    admin: Api,
    alice: Api,
    controller: Api,
}

impl Cluster {
    async fn start() -> Self {
        let world = World::new();
        let tokens = world.pki("tokens.csv");
        std::fs::write(&tokens, format!("controller,{NAMESPACE_CONTROLLER},1\n")).expect("a file");
        let journal = format!("--journal-dir={}", world.pki("journal").display());
        let url = world.server_with(&[&journal, &format!("--token-auth-file={}", tokens.display())]).await;

        let admin = world.client(&url, Some("admin"));
        eventually("the journal records", async || admin.get(CHANGES_PATH).await.1["gaps"] == json!([])).await;

        let cluster = Self {
            alice: world.client(&url, Some("alice")),
            controller: world.client(&url, None).with("authorization", "Bearer controller"),
            admin,
            _world: world,
        };
        for namespace in ["shop", "other"] {
            cluster.fill(namespace).await;
        }
        cluster
    }

    async fn fill(&self, namespace: &str) {
        self.admin.create("/api/v1/namespaces", &json!({"metadata": {"name": namespace}})).await;

        let map = json!({"metadata": {"name": "a", "labels": {"tier": "web"}}});
        self.admin.create(&format!("/api/v1/namespaces/{namespace}/configmaps"), &map).await;
        self.admin.create(&format!("/api/v1/namespaces/{namespace}/secrets"), &secret(PASSWORDS[0])).await;
    }

    /// Deletes the namespace shop, and its ConfigMaps and Secrets as its controller does.
    async fn delete_shop(&self) {
        assert!(self.admin.delete(SHOP).await.0.is_success());
        for resource in ["configmaps", "secrets"] {
            assert!(self.controller.delete(&format!("{SHOP}/{resource}")).await.0.is_success(), "{resource}");
        }
    }

    /// Removes the Namespace shop alone, and returns the ID of that change.
    async fn remove_shop(&self) -> i64 {
        let (_, mut namespace) = self.admin.delete(SHOP).await;
        let id = namespace["metadata"]["resourceVersion"].as_str().expect("a version").parse().expect("a number");

        namespace["spec"]["finalizers"] = json!([]);
        assert!(self.controller.put(&format!("{SHOP}/finalize"), &namespace).await.0.is_success());
        eventually("it is gone", async || self.admin.get(SHOP).await.0 == StatusCode::NOT_FOUND).await;
        id
    }

    async fn restore_shop(&self, change: i64) {
        let mut request = json!({"selection": {"change": change}});
        request["digest"] = self.admin.post(UNDO_PATH, &request).await.1["plan"]["digest"].take();
        eventually("it is undone", async || self.admin.post(UNDO_PATH, &request).await.0 == StatusCode::OK).await;
    }

    /// Lets alice read the history of the namespace shop, and list its ConfigMaps.
    async fn admit_alice(&self) {
        let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop";
        let rules = json!([
            {"apiGroups": ["xebec.io"], "resources": ["changes"], "verbs": ["list"]},
            {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["list"]},
        ]);
        self.admin.create(&format!("{rbac}/roles"), &json!({"metadata": {"name": "history"}, "rules": rules})).await;

        let binding = json!({
            "metadata": {"name": "history"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "history"},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "alice"}],
        });
        self.admin.create(&format!("{rbac}/rolebindings"), &binding).await;

        let path = format!("{CHANGES_PATH}?namespace=shop");
        eventually("the binding holds", async || self.alice.get(&path).await.0 == StatusCode::OK).await;
    }
}

fn secret(password: &str) -> Value {
    let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": password, "copy": password});
    json!({"metadata": {"name": "db", "annotations": annotations}, "data": {"password": password}})
}

async fn changes(api: &Api, query: &str) -> ChangeList {
    let (code, list) = api.get(&format!("{CHANGES_PATH}?{query}")).await;
    assert_eq!(code, StatusCode::OK, "{list}");
    serde_json::from_value(list).expect("a list of changes")
}

async fn sentences(api: &Api, query: &str) -> Vec<String> {
    changes(api, query).await.changes.iter().map(sentence).collect()
}

/// The path that asks for an object of the namespace shop as it is now.
fn as_of_now(kind: &str, name: &str) -> String {
    format!("{OBJECT_PATH}?namespace=shop&kind={kind}&name={name}&managedFields=true&at={}", Timestamp::now())
}

#[tokio::test]
async fn a_removed_label_is_found_by_its_object_with_its_author() {
    let cluster = Cluster::start().await;
    let bob = cluster.admin.as_user("bob", &["system:masters"]).with("user-agent", "kubectl/v1.35.0");
    let labelled = as_of_now("cm", "a");
    let (code, _) = bob.merge(&format!("{SHOP}/configmaps/a"), &json!({"metadata": {"labels": null}})).await;
    assert_eq!(code, StatusCode::OK);

    let found = changes(&cluster.admin, "namespace=shop&kind=cm&name=a").await.changes;
    let expected =
        ["kubernetes-admin (as bob) changed the configmap shop/a", "kubernetes-admin created the configmap shop/a"];
    assert_eq!(found.iter().map(sentence).collect::<Vec<_>>(), expected);

    let author = found[0].author.as_ref().unwrap();
    assert_eq!((&*author.user_agent, &*author.address), ("kubectl/v1.35.0", "127.0.0.1"));
    let lines: Vec<String> =
        change_lines(&found[0]).iter().map(|it| format!("{} {}", it.kind.sign(), it.text)).collect();
    assert_eq!(lines, [r#"- metadata.labels.tier: "web""#]);

    assert_eq!(cluster.admin.get(&labelled).await.1["object"]["metadata"]["labels"], json!({"tier": "web"}));
    let (_, now) = cluster.admin.get(&as_of_now("cm", "a")).await;
    let metadata = &now["object"]["metadata"];
    assert_eq!((&metadata["name"], &metadata["labels"]["tier"]), (&json!("a"), &Value::Null));
}

#[tokio::test]
async fn a_namespaces_deletion_is_one_change_whatever_the_page_or_the_selection() {
    let cluster = Cluster::start().await;
    let admin = &cluster.admin;
    cluster.delete_shop().await;

    let all = changes(admin, "namespace=shop").await.changes;
    let folded = "kubernetes-admin deleted the namespace shop, and with it 2 objects";
    assert_eq!((sentence(&all[0]).as_str(), all.len()), (folded, 4));
    assert_eq!(sentences(admin, "user=kubernetes-admin&limit=1").await, [folded]);

    let mut page = changes(admin, "namespace=shop&limit=1").await;
    let mut paged = page.changes.clone();
    while let Some(next) = page.next.take() {
        page = changes(admin, &format!("namespace=shop&limit=1&continue={next}")).await;
        paged.extend(page.changes.clone());
    }
    assert_eq!(paged, all);

    let caused = format!(
        "{NAMESPACE_CONTROLLER} deleted the configmap shop/a, because kubernetes-admin deleted the namespace shop"
    );
    for query in ["namespace=shop&kind=configmaps", "namespace=shop&kind=configmaps&name=a"] {
        assert_eq!(sentences(admin, query).await[0], caused, "{query}");
    }
    assert_eq!(sentences(admin, &format!("change={}", all[0].id)).await, [folded]);
    assert_eq!(sentences(admin, &format!("change={}&unfold=true", all[0].id)).await.len(), 3);
}

#[tokio::test]
async fn a_secrets_values_never_appear_in_its_history() {
    let cluster = Cluster::start().await;
    let admin = &cluster.admin;
    let first = as_of_now("secret", "db");
    assert_eq!(admin.merge(&format!("{SHOP}/secrets/db"), &secret(PASSWORDS[1])).await.0, StatusCode::OK);

    let everything = format!("{CHANGES_PATH}?namespace=shop&unfold=true&status=true&managedFields=true");
    for path in [everything, first, as_of_now("secret", "db")] {
        let text = admin.get(&path).await.1.to_string();
        assert!(text.contains("password"), "{text}");
        assert!(!text.contains("s3cret") && !PASSWORDS.iter().any(|password| text.contains(password)), "{text}");
    }

    let changed = changes(admin, "namespace=shop&kind=secret").await.changes.remove(0);
    let password = changed.differences.iter().find(|it| it.path.to_string() == "data.password").unwrap();
    assert_eq!((&password.before, &password.after), (&FieldValue::Hidden, &FieldValue::Hidden));
}

#[tokio::test]
async fn a_user_sees_only_the_history_of_her_namespace_and_of_what_she_may_list() {
    let cluster = Cluster::start().await;
    let alice = &cluster.alice;
    for path in [format!("{CHANGES_PATH}?namespace=shop"), as_of_now("cm", "a"), as_of_now("unknown", "a")] {
        assert_eq!(alice.get(&path).await.0, StatusCode::FORBIDDEN, "{path}");
    }

    cluster.admit_alice().await;
    assert_eq!(alice.get(&as_of_now("cm", "a")).await.0, StatusCode::OK);
    for path in [CHANGES_PATH.to_owned(), format!("{CHANGES_PATH}?namespace=other"), as_of_now("secret", "db")] {
        assert_eq!(alice.get(&path).await.0, StatusCode::FORBIDDEN, "{path}");
    }

    let elsewhere = changes(&cluster.admin, "namespace=other&kind=cm").await.changes[0].id;
    for query in [format!("change={elsewhere}"), format!("change={elsewhere}&unfold=true"), "kind=secrets".to_owned()] {
        assert!(sentences(alice, &format!("namespace=shop&{query}")).await.is_empty(), "{query}");
    }

    cluster.delete_shop().await;
    let seen = changes(alice, "namespace=shop").await.changes;
    let expected = [
        "kubernetes-admin deleted the namespace shop, and with it 1 object",
        "kubernetes-admin created the configmap shop/a",
    ];
    assert_eq!(seen.iter().map(sentence).collect::<Vec<_>>(), expected);
    assert_eq!(consequences_text(&seen[0].consequences), "deleted configmaps: 1");
}

#[tokio::test]
async fn a_purge_erases_one_objects_values_and_keeps_who_changed_it() {
    let cluster = Cluster::start().await;
    let admin = &cluster.admin;
    let stored = as_of_now("secret", "db");
    assert!(admin.delete(&format!("{SHOP}/secrets/db")).await.0.is_success());
    assert_eq!(admin.get(&stored).await.1["object"]["metadata"]["name"], "db");

    let request = json!({"kind": "secret", "namespace": "shop", "name": "db"});
    assert_eq!(cluster.alice.post(PURGE_PATH, &request).await.0, StatusCode::FORBIDDEN);
    assert_eq!(admin.post(PURGE_PATH, &request).await.1["changes"], 2);

    let found = changes(admin, "kind=secret&name=db").await.changes;
    let shown: Vec<_> = found.iter().map(|change| (sentence(change), change.unreadable)).collect();
    let expected = [
        ("purged the history of the secret shop/db", None),
        ("deleted the secret shop/db", Some(Unreadable::Purged)),
        ("created the secret other/db", None),
        ("created the secret shop/db", Some(Unreadable::Purged)),
    ];
    assert_eq!(shown, expected.map(|(text, why)| (format!("kubernetes-admin {text}"), why)));

    let (_, version) = admin.get(&stored).await;
    assert_eq!((&version["object"], &version["unreadable"]), (&Value::Null, &json!("purged")));
}

#[tokio::test]
async fn a_server_without_a_journal_says_so() {
    let world = World::new();
    let (code, status) = world.client(&world.server().await, Some("admin")).get(CHANGES_PATH).await;
    assert_eq!((code, status["reason"].as_str()), (StatusCode::NOT_FOUND, Some(REASON_NO_JOURNAL)));
}

#[tokio::test]
async fn a_restored_namespace_shows_its_earlier_history_unless_another_had_its_name() {
    let cluster = Cluster::start().await;
    cluster.admit_alice().await;
    let seen = async || sentences(&cluster.alice, "namespace=shop&kind=configmaps").await;

    cluster.restore_shop(cluster.remove_shop().await).await;
    assert_eq!(seen().await, ["kubernetes-admin created the configmap shop/a"]);

    let deletion = cluster.remove_shop().await;
    cluster.admin.create("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await;
    let theirs = json!({"metadata": {"name": "theirs"}});
    let create = async || cluster.admin.post(&format!("{SHOP}/configmaps"), &theirs).await.0 == StatusCode::CREATED;
    eventually("the new namespace takes objects", create).await;
    cluster.remove_shop().await;
    cluster.restore_shop(deletion).await;

    assert_eq!(cluster.admin.get(SHOP).await.0, StatusCode::OK);
    assert_eq!(seen().await, Vec::<String>::new());
}
