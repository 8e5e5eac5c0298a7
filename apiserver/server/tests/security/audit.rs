//! Audit events in the log and at a webhook.

use super::{SECRETS, bearer, kubeconfig, secret, write};
use crate::world::{Api, Mock, World, eventually, json_response};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn policy_flag(world: &World) -> String {
    let rules = json!([
        {"level": "None", "nonResourceURLs": ["/version"]},
        {"level": "RequestResponse", "resources": [{"resources": ["configmaps"]}], "omitStages": ["RequestReceived"]},
        {"level": "Metadata"},
    ]);
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitManagedFields": true, "rules": rules});
    format!("--audit-policy-file={}", write(world, "policy.yaml", policy))
}

/// Starts a server with an audit log; its URL.
async fn logging_server(world: &World) -> String {
    world.server_with(&[&policy_flag(world), &format!("--audit-log-path={}", world.pki("audit.log").display())]).await
}

fn log(world: &World) -> String {
    std::fs::read_to_string(world.pki("audit.log")).expect("the log")
}

/// Waits until the log has exactly these stages for an audit ID; the last event.
async fn last_event(world: &World, id: &str, stages: &[&str]) -> Value {
    let events = || -> Vec<Value> {
        log(world)
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .filter(|event| event["auditID"] == id)
            .collect()
    };
    eventually(id, async || events().len() >= stages.len()).await;
    let mut events = events();
    assert_eq!(events.iter().filter_map(|event| event["stage"].as_str()).collect::<Vec<_>>(), stages);
    events.pop().expect("an event")
}

fn tagged(api: &Api, id: &str) -> Api {
    api.with("audit-id", id)
}

#[tokio::test]
async fn the_metadata_level_records_who_did_what_and_no_secret() {
    let world = World::new();
    let url = logging_server(&world).await;
    let admin = world.client(&url, Some("admin"));
    let both = ["RequestReceived", "ResponseComplete"];
    tagged(&admin, "unaudited").get("/version").await;
    tagged(&admin, "create").with("x-forwarded-for", "192.0.2.1").create(SECRETS, &secret("a")).await;
    let event = last_event(&world, "create", &both).await;
    assert_eq!([&event["level"], &event["verb"], &event["requestURI"]], ["Metadata", "create", SECRETS]);
    assert_eq!(
        event["objectRef"],
        json!({"resource": "secrets", "namespace": "default", "name": "a", "apiVersion": "v1"})
    );
    assert_eq!(event["responseStatus"], json!({"metadata": {}, "code": 201}));
    assert_eq!(event["sourceIPs"], json!(["192.0.2.1", "127.0.0.1"]));
    assert_eq!(event["annotations"]["authorization.k8s.io/decision"], "allow");

    tagged(&admin.as_user("bob", &[]), "impersonated").get(SECRETS).await;
    let event = last_event(&world, "impersonated", &both).await;
    assert_eq!(event["user"]["groups"], json!(["system:masters", "system:authenticated"]));
    assert_eq!(event["impersonatedUser"], json!({"username": "bob", "groups": ["system:authenticated"]}));
    assert_eq!(event["annotations"]["authorization.k8s.io/decision"], "forbid");

    tagged(&bearer(&world.client(&url, None), "classified"), "unauthenticated").get(SECRETS).await;
    let event = last_event(&world, "unauthenticated", &["ResponseStarted"]).await;
    assert_eq!((&event["user"], &event["responseStatus"]["code"]), (&json!({}), &json!(401)));

    let (code, _) = tagged(&admin, "invalid").post(SECRETS, &json!({"kind": "classified"})).await;
    assert_eq!(last_event(&world, "invalid", &both).await["responseStatus"]["code"], code.as_u16());
    for absent in ["unaudited", "classified", "Y2xhc3NpZmllZA"] {
        assert!(!log(&world).contains(absent), "{absent}");
    }
}

#[tokio::test]
async fn bodies_are_recorded_as_json_and_a_watch_has_two_stages() {
    let world = World::new();
    let admin = world.client(&logging_server(&world).await, Some("admin"));
    let path = format!("{MAPS}/a?fieldManager=test");
    let yaml = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata: {b: c}";
    let (_, applied) = tagged(&admin, "apply").call(Method::PATCH, &path, "application/apply-patch+yaml", yaml).await;
    assert!(applied["metadata"]["managedFields"].is_array(), "{applied}");
    let event = last_event(&world, "apply", &["ResponseComplete"]).await;
    assert_eq!(event["requestObject"]["data"], json!({"b": "c"}));
    assert_eq!(event["responseObject"]["metadata"]["uid"], applied["metadata"]["uid"]);

    tagged(&admin, "list").with("accept", "application/vnd.kubernetes.protobuf").get(MAPS).await;
    let event = last_event(&world, "list", &["ResponseComplete"]).await;
    assert_eq!(event["responseObject"]["items"][0]["data"], json!({"b": "c"}), "{event}");
    assert!(!log(&world).contains("managedFields"));

    let watch = tagged(&admin, "watch").lines(Method::GET, &format!("{MAPS}?watch=1")).await;
    last_event(&world, "watch", &["ResponseStarted"]).await;
    drop(watch);
    let event = last_event(&world, "watch", &["ResponseStarted", "ResponseComplete"]).await;
    assert_eq!((&event["verb"], &event["responseObject"]), (&json!("watch"), &Value::Null));
}

#[tokio::test]
async fn the_webhook_gets_batches_with_the_annotations_of_admission() {
    let world = World::new();
    let mock = Mock::start(&world, "audit", |request| {
        let response =
            json!({"uid": request.body["request"]["uid"], "allowed": true, "auditAnnotations": {"seen": "yes"}});
        json_response(&json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}))
    })
    .await;
    let config = format!("--audit-webhook-config-file={}", kubeconfig(&world, &mock));
    let url = world.server_with(&[&policy_flag(&world), &config, "--audit-webhook-batch-max-wait=10ms"]).await;
    let admin = world.client(&url, Some("admin"));
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]});
    let webhook = json!({"name": "a.example.com", "clientConfig": mock.client_config("/admit"), "rules": [rule],
        "sideEffects": "None", "admissionReviewVersions": ["v1"]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    admin.create(path, &json!({"metadata": {"name": "a"}, "webhooks": [webhook]})).await;
    eventually("an event has the admission webhook's annotation", async || {
        admin.post(&format!("{SECRETS}?dryRun=All"), &secret("a")).await;
        let lists = mock.take().into_iter().filter(|request| request.body["kind"] == "EventList");
        let mut events = lists.flat_map(|list| list.body["items"].as_array().cloned().unwrap_or_default());
        events.any(|event| event["annotations"]["a.example.com/seen"] == "yes")
    })
    .await;
}

#[tokio::test]
async fn in_strict_mode_a_request_that_cannot_be_recorded_is_not_carried_out() {
    let world = World::new();
    let mock = Mock::start(&world, "audit", |_| http::Response::builder().status(403).body("".into()).ok()).await;
    let config = format!("--audit-webhook-config-file={}", kubeconfig(&world, &mock));
    let url = world.server_with(&[&policy_flag(&world), &config, "--audit-webhook-mode=blocking-strict"]).await;
    let (code, _) = world.client(&url, Some("admin")).post(SECRETS, &secret("a")).await;
    assert_eq!(code, StatusCode::INTERNAL_SERVER_ERROR);
    assert_eq!(world.stored("/registry/secrets/default/a").await, None);
}

#[tokio::test]
async fn a_body_that_only_the_handler_can_decode_is_recorded() {
    let world = World::new();
    let admin = world.client(&logging_server(&world).await, Some("admin"));
    let deep = "[".repeat(300) + &"]".repeat(300);
    for (name, media, unknown) in [("number", "application/json", "1e999"), ("deep", "application/json;x=yaml", &deep)]
    {
        let body = format!(r#"{{"metadata": {{"name": "{name}"}}, "unknown": {unknown}}}"#);
        assert_eq!(tagged(&admin, name).call(Method::POST, MAPS, media, body).await.0, StatusCode::CREATED);

        let event = last_event(&world, name, &["ResponseComplete"]).await;
        assert_eq!([&event["objectRef"]["name"], &event["requestObject"]["metadata"]["name"]], [name, name]);
    }
}

#[tokio::test]
async fn an_event_names_the_constraint_of_an_impersonation() {
    let world = World::new();
    let log = format!("--audit-log-path={}", world.pki("audit.log").display());
    let url = world.server_with(&[&policy_flag(&world), &log, "--emulated-version=1.36"]).await;
    let admin = world.client(&url, Some("admin"));

    for (id, groups, metadata) in [
        ("constrained", &[][..], json!({"impersonationConstraint": "impersonate:user-info"})),
        ("legacy", &["system:masters"][..], Value::Null),
    ] {
        tagged(&admin.as_user("bob", groups), id).get(SECRETS).await;
        let event = last_event(&world, id, &["RequestReceived", "ResponseComplete"]).await;
        assert_eq!(event["impersonatedUser"]["username"], "bob");
        assert_eq!(event["authenticationMetadata"], metadata);
    }
}
