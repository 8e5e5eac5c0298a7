use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::{
    fake_api::FakeApi,
    objects::{ApiObjects, NoObjects},
    process,
};

const IMAGE: &str = "a.example/app:1";
/// A plugin that logs its requests, and whose responses are cached by registry.
const LOGS_REQUESTS: &str = r#"cat >> "$0.log"; echo >> "$0.log"
echo "{\"cacheKeyType\": \"Registry\", \"auth\": {\"*.example\": {\"username\": \"$WHO-$1\"}}}""#;

struct Plugin {
    dir: TempDir,
}

impl Plugin {
    fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        process::script(dir.path(), "plugin", script);
        Self { dir }
    }

    /// Writes a configuration file whose provider has these further fields.
    fn configure(&self, name: &str, fields: Value) -> PathBuf {
        let mut provider = json!({"name": "plugin", "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
            "matchImages": ["*.example"], "defaultCacheDuration": "1h",
            "args": ["arg"], "env": [{"name": "WHO", "value": "me"}]});
        for (field, value) in fields.as_object().unwrap() {
            provider[field] = value.clone();
        }

        let config = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [provider]});
        let path = self.dir.path().join(name);
        fs::write(&path, config.to_string()).unwrap();
        path
    }

    fn load(&self, fields: Value) -> Result<NodeCredentials, String> {
        NodeCredentials::default().with_providers(&self.configure("providers", fields), self.dir.path())
    }

    /// One field of each request.
    fn requests(&self, field: &str) -> Vec<Value> {
        let log = fs::read_to_string(self.dir.path().join("plugin.log")).unwrap_or_default();
        log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()[field].clone()).collect()
    }
}

fn with_tokens(required_keys: &[&str]) -> Value {
    json!({"tokenAttributes": {"serviceAccountTokenAudience": "registry", "cacheType": "ServiceAccount",
        "requireServiceAccount": !required_keys.is_empty(), "requiredServiceAccountAnnotationKeys": required_keys}})
}

fn pod(uid: &str, account: &str) -> Pod {
    let spec = json!({"serviceAccountName": account, "containers": []});
    serde_json::from_value(json!({"metadata": {"namespace": "d", "name": uid, "uid": uid}, "spec": spec})).unwrap()
}

/// The ServiceAccounts `a` and `b`, which have the annotation `role`, and `plain`.
fn accounts() -> ApiObjects {
    let (api, client) = FakeApi::start();
    for (name, annotations) in [("a", json!({"role": "r"})), ("b", json!({"role": "r"})), ("plain", json!({}))] {
        let path = format!("/api/v1/namespaces/d/serviceaccounts/{name}");
        let status = json!({"token": format!("token-of-{name}"), "expirationTimestamp": "2100-01-01T00:00:00Z"});
        let metadata = json!({"uid": format!("uid-of-{name}"), "annotations": annotations});

        api.lock().objects.insert(format!("{path}/token"), json!({"spec": {"audiences": []}, "status": status}));
        api.lock().objects.insert(path, json!({"metadata": metadata}));
    }
    ApiObjects::new(client)
}

#[tokio::test]
async fn a_provider_is_run_for_its_images_and_cached_by_registry() {
    let plugin = Plugin::new(LOGS_REQUESTS);
    let credentials = plugin.load(json!({})).unwrap();

    for image in ["a.example/one:1", "a.example/two", "b.example/one"] {
        let found = credentials.lookup(image, &pod("p", "a"), &NoObjects).await;
        assert_eq!((found[0].credential.username.as_str(), &found[0].account_uid), ("me-arg", &None));
    }

    assert!(credentials.lookup("nginx", &pod("p", "a"), &NoObjects).await.is_empty());
    assert_eq!(plugin.requests("image"), ["a.example/one", "b.example/one"]);
}

#[tokio::test]
async fn a_provider_with_tokens_runs_once_for_each_account_that_has_opted_in() {
    let plugin = Plugin::new(LOGS_REQUESTS);
    let credentials = plugin.load(with_tokens(&["role"])).unwrap();
    let objects = accounts();

    for (uid, account, owner) in [
        ("first", "a", Some("uid-of-a")),
        ("second", "a", Some("uid-of-a")),
        ("third", "b", Some("uid-of-b")),
        ("not-opted-in", "plain", None),
        ("of-a-deleted-account", "absent", None),
        ("static", "", None),
    ] {
        let pod = pod(uid, account);
        let found = credentials.lookup(IMAGE, &pod, &objects).await;

        assert_eq!(found.first().map(|each| each.account_uid.as_deref().unwrap()), owner, "{uid}");
        assert_eq!(credentials.account_uid(IMAGE, &pod, &objects).await.as_deref(), owner, "{uid}");
    }

    assert_eq!(plugin.requests("serviceAccountToken"), ["token-of-a", "token-of-b"]);
    assert_eq!(plugin.requests("serviceAccountAnnotations")[0], json!({"role": "r"}));
}

#[tokio::test]
async fn a_pod_without_an_account_gets_no_accounts_cached_response() {
    let plugin = Plugin::new(LOGS_REQUESTS);
    let credentials = plugin.load(with_tokens(&[])).unwrap();
    let objects = accounts();

    credentials.lookup(IMAGE, &pod("p", "a"), &objects).await;
    let found = credentials.lookup(IMAGE, &pod("static", ""), &objects).await;

    assert_eq!(found[0].account_uid, None);
    assert_eq!(plugin.requests("serviceAccountToken"), [json!("token-of-a"), Value::Null]);
}

#[tokio::test]
async fn a_token_that_a_failing_provider_prints_is_not_in_the_error() {
    let plugin = Plugin::new("cat >&2; exit 1");
    let credentials = plugin.load(with_tokens(&[])).unwrap();

    let error = credentials.providers[0].credentials(IMAGE, &pod("p", "a"), &accounts()).await.err().unwrap();

    assert!(error.contains("[redacted]") && !error.contains("token-of-a"), "{error}");
}

#[test]
fn token_attributes_are_validated_and_need_the_protocols_stable_version() {
    let plugin = Plugin::new(LOGS_REQUESTS);
    assert!(plugin.load(with_tokens(&["not a key"])).unwrap_err().contains("tokenAttributes: the annotation key"));

    let mut fields = with_tokens(&[]);
    fields["apiVersion"] = json!("credentialprovider.kubelet.k8s.io/v1beta1");
    assert!(plugin.load(fields).unwrap_err().contains("tokenAttributes needs the apiVersion"));
}

#[tokio::test]
async fn the_files_of_a_directory_are_read_in_order() {
    let plugin = Plugin::new(LOGS_REQUESTS);
    let dir = plugin.dir.path();
    assert!(NodeCredentials::default().with_providers(dir, dir).is_err(), "it has no configuration yet");

    let versions = ["credentialprovider.kubelet.k8s.io/v1beta1", "credentialprovider.kubelet.k8s.io/v1"];
    plugin.configure("2.json", json!({"apiVersion": versions[1]}));
    plugin.configure("1.yaml", json!({"apiVersion": versions[0]}));
    plugin.configure("3.yaml.orig", json!({}));
    let credentials = NodeCredentials::default().with_providers(dir, dir).unwrap();

    credentials.lookup(IMAGE, &pod("p", "a"), &NoObjects).await;
    assert_eq!(plugin.requests("apiVersion"), versions);
}
