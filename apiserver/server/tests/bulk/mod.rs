//! Bulk requests: each write is treated as if it were sent alone.

use crate::world::{Api, World, eventually};
use crate::{MAPS, map};
use bytes::{Bytes, BytesMut};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use xebec_apiserver::bulk_wire::{self as wire, RequestHead, ResponseHead};
use xebec_client::{failure, write};

const JSON: &str = "application/json";
const EVENTS: &str = "/api/v1/namespaces/default/events";

fn event(name: &str) -> Value {
    json!({"metadata": {"name": name}, "involvedObject": {"kind": "Pod", "namespace": "default", "name": "p"}})
}

fn frames(writes: &[(&str, &str, Value)]) -> Bytes {
    let mut frames = BytesMut::new();
    for &(method, path, ref body) in writes {
        let head =
            RequestHead { method: method.into(), path: path.into(), content_type: JSON.into(), accept: JSON.into() };
        wire::put_frame(&mut frames, &head, body.to_string().as_bytes());
    }
    frames.freeze()
}

/// The status code of each write.
async fn codes(api: &Api, writes: &[(&str, &str, Value)]) -> Vec<u16> {
    let response = api.send(Method::POST, wire::PATH, wire::CONTENT_TYPE, frames(writes)).await;
    assert_eq!(response.status(), StatusCode::OK);
    let mut received = BytesMut::from(response.into_body().collect().await.expect("a body").to_bytes());

    let mut codes = vec![0; writes.len()];
    while let Some((head, _)) = wire::take_frame::<ResponseHead>(&mut received).expect("frames") {
        codes[head.index] = head.code;
    }
    codes
}

async fn audited_server(world: &World) -> String {
    let rule = json!({"level": "Metadata", "omitStages": ["RequestReceived"]});
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [rule]});
    std::fs::write(world.pki("policy.json"), policy.to_string()).expect("written");

    let policy = format!("--audit-policy-file={}", world.pki("policy.json").display());
    world.server_with(&[&policy, &format!("--audit-log-path={}", world.pki("audit.log").display())]).await
}

/// The audit events of the requests for a path.
fn audited(world: &World, path: &str) -> Vec<Value> {
    let log = std::fs::read_to_string(world.pki("audit.log")).expect("the log");
    let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    events.filter(|event| event["requestURI"] == path).collect()
}

#[tokio::test]
async fn each_write_is_authorized_admitted_fenced_and_audited_by_itself() {
    let world = World::new();
    let admin = world.client(&audited_server(&world).await, Some("admin"));

    let scheduler = admin.as_user("system:kube-scheduler", &[]);
    assert_eq!(codes(&scheduler, &[("POST", MAPS, map("a")), ("POST", EVENTS, event("a"))]).await, [403, 201]);
    eventually("the write is audited", async || !audited(&world, EVENTS).is_empty()).await;
    assert_eq!(audited(&world, EVENTS)[0]["impersonatedUser"]["username"], "system:kube-scheduler");

    let absent_namespace = "/api/v1/namespaces/absent/configmaps";
    let writes = [("POST", MAPS, map("a")), ("POST", MAPS, map("In valid")), ("POST", absent_namespace, map("a"))];
    assert_eq!(codes(&admin, &writes).await, [201, 422, 404]);

    let deposed = admin.with("x-xebec-fence", "stale");
    assert_eq!(codes(&deposed, &[("POST", MAPS, map("b"))]).await, [409]);
}

#[tokio::test]
async fn a_malformed_request_runs_none_of_its_writes() {
    let world = World::new();
    let admin = world.client(&world.server().await, Some("admin"));
    let create = ("POST", MAPS, map("a"));
    let followed_by = |method, path| frames(&[create.clone(), (method, path, json!({}))]);

    let mut truncated = followed_by("POST", MAPS);
    truncated.truncate(truncated.len() - 1);
    for body in [
        truncated,
        frames(&vec![create.clone(); wire::WRITES_MAX + 1]),
        followed_by("GET", MAPS),
        followed_by("DELETE", MAPS),
        followed_by("POST", wire::PATH),
        followed_by("POST", "/api/v1/namespaces/default/pods/p/%65xec"),
    ] {
        let (code, status) = admin.call(Method::POST, wire::PATH, wire::CONTENT_TYPE, body).await;
        assert_eq!(code, StatusCode::BAD_REQUEST, "{status}");
    }
    assert_eq!(admin.get(&format!("{MAPS}/a")).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn the_writes_of_a_request_hold_no_seat_for_each_other() {
    let world = World::new();
    let url = world.server_with(&["--max-requests-inflight=1", "--max-mutating-requests-inflight=1"]).await;
    let writes: Vec<_> = (0..8).map(|number| ("POST", EVENTS, event(&format!("e{number}")))).collect();

    assert_eq!(codes(&world.client(&url, Some("scheduler")), &writes).await, [201; 8]);
}

#[tokio::test]
async fn a_clients_concurrent_writes_each_get_their_own_result() {
    let world = World::new();
    let url = world.server().await;
    let admin = world.client(&url, Some("admin"));
    admin.create(EVENTS, &event("e0")).await;
    let client = world.connection(&url, "scheduler").await.client().unwrap();

    let create = |number| Request::post(EVENTS).body(event(&format!("e{number}")).to_string().into_bytes()).unwrap();
    let results = futures::future::join_all((0..8).map(|number| write(&client, create(number)))).await;

    assert!(results[0].as_ref().is_err_and(failure::is_already_exists), "{results:?}");
    for (number, result) in results.into_iter().enumerate().skip(1) {
        let stored = admin.get(&format!("{EVENTS}/e{number}")).await.1;
        assert_eq!(result.unwrap()["metadata"]["resourceVersion"], stored["metadata"]["resourceVersion"]);
    }
}

#[tokio::test]
async fn a_tenant_may_send_none() {
    let world = World::new();
    let tenant = world.client(&world.server().await, Some("alice"));
    let review = ("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", json!({}));

    let response = tenant.send(Method::POST, wire::PATH, wire::CONTENT_TYPE, frames(&[review])).await;

    assert_eq!(response.status(), StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn a_dry_run_of_the_whole_request_is_refused_and_stores_nothing() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));

    let path = format!("{}?dryRun=All", wire::PATH);
    let response = api.send(Method::POST, &path, wire::CONTENT_TYPE, frames(&[("POST", MAPS, map("a"))])).await;

    assert_eq!(response.status(), StatusCode::BAD_REQUEST);
    assert_eq!(api.get(&format!("{MAPS}/a")).await.0, StatusCode::NOT_FOUND);
}
