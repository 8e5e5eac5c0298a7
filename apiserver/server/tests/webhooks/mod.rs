//! Admission webhooks, against a mock whose behaviour the path chooses.

mod later_releases;

use crate::guards::{HERE, admin, node_with_service, pod};
use crate::world::{Api, Mock, Received, World, json_response};
use crate::{MAPS, map};
use base64::Engine as _;
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use serde_json::{Value, json};

const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";

fn respond(received: &Received) -> Option<Response<Bytes>> {
    let request = &received.body["request"];
    let patching = |operation: Value| {
        let patch = base64::engine::general_purpose::STANDARD.encode(json!([operation]).to_string());
        json!({"allowed": true, "patchType": "JSONPatch", "patch": patch})
    };
    let mut response = match received.uri.path().split('/').skip(1).collect::<Vec<_>>()[..] {
        ["deny"] => json!({"allowed": false, "status": {"code": 403, "message": "not today"}, "warnings": ["beware"]}),
        ["append", text] => {
            let value = format!("{}{text}", request["object"]["data"]["a"].as_str().unwrap_or_default());
            patching(json!({"op": "replace", "path": "/data/a", "value": value}))
        }
        ["sidecar"] => {
            patching(json!({"op": "add", "path": "/spec/containers/-", "value": {"name": "side", "image": "i"}}))
        }
        ["replicas"] => patching(json!({"op": "add", "path": "/spec/replicas", "value": 7})),
        ["note"] => patching(json!({"op": "add", "path": "/note", "value": "mutated"})),
        ["silent"] => return None,
        ["rubbish"] => return Some(Response::new(Bytes::from("<html>"))),
        ["huge"] => return Some(Response::new(vec![b' '; 8 << 20].into())),
        ["redirect"] => return Response::builder().status(307).header("location", "/allow").body(Bytes::new()).ok(),
        _ => json!({"allowed": true}),
    };
    response["uid"] = request["uid"].clone();
    json_response(&json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}))
}

/// A webhook for every operation on these resources.
pub fn webhook(name: &str, mock: &Mock, path: &str, resources: &[&str]) -> Value {
    json!({"name": format!("{name}.example.com"), "clientConfig": mock.client_config(path), "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "timeoutSeconds": 30,
        "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": resources}]})
}

/// Replaces the `mutating` or `validating` webhooks.
pub async fn configure(api: &Api, phase: &str, webhooks: &[Value]) {
    let collection = format!("{REGISTRATION}/{phase}webhookconfigurations");
    api.delete(&format!("{collection}/c")).await;
    api.create(&collection, &json!({"metadata": {"name": "c"}, "webhooks": webhooks})).await;
}

pub async fn setup() -> (World, Api, Mock) {
    let world = World::new();
    let api = admin(&world).await;
    let mock = Mock::start(&world, "system:node:n1", respond).await;
    (world, api, mock)
}

#[tokio::test]
async fn a_denial_reaches_the_client_with_its_warnings_and_nothing_is_stored() {
    let (_world, api, mock) = setup().await;
    let mut selective = webhook("deny", &mock, "/deny", &["configmaps"]);
    selective["objectSelector"] = json!({"matchLabels": {"checked": "yes"}});
    configure(&api, "validating", &[selective]).await;
    api.create(MAPS, &map("unselected")).await;
    let mut selected = map("selected");
    selected["metadata"]["labels"] = json!({"checked": "yes"});
    let response = api.send(Method::POST, MAPS, "application/json", selected.to_string().into()).await;
    assert_eq!(
        (response.status(), response.headers()["warning"].as_bytes()),
        (StatusCode::FORBIDDEN, &b"299 - \"beware\""[..])
    );
    let (_, status) = api.post(MAPS, &selected).await;
    assert_eq!(status["message"], "admission webhook \"deny.example.com\" denied the request: not today");
    assert_eq!(api.get(&format!("{MAPS}/selected")).await.0, StatusCode::NOT_FOUND);
    assert!(mock.take().iter().all(|received| received.client.is_none()));
}

#[tokio::test]
async fn mutations_apply_in_order_are_defaulted_and_reinvoked_once() {
    let (_world, api, mock) = setup().await;
    let mut first = webhook("first", &mock, "/append/x", &["configmaps"]);
    first["reinvocationPolicy"] = json!("IfNeeded");
    let others =
        [webhook("second", &mock, "/append/y", &["configmaps"]), webhook("sidecar", &mock, "/sidecar", &["pods"])];
    configure(&api, "mutating", &[&[first][..], &others].concat()).await;
    assert_eq!(api.create(MAPS, &map("m")).await["data"]["a"], "1xyx");
    let sidecar = &api.create(&format!("{HERE}/pods"), &pod("p", "")).await["spec"]["containers"][1];
    assert_eq!(sidecar["terminationMessagePolicy"], "File");
    // The ServiceAccount plugin ran again.
    assert_eq!(sidecar["volumeMounts"][0]["mountPath"], "/var/run/secrets/kubernetes.io/serviceaccount");
}

#[tokio::test]
async fn every_operation_is_admitted_and_a_subresource_as_its_own_kind() {
    let (_world, api, mock) = setup().await;
    api.create(&format!("{HERE}/pods"), &pod("p", "")).await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("", "")["spec"]});
    let controllers = format!("{HERE}/replicationcontrollers");
    api.create(&controllers, &json!({"metadata": {"name": "r"}, "spec": {"template": template}})).await;
    configure(&api, "mutating", &[webhook("replicas", &mock, "/replicas", &["*/scale"])]).await;
    configure(&api, "validating", &[webhook("all", &mock, "/allow", &["*/*"])]).await;

    let (_, scale) = api.merge(&format!("{controllers}/r/scale?dryRun=All"), &json!({"spec": {"replicas": 2}})).await;
    assert_eq!(scale["spec"]["replicas"], 7);
    api.create(&format!("{HERE}/pods/p/binding"), &json!({"metadata": {"name": "p"}, "target": {"name": "n1"}})).await;
    api.post(&format!("{HERE}/pods/p/exec?command=sh"), &Value::Null).await;
    api.create(&format!("{HERE}/pods/p/eviction"), &json!({"metadata": {"name": "p"}})).await;
    assert_eq!(api.delete(&controllers).await.0, StatusCode::OK);
    let summary = |received: &Received| {
        let paths =
            ["/operation", "/subResource", "/kind/kind", "/object/kind", "/oldObject/kind", "/options/kind", "/dryRun"];
        let field = |path| {
            received.body["request"].pointer(path).map_or("-".into(), |value| value.to_string().replace('"', ""))
        };
        paths.map(field).join(" ")
    };
    let validated: Vec<String> = mock.take().iter().filter(|one| one.uri.path() == "/allow").map(summary).collect();
    let expected = [
        "UPDATE scale Scale Scale Scale UpdateOptions true",
        "CREATE binding Binding Binding - CreateOptions false",
        "CONNECT exec PodExecOptions PodExecOptions - - false",
        "CREATE eviction Eviction Eviction - CreateOptions false",
        "DELETE - ReplicationController - ReplicationController DeleteOptions false",
    ];
    assert_eq!(validated, expected);
}

#[tokio::test]
async fn a_validating_webhook_sees_the_addresses_and_ports_that_a_service_gets() {
    let (_world, api, mock) = setup().await;
    configure(&api, "validating", &[webhook("all", &mock, "/allow", &["services"])]).await;
    let seen = || mock.take().pop().expect("a review").body["request"]["object"]["spec"].take();
    let service =
        json!({"metadata": {"name": "s"}, "spec": {"type": "NodePort", "ports": [{"name": "a", "port": 80}]}});

    for query in ["?dryRun=All", ""] {
        let created = api.create(&format!("{HERE}/services{query}"), &service).await;
        assert!(created["spec"]["clusterIP"].is_string() && created["spec"]["ports"][0]["nodePort"].is_number());
        assert_eq!(seen(), created["spec"]);
    }

    let ports = json!({"spec": {"ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81}]}});
    let (_, updated) = api.merge(&format!("{HERE}/services/s"), &ports).await;
    assert_eq!(seen(), updated["spec"]);
}

#[tokio::test]
async fn a_binding_and_an_eviction_are_admitted_with_their_namespace() {
    let (_world, api, mock) = setup().await;
    api.create(&format!("{HERE}/pods"), &pod("p", "")).await;
    configure(&api, "validating", &[webhook("all", &mock, "/allow", &["pods/binding", "pods/eviction"])]).await;

    for (subresource, mut body) in [("binding", json!({"target": {"name": "n1"}})), ("eviction", json!({}))] {
        let path = format!("{HERE}/pods/p/{subresource}");
        body["metadata"] = json!({"name": "p", "namespace": "other"});
        assert_eq!(api.post(&path, &body).await.0, StatusCode::BAD_REQUEST);

        body["metadata"] = json!({"name": "p"});
        api.create(&path, &body).await;
        assert_eq!(mock.take()[0].body["request"]["object"]["metadata"]["namespace"], "default");
    }
}

#[tokio::test]
async fn a_webhook_for_another_version_gets_the_object_converted() {
    let (_world, api, mock) = setup().await;
    let mut hook = webhook("events", &mock, "/note", &["events"]);
    hook["rules"][0]["apiGroups"] = json!(["events.k8s.io"]);
    configure(&api, "mutating", &[hook]).await;
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}, "message": "sent"});
    assert_eq!(api.create(&format!("{HERE}/events"), &event).await["message"], "mutated");
    let request = &mock.take()[0].body["request"];
    assert_eq!((&request["object"]["note"], &request["kind"]["group"]), (&json!("sent"), &json!("events.k8s.io")));
    assert_eq!(request["requestKind"]["group"], "");
}

#[tokio::test]
async fn a_broken_webhook_fails_by_its_policy_and_can_always_be_deleted() {
    let (_world, api, mock) = setup().await;
    let other_ca = xebec_pki::Authority::create("other").expect("a CA");

    for (path, why) in [
        ("/silent", "/silent?timeout=1s\": context deadline exceeded"),
        ("/rubbish", "the response is not JSON"),
        ("/huge", "length limit exceeded"),
        ("/redirect", "307 Temporary Redirect"),
        ("/untrusted", "UnknownIssuer"),
    ] {
        let mut hook = webhook("broken", &mock, path, &["*/*"]);
        match path {
            "/silent" => hook["timeoutSeconds"] = json!(1),
            "/untrusted" => {
                hook["clientConfig"]["caBundle"] =
                    base64::engine::general_purpose::STANDARD.encode(other_ca.certificate_pem()).into()
            }
            _ => {}
        }
        configure(&api, "mutating", std::slice::from_ref(&hook)).await;
        let (code, status) = api.post(MAPS, &map(&path[1..])).await;
        let message = status["message"].as_str().unwrap_or_default();
        assert_eq!(code, StatusCode::INTERNAL_SERVER_ERROR, "{status}");
        assert!(
            message.contains("failed calling webhook \"broken.example.com\"") && message.contains(why),
            "{message}"
        );
        hook["failurePolicy"] = json!("Ignore");
        configure(&api, "mutating", &[hook]).await;
        api.create(MAPS, &map(&path[1..])).await;
    }

    let (_, metrics) = api.get("/metrics").await;
    for line in [
        r#"apiserver_admission_webhook_fail_open_count{name="broken.example.com",type="admit"}"#,
        r#"apiserver_admission_webhook_rejection_count{error_type="calling_webhook_error",name="broken.example.com""#,
        "# TYPE apiserver_request_total counter",
        r#"apiserver_admission_step_admission_duration_seconds_count{operation="CREATE",rejected="true",type="admit"}"#,
        r#"_count{name="MutatingAdmissionWebhook",operation="CREATE",rejected="true",type="admit"}"#,
    ] {
        assert!(metrics.as_str().unwrap().contains(line), "{line}");
    }
}

#[tokio::test]
async fn a_service_reference_is_reached_through_the_node_of_its_endpoint() {
    let (_world, api, mock) = setup().await;
    node_with_service(&api, mock.port).await;
    let mut hook = webhook("service", &mock, "", &["configmaps"]);
    hook["clientConfig"] = json!({"caBundle": hook["clientConfig"]["caBundle"],
        "service": {"namespace": "default", "name": "hook", "path": "/append/z"}});
    configure(&api, "mutating", &[hook]).await;
    for name in ["a", "b"] {
        assert_eq!(api.create(MAPS, &map(name)).await["data"]["a"], "1z");
    }
    assert_eq!(mock.take()[0].uri, "10.244.0.5:8443");
}

#[tokio::test]
async fn admission_sees_at_once_what_was_written_through_another_master() {
    let (world, first, mock) = setup().await;
    let second = world.client(&world.server().await, Some("admin"));
    let configurations = format!("{REGISTRATION}/validatingwebhookconfigurations");
    let denying = json!({"metadata": {"name": "c"}, "webhooks": [webhook("deny", &mock, "/deny", &["configmaps"])]});
    for round in 0..5 {
        let name = format!("n{round}");
        first.create(&configurations, &denying).await;
        assert_eq!(second.post(MAPS, &map(&name)).await.0, StatusCode::FORBIDDEN);
        assert_eq!(first.delete(&format!("{configurations}/c")).await.0, StatusCode::OK);
        second.create(MAPS, &map(&name)).await;

        first
            .create("/apis/node.k8s.io/v1/runtimeclasses", &json!({"metadata": {"name": name}, "handler": "runc"}))
            .await;
        let mut pod = pod(&name, "");
        pod["spec"]["runtimeClassName"] = json!(name);
        second.create(&format!("{HERE}/pods"), &pod).await;
    }
}
